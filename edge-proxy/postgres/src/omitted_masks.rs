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
        let oid = bind.type_at(index);
        let number = index + 1;
        index = number;

        for back in assigned.iter().filter(|it| it.parameter == Some(number)) {
            let text = match (value, is_binary) {
                (Some(_), true) if oid == 0 => Some(None),
                (Some(bytes), true) => Some(binary::to_text(oid, bytes)),
                (Some(bytes), false) => Some(Some(String::from_utf8_lossy(bytes).into_owned())),
                (None, _) => None,
            };
            let is_kept = match text {
                // The bytes of an unknown type are no text, but those of a string equal its mask.
                Some(None) => {
                    back.omission.is_some() && value == back.mask.as_deref().map(str::as_bytes)
                }
                text => back.may_omit_value(text.flatten().as_deref()),
            };
            if is_kept {
                kept.insert((number, back.column.clone()));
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
