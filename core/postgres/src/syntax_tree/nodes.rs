//! Questions about single nodes of a parse tree.

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

/// Returns true if a list item is a single value, and not a `*` that expands to any number of
/// values.
pub(crate) fn is_non_star_item(value: &Node) -> bool {
    match &value.node {
        Some(NodeEnum::ColumnRef(column)) => {
            column.fields.last().and_then(parse::as_string).is_some()
        }
        Some(NodeEnum::AIndirection(access)) => {
            !access.indirection.iter().any(|i| matches!(i.node, Some(NodeEnum::AStar(_))))
        }
        _ => true,
    }
}

/// The columns that a SET or column list names.
pub(crate) fn assigned_columns(targets: &[Node]) -> Vec<String> {
    targets
        .iter()
        .filter_map(|t| match &t.node {
            Some(NodeEnum::ResTarget(target)) => Some(target.name.clone()),
            _ => None,
        })
        .collect()
}

/// Returns true if `node` is a constant or a parameter, possibly with casts.
pub(crate) fn is_const_or_param(node: &Node) -> bool {
    match &node.node {
        Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_)) => true,
        Some(NodeEnum::TypeCast(cast)) => cast.arg.as_deref().is_some_and(is_const_or_param),
        _ => false,
    }
}

/// Returns the body of a DO block, after the offset of its constant, if its language is PL/pgSQL.
pub(crate) fn plpgsql_do_block_body(block: &pb::DoStmt) -> Option<(usize, &str)> {
    let mut body = None;
    for argument in &block.args {
        let Some(NodeEnum::DefElem(argument)) = &argument.node else { return None };
        let text = argument.arg.as_deref().and_then(parse::as_string)?;
        match argument.defname.as_str() {
            "as" => body = Some((usize::try_from(argument.location).ok()?, text)),
            "language" if text.eq_ignore_ascii_case("plpgsql") => {}
            _ => return None,
        }
    }
    body
}

pub(crate) fn is_relation_kind(kind: pb::ObjectType) -> bool {
    matches!(
        kind,
        pb::ObjectType::ObjectTable
            | pb::ObjectType::ObjectView
            | pb::ObjectType::ObjectMatview
            | pb::ObjectType::ObjectForeignTable
            | pb::ObjectType::ObjectSequence
    )
}

pub(crate) fn alias_and_columns(alias: Option<&pb::Alias>) -> (&str, Vec<String>) {
    alias.map_or(("", Vec::new()), |a| (a.aliasname.as_str(), parse::strings(&a.colnames)))
}

/// Visits the select list, FROM clause, conditions and set operation arms of a subquery.
pub(crate) fn visit_clauses(select: &mut pb::SelectStmt, visitor: &mut impl Visitor) {
    select.target_list.children(visitor);
    select.where_clause.children(visitor);
    select.having_clause.children(visitor);
    select.from_clause.children(visitor);
    select.larg.children(visitor);
    select.rarg.children(visitor);
}
