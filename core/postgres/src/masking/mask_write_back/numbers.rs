//! Finds the assignments of a number that the client may have computed from the mask 0, as in an ORM's `row.salary += 500`.

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum};
use writ_model::mask::ColumnMask;
use writ_model::{ColumnRef, Relation};

use super::{constant_text, strip_casts};
use crate::mask_sql::mask_expressions::is_masked_as_zero;
use crate::mask_sql::write_back::AssignedNumber;

/// Returns the assignments in the SET list `targets` that give a column with the mask 0 another number.
pub(super) fn assigned_numbers(
    targets: &[Node],
    relation: &Relation,
    masked: &BTreeMap<String, ColumnMask>,
) -> Vec<AssignedNumber> {
    let mut assigned = Vec::new();
    for target in targets {
        let Some(NodeEnum::ResTarget(target)) = &target.node else { continue };
        let Some(value) = target.val.as_deref() else { continue };
        let masked_column = relation.column(&target.name).zip(masked.get(&target.name));
        if !masked_column.is_some_and(|(column, mask)| is_masked_as_zero(column, mask)) {
            continue;
        }

        let parameter = match strip_casts(value) {
            Some(NodeEnum::ParamRef(parameter)) => u32::try_from(parameter.number).ok(),
            Some(NodeEnum::AConst(_)) if is_nonzero_literal(value) => None,
            // An ORM saves several rows with one CASE.
            Some(NodeEnum::CaseExpr(_)) => None,
            _ => continue,
        };
        let column = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: target.name.clone(),
        };
        assigned.push(AssignedNumber { column, parameter });
    }
    assigned
}

fn is_nonzero_literal(value: &Node) -> bool {
    constant_text(value).is_some_and(|text| text.contains(|digit| matches!(digit, '1'..='9')))
}
