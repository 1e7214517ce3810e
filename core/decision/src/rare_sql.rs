//! Refuses SQL that the analysis does not model, whatever policy permits (E11).

use writ_model::{Denial, OpaqueReason, PrincipalKind, StatementFacts, StatementKind};
use writ_policy::session::PolicyContext;

/// The rule in the refusal of rare SQL.
pub const RARE_SQL_RULE: &str = "rare-sql";

/// The rule in the refusal of a statement whose rewrite failed its check. A detection looks for it.
pub const REWRITE_CHECK_RULE: &str = "rewrite-check";

/// Returns true for users, agents and masked services, outside deployments.
#[must_use]
pub fn restricts_principal(policy: &PolicyContext<'_>, has_masked_data: bool) -> bool {
    let is_trusted = match policy.subject.actor.principal.id.kind() {
        PrincipalKind::Service => !has_masked_data,
        PrincipalKind::User | PrincipalKind::Agent => false,
    };
    !is_trusted && policy.context.deployment().is_none()
}

/// Returns the name of a relation that the statement would read or write, and that the catalog lacks.
#[must_use]
pub fn unresolved_relation(facts: &StatementFacts) -> Option<&str> {
    // `ALTER TABLE IF EXISTS` is left to policy.
    if facts.kinds.iter().all(|kind| matches!(kind, StatementKind::Alter | StatementKind::AlterNew))
    {
        return None;
    }
    facts.opaque.iter().find_map(|reason| match reason {
        OpaqueReason::UnknownRelation(name) => Some(name.as_str()),
        _ => None,
    })
}

/// Returns the denial of a statement whose rewritten SQL has this fault.
#[must_use]
pub fn rewrite_check_denial(fault: &str) -> Denial {
    Denial {
        reason: format!("Writ's rewrite of the statement failed its own check: {fault}"),
        next_step: "write the statement another way; this is a bug in Writ, and your administrators get an alert".into(),
    }
}
