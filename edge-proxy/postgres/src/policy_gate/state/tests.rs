//! Tests that the decision cache stays bounded, whatever clients send.

use std::sync::atomic::Ordering;

use writ_audit::StatementProfile;
use writ_audit::record::{DecisionKind, TextValue};
use writ_enforcement::StatementDecision;
use writ_enforcement::cache::budget::{GUARANTEED_CACHE_BYTES, TOTAL_CACHE_BYTES_MAX};
use writ_model::mask::{ColumnMask, MaskKind};
use writ_model::sqlstate::REFUSED;
use writ_model::{Decision, Epoch, Limits, Verdict};

use super::*;

/// Enough statements to fill each cache several times.
const TEXTS: usize = 2_000;
const TEXT_BYTES: usize = 32 * 1024;

fn decision(text: &str) -> Arc<PostgresDecision> {
    let profile = StatementProfile {
        text: TextValue::Clear(text.to_owned()),
        kinds: vec![],
        reads: vec![],
        writes: vec![],
        functions: vec![],
        opaque: vec![],
        decision: DecisionKind::Allow,
        rules: vec![],
        reason: String::new(),
        epoch: Epoch(1),
        masked_columns: vec![],
        rewritten: false,
    };
    let facts = StatementFacts { functions: [text.to_owned()].into(), ..StatementFacts::default() };
    Arc::new(PostgresDecision {
        rewritten: None,
        masking: crate::gate::MaskingEffect::default(),
        qualified: None,
        screening: None,
        parameters: writ_postgres::ParameterValues::Unknown,
        leaks_after_commit: false,
        guesses_per_row: 0,
        row_estimate: None,
        values_tested: 1,
        mask_write_backs: Box::default(),
        stop_request: None,
        ascii_sql: crate::gate::LazyAsciiSql::default(),
        common: StatementDecision {
            text: text.as_bytes().into(),
            facts: Arc::new(facts),
            policy: Arc::new(Decision {
                verdict: Verdict::Allow,
                rules: vec![],
                permits: vec![],
                epoch: Epoch(1),
                strict: false,
                limits: Limits::default(),
            }),
            sqlstate: REFUSED,
            profile: (&profile).into(),
            inputs: None,
            touched_columns: Arc::from([]),
            redact_binds: false,
            recorded_keys: None,
            may_sync_at_commit: false,
            is_measured: false,
            disclosure: None,
            flows: None,
        },
    })
}

#[test]
fn decision_cache_stays_bounded_under_unique_statements() {
    let of_all = SharedCacheUsage::default();
    let scope = DecisionScope::new(Ok(Arc::default()), &of_all);
    let mut most = 0;
    let mut most_noted = 0;
    for number in 0..TEXTS {
        let text = format!("{number:0>TEXT_BYTES$}");
        let decision = decision(&text);
        scope.cache_decision(&decision);
        scope.cache_by_text(&decision);
        scope.index_sql_with_same_facts(&self::decision(&format!("{text} again")), &decision);
        assert!(scope.get_by_text(text.as_bytes()).is_some(), "control: the newest is there");
        let decisions = lock(&scope.decisions);
        let kept = decisions.entries.values();
        let bytes: usize = kept.map(|decision| estimated_bytes(decision)).sum();
        let noted: usize = decisions.facts_index.texts.keys().map(|text| text.len()).sum();
        most = most.max(bytes);
        most_noted = most_noted.max(noted);
    }
    assert!((CACHE_BYTES_MAX / 2..=CACHE_BYTES_MAX).contains(&most), "{most} bytes of decisions");
    assert!((1..=FACTS_INDEX_BYTES_MAX).contains(&most_noted), "{most_noted} bytes of texts");
    drop(scope);
    assert_eq!(of_all.load(Ordering::Relaxed), 0, "what is gone is not counted");
}

#[test]
fn oversized_sql_is_not_cached() {
    let scope = DecisionScope::unshared(Ok(Arc::default()));
    let text = "x".repeat(CACHED_TEXT_BYTES_MAX + 1);
    let decision = decision(&text);
    scope.cache_decision(&decision);
    scope.cache_by_text(&decision);
    scope.index_sql_with_same_facts(&decision, &decision);
    assert!(
        scope.get_by_text(text.as_bytes()).is_none()
            && scope.get_by_facts(&decision.facts).is_none()
    );
}

#[test]
fn slow_total_cache_size_is_bounded_across_scopes() {
    let of_all = SharedCacheUsage::default();
    let scopes: Vec<DecisionScope> =
        (0..64).map(|_| DecisionScope::new(Ok(Arc::default()), &of_all)).collect();
    let mut most = 0;
    // Fill every cache. Without the shared limit, they would use twice that limit.
    for scope in &scopes {
        for number in 0..CACHE_BYTES_MAX / (3 * TEXT_BYTES) {
            let decision = decision(&format!("{number:0>TEXT_BYTES$}"));
            scope.cache_by_text(&decision);
            assert!(scope.get_by_text(&decision.text).is_some(), "control: the newest is there");
        }
        most = most.max(of_all.load(Ordering::Relaxed));
    }
    let always = scopes.len() * GUARANTEED_CACHE_BYTES.max(4 * TEXT_BYTES);
    let bounds = TOTAL_CACHE_BYTES_MAX / 2..=TOTAL_CACHE_BYTES_MAX + always;
    assert!(bounds.contains(&most), "{most} bytes");
}

#[test]
fn scopes_with_equal_masks_share_one_allocation() {
    let masks = |columns: &[&str]| {
        let mut masks = ColumnMasks::default();
        for column in columns {
            let mask =
                ColumnMask { kind: MaskKind::Redact, tag: "pii.name".parse().expect("a tag") };
            masks.insert("public", "customers", column, mask);
        }
        masks
    };
    let scopes = [DecisionScope::unshared(Ok(Arc::new(masks(&["ssn"]))))];
    let again = |columns| intern_masks(scopes.iter(), masks(columns));
    let known = scopes[0].masks.as_ref().expect("masks");
    assert!(Arc::ptr_eq(&again(&["ssn"]), known));
    assert!(!Arc::ptr_eq(&again(&["ssn", "email"]), known), "control");
}
