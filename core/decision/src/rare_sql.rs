//! Refuses SQL that the analysis does not model, whatever policy permits (E11).

use writ_model::{
    Decision, Denial, OpaqueReason, PrincipalKind, StatementFacts, StatementKind, Verdict,
};
use writ_policy::session::{PolicyContext, builtin_denial};

/// The rule in the refusal of rare SQL.
pub const RARE_SQL_RULE: &str = "rare-sql";

/// The rule in the refusal of a query string whose statements must be decided one at a time. A session splits such a
/// string instead of reporting the refusal.
pub const SEPARATE_STATEMENTS_RULE: &str = "separate-statements";

/// The rule in the refusal of a statement whose rewrite failed its check. A detection looks for it.
pub const REWRITE_CHECK_RULE: &str = "rewrite-check";

/// Returns true for users, agents and masked services, outside deployments.
pub(crate) fn restricts_principal(policy: &PolicyContext<'_>, has_masked_data: bool) -> bool {
    let is_trusted = match policy.subject.actor.principal.id.kind() {
        PrincipalKind::Service => !has_masked_data,
        PrincipalKind::User | PrincipalKind::Agent => false,
    };
    !is_trusted && policy.context.deployment().is_none()
}

/// Returns the name of a relation that the statement would read or write, and that the catalog lacks.
pub(crate) fn unresolved_relation(facts: &StatementFacts) -> Option<&str> {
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

/// Replaces `decision` with a denial by a built-in rule, unless policy has already denied the statement.
pub(crate) fn deny_unless_denied(decision: &mut Decision, rule: &str, denial: Denial) -> bool {
    let was_denied = matches!(decision.verdict, Verdict::Deny(_));
    if !was_denied {
        *decision = builtin_denial(rule, denial, decision.epoch);
    }
    !was_denied
}

pub(crate) fn separate_statements_denial() -> Denial {
    Denial {
        reason: "one statement of this query string can change what a later one means, or commit it unchecked".into(),
        next_step: "send each statement by itself".into(),
    }
}

/// Returns the denial of a statement whose rewritten SQL has this fault.
pub(crate) fn rewrite_check_denial(fault: &str) -> Denial {
    Denial {
        reason: format!("Writ's rewrite of the statement failed its own check: {fault}"),
        next_step: "write the statement another way; this is a bug in Writ, and your administrators get an alert".into(),
    }
}
