//! Finds the sort keys whose masks order or choose rows unseen (E10): the top three by a constant are just any three rows.
//!
//! Sorting by a mask is allowed where the result shows that mask, because applications sort and page by visible columns.
//! The first rows by a masked number or date are a ranking, and are refused even then.

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::MaskKind;
use writ_model::lineage::{IndirectUse, SourceColumn};
use writ_model::mask::ColumnMask;

use super::helpers::is_column;
use super::mask_lookup::MaskLookup;
use super::periods::period_of;
use super::{LineageAccumulator, LineagePass, LineageScope};
use crate::mask_sql::mask_expressions::is_constant;

/// The functions whose result follows the order of their input, unless the call has an order of its own.
#[rustfmt::skip]
const ORDER_SENSITIVE_FUNCTIONS: &[&str] = &[
    "array_agg", "first_value", "json_agg", "jsonb_agg", "lag", "last_value", "lead", "nth_value", "ntile", "row_number",
    "string_agg",
];

/// Notes the masks by which `select` sorts, and whether the client depends on that order. The uses of its sort
/// keys have the kind `usage`, and start at index `first_use`.
pub(super) fn note_choosing_keys(
    pass: &mut LineagePass<'_>,
    select: &pb::SelectStmt,
    usage: IndirectUse,
    first_use: usize,
) {
    // A plain DISTINCT has one empty item.
    let has_distinct_on = select.distinct_clause.iter().any(|item| item.node.is_some());
    let chooses_rows = has_limit(select) || has_distinct_on;

    let mut keys = Vec::new();
    for (_, source) in pass.lineage.uses.iter().skip(first_use).filter(|it| it.0 == usage) {
        let Some((_, _, mask)) = pass.mask_lookup().find(*source) else { continue };
        if chooses_rows && makes_ranking(pass.mask_lookup(), *source) {
            pass.ranking_keys.insert(*source);
        }
        if loses_order(&mask) || matches!(mask.kind, MaskKind::Hash { .. }) {
            keys.push(*source);
        }
    }

    let is_outermost = pass.depth == 1;
    if is_outermost || chooses_rows {
        pass.choosing_keys.extend(keys);
    } else {
        pass.subquery_keys.extend(keys);
    }
}

/// Notes the masks that have sorted the one source of `select`, if it keeps that order and the client depends on it. Without
/// a LIMIT, only a ranking matters.
pub(super) fn note_inherited_keys(pass: &mut LineagePass<'_>, select: &pb::SelectStmt) {
    if pass.subquery_keys.is_empty() || !keeps_order_of_source(select) {
        return;
    }

    let lookup = pass.mask_lookup();
    let ranking_keys = pass.subquery_keys.iter().filter(|key| makes_ranking(lookup, **key));
    if has_limit(select) {
        pass.ranking_keys.extend(ranking_keys);
        pass.choosing_keys.append(&mut pass.subquery_keys);
    } else if pass.depth == 1 {
        pass.choosing_keys.extend(ranking_keys);
    }
}

/// Returns true for a redacted number or date, and for a truncated date.
fn makes_ranking(lookup: MaskLookup<'_>, key: SourceColumn) -> bool {
    let Some((_, column, mask)) = lookup.find(key) else { return false };
    loses_order(&mask) && matches!(column.type_category, 'N' | 'D')
}

/// Returns true if `select` only passes on the rows of a view or subquery, in their order.
fn keeps_order_of_source(select: &pb::SelectStmt) -> bool {
    let has_one_source = match select.from_clause.as_slice() {
        [source] => !matches!(source.node, Some(NodeEnum::JoinExpr(_))),
        _ => false,
    };
    let has_only_columns = select.target_list.iter().all(|target| match &target.node {
        Some(NodeEnum::ResTarget(target)) => is_column(target.val.as_deref()),
        _ => false,
    });
    let keeps_order = select.sort_clause.is_empty() && select.group_clause.is_empty();

    has_one_source && has_only_columns && keeps_order
}

fn has_limit(select: &pb::SelectStmt) -> bool {
    select.limit_count.is_some() || select.limit_offset.is_some()
}

fn loses_order(mask: &ColumnMask) -> bool {
    is_constant(mask) || period_of(mask).is_some()
}

/// Returns true if `call` numbers or collects the rows of the subqueries in their order.
pub(super) fn follows_input_order(name: &str, call: &pb::FuncCall) -> bool {
    let has_window_order =
        call.over.as_ref().is_some_and(|it| !it.order_clause.is_empty() || !it.name.is_empty());
    ORDER_SENSITIVE_FUNCTIONS.contains(&name) && call.agg_order.is_empty() && !has_window_order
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
        if (pass.checks_hashes || loses_order(&mask)) && !inputs.sources.contains(&source) {
            inputs.sources.push(source);
            inputs.aggregate = true;
        }
    }
}
