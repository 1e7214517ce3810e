//! Rewrites a prepared write at Bind if its values are masks, and its role cannot read the columns.
//!
//! An ORM that saves a whole row writes back the masks that it was shown. The statement is then prepared
//! again without those assignments. Its facts and its decision stay the same.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::{Timestamp, Verdict};
use writ_postgres::{MaskWriteBack, ParameterValues, StatementHints};

use crate::gate::{Gate, PostgresDecision};
use crate::wire::frame::BindParameters;
use crate::wire::{binary, frame};

/// Returns the parameters whose values would leave their masked columns unchanged.
#[cold]
pub(crate) fn find_parameters_holding_masks(
    assigned: &[MaskWriteBack],
    bind: BindParameters<'_>,
) -> ParameterValues {
    let mut kept = BTreeSet::new();
    let mut index = 0;
    frame::for_each_bind_value(bind.tail, |is_binary, value| {
        let type_oid = bind.type_at(index);
        let number = index + 1;
        index = number;

        for write_back in assigned.iter().filter(|write_back| write_back.parameter == Some(number))
        {
            if keeps_column_unchanged(write_back, value, is_binary, type_oid) {
                kept.insert((number, write_back.column.clone()));
            }
        }
    });

    if kept.is_empty() { ParameterValues::Unknown } else { ParameterValues::KeepColumns(kept) }
}

/// Returns `decision` with the SQL to send for these values.
pub(crate) fn rewrite_for_bind_values(
    gate: &mut impl Gate,
    decision: Arc<PostgresDecision>,
    values: &ParameterValues,
    now: Timestamp,
) -> Arc<PostgresDecision> {
    let is_denied = |it: &PostgresDecision| matches!(it.policy.verdict, Verdict::Deny(_));
    if !matches!(values, ParameterValues::KeepColumns(_)) || is_denied(&decision) {
        return decision;
    }
    let hints = StatementHints { parameters: values.clone(), ..StatementHints::default() };
    let omitting = gate.decide_with_hints(&decision.text, hints, now);
    // That decision lacks the row estimate and the session's other hints, so only its SQL is used.
    if is_denied(&omitting) {
        omitting
    } else {
        Arc::new(decision.with_rewritten_sql_of(&omitting))
    }
}

/// Returns true if assigning a bind value would leave the masked column unchanged.
fn keeps_column_unchanged(
    write_back: &MaskWriteBack,
    value: Option<&[u8]>,
    is_binary: bool,
    type_oid: u32,
) -> bool {
    let Some(bytes) = value else { return write_back.may_omit_value(None) };
    if !is_binary {
        let text = String::from_utf8_lossy(bytes);
        return write_back.may_omit_value(Some(&*text));
    }
    if type_oid != 0
        && let Some(text) = binary::to_text(type_oid, bytes)
    {
        return write_back.may_omit_value(Some(text.as_str()));
    }

    // The bytes of an unknown type are no text, but those of a string equal its mask.
    let equals_mask = write_back.mask.as_deref().is_some_and(|mask| mask.as_bytes() == bytes);
    write_back.omission.is_some() && equals_mask
}
