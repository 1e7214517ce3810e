//! Finds the effects of a deployment's statement that its request does not name.

use writ_decision::deployment::{UnapprovedEffects, hold_unapproved_effects};
use writ_model::approval::deployment::DeploymentTerms;
use writ_model::{Decision, StatementFacts, Verdict};
use writ_policy::session::deployment::deployment_decision;

use super::request::DecisionRequest;

/// Applies the guard. `answer` may be the decision on another statement with the same facts, so only a denial is kept.
pub(crate) fn apply_deployment_guard(
    request: &DecisionRequest<'_>,
    terms: &DeploymentTerms,
    text: &str,
    facts: &StatementFacts,
    answer: Decision,
) -> Decision {
    if matches!(answer.verdict, Verdict::Deny(_)) {
        return answer;
    }
    let Some(allowed) = deployment_decision(facts, answer.epoch) else { return answer };
    let effects = crate::guarded_effects(text, request.catalog, request.names, &terms.allowance);
    let effects = effects.map(|it| UnapprovedEffects {
        destroyed: it.destroyed.0.into_values().collect(),
        changes_privileges: it.changes_privileges,
        is_unbounded: it.is_unbounded,
    });
    hold_unapproved_effects(terms, effects, allowed)
}
