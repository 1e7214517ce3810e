//! Refuses a computation on a constant mask, whose result would be a plausible wrong answer (E10).

use writ_decision::mask_refusals::computation_refusal;
use writ_model::mask::UNCLASSIFIED;
use writ_model::{ColumnMasks, ColumnRef, OpaqueReason, StatementFacts, Verdict, sqlstate};

use super::request::{DecisionOutcome, DecisionRequest};
use crate::MaskComputation;

/// Returns the first column that the statement may not compute on. A column that is merely not classified
/// yet is usually harmless and is soon unmasked, so it only gets a notice.
pub(crate) fn first_forbidden_column<'c>(
    computed: &'c [MaskComputation],
    masks: &ColumnMasks,
) -> Option<&'c ColumnRef> {
    let is_refused = |it: &&MaskComputation| {
        it.is_constant
            && it.mask.tag.as_str() != UNCLASSIFIED
            && !masks.may_compute_on_mask(&it.column)
    };
    computed.iter().find(is_refused).map(|it| &it.column)
}

/// Returns the outcome for a statement that computes on `column`.
pub(crate) fn computation_denial(
    request: &DecisionRequest<'_>,
    mut facts: StatementFacts,
    column: &ColumnRef,
) -> DecisionOutcome {
    // A refusal by policy says more, because unmasked access would not lift it.
    let (decision, code) = request.apply_session_rules(&facts, request.evaluate_policy(&facts));
    // Decisions are cached by their facts, which must differ from those of a statement that only selects the column.
    facts
        .opaque
        .insert(OpaqueReason::Rewrite(format!("{column}: a computation on a constant mask")));
    if matches!(decision.verdict, Verdict::Deny(_)) {
        return DecisionOutcome::new(facts, decision, code);
    }
    DecisionOutcome::new(
        facts,
        computation_refusal(column, request.policy.subject.epoch),
        sqlstate::REFUSED,
    )
}
