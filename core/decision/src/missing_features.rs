//! Refuses a statement whose rules need a feature that Writ does not have for its engine, so that no rule is skipped (C9).

use writ_model::engine::{DatabaseEngine, EngineProperties};
use writ_model::{Decision, Denial, StatementFacts, StatementKind, Verdict};
use writ_policy::session::{PolicyContext, builtin_denial};
use writ_policy::{ColumnSensitivity, RequestContext};

/// The rule in the refusal of a statement whose rules need a missing feature.
pub const MISSING_FEATURE_RULE: &str = "engine.unsupported";

/// The next step after such a refusal.
pub const MISSING_FEATURE_HINT: &str = "ask a policy author to limit that rule to PostgreSQL databases, with context.engine == \"postgresql\"";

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

/// Returns the rules that would be skipped for lack of a feature, and that feature.
fn find_missing_feature(
    engine: &EngineProperties,
    policy: &PolicyContext<'_>,
    facts: &StatementFacts,
    used: &[ColumnSensitivity],
    decision: &Decision,
) -> Option<(Vec<writ_model::RuleId>, &'static str)> {
    use StatementKind as K;
    let PolicyContext { policies, context, .. } = *policy;
    match &decision.verdict {
        Verdict::Deny(_) => return None,
        Verdict::Hold(terms)
            if terms.dry_run
                && !engine.has_dry_runs
                && policies.demands_dry_run(&decision.rules) =>
        {
            return Some((decision.rules.clone(), "a dry run"));
        }
        Verdict::Hold(_) | Verdict::Allow => {}
    }
    if engine.has_policy_row_estimates {
        return None;
    }

    let has_plan = facts
        .kinds
        .iter()
        .any(|kind| matches!(kind, K::Select | K::Insert | K::Update | K::Delete))
        && !facts.kinds.contains(&K::Explain);
    let uses_relations = !facts.reads.is_empty() || !facts.writes.is_empty();
    if !has_plan || !policies.needs_row_estimates() || !uses_relations {
        return None;
    }

    // The estimate matters if a value near one of the rules' numbers, or some order of magnitude, gives another decision.
    let neighbors = |number: u64| [number.saturating_sub(1), number, number.saturating_add(1)];
    let near_thresholds = policies.row_estimate_thresholds().flat_map(neighbors);
    let magnitudes = (0..10).map(|exponent| 5 * 10_u64.pow(exponent));
    let estimates = [u64::MAX, 0].into_iter().chain(near_thresholds).chain(magnitudes);
    for rows in estimates {
        let context = RequestContext { rows_expected: Some(rows), ..context.clone() };
        let alternative = PolicyContext { context: &context, ..*policy }.evaluate(facts, used);
        if alternative.verdict != decision.verdict || alternative.limits != decision.limits {
            let skipped_rules =
                alternative.rules.into_iter().filter(|rule| !decision.rules.contains(rule));
            return Some((skipped_rules.collect(), "a row estimate"));
        }
    }
    None
}
