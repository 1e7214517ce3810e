//! The MySQL side of the disclosure index: how a statement uses a column, and the values in a reply.

use std::sync::Arc;

use writ_enforcement::disclosure::{
    DisclosureCollector, DisclosurePlan, DisclosureScope, ResultColumn, ValueFlow,
};
use writ_model::facts::ValueRetention;
use writ_model::{Column, Relation, StatementFacts, StatementKind};
use writ_mysql::StatementAnalysis;
use writ_mysql::decision::MysqlRequest;

use crate::wire::parameters::ValueEncoding;
use crate::wire::reply::{self, ColumnDefinition, ReplyPart};

/// The type numbers of `DECIMAL`, of the integers, and of the strings other than JSON.
const DECIMAL_TYPES: [u8; 2] = [0, 246];
const INTEGER_TYPES: [u8; 5] = [1, 2, 3, 8, 9];
const STRING_TYPES: [u8; 8] = [15, 247, 249, 250, 251, 252, 253, 254];

/// Returns the columns to watch in a statement's reply, or `None` if the statement cannot reveal an
/// indexed value.
pub(crate) fn plan_disclosures(
    scope: &DisclosureScope,
    analysis: &StatementAnalysis,
    request: &MysqlRequest<'_>,
) -> Option<Arc<DisclosurePlan>> {
    let facts = &analysis.facts;
    // The SQL of other sessions can contain any value.
    if analysis.shows_session_sql {
        return Some(scope.plan_for_server_data());
    }

    let may_store = may_store_values(facts);
    // DDL that keeps no rows, and maintenance, name columns without copying their values.
    let is_definition = !facts.ddl.kinds.is_empty() && facts.rows.retention == ValueRetention::No;
    let is_maintenance = facts.kinds.contains(&StatementKind::Maintenance);

    let flow_of = |_: &Relation, column: &Column| match &analysis.column_flows {
        // In a simple statement, the analysis knows how each column is used.
        Some(flows) if !facts.affects_other_sessions() => {
            let is_computed = flows.computed.contains(&column.name);
            let direct_count = usize::from(flows.selected.contains(&column.name));
            ValueFlow { direct_count, is_computed, is_stored: may_store && is_computed }
        }
        // Otherwise any result may be computed from the column. Even EXPLAIN can show values: those
        // of a row that a unique key selects.
        _ => ValueFlow {
            direct_count: 0,
            is_computed: true,
            is_stored: may_store && !is_definition && !is_maintenance,
        },
    };

    // A MySQL table shares its rows with no other relation.
    let catalog = &*request.database.catalog.shared;
    scope.plan(facts, catalog, request.masks, |relation| vec![relation], flow_of)
}

/// Returns true if a statement can keep the values that it reads.
fn may_store_values(facts: &StatementFacts) -> bool {
    // LAST_INSERT_ID and SETVAL can store their argument, so they count like a write.
    let is_storing_function =
        |name: &String| name.ends_with(".last_insert_id") || name.ends_with(".setval");
    facts.may_write()
        || facts.rows.retention != ValueRetention::No
        || facts.affects_other_sessions()
        || facts.functions.iter().any(is_storing_function)
}

/// The properties of a statement that determine how its reply is read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyForm {
    pub(crate) is_binary: bool,
    pub(crate) is_utf8: bool,
    /// True if the SQL has no derived table or view. Those can give any value the name of a column.
    pub(crate) has_exact_origins: bool,
}

/// Reads the watched values from the reply to one statement.
#[derive(Debug)]
pub(crate) struct DisclosureReader {
    pub(crate) plan: Arc<DisclosurePlan>,
    form: ReplyForm,
    origins: Vec<ResultColumn>,
    types: Vec<(u8, ValueEncoding)>,
}

impl DisclosureReader {
    pub(crate) fn new(plan: Arc<DisclosurePlan>, form: ReplyForm) -> Self {
        Self { plan, form, origins: Vec::new(), types: Vec::new() }
    }

