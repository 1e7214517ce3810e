//! Reads range type definitions from the parse tree.

use pg_query::{Node, NodeEnum};

use crate::syntax_tree::parse;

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
