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

/// The type numbers of `DECIMAL`, of the integers, and of the strings, JSON included.
const DECIMAL_TYPES: [u8; 2] = [0, 246];
const INTEGER_TYPES: [u8; 5] = [1, 2, 3, 8, 9];
const STRING_TYPES: [u8; 9] = [15, 245, 247, 249, 250, 251, 252, 253, 254];

/// Plans how to record which sensitive values a statement reveals to its client. The audit log
/// indexes such disclosures for the columns in `scope`.
///
/// Returns the columns to watch in the reply, or `None` if the statement cannot reveal a value of
/// an indexed column.
pub(crate) fn plan_disclosures(
    scope: &DisclosureScope,
    analysis: &StatementAnalysis,
    request: &MysqlRequest<'_>,
) -> Option<Arc<DisclosurePlan>> {
    let facts = &analysis.facts;
    // A statement that shows the SQL of other sessions can reveal a value of any column.
    if analysis.shows_session_sql {
        return Some(scope.plan_for_server_data());
    }

    let may_store = may_store_values(facts);
    // DDL that keeps no rows only names columns, and so does maintenance. Neither copies values.
    let is_definition = !facts.ddl.kinds.is_empty() && facts.rows.retention == ValueRetention::No;
    let is_maintenance = facts.kinds.contains(&StatementKind::Maintenance);

    // The "flow" of a table column says where its values can go: unchanged into result columns
    // (`direct_count`), into an expression (`is_computed`), or into storage (`is_stored`).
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

    // The planner also asks which relations share a table's rows. In MySQL, no other one does.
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

    /// Inspects one packet of a reply on its way to the client, and tells `collector` what the
    /// packet reveals. The collector records which sensitive values the client has seen.
    ///
    /// `part` says what kind of packet `payload` is. Returns `None` if the packet is malformed.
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
                // Remember which table column this is, and its type, in order to decode the rows.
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
            // An error packet has no warning count, so assume that there are warnings.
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

    /// Passes the sensitive values in one result row to `collector`, which records digests of the
    /// values that the client has seen. Returns `None` if the row is malformed.
    ///
    /// Values are passed as text. A value that cannot be converted to text is passed as `None`.
    fn read_row(&self, row: &[u8], collector: &mut DisclosureCollector) -> Option<()> {
        let encodings = self.types.iter().map(|(_, encoding)| *encoding);
        let ranges = reply::locate_values(row, self.form.is_binary, encodings)?;
        let columns = ranges.into_iter().zip(&self.types);

        for (position, (range, (type_code, encoding))) in columns.enumerate() {
            // A NULL has no range, and discloses no value.
            let Some(range) = range else { continue };
            // The collector wants values only from the columns that it watches.
            if !collector.is_digested(position) {
                continue;
            }

            // The binary protocol sends an integer as raw bytes, so convert it to digits. It is
            // read as unsigned, because the integers of interest are identifiers, which are not
            // negative.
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
