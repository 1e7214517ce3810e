//! Tests how many rows a write may change in production without approval. A write by key has no
//! limit; a write by any other condition has a row limit.

use writ_edge_testkit::gates::*;
use writ_model::facts::measurement::WriteMeasurement;

fn verdict_and_limit(gate: &mut PolicyGate, text: &str) -> (&'static str, Option<u64>) {
    let decision = gate.decide(text.as_bytes(), NOW);
    (decision.policy.verdict.as_str(), decision.policy.limits.rows_affected_max)
}

fn changed(rows: u64) -> WriteMeasurement {
    WriteMeasurement { rows, existing_rows: rows, ..WriteMeasurement::default() }
}

#[test]
fn writes_get_an_affected_row_limit_unless_bounded_by_a_key() {
    let shipped = "UPDATE orders SET status = 'shipped' WHERE id > 100 AND status = 'paid'";
    let merged = |on: &str| {
        format!("MERGE INTO orders o USING (VALUES (1)) v(x) ON {on} WHEN MATCHED THEN DELETE")
    };
    for (text, person, agent) in [
        ("UPDATE orders SET status = 'x' WHERE id = 1", ("allow", None), ("allow", None)),
        ("INSERT INTO orders VALUES (1, 'x')", ("allow", None), ("allow", None)),
        ("SELECT status FROM orders", ("allow", None), ("allow", None)),
        (shipped, ("allow", Some(1_000)), ("allow", Some(100))),
        ("DELETE FROM orders WHERE id > 0", ("allow", Some(1_000)), ("allow", Some(100))),
        (&merged("o.id = v.x"), ("allow", Some(1_000)), ("allow", Some(100))),
        (&merged("true"), ("hold", None), ("deny", None)),
        (&merged("v.x = 1"), ("hold", None), ("deny", None)),
        ("DELETE FROM orders", ("hold", None), ("deny", None)),
        (
            "EXPLAIN ANALYZE DELETE FROM orders WHERE id > 0",
            ("allow", Some(1_000)),
            ("allow", Some(100)),
        ),
        // The session splits such a string, and decides each part.
        ("BEGIN; DELETE FROM orders WHERE id = 1; COMMIT", ("deny", None), ("deny", None)),
    ] {
        let found = verdict_and_limit(&mut gate("user:dana"), text);
        assert_eq!(found, person, "{text}");
        let found = verdict_and_limit(&mut gate("agent:copilot"), text);
        assert_eq!(found.0, agent.0, "{text}");
        assert!(agent.0 == "deny" || found.1 == agent.1, "{text}: {found:?}");
    }
}

#[test]
fn write_rolled_back_by_its_row_limit_is_held_when_retried() {
    let text = "DELETE FROM orders WHERE id > 0";
    let mut dana = gate("user:dana");
    // Remembered, and by its facts too.
    for text in [text, text, text, "DELETE FROM orders WHERE id > 1"] {
        assert_eq!(verdict_and_limit(&mut dana, text), ("allow", Some(1_000)));
    }
    let stamp = dana.version();
    assert!(dana.note_rolled_back(text.as_bytes(), changed(4_001), NOW));
    assert_ne!(dana.version(), stamp, "what was prepared of it is ruled on again");
    for _ in 0..3 {
        assert_eq!(verdict_and_limit(&mut dana, text), ("hold", None));
    }
    // Of this text and in this session alone.
    assert_eq!(
        verdict_and_limit(&mut dana, "DELETE FROM orders WHERE id > 1"),
        ("allow", Some(1_000))
    );
    let mut other = gate_on(Arc::clone(dana.state()), "user:dana", NOW).expect("may connect");
    assert_eq!(verdict_and_limit(&mut other, text), ("allow", Some(1_000)));
    // An agent's limit is its limit.
    let mut agent = gate("agent:copilot");
    assert!(!agent.note_rolled_back(text.as_bytes(), changed(4_001), NOW));
    assert_eq!(verdict_and_limit(&mut agent, text), ("allow", Some(100)));
}
