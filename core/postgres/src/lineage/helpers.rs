//! Helper functions for the lineage pass.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;

use super::{FromItemColumns, LineageFromItem, LineageScope, TracedColumn};
use crate::syntax_tree::parse;

pub(super) fn push_from_item<'a>(
    scope: &mut LineageScope<'a, '_>,
    alias: Option<&'a pb::Alias>,
    columns: FromItemColumns<'a>,
) {
    let renames = alias.map_or(&[][..], |a| &a.colnames);
    let alias = alias.map_or("", |a| &a.aliasname);
    scope.items.push(LineageFromItem { alias, renames, columns, unqualified: true });
}

pub(super) fn find_cte<'s>(
    scope: &'s LineageScope<'_, '_>,
    name: &str,
) -> Option<Option<&'s Vec<TracedColumn>>> {
    let own = scope.ctes.iter().rev().find(|(n, _)| *n == name);
    match (own, scope.outer) {
        (Some((_, columns)), _) => Some(columns.as_ref()),
        (None, Some(around)) => find_cte(around, name),
        (None, None) => None,
    }
}

pub(super) fn rename_columns(mut columns: Vec<TracedColumn>, names: &[Node]) -> Vec<TracedColumn> {
    for (column, name) in columns.iter_mut().zip(names) {
        if let Some(name) = parse::as_string(name) {
            name.clone_into(&mut column.name);
        }
    }
    columns
}

pub(super) fn columns_budget_cost(columns: &[TracedColumn]) -> usize {
    columns.iter().map(|c| 1 + c.value.sources.len()).sum()
}

pub(super) fn column_number(relation: &Relation, name: &str) -> Option<i16> {
    relation.column(name).map(|c| c.number)
}

pub(super) fn is_column(node: Option<&Node>) -> bool {
    matches!(node.and_then(|n| n.node.as_ref()), Some(NodeEnum::ColumnRef(_)))
}
