//! Tests that a client cannot remove the `application_name` label that identifies a connection's
//! principal.

use writ_edge_testkit::gates::{Gate, NOW, PolicyGate, Verdict, gate, gate_with};
use writ_model::label::{LabelMode, LabelText};

/// A policy that permits everything, including opaque statements.
const ALL: &str = "permit (principal, action, resource);";

fn label(session: &str) -> LabelText {
    let who = "user:ada".parse().expect("an id");
    LabelMode::Session.label_for(&who, Some(&session.parse().expect("an id"))).expect("a label")
}

fn labelled_gate(session: &str) -> PolicyGate {
    let mut gate = gate_with("user:ada", ALL);
    gate.set_application_name_label(Some(label(session)));
    gate
}

fn forwarded_sql(gate: &mut PolicyGate, text: &str) -> String {
    let decision = gate.decide(text.as_bytes(), NOW);
    assert_eq!(decision.policy.verdict, Verdict::Allow, "{text}");
    String::from_utf8(decision.sql_to_send().to_vec()).expect("UTF-8")
}

#[test]
fn set_application_name_is_prefixed_with_the_session_label() {
    let mut gate = labelled_gate("s-1");
    for (text, expected) in [
        (
            "SET application_name = 'DBeaver'",
            "SET application_name TO \"writ:user:ada s-1 DBeaver\"",
        ),
        ("set APPLICATION_NAME to psql", "SET application_name TO \"writ:user:ada s-1 psql\""),
        ("SET LOCAL application_name = ''", "SET LOCAL application_name TO \"writ:user:ada s-1\""),
        (
            "SET SESSION application_name = 'it''s'",
            "SET application_name TO \"writ:user:ada s-1 it's\"",
        ),
        // Who sets another's label has its own in front.
        (
            "SET application_name = 'writ:user:bob'",
            "SET application_name TO \"writ:user:ada s-1 writ:user:bob\"",
        ),
        (
            "SET extra_float_digits = 3; SET application_name = 'x'",
            "SET extra_float_digits TO 3; SET application_name TO \"writ:user:ada s-1 x\"",
        ),
    ] {
        assert_eq!(forwarded_sql(&mut gate, text), expected);
        assert_eq!(gate.decide(text.as_bytes(), NOW).verdict_name(), "allow", "no mask: {text}");
    }
    // What goes back to the beginning goes back to the label.
    for same in [
        "RESET application_name",
        "SET application_name TO DEFAULT",
        "RESET ALL",
        "SET timezone = 'UTC'",
        "SHOW application_name",
    ] {
        assert_eq!(forwarded_sql(&mut gate, same), same);
    }
}

#[test]
fn application_name_change_that_cannot_be_labelled_is_refused() {
    for text in [
        "SELECT set_config('application_name', 'x', false)",
        "SELECT set_config('APPLICATION_NAME', status, false) FROM public.orders",
        "SET application_name = 'x'; SELECT set_config('application_name', 'y', true)",
        "SET application_name = 'x'; SELECT status FROM public.orders",
        "SET application_name = 5",
    ] {
        let refused = labelled_gate("s-1").decide(text.as_bytes(), NOW);
        assert!(matches!(refused.policy.verdict, Verdict::Deny(_)), "{text}");
        let unlabelled = gate_with("user:ada", ALL).decide(text.as_bytes(), NOW);
        assert_eq!(unlabelled.policy.verdict, Verdict::Allow, "control: {text}");
        assert_eq!(unlabelled.sql_to_send(), text.as_bytes(), "control: {text}");
    }
}

#[test]
fn sessions_sharing_a_decision_cache_keep_their_own_labels() {
    let state = writ_edge_testkit::gates::state();
    let mut both = ["s-1", "s-2"].map(|session| {
        let mut gate =
            writ_edge_testkit::gates::gate_on(state.clone(), "user:ada", NOW).expect("may connect");
        gate.set_application_name_label(Some(label(session)));
        gate
    });
    let text = "SET application_name = 'x'";
    for _ in 0..3 {
        for (gate, session) in both.iter_mut().zip(["s-1", "s-2"]) {
            let expected = format!("SET application_name TO \"writ:user:ada {session} x\"");
            assert_eq!(forwarded_sql(gate, text), expected);
        }
    }
    let mut without =
        writ_edge_testkit::gates::gate_on(state, "user:ada", NOW).expect("may connect");
    assert_eq!(forwarded_sql(&mut without, text), text, "control: nothing of the label is shared");
}

#[test]
fn session_label_does_not_affect_other_statements() {
    let mut gate_of_ada = labelled_gate("s-1");
    let plain = "SELECT status FROM public.orders WHERE id = 7";
    assert_eq!(forwarded_sql(&mut gate_of_ada, plain), plain);
    let masked = "SELECT ssn FROM customers";
    let mut dana = gate("user:dana");
    dana.set_application_name_label(Some(label("s-1")));
    assert_eq!(dana.decide(masked.as_bytes(), NOW).verdict_name(), "mask");
}
