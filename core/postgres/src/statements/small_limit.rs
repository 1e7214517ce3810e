//! Recognizes queries whose LIMIT bounds the number of advisory locks that they take.

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::syntax_tree::parse;

/// The maximum number of advisory locks that one query may take. PostgreSQL's lock table holds a
/// few thousand for all sessions together.
pub(crate) const ADVISORY_LOCKS_MAX: i32 = 100;

/// Returns true if a query stops after a few rows, without having evaluated more.
pub(crate) fn has_small_limit(select: &pb::SelectStmt) -> bool {
    let few = |limit: &Node| match &limit.node {
        Some(NodeEnum::AConst(value)) => {
            matches!(&value.val, Some(pb::a_const::Val::Ival(n)) if (0..=ADVISORY_LOCKS_MAX).contains(&n.ival))
        }
        _ => false,
    };

    // An aggregate or a sort sees all rows before there is a first one.
    let plain = |item: &Node| {
        let Some(NodeEnum::ResTarget(target)) = &item.node else { return false };
        match target.val.as_deref().and_then(|value| value.node.as_ref()) {
            Some(NodeEnum::ColumnRef(_) | NodeEnum::AConst(_)) => true,
            Some(NodeEnum::FuncCall(call)) => {
                parse::strings(&call.funcname).last().is_some_and(|n| n.contains("advisory"))
            }
            _ => false,
        }
    };

    let one_subquery = match select.from_clause.as_slice() {
        [Node { node: Some(NodeEnum::RangeSubselect(inner)) }] => {
            match inner.subquery.as_deref().and_then(|query| query.node.as_ref()) {
                Some(NodeEnum::SelectStmt(inner)) => inner.limit_count.as_deref().is_some_and(few),
                _ => false,
            }
        }
        _ => false,
    };

    let unsorted = select.sort_clause.is_empty()
        && select.group_clause.is_empty()
        && select.distinct_clause.is_empty()
        && select.having_clause.is_none()
        && select.window_clause.is_empty();

    one_subquery
        || unsorted
            && select.limit_count.as_deref().is_some_and(few)
            && select.target_list.iter().all(plain)
}
