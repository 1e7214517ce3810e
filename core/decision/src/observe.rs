//! Observe mode: a service's statements run although policy would hold them, and their records say so.
//!
//! Access rules, limits and masks still apply. So does any hold or refusal that protects masked data (E3), and
//! the hold on storing code (E9).

use writ_model::engine::DatabaseEngine;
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

    let is_built_in =
        DatabaseEngine::ALL.iter().any(|it| it.properties().built_in_schema == schema);
    let is_plain_name = !name.contains('.') && !function.contains(char::is_whitespace);
    (is_plain_name && !is_built_in).then_some((schema, name))
}

/// Returns the decision to enforce for a statement, given the policy's `decision`.
///
/// Observe mode lets a service be tried against the policies without breaking it. A statement that
/// would be held for approval is allowed instead, and is marked with a rule that says so. So is one
/// that is refused only because it calls a user-defined function, unless a rule on its tables
/// refuses it too. A decision that protects masked data or guards stored code is never relaxed.
#[must_use]
pub fn apply_observe_mode(
    policy: &PolicyContext<'_>,
    masks: &ColumnMasks,
    sensitive: &SensitiveColumns,
    facts: &StatementFacts,
    decision: Decision,
) -> Decision {
    if !policy.subject.actor.principal.is_in_observe_mode() {
        return decision;
    }

    // Observe mode never relaxes a decision that protects masked data or guards stored code. An
    // "opaque" statement has parts that cannot be analyzed, so it may read any column. A write to a
    // masked, indexed column can reveal how the real values are ordered.
    let is_opaque = !facts.opaque.is_empty();
    let may_reveal_masked_data =
        (is_opaque && masks.masks_non_system_column()) || facts.rows.probes_index_order;
    let stores_code = !facts.ddl.code.is_empty();
    if may_reveal_masked_data || stores_code {
        return decision;
    }

    match decision.verdict {
        Verdict::Allow => return decision,
        Verdict::Hold(_) => return allow_with_observe_rule_id(decision, OBSERVED_HOLD_RULE),
        Verdict::Deny(_) => {}
    }

    // A refusal is lifted only if calls of user-defined functions are its sole cause. Masks do not
    // apply inside a function, so the session must have none, not even on a system catalog.
    let is_denied_only_for_calls = is_opaque
        && facts.opaque.iter().all(|reason| user_function_name(reason).is_some())
        && decision.rules.iter().all(|rule| rule.as_str() == OPAQUE_DENIAL_RULE);
    if !is_denied_only_for_calls || !masks.is_empty() {
        return decision;
    }

    // Evaluation stopped at the opaque call, so the rules about the statement's tables have not
    // run. Evaluate them without the call. Their refusal stands.
    let facts_without_calls = StatementFacts { opaque: [].into(), ..facts.clone() };
    let table_decision = policy.evaluate(&facts_without_calls, &sensitive.used_by_statement(facts));
    if matches!(table_decision.verdict, Verdict::Deny(_)) {
        return table_decision;
    }
    allow_with_observe_rule_id(Decision { strict: true, ..table_decision }, OBSERVED_REFUSAL_RULE)
}

fn allow_with_observe_rule_id(mut decision: Decision, marker: &str) -> Decision {
    decision.rules.extend(marker.parse().ok());
    Decision { verdict: Verdict::Allow, ..decision }
}
