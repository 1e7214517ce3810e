//! Refuses a statement whose rules need a feature that Writ does not have for its engine, so that no rule is skipped (C9).

use writ_model::engine::{DatabaseEngine, EngineProperties};
use writ_model::{Decision, Denial, StatementFacts, StatementKind, Verdict};
use writ_policy::session::{PolicyContext, builtin_denial};
use writ_policy::{ColumnSensitivity, RequestContext};

/// The rule in the refusal of a statement whose rules need a missing feature.
pub const MISSING_FEATURE_RULE: &str = "engine.unsupported";

/// The next step after such a refusal.
pub const MISSING_FEATURE_HINT: &str = "ask an administrator to limit that rule to PostgreSQL databases, with context.engine == \"postgresql\"";

/// Returns a refusal if `decision` would skip a rule, because Writ lacks a feature for this engine.
#[must_use]
pub fn missing_feature_refusal(
    engine: DatabaseEngine,
    policy: &PolicyContext<'_>,
    facts: &StatementFacts,
    used: &[ColumnSensitivity],
    decision: &Decision,
) -> Option<Decision> {
    let engine = engine.properties();
    let (rules, feature) = find_missing_feature(engine, policy, facts, used, decision)?;

    let reason = format!(
        "a rule for this statement needs {feature}, which Writ does not have for {}",
        engine.label
    );
    let denial = Denial { reason, next_step: MISSING_FEATURE_HINT.to_owned() };
    let mut refusal = builtin_denial(MISSING_FEATURE_RULE, denial, decision.epoch);
    refusal.rules.extend(rules);
    Some(refusal)
}

/// Checks whether `decision` on a statement ignores a policy rule because Writ cannot do a dry run
/// or estimate rows on this database `engine`.
///
/// Returns the affected rules and a phrase for the missing feature, or `None` if the decision does
/// not depend on one. `used` lists the sensitive columns that the statement uses.
fn find_missing_feature(
    engine: &EngineProperties,
    policy: &PolicyContext<'_>,
    facts: &StatementFacts,
    used: &[ColumnSensitivity],
    decision: &Decision,
) -> Option<(Vec<writ_model::RuleId>, &'static str)> {
    let PolicyContext { policies, context, .. } = *policy;

    // A statement that is refused anyway needs no feature.
    if matches!(decision.verdict, Verdict::Deny(_)) {
        return None;
    }

    // A missing dry run matters only if a rule explicitly asks for one.
    let wants_dry_run = matches!(&decision.verdict, Verdict::Hold(terms) if terms.dry_run);
    if wants_dry_run && !engine.has_dry_runs && policies.demands_dry_run(&decision.rules) {
        return Some((decision.rules.clone(), "a dry run"));
    }

    // A missing row estimate matters only if some estimate would lead to another decision.
    if engine.has_policy_row_estimates
        || !can_be_estimated(facts)
        || !policies.needs_row_estimates()
    {
        return None;
    }

    // Evaluate the policies again with made-up estimates, derived from the rules' thresholds.
    for rows in estimates_to_try(policies.row_estimate_thresholds()) {
        let estimated = RequestContext { rows_expected: Some(rows), ..context.clone() };
        let alternative = PolicyContext { context: &estimated, ..*policy }.evaluate(facts, used);
        if alternative.verdict != decision.verdict || alternative.limits != decision.limits {
            let skipped_rules =
                alternative.rules.into_iter().filter(|rule| !decision.rules.contains(rule));
            return Some((skipped_rules.collect(), "a row estimate"));
        }
    }
    None
}

/// Returns true if a statement runs a plan over relations, so that a planner can estimate its rows.
fn can_be_estimated(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let has_plan = facts
        .kinds
        .iter()
        .any(|kind| matches!(kind, K::Select | K::Insert | K::Update | K::Delete));
    let uses_relations = !facts.reads.is_empty() || !facts.writes.is_empty();
    has_plan && uses_relations && !facts.kinds.contains(&K::Explain)
}

/// Returns the row estimates that could change a decision: the extremes, the values around each of
/// the `thresholds` in the rules, and one value for each order of magnitude.
fn estimates_to_try(thresholds: impl Iterator<Item = u64>) -> impl Iterator<Item = u64> {
    let neighbors = |number: u64| [number.saturating_sub(1), number, number.saturating_add(1)];
    let magnitudes = (0..10).map(|exponent| 5 * 10_u64.pow(exponent));
    [u64::MAX, 0].into_iter().chain(thresholds.flat_map(neighbors)).chain(magnitudes)
}
