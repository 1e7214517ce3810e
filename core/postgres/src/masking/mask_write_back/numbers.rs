//! Finds the assignments of a number that the client may have computed from the mask 0, as in an ORM's `row.salary += 500`.

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum};
use writ_model::mask::ColumnMask;
use writ_model::{ColumnRef, Relation, RelationKind};

use super::{SetListExtent, constant_text, strip_casts};
use crate::mask_sql::mask_expressions::is_masked_as_zero;
use crate::mask_sql::write_back::AssignedNumber;
use crate::masking::self_assignment::is_target_column;
use crate::names::scope::RangeEntry;

/// Returns the assignments in the SET list `targets` that may store a number in a column with the mask 0. `entry` is the
/// FROM item of the written `relation`.
pub(super) fn assigned_numbers(
    targets: &[Node],
    relation: &Relation,
    entry: &RangeEntry,
    masked: &BTreeMap<String, ColumnMask>,
    extent: SetListExtent,
) -> Vec<AssignedNumber> {
    // Beside other columns, 0 is left out or fails the statement.
    let stores_zero = extent == SetListExtent::OneColumn;
    let is_of_view = relation.kind == RelationKind::View;

    let mut assigned = Vec::new();
    for target in targets {
        let Some(NodeEnum::ResTarget(target)) = &target.node else { continue };
        let Some(value) = target.val.as_deref() else { continue };
        let masked_column = relation.column(&target.name).zip(masked.get(&target.name));
        let is_shown_as_zero =
            masked_column.is_some_and(|(column, mask)| is_masked_as_zero(column, mask));
        if !is_shown_as_zero || is_target_column(value, &target.name, entry) {
            continue;
        }

        let parameter = match strip_casts(value) {
            Some(NodeEnum::ParamRef(parameter)) => u32::try_from(parameter.number).ok(),
            Some(NodeEnum::AConst(constant)) if constant.isnull => continue,
            Some(NodeEnum::AConst(_)) if !stores_zero && is_zero(value) => continue,
            // A subquery is the way to store 0 on purpose.
            Some(NodeEnum::SetToDefault(_) | NodeEnum::SubLink(_)) => continue,
            _ => None,
        };
        let column = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: target.name.clone(),
        };
        assigned.push(AssignedNumber { column, parameter, stores_zero, is_of_view });
    }
    assigned
}

fn is_zero(value: &Node) -> bool {
    constant_text(value).is_some_and(|text| !text.contains(|digit| matches!(digit, '1'..='9')))
}