    /// Reads a packet that the client receives. Returns `None` if it is malformed.
    pub(crate) fn read_packet(
        &mut self,
        part: ReplyPart,
        payload: &[u8],
        collector: &mut DisclosureCollector,
    ) -> Option<()> {
        match part {
            // A result starts with its column count, and one definition for each column follows.
            ReplyPart::ColumnCount => {
                self.origins.clear();
                self.types.clear();
            }
            ReplyPart::Column => {
                let definition = ColumnDefinition::parse(payload)?;
                self.origins.push(self.find_origin(&definition));
                let type_code = definition.type_code;
                self.types.push((type_code, ValueEncoding::of_type(type_code)?));
            }
            // This packet ends the definitions.
            ReplyPart::Metadata => collector.start_result(&self.origins),
            ReplyPart::Row => {
                collector.add_row();
                if collector.wants_values() {
                    self.read_row(payload, collector)?;
                }
            }
            // A warning can quote values, and the client can read it with `SHOW WARNINGS`.
            ReplyPart::End { .. } if reply::warning_count(payload)? > 0 => {
                collector.add_server_message();
            }
            // An error does not say whether there are warnings too.
            ReplyPart::Error => collector.add_server_message(),
            ReplyPart::End { .. } | ReplyPart::Prepared { .. } => {}
        }
        Some(())
    }

    fn find_origin(&self, definition: &ColumnDefinition<'_>) -> ResultColumn {
        let ColumnDefinition { original_name, original_table, .. } = *definition;
        if !self.form.has_exact_origins || original_name.is_empty() {
            return ResultColumn::Unknown;
        }
        let find = |table: Option<&[u8]>| {
            self.plan.columns.iter().position(|it| {
                it.name.column.as_bytes().eq_ignore_ascii_case(original_name)
                    && table.is_none_or(|table| it.name.relation.as_bytes() == table)
            })
        };
        match find(Some(original_table)) {
            Some(index) => ResultColumn::Watched(index),
            // An expression that passes through a temporary table is reported as a column of that table.
            None if self.plan.has_computed_column() => ResultColumn::Unknown,
            None => find(None).map_or(ResultColumn::Other, ResultColumn::Watched),
        }
    }

    /// Passes the values of a row's watched columns to `collector`. Returns `None` if the row is
    /// malformed.
    fn read_row(&self, row: &[u8], collector: &mut DisclosureCollector) -> Option<()> {
        let encodings = self.types.iter().map(|(_, encoding)| *encoding);
        let ranges = reply::locate_values(row, self.form.is_binary, encodings)?;
        let columns = ranges.into_iter().zip(&self.types);

        for (position, (range, (type_code, encoding))) in columns.enumerate() {
            // A NULL has no range, and discloses no value.
            let Some(range) = range else { continue };
            if !collector.is_digested(position) {
                continue;
            }

            // A binary integer is converted to text. Identifiers are not negative.
            let value = row.get(range)?;
            let is_integer = INTEGER_TYPES.contains(type_code);
            let is_binary_integer = is_integer && self.form.is_binary;
            let is_unsigned = true;
            let decoded =
                if is_binary_integer { encoding.to_text(value, is_unsigned) } else { None };
            let bytes = decoded.as_deref().unwrap_or(value);

            // In a character set other than UTF-8, only ASCII can be read.
            let is_readable = self.form.is_utf8 || bytes.is_ascii();
            let text = if is_readable { std::str::from_utf8(bytes).ok() } else { None };

            if is_integer || DECIMAL_TYPES.contains(type_code) {
                collector.add_number(position, text);
            } else if STRING_TYPES.contains(type_code) {
                collector.add_value(position, text);
            } else {
                // A value of any other type counts as unreadable.
                collector.add_value(position, None);
            }
        }
        Some(())
    }
}
