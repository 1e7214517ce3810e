//! Reports unknown names with PostgreSQL's own SQLSTATEs, because tools use these codes to test
//! whether an object exists.

use writ_model::sqlstate::{self, SqlState};
use writ_model::{Catalog, Decision, OpaqueReason, StatementFacts, Verdict};

/// The rule that denies opaque statements.
pub(crate) const OPAQUE_DENIAL_RULE: &str = "closed.opaque";

/// Returns true if the catalog lists all functions and none has this name. A name with spaces
/// (`triggers of …`) describes other code, not a function.
fn is_function_missing(catalog: &Catalog, function: &str) -> bool {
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

#[cfg(test)]
mod tests {
    use writ_model::Function;
    use writ_model::catalog::Volatility;

    use super::*;

    #[test]
    fn a_function_is_reported_missing_only_if_the_catalog_lists_all_functions() {
        let function = |name: &str| Function {
            oid: 2_147,
            schema: "pg_catalog".into(),
            name: name.into(),
            language: "internal".into(),
            volatility: Volatility::Immutable,
            security_definer: false,
        };
        let whole = Catalog::new(150_000, vec![], vec![function("count"), function("lo_creat")]);
        for (name, missing) in [
            ("nowhere", true),
            ("app.nowhere", true),
            ("pg_catalog.lo_creat", false),
            ("triggers of public.orders", false),
        ] {
            assert_eq!(is_function_missing(&whole, name), missing, "{name}");
        }
        assert!(!is_function_missing(&Catalog::new(150_000, vec![], vec![]), "nowhere"));
    }
}
