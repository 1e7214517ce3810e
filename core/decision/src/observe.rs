//! Observe mode: a service's statements run although policy would hold them, and their records say so.
//!
//! Access rules, limits and masks still apply. So does any hold or refusal that protects masked data (E3), and
//! the hold on storing code (E9).

use writ_model::{ColumnMasks, Decision, OpaqueReason, StatementFacts, Verdict};
use writ_policy::session::PolicyContext;

use crate::classified_catalog::SensitiveColumns;
use crate::opaque::OPAQUE_DENIAL_RULE;

/// The rule that the record of a statement names if policy would have held it.
pub const OBSERVED_HOLD_RULE: &str = "observe.hold";
/// The rule that the record of a statement names if policy would have refused it.
pub const OBSERVED_REFUSAL_RULE: &str = "observe.refusal";

/// Returns the name of the function, as `(schema, name)`, if `reason` is a call of one that was defined in
/// the database. A built-in function that is not known to be harmless can reach the server's files.
#[must_use]
pub fn user_function_name(reason: &OpaqueReason) -> Option<(&str, &str)> {
    let OpaqueReason::UntrustedFunction(function) = reason else { return None };
    let (schema, name) = function.split_once('.')?;
    (schema != "pg_catalog" && !name.contains('.') && !function.contains(char::is_whitespace))
        .then_some((schema, name))
}

/// Returns the decision to enforce.
#[must_use]
pub fn apply_observe_mode(
    policy: &PolicyContext<'_>,
    masks: &ColumnMasks,
    sensitive: &SensitiveColumns,
    facts: &StatementFacts,
    decision: Decision,
) -> Decision {
    if !policy.subject.actor.principal.is_in_observe_mode()
        || (!facts.opaque.is_empty() && masks.masks_non_system_column())
        || !facts.ddl.code.is_empty()
        || facts.rows.probes_index_order
    {
        return decision;
    }

    // No mask applies inside a function, not even one on a system catalog.
    let only_calls = masks.is_empty()
        && !facts.opaque.is_empty()
        && facts.opaque.iter().all(|it| user_function_name(it).is_some());
    match decision.verdict {
        Verdict::Hold(_) => allow_with_observe_rule_id(decision, OBSERVED_HOLD_RULE),
        Verdict::Deny(_)
            if only_calls && decision.rules.iter().all(|it| it.as_str() == OPAQUE_DENIAL_RULE) =>
        {
            // Evaluation stopped at the function, before any rule about the statement's tables.
            let rest = policy.evaluate(
                &StatementFacts { opaque: [].into(), ..facts.clone() },
                &sensitive.used_by_statement(facts),
            );
            match rest.verdict {
                Verdict::Deny(_) => rest,
                _ => allow_with_observe_rule_id(
                    Decision { strict: true, ..rest },
                    OBSERVED_REFUSAL_RULE,
                ),
            }
        }
        _ => decision,
    }
}

fn allow_with_observe_rule_id(mut decision: Decision, marker: &str) -> Decision {
    decision.rules.extend(marker.parse().ok());
    Decision { verdict: Verdict::Allow, ..decision }
}
