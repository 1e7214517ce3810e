//! Refuses a computation on a mask if its result would be a plausible wrong answer (E10).

use writ_decision::mask_refusals::computation_refusal;
use writ_model::mask::MaskMisuse;
use writ_model::{ColumnMasks, ColumnRef, OpaqueReason, StatementFacts, Verdict, sqlstate};

use super::request::{DecisionOutcome, DecisionRequest};
use crate::MaskComputation;

/// Returns the first column that the statement may not compute on, with the reason.
pub(crate) fn first_forbidden_column<'c>(
    computed: &'c [MaskComputation],
    masks: &ColumnMasks,
) -> Option<(&'c ColumnRef, MaskMisuse)> {
    let mut not_permitted = computed.iter().filter(|it| !masks.may_compute_on_mask(&it.column));
    not_permitted.find_map(|it| Some((&it.column, it.misuse?)))
}

/// Returns the outcome for a statement that computes on `column`.
pub(crate) fn computation_denial(
    request: &DecisionRequest<'_>,
    mut facts: StatementFacts,
    column: &ColumnRef,
    misuse: MaskMisuse,
) -> DecisionOutcome {
    // A refusal by policy says more, because unmasked access would not lift it.
    let (decision, code) = request.apply_session_rules(&facts, request.evaluate_policy(&facts));
    // Decisions are cached by their facts, which must differ from those of a statement that only selects the column.
    let what = match misuse {
        MaskMisuse::Constant | MaskMisuse::Unclassified => "a computation on a constant mask",
        MaskMisuse::HashComputation => "a computation on a hash",
        MaskMisuse::HashLengths => "a comparison of hashes that are never equal",
        MaskMisuse::HashAndValue => "a comparison of a hash with a real value",
        MaskMisuse::HiddenKey => "a use of the masked keys of a document",
    };
    facts.opaque.insert(OpaqueReason::Rewrite(format!("{column}: {what}")));
    if matches!(decision.verdict, Verdict::Deny(_)) {
        return DecisionOutcome::new(facts, decision, code);
    }
    DecisionOutcome::new(
        facts,
        computation_refusal(&request.policy.subject, column, misuse),
        sqlstate::REFUSED,
    )
}
