//! The PostgreSQL side of the disclosure index: how a statement uses a column, and the values in a row.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use writ_enforcement::StatementDecision;
use writ_enforcement::disclosure::{
    DisclosureCollector, DisclosurePlan, DisclosureScope, ResultColumn, ValueFlow,
};
use writ_model::facts::{CursorUse, ValueRetention};
use writ_model::lineage::{Derivation, Lineage, SourceColumn};
use writ_model::{Column, Relation, StatementFacts, StatementKind};
use writ_postgres::Analysis;
use writ_postgres::decision::DecisionRequest;

use crate::wire::binary;
use crate::wire::frame::{self, DescribedColumn};

/// `name`, `text`, `json`, `bpchar`, `varchar` and `jsonb`. Their binary format is their text, for `jsonb` after a control character.
const STRING_TYPES: [u32; 6] = [19, 25, 114, 1042, 1043, 3802];
/// `int8`, `int2`, `int4`, `numeric` and `uuid`. No setting changes their text.
const NUMBER_TYPES: [u32; 5] = [20, 21, 23, 1700, 2950];

/// Plans how to record which sensitive values a statement reveals to its client. The audit log
/// indexes such disclosures for the columns in `scope`. Returns `None` if there is nothing to
/// record.
///
/// `analysis` is that of the statement's SQL, or `None` if it runs a prepared statement.
pub(crate) fn plan_disclosures(
    scope: &DisclosureScope,
    decision: &StatementDecision,
    analysis: Option<&Analysis>,
    request: &DecisionRequest<'_>,
) -> Option<Arc<DisclosurePlan>> {
    let facts = &*decision.facts;
    let catalog = request.catalog;

    // Lineage says which table columns each result column comes from, so it is specific to one SQL
    // string. The plan is cached with the decision, and only a decision with `redact_binds` is
    // specific to one string too. Any other decision must do without lineage.
    let can_use_lineage = decision.redact_binds && is_traceable(facts);
    let analysis = if can_use_lineage { analysis } else { None };

    // Lineage is traced only if an indexed column needs it, and at most once.
    let cached_lineage = OnceCell::new();

    // The "flow" of a table column says whether its values can be stored, be returned unchanged, or
    // be used to compute a result.
    let flow_of = |relation: &Relation, column: &Column| {
        let flow = ValueFlow { is_stored: may_store_values(facts), ..ValueFlow::default() };
        // EXPLAIN returns no row of a table.
        if facts.statements == 1 && facts.kinds.contains(&StatementKind::Explain) {
            return flow;
        }

        let source = SourceColumn { relation: relation.oid, column: column.number };
        match cached_lineage.get_or_init(|| trace_complete_lineage(analysis?, request)) {
            Some(lineage) => add_result_flow(flow, lineage, source),
            // Without lineage, any result column may be computed from this one.
            None => ValueFlow { is_computed: true, ..flow },
        }
    };

    let relatives_of = |relation| writ_postgres::relations_sharing_rows(catalog, relation);
    scope.plan(facts, catalog, request.masks, relatives_of, flow_of)
}

/// Traces the sources of a statement's result columns. Returns `None` if any of them is unknown.
#[inline]
fn trace_complete_lineage(analysis: &Analysis, request: &DecisionRequest<'_>) -> Option<Lineage> {
    let lineage = analysis.lineage(request.catalog, request.names);
    let has_unknown_output =
        lineage.outputs.iter().any(|output| output.derivation == Derivation::Unknown);
    if lineage.partial || has_unknown_output {
        return None;
    }
    Some(lineage)
}

/// Adds the ways in which the values of `source` reach the statement's result to `flow`.
fn add_result_flow(mut flow: ValueFlow, lineage: &Lineage, source: SourceColumn) -> ValueFlow {
    // The facts say that the column is read. If lineage cannot say where, it has missed something.
    if !mentions(lineage, source) || lineage.is_positional {
        return ValueFlow { is_computed: true, ..flow };
    }

    for output in lineage.outputs.iter().filter(|output| output.sources.contains(&source)) {
        if output.derivation == Derivation::Identity && output.sources.len() == 1 {
            flow.direct_count += 1;
        } else {
            flow.is_computed = true;
        }
    }
    flow
}

fn mentions(lineage: &Lineage, source: SourceColumn) -> bool {
    let mut values = lineage.outputs.iter().chain(lineage.assignments.iter().map(|it| &it.1));
    values.any(|it| it.sources.contains(&source)) || lineage.uses.iter().any(|it| it.1 == source)
}

/// Returns true if lineage covers every way from a column to the result. It does not look into views or functions.
fn is_traceable(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let is_traced =
        |it: &K| matches!(it, K::Select | K::Insert | K::Update | K::Delete | K::Cursor);
    facts.statements == 1
        && facts.kinds.iter().all(is_traced)
        && !facts.may_run_user_code(crate::ENGINE)
        && !facts.reads.iter().chain(&facts.writes).any(|it| it.through_view)
}

