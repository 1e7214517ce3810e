//! Finds the masked columns that a statement computes with, so that the client can be warned: `avg(salary) = 0` looks like an answer.

use std::collections::BTreeSet;

use pg_query::protobuf as pb;
use writ_model::lineage::{Derivation, IndirectUse, SourceColumn};
use writ_model::{Catalog, ColumnMasks, ColumnRef};

use super::{LineagePass, ViewExpansion};
use crate::masking::mask;
use crate::resolve::search_path::NameContext;

/// Returns the masked columns of user tables that the statements filter, join, group or aggregate, also through views.
pub(crate) fn masked_in_computations(
    tree: &pb::ParseResult,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> Vec<ColumnRef> {
    let mut pass = LineagePass::new(catalog, names, ViewExpansion::Views);
    let mut sources: BTreeSet<(SourceColumn, bool)> = BTreeSet::new();
    for statement in tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()) {
        pass.statement(statement);
        let assigned = pass.found.assignments.iter().map(|(_, value)| value);
        let values = pass.found.outputs.iter().chain(assigned);
        let aggregates = values.filter(|value| value.derivation == Derivation::Aggregate);
        sources.extend(aggregates.flat_map(|value| &value.sources).map(|source| (*source, false)));
    }
    let uses = pass.found.uses.iter().filter(|(place, _)| *place != IndirectUse::Order);
    sources.extend(uses.map(|(place, source)| (*source, *place == IndirectUse::Filter)));
    let masked = sources.into_iter().filter_map(|(source, is_filter)| {
        let relation = catalog.relation_by_oid(source.relation).filter(|r| !r.is_system())?;
        let column = relation.columns.iter().find(|c| c.number == source.column)?;
        let name = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: column.name.clone(),
        };
        // With the Match right, a filter compares real values.
        let is_masked = mask::of(catalog.into(), masks, relation, false).contains_key(&column.name);
        (is_masked && !(is_filter && masks.may_match(&name))).then_some(name)
    });
    masked.collect::<BTreeSet<_>>().into_iter().collect()
}
