//! Reports unknown names with PostgreSQL's own SQLSTATEs, because tools use these codes to test
//! whether an object exists.

use writ_decision::opaque::OPAQUE_DENIAL_RULE;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{Catalog, Decision, OpaqueReason, StatementFacts, Verdict};

/// Returns true if the catalog lists all functions and none has this name. A name with spaces
/// (`triggers of …`) describes other code, not a function.
pub fn is_function_missing(catalog: &Catalog, function: &str) -> bool {
    let none = |name: &str| catalog.functions_named(name).next().is_none();
    !function.contains(' ') && !none("count") && function.rsplit('.').next().is_some_and(none)
}

/// Returns the SQLSTATE of a denial. If a function does not exist, this also replaces the message
/// in `decision`, because policy evaluation cannot know that.
pub(crate) fn refine_denial_and_get_sqlstate(
    facts: &StatementFacts,
    catalog: &Catalog,
    decision: &mut Decision,
) -> SqlState {
    if !decision.rules.iter().all(|r| r.as_str() == OPAQUE_DENIAL_RULE) {
        return sqlstate::REFUSED;
    }

    match facts.opaque.first() {
        Some(OpaqueReason::Syntax(_)) => sqlstate::SYNTAX_ERROR,
        Some(OpaqueReason::UnknownRelation(_)) => sqlstate::UNDEFINED_TABLE,
        Some(OpaqueReason::UnknownColumn(_)) => sqlstate::UNDEFINED_COLUMN,
        Some(OpaqueReason::UntrustedFunction(name)) if is_function_missing(catalog, name) => {
            if let Verdict::Deny(denial) = &mut decision.verdict {
                denial.reason = format!("function {name} does not exist");
                denial.next_step = "check the name; if the function was just created outside the gateway, retry in a few seconds".into();
            }
            sqlstate::UNDEFINED_FUNCTION
        }
        _ => sqlstate::REFUSED,
    }
}
