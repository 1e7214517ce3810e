//! The refusal of opaque statements (E2), and the comment with which an author asks for an approval instead.

use writ_model::{Decision, OpaqueReason, StatementFacts, StatementKind, Verdict};

/// The rule that denies opaque statements.
pub const OPAQUE_DENIAL_RULE: &str = "closed.opaque";

/// The comment with which a statement asks for an approval.
pub const APPROVAL_REQUEST_COMMENT: &str = "/* writ:request-approval */";

/// Returns the facts of a statement that cannot be analyzed.
#[must_use]
pub fn opaque_facts(reason: OpaqueReason) -> StatementFacts {
    StatementFacts {
        kinds: [StatementKind::Unknown].into(),
        opaque: [reason].into(),
        ..StatementFacts::default()
    }
}

/// Returns true if a statement was denied only because it is opaque.
#[must_use]
pub fn is_denied_as_opaque(decision: &Decision) -> bool {
    matches!(decision.verdict, Verdict::Deny(_))
        && decision.rules.iter().all(|it| it.as_str() == OPAQUE_DENIAL_RULE)
}

/// Adds the comment that asks for an approval to the refusal of an opaque statement.
pub fn suggest_approval_comment(decision: &mut Decision) {
    if let (true, Verdict::Deny(denial)) = (is_denied_as_opaque(decision), &mut decision.verdict)
        && !denial.next_step.contains(APPROVAL_REQUEST_COMMENT)
    {
        denial.next_step.push_str(&format!(
            "; to ask for an approval, add {APPROVAL_REQUEST_COMMENT} to the statement"
        ));
    }
}
