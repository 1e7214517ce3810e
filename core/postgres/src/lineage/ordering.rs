//! Finds the sort keys whose masks choose rows unseen (E10): the top three by a constant are just any three rows.
//!
//! Sorting by a mask is allowed where the result shows that mask, because applications sort and page by visible columns.

use pg_query::protobuf as pb;
use writ_model::MaskKind;
use writ_model::lineage::IndirectUse;

use super::{LineageAccumulator, LineagePass, LineageScope};
use crate::mask_sql::mask_expressions::is_constant;

/// Notes the constant masks and hashes by which `select` sorts, if its order decides which rows it returns. The uses of
/// its sort keys have the kind `usage`, and start at index `first_use`.
pub(super) fn note_choosing_keys(
    pass: &mut LineagePass<'_>,
    select: &pb::SelectStmt,
    usage: IndirectUse,
    first_use: usize,
) {
    // A plain DISTINCT has one empty item.
    let has_distinct_on = select.distinct_clause.iter().any(|item| item.node.is_some());
    if select.limit_count.is_none() && select.limit_offset.is_none() && !has_distinct_on {
        return;
    }

    let mut keys = Vec::new();
    for (_, source) in pass.lineage.uses.iter().skip(first_use).filter(|it| it.0 == usage) {
        let Some((_, _, mask)) = pass.mask_lookup().find(*source) else { continue };
        if is_constant(&mask) || matches!(mask.kind, MaskKind::Hash { .. }) {
            keys.push(*source);
        }
    }
    pass.choosing_keys.extend(keys);
}

/// Marks the `inputs` of an aggregate as computed if it sorts them by a constant mask or a hash that is not among them.
pub(super) fn trace_aggregate_order<'a>(
    pass: &mut LineagePass<'a>,
    call: &'a pb::FuncCall,
    scope: &LineageScope<'a, '_>,
    inputs: &mut LineageAccumulator,
) {
    let mut keys = LineageAccumulator::new();
    pass.trace_exprs(&call.agg_order, scope, &mut keys);

    for source in keys.sources {
        let Some((_, _, mask)) = pass.mask_lookup().find(source) else { continue };
        if (pass.checks_hashes || is_constant(&mask)) && !inputs.sources.contains(&source) {
            inputs.sources.push(source);
            inputs.aggregate = true;
        }
    }
}
