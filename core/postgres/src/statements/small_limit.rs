//! Recognizes queries whose LIMIT bounds the number of advisory locks that they take.

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::syntax_tree::parse;

/// The maximum number of advisory locks that one query may take. PostgreSQL's lock table holds a
/// few thousand for all sessions together.
pub(crate) const ADVISORY_LOCKS_MAX: i32 = 100;

/// Returns true if a query stops after a few rows, without having evaluated more.
pub(crate) fn has_small_limit(select: &pb::SelectStmt) -> bool {
    if let [only_item] = select.from_clause.as_slice()
        && let Some(NodeEnum::RangeSubselect(subselect)) = &only_item.node
        && let Some(subquery) = subselect.subquery.as_deref()
        && let Some(NodeEnum::SelectStmt(inner)) = &subquery.node
        && is_limit_small(inner)
    {
        return true;
    }

    // An aggregate or a sort sees all rows before there is a first one.
    let is_unsorted = select.sort_clause.is_empty()
        && select.group_clause.is_empty()
        && select.distinct_clause.is_empty()
        && select.having_clause.is_none()
        && select.window_clause.is_empty();
    is_unsorted && is_limit_small(select) && select.target_list.iter().all(is_plain_output)
}

/// Returns true if the query's own LIMIT is a small constant.
fn is_limit_small(select: &pb::SelectStmt) -> bool {
    let Some(limit) = select.limit_count.as_deref() else { return false };
    let Some(NodeEnum::AConst(constant)) = &limit.node else { return false };
    let Some(pb::a_const::Val::Ival(count)) = &constant.val else { return false };
    (0..=ADVISORY_LOCKS_MAX).contains(&count.ival)
}

/// Returns true if an output is a column, a constant or a call of an advisory lock function.
fn is_plain_output(output: &Node) -> bool {
    let Some(NodeEnum::ResTarget(target)) = &output.node else { return false };
    match target.val.as_deref().and_then(|value| value.node.as_ref()) {
        Some(NodeEnum::ColumnRef(_) | NodeEnum::AConst(_)) => true,
        Some(NodeEnum::FuncCall(call)) => {
            parse::strings(&call.funcname).last().is_some_and(|name| name.contains("advisory"))
        }
        _ => false,
    }
}
