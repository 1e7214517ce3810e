//! Refuses a number for a column that the session has read as the mask 0 (E10).
//!
//! An ORM's `row.salary += 500` would store 500. The statement does not show where its number comes from, so the session
//! remembers what it has read.

use writ_enforcement::screening::VERBATIM_COMMENT;
use writ_model::{ColumnRef, sqlstate};
use writ_postgres::{AssignedNumber, ParameterValues, ZeroMaskUses};

use crate::gate::{Gate, PostgresDecision};
use crate::session::masking::MaskingState;
use crate::session::pipeline::LimitCheck;
use crate::wire::frame;

/// Returns a refusal if a statement may store a number that was computed from a mask. Otherwise notes the masks that it
/// returns. `bind` has the formats and the values.
#[inline(always)]
pub(in crate::session) fn refuse_computed_number(
    state: &mut MaskingState,
    gate: &mut impl Gate,
    decision: &PostgresDecision,
    bind: &[u8],
) -> Option<LimitCheck> {
    let uses = decision.masking.zero_masks.as_deref()?;
    check_uses(state, gate, decision, uses, bind)
}

#[cold]
fn check_uses(
    state: &mut MaskingState,
    gate: &mut impl Gate,
    decision: &PostgresDecision,
    uses: &ZeroMaskUses,
    bind: &[u8],
) -> Option<LimitCheck> {
    let read_as_zero = &mut state.on_demand.get_or_insert_default().read_as_zero;
    let mut suspects = uses.assigned.iter().filter(|it| {
        read_as_zero.contains(&it.column.column) || (it.is_of_view && !read_as_zero.is_empty())
    });

    if let Some(AssignedNumber { column, .. }) = suspects.find(|it| is_stored(it, decision, bind))
        && !String::from_utf8_lossy(&decision.text).contains(VERBATIM_COMMENT)
    {
        let reason = format!(
            "this session has read {column} as the mask 0, so the new value may be computed from that mask"
        );
        let hint = format!(
            "to change the real value by an amount, ask for unmasked access; to replace it, add {VERBATIM_COMMENT} to the statement, or ask an administrator to permit ComputeOnMask"
        );
        return Some(LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &reason, &hint)));
    }

    for ColumnRef { column, .. } in &uses.returned {
        if !read_as_zero.contains(column) {
            read_as_zero.insert(column.clone());
        }
    }
    None
}

/// Returns false if the assigned parameter is NULL, or is a mask that is written back.
fn is_stored(assigned: &AssignedNumber, decision: &PostgresDecision, bind: &[u8]) -> bool {
    let Some(number) = assigned.parameter else { return true };
    let is_mask = match &decision.parameters {
        ParameterValues::KeepColumns(masks) => {
            masks.contains(&(number, assigned.column.column.clone()))
        }
        _ => false,
    };

    let mut has_value = false;
    let mut current = 0;
    frame::for_each_bind_value(bind, |_is_binary, value| {
        current += 1;
        has_value |= current == number && value.is_some();
    });
    has_value && (assigned.stores_zero || !is_mask)
}
