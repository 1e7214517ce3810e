//! The built-in rules of a deployment, whose approval replaces policy.

use writ_model::{Decision, Epoch, Limits, OpaqueReason, StatementFacts, Verdict};

/// The rule in the record of a statement that the deployment's approval covers.
pub const APPROVED_RULE: &str = "deployment.approved";

/// The rule that holds a statement only because it may destroy data.
pub const DROP_RULE: &str = "deployment.hold-drop";

/// The rule that holds a change of privileges.
pub const GRANT_RULE: &str = "deployment.hold-grant";

/// The rule that holds a change of all rows.
pub const UNBOUNDED_RULE: &str = "deployment.hold-unbounded";

/// Returns true for the decision on a deployment's statement.
#[must_use]
pub fn is_deployment_decision(decision: &Decision) -> bool {
    decision
        .rules
        .iter()
        .any(|it| [APPROVED_RULE, DROP_RULE, GRANT_RULE, UNBOUNDED_RULE].contains(&it.as_str()))
}

/// Returns the decision before the guard, or `None` for a syntax error, which policy reports.
pub fn deployment_decision(facts: &StatementFacts, epoch: Epoch) -> Option<Decision> {
    let is_parsed = !facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Syntax(_)));
    is_parsed.then(|| Decision {
        verdict: Verdict::Allow,
        rules: APPROVED_RULE.parse().into_iter().collect(),
        permits: Vec::new(),
        epoch,
        strict: facts.needs_strict_audit(),
        limits: Limits::default(),
    })
}
