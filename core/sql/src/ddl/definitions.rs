//! Reads column and range type definitions from the parse tree.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{Column, Relation};

use crate::syntax_tree::parse;

pub(super) fn column_from_definition(relation: &Relation, column: &pb::ColumnDef) -> Column {
    let last = relation.columns.iter().map(|c| c.number).max().unwrap_or_default();
    let generated = |n: &Node| match &n.node {
        Some(NodeEnum::Constraint(c)) => c.contype() == pb::ConstrType::ConstrGenerated,
        _ => false,
    };
    let names = column.type_name.as_ref().map(|t| parse::strings(&t.names));
    Column {
        number: last.saturating_add(1),
        name: column.colname.clone(),
        type_name: names.unwrap_or_default().join("."),
        type_category: 'U',
        not_null: false,
        generated: column.constraints.iter().any(generated),
    }
}

/// Returns the multirange type name of a new range type, if one is given. The outer `None` means
/// that the type may have its own code.
pub(super) fn multirange_name(parameters: &[Node]) -> Option<Option<String>> {
    let mut multirange = None;
    for parameter in parameters {
        let Some(NodeEnum::DefElem(parameter)) = &parameter.node else { return None };
        match parameter.defname.as_str() {
            "subtype" | "collation" => {}
            "multirange_type_name" => {
                let Some(NodeEnum::TypeName(name)) = &parameter.arg.as_deref()?.node else {
                    return None;
                };
                multirange = parse::strings(&name.names).pop();
            }
            _ => return None,
        }
    }
    Some(multirange)
}
