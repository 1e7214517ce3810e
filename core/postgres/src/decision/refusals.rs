//! The refusals by built-in rules that apply to a whole query string (E11).

use writ_model::{Decision, Denial, Verdict};
use writ_policy::session::builtin_denial;

/// The rule in the refusal of a query string whose statements must be decided one at a time. A session splits such a
/// string instead of reporting the refusal.
pub const SEPARATE_STATEMENTS_RULE: &str = "separate-statements";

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
