//! The PostgreSQL side of the disclosure index: how a statement uses a column, and the values in a row.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use writ_enforcement::StatementDecision;
use writ_enforcement::disclosure::{
    DisclosureCollector, DisclosurePlan, DisclosureScope, ResultColumn, ValueFlow,
};
use writ_model::facts::{CursorUse, ValueRetention};
use writ_model::lineage::{Derivation, Lineage, SourceColumn, ValueLineage};
use writ_model::{Column, Relation, StatementFacts, StatementKind};
use writ_postgres::Analysis;
use writ_postgres::decision::DecisionRequest;

use crate::wire::binary;
use crate::wire::frame::{self, DescribedColumn};

/// `name`, `text`, `bpchar` and `varchar`. Their binary format is their text.
const STRING_TYPES: [u32; 4] = [19, 25, 1042, 1043];
/// `int8`, `int2`, `int4`, `numeric` and `uuid`. No setting changes their text.
const NUMBER_TYPES: [u32; 5] = [20, 21, 23, 1700, 2950];

/// Returns the plan for a decision. `analysis` is that of its SQL, unless the statement runs a prepared one.
pub(crate) fn plan_disclosures(
    scope: &DisclosureScope,
    decision: &StatementDecision,
    analysis: Option<&Analysis>,
    request: &DecisionRequest<'_>,
) -> Option<Arc<DisclosurePlan>> {
    let facts = &*decision.facts;
    let catalog = request.catalog;
    // Any other decision is shared by all SQL with the same facts, whose lineage can differ.
    let analysis = if decision.redact_binds && is_traceable(facts) { analysis } else { None };
    let cached_lineage = OnceCell::new();
    let trace_lineage = || {
        let lineage = analysis?.lineage(catalog, request.names);
        let is_unknown = |output: &ValueLineage| output.derivation == Derivation::Unknown;
        if lineage.partial || lineage.outputs.iter().any(is_unknown) {
            return None;
        }
        Some(lineage)
    };

    let flow_of = |relation: &Relation, column: &Column| {
        let mut flow = ValueFlow { is_stored: may_store_values(facts), ..ValueFlow::default() };
        // A plan shows no row.
        if facts.statements == 1 && facts.kinds.contains(&StatementKind::Explain) {
            return flow;
        }
        let Some(lineage) = cached_lineage.get_or_init(trace_lineage) else {
            return ValueFlow { is_computed: true, ..flow };
        };

        // The facts say that the column is read. If lineage cannot say where, it has missed something.
        let source = SourceColumn { relation: relation.oid, column: column.number };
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
    };

    let relatives_of = |relation| writ_postgres::relations_sharing_rows(catalog, relation);
    scope.plan(facts, catalog, request.masks, relatives_of, flow_of)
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
        && !facts.may_run_user_code()
        && !facts.reads.iter().chain(&facts.writes).any(|it| it.through_view)
}

fn may_store_values(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    // The rows of a cursor are indexed when they are fetched. A cursor WITH HOLD also runs at the commit, which has no plan.
    let only_opens_cursor = facts.statements == 1
        && facts.cursors.iter().any(|it| matches!(it, CursorUse::Declare { hold: false, .. }))
        && !facts.has_side_effects()
        && !facts.may_run_user_code();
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
    /// Starts a result from the body of its RowDescription.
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
            let origin = (column.table, column.column);
            let is_direct = column.column != 0 && plan.tables.contains(&column.table);
            let watched =
                plan.columns.iter().enumerate().find(|(_, watched)| watched.origin == origin);
            let (result_column, is_watched_text) = match watched {
                _ if !is_direct => (ResultColumn::Unknown, false),
                Some((index, watched)) => (ResultColumn::Watched(index), watched.is_text),
                None => (ResultColumn::Other, false),
            };
            result_columns.push(result_column);

            let format = if is_watched_text || STRING_TYPES.contains(&column.type_oid) {
                ValueFormat::Text
            } else if !NUMBER_TYPES.contains(&column.type_oid) {
                ValueFormat::Unreadable
            } else if column.is_binary {
                ValueFormat::BinaryNumber(column.type_oid)
            } else {
                ValueFormat::Number
            };
            self.formats.push(format);
        }

        collector.start_result(&result_columns);
    }

    /// Passes the watched values in the body of a DataRow to the collector. Returns `None` if the row is malformed.
    pub(crate) fn read_row(
        &self,
        row: &[u8],
        is_utf8: bool,
        collector: &mut DisclosureCollector,
    ) -> Option<()> {
        let mut rest = row.get(2..)?;
        for (position, format) in self.formats.iter().enumerate() {
            let length_bytes = frame::take_array(&mut rest)?;
            // The length of NULL is -1.
            let Ok(length) = usize::try_from(i32::from_be_bytes(length_bytes)) else { continue };
            let (value, after_value) = rest.split_at_checked(length)?;
            rest = after_value;
            if !collector.is_digested(position) {
                continue;
            }

            let as_text =
                || std::str::from_utf8(value).ok().filter(|text| is_utf8 || text.is_ascii());
            let text = match *format {
                ValueFormat::Text | ValueFormat::Number => as_text().map(Cow::Borrowed),
                ValueFormat::BinaryNumber(oid) => binary::to_text(oid, value).map(Cow::Owned),
                ValueFormat::Unreadable => None,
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
