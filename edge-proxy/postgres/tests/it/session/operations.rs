//! Tests the session activity that operators see, and what happens to a statement when they
//! terminate its session.

use writ_audit::record::{DecisionKind, TextValue};
use writ_audit::{EncodedStatement, StatementProfile};
use writ_edge_testkit::rig::*;
use writ_enforcement::{ActivitySnapshot, ApprovalUpdate, EndReason, SessionState};
use writ_model::sqlstate::ADMIN_SHUTDOWN;
use writ_model::{DurationMs, Epoch, Timestamp};

fn activity(rig: &mut Rig) -> ActivitySnapshot {
    let mut seen = None;
    rig.with(|session, _| seen = Some(session.activity(10)));
    seen.expect("asked")
}

fn session_state(rig: &mut Rig) -> SessionState {
    activity(rig).state
}

#[test]
fn activity_reports_idle_running_and_transaction_states() {
    let mut rig = Rig::new();
    assert_eq!(
        activity(&mut rig),
        ActivitySnapshot { state: SessionState::Idle, statement_count: 0, text: String::new() }
    );
    rig.client(&query("select 12345"));
    let running = SessionState::Running { forwarded_at: Timestamp(1) };
    let expected =
        ActivitySnapshot { state: running, statement_count: 1, text: "select 123…".into() };
    assert_eq!(activity(&mut rig), expected);
    rig.server(&[complete("SELECT 1"), ready(b'T')].concat());
    assert_eq!(session_state(&mut rig), SessionState::InTransaction);
    rig.client(&query("oops"));
    rig.server(&[error("42601"), ready(b'E')].concat());
    let failed = activity(&mut rig);
    assert_eq!((failed.state, failed.text.as_str()), (SessionState::FailedTransaction, ""));
}

#[test]
fn activity_reports_what_a_statement_is_waiting_for() {
    let mut rig = Rig::new();
    rig.client(&query("hold it"));
    assert_eq!(session_state(&mut rig), SessionState::Held { request: None });
    let id = || "apr-1".parse().expect("id");
    let pending = ApprovalUpdate::Pending { id: id(), expires: DurationMs(9_000) };
    rig.with(|s, cx| s.on_approval(1, pending, cx));
    let held = activity(&mut rig);
    assert_eq!(held.state, SessionState::Held { request: Some(id()) });
    assert_eq!(held.text, "hold it");
    let mut rig = Rig::new();
    rig.client(&query("strict write"));
    assert_eq!(session_state(&mut rig), SessionState::Recording);
    let mut rig = Rig::pooled();
    rig.client(&query("select 1"));
    assert_eq!(session_state(&mut rig), SessionState::WaitingForConnection);
}

#[test]
fn activity_never_shows_bind_values() {
    let mut rig = Rig::new();
    let values = frame(b'B', b"\0s\0\0\0\0\x01\0\0\0\x06secret\0\0");
    rig.client(&[parse("s", "select $1"), values, execute(""), sync()].concat());
    let seen = activity(&mut rig);
    assert!(matches!(seen.state, SessionState::Running { .. }), "{seen:?}");
    assert_eq!(seen.text, "select $1");
}

#[test]
fn activity_omits_redacted_or_sealed_statement_text() {
    let with = |text| {
        EncodedStatement::from(&StatementProfile {
            text,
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
        })
    };
    assert!(!with(TextValue::Redacted).is_sql_recorded());
    assert!(!with(TextValue::Sealed(vec![1])).is_sql_recorded());
    assert!(with(TextValue::Digest { sha256: [0; 32], length: 9 }).is_sql_recorded());
    assert!(with(TextValue::Clear("x".into())).is_sql_recorded(), "control");
}

#[test]
fn terminated_statement_is_recorded_with_the_sqlstate_its_client_saw() {
    let ended = |reason, code: &str| {
        let mut rig = Rig::new();
        rig.client(&query("select 1"));
        rig.with(|s, cx| s.end_with_error(ADMIN_SHUTDOWN, "enough", reason, cx));
        assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("57P01"));
        assert_eq!(rig.journal.lines, ["intent s-1 forwarded", &format!("outcome s-1 {code} 0")]);
    };
    ended(EndReason::Killed, "57P01");
    ended(EndReason::Drained, "57P01");
    ended(EndReason::Revoked, "57P01");
    // Control: whose client went away saw nothing.
    ended(EndReason::ClientGone, "ok");
}
