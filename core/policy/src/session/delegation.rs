//! The rules for a delegation's sessions that apply in addition to policy.

use writ_model::{Actor, Decision, DelegatedContext, StatementFacts, Verdict};

/// Adds the delegation's budget to the limits of a decision.
pub(crate) fn add_budget(
    decision: &mut Decision,
    actor: &Actor,
    delegated: &DelegatedContext,
    facts: &StatementFacts,
) {
    decision.limits.add_budget(delegated.delegation.output_budget(&actor.principal.id));
    // A statement whose rows cannot be counted, such as TRUNCATE, needs the person and an approver.
    let is_approved =
        matches!(&decision.verdict, Verdict::Hold(terms) if terms.confirm && terms.quorum > 0);
    if !(facts.rows.is_unmeasurable && is_approved) {
        // Any limit makes the session count changed rows. It charges them as they are reported.
        decision.limits.rows_affected_max.get_or_insert(u64::MAX);
    }
}
