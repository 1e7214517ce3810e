//! Refuses a computation on a mask if its result would be a plausible wrong answer (E10).

use writ_decision::mask_refusals::{computation_refusal, describe_way_to_access};
use writ_model::mask::MaskMisuse;
use writ_model::{ColumnMasks, ColumnRef, OpaqueReason, StatementFacts, Verdict, sqlstate};

use super::request::{DecisionOutcome, DecisionRequest};
use crate::{Analysis, MaskComputation};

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
    analysis: &Analysis,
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
        MaskMisuse::MaskedTwice => "a comparison of pseudonyms that may be masked twice",
        MaskMisuse::HiddenOrder => "an order by a mask that the result does not show",
        MaskMisuse::Stored => "a mask stored as data",
        MaskMisuse::HiddenKey => "a use of the masked keys of a document",
        MaskMisuse::WithinPeriod(_) => "a computation on a truncated date",
    };
    facts.opaque.insert(OpaqueReason::Rewrite(format!("{column}: {what}")));
    if matches!(decision.verdict, Verdict::Deny(_)) {
        return DecisionOutcome::new(facts, decision, code);
    }

    let used_columns = request.sensitive.used_by_statement(analysis.facts());
    let mut access_hint = describe_way_to_access(&request.policy, &used_columns, |masks| {
        can_run_with_masks(request, analysis, masks)
    });
    if request.masks.may_match_real_values(column) {
        let name = &column.column;
        access_hint = format!(
            "search the table itself with WHERE {name} = … or {name} IN (…), without OR or a function, or {access_hint}"
        );
    }
    let refusal = computation_refusal(&request.policy.subject, column, misuse, &access_hint);
    DecisionOutcome::new(facts, refusal, sqlstate::REFUSED)
}

/// Returns true if `masks` can be applied to the statement, and give no wrong answer.
pub(crate) fn can_run_with_masks(
    request: &DecisionRequest<'_>,
    analysis: &Analysis,
    masks: &ColumnMasks,
) -> bool {
    let rewrite = analysis.rewrite_with_findings(request.catalog, request.names, masks);
    rewrite.is_ok_and(|it| first_forbidden_column(&it.mask_uses.computations, masks).is_none())
}