fn may_store_values(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    // The rows of a cursor are indexed when they are fetched. A cursor WITH HOLD also runs at the commit, which has no plan.
    let only_opens_cursor = facts.statements == 1
        && facts.cursors.iter().any(|it| matches!(it, CursorUse::Declare { hold: false, .. }))
        && !facts.has_side_effects()
        && !facts.may_run_user_code(crate::ENGINE);
    (facts.rows.retention != ValueRetention::No && !only_opens_cursor)
        || facts.functions.iter().any(|it| it == "pg_catalog.set_config")
        || [K::CopyServerFile, K::CopyProgram].iter().any(|it| facts.kinds.contains(it))
}

/// The way in which a result column's values become text.
#[derive(Debug, Clone, Copy)]
enum ValueFormat {
    Text,
    Number,
    /// A number of this type, in binary format.
    BinaryNumber(u32),
    Unreadable,
}

/// Reads the watched values from the rows of one result.
#[derive(Debug, Default)]
pub(crate) struct RowReader {
    formats: Vec<ValueFormat>,
}

impl RowReader {
    /// Starts a result from the body of its RowDescription. This determines where each column comes
    /// from, and how its values are read.
    pub(crate) fn start_result(
        &mut self,
        description: &[u8],
        plan: &DisclosurePlan,
        collector: &mut DisclosureCollector,
    ) {
        // A malformed description counts as one column of unknown origin.
        let unknown =
            DescribedColumn { name: b"", table: 0, column: 0, type_oid: 0, is_binary: false };
        let described = frame::read_row_description(description).unwrap_or_else(|| vec![unknown]);

        self.formats.clear();
        let mut result_columns = Vec::with_capacity(described.len());
        for column in described {
            let (origin, format) = classify_result_column(&column, plan);
            result_columns.push(origin);
            self.formats.push(format);
        }

        collector.start_result(&result_columns);
    }

    /// Passes the sensitive values in `row`, the body of a DataRow message, to `collector`, which
    /// records digests of the values that the client has seen. Returns `None` if the row is
    /// malformed.
    ///
    /// Values are passed as text. A value that cannot be converted to text is passed as `None`.
    pub(crate) fn read_row(
        &self,
        row: &[u8],
        is_utf8: bool,
        collector: &mut DisclosureCollector,
    ) -> Option<()> {
        // A two-byte column count precedes the values, which each start with their length.
        let mut unread = row.get(2..)?;
        for (position, format) in self.formats.iter().enumerate() {
            let signed_length = i32::from_be_bytes(frame::take_array(&mut unread)?);
            // The length of NULL is -1.
            let Ok(length) = usize::try_from(signed_length) else { continue };
            let (value, after_value) = unread.split_at_checked(length)?;
            unread = after_value;
            // The collector wants values only from the columns that it watches.
            if !collector.is_digested(position) {
                continue;
            }

            let text = match *format {
                // In any other client encoding than UTF-8, only ASCII text is readable.
                ValueFormat::Text | ValueFormat::Number if is_utf8 || value.is_ascii() => {
                    std::str::from_utf8(value).ok().map(Cow::Borrowed)
                }
                ValueFormat::BinaryNumber(oid) => binary::to_text(oid, value).map(Cow::Owned),
                ValueFormat::Text | ValueFormat::Number | ValueFormat::Unreadable => None,
            };
            if matches!(format, ValueFormat::Text) {
                collector.add_value(position, text.as_deref());
            } else {
                collector.add_number(position, text.as_deref());
            }
        }

        Some(())
    }
}

/// Returns where a result column comes from, and how its values are read.
#[inline]
fn classify_result_column(
    column: &DescribedColumn<'_>,
    plan: &DisclosurePlan,
) -> (ResultColumn, ValueFormat) {
    // The server reports column number 0 for an expression.
    let is_table_column = column.column != 0 && plan.tables.contains(&column.table);
    if !is_table_column {
        return (ResultColumn::Unknown, value_format(column));
    }

    let origin = (column.table, column.column);
    match plan.columns.iter().enumerate().find(|(_, watched)| watched.origin == origin) {
        Some((index, watched)) if watched.is_text => {
            (ResultColumn::Watched(index), ValueFormat::Text)
        }
        Some((index, _)) => (ResultColumn::Watched(index), value_format(column)),
        None => (ResultColumn::Other, value_format(column)),
    }
}

/// Returns how values of a column's type are read. Only strings and numbers can be read, because no
/// setting changes their text.
#[inline]
fn value_format(column: &DescribedColumn<'_>) -> ValueFormat {
    if STRING_TYPES.contains(&column.type_oid) {
        ValueFormat::Text
    } else if !NUMBER_TYPES.contains(&column.type_oid) {
        ValueFormat::Unreadable
    } else if column.is_binary {
        ValueFormat::BinaryNumber(column.type_oid)
    } else {
        ValueFormat::Number
    }
}
