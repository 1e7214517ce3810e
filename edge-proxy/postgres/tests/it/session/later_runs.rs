//! Tests statements that run after their approval: those that cannot wait, and those of a script (C4).

use writ_edge_postgres::Effect;
use writ_edge_testkit::rig::*;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate};
use writ_model::DurationMs;

fn take_submission(rig: &mut Rig) -> ApprovalSubmission {
    let effects = rig.effects();
    match effects.into_iter().next_back() {
        Some(Effect::RequestApproval(ask)) => *ask,
        other => panic!("nobody is asked: {other:?}"),
    }
}

fn send_update(rig: &mut Rig, number: u64, news: ApprovalUpdate) {
    rig.with(|session, cx| session.on_approval(number, news, cx));
}

fn send_pending(rig: &mut Rig, number: u64) {
    let id = "apr-1".parse().expect("an id");
    send_update(rig, number, ApprovalUpdate::Pending { id, expires: DurationMs(9_000) });
}

/// Returns a session whose open transaction has changed rows.
fn session_with_locks() -> Rig {
    let mut rig = Rig::new();
    rig.client(&query("begin")).server(&[complete("BEGIN"), ready(b'T')].concat());
    rig.client(&query("UPDATE a SET b = 1 WHERE c = 2"));
    rig.server(&[complete("UPDATE 1"), ready(b'T')].concat());
    let _ = (rig.to_client(), rig.to_server(), rig.effects());
    rig
}

#[test]
fn transaction_holding_locks_fails_instead_of_waiting_for_approval() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let ask = take_submission(&mut rig);
    assert_eq!(ask.purpose, ApprovalPurpose::Retry);
    send_pending(&mut rig, ask.number);
    assert_eq!(rig.to_server(), b"", "the session waits for an immediate approval");
    send_update(&mut rig, ask.number, ApprovalUpdate::NotAtOnce);
    assert_eq!(rig.to_server(), query("writ_refused"), "the transaction ends");
    rig.server(&[error("42601"), ready(b'E')].concat());
    let seen = rig.to_client();
    assert_eq!(tags(&seen), "EZ");
    assert_eq!(field(&seen, b'C').as_deref(), Some("42501"));
    assert!(field(&seen, b'D').is_some_and(|detail| detail.contains("request=apr-1")));
    assert!(rig.effects().iter().all(|e| !matches!(e, Effect::CancelApproval { .. })));
    // The request is approved immediately.
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let ask = take_submission(&mut rig);
    send_pending(&mut rig, ask.number);
    send_update(&mut rig, ask.number, ApprovalUpdate::Granted);
    assert!(matches!(rig.effects().as_slice(), [Effect::UseGrant { .. }]));
    send_update(&mut rig, ask.number, ApprovalUpdate::NotAtOnce);
    send_update(&mut rig, ask.number, ApprovalUpdate::Used { rows_max: None });
    rig.mark_durable();
    assert_eq!(rig.to_server(), query("DROP TABLE a"));
    // Control: where nobody would wait for it, it waits itself.
    let mut rig = Rig::new();
    rig.client(&query("begin")).server(&[complete("BEGIN"), ready(b'T')].concat());
    rig.client(&query("DROP TABLE a"));
    assert_eq!(take_submission(&mut rig).purpose, ApprovalPurpose::Waits);
}

#[test]
fn a_statement_that_an_earlier_approval_covers_runs_without_a_notice() {
    for mut rig in [session_with_locks(), Rig::new()] {
        rig.client(&query("DROP TABLE a"));
        let ask = take_submission(&mut rig);
        send_update(&mut rig, ask.number, ApprovalUpdate::Covered("apr-1".parse().expect("an id")));
        assert!(matches!(rig.effects().as_slice(), [Effect::UseGrant { .. }]));
        assert_eq!(rig.to_server(), b"", "the grant is not used yet");

        send_update(&mut rig, ask.number, ApprovalUpdate::Used { rows_max: None });
        rig.mark_durable();
        assert_eq!(rig.to_server(), query("DROP TABLE a"));
        assert_eq!(rig.to_client(), b"");
    }
}

#[test]
fn a_statement_is_identical_only_with_the_same_text_rule_and_basis() {
    let digest = |mut rig: Rig, text, rule, basis| {
        rig.with(|session, _| {
            session.gate_mut().behavior.rule = rule;
            session.gate_mut().basis = Some(writ_model::BasisDigest([basis; 32]));
        });
        rig.client(&query(text));
        take_submission(&mut rig).joint_digest
    };
    let first = digest(session_with_locks(), "DROP TABLE a", "word", 1);

    assert_eq!(
        digest(Rig::new(), "DROP TABLE a", "word", 1),
        first,
        "control: it can wait, but is identical"
    );
    assert_ne!(digest(Rig::new(), "DROP TABLE b", "word", 1), first);
    assert_ne!(digest(Rig::new(), "DROP TABLE a", "many", 1), first);
    assert_ne!(digest(Rig::new(), "DROP TABLE a", "word", 2), first);
}

#[test]
fn a_statement_that_its_script_does_not_cover_fails_without_another_request() {
    let id: writ_model::ApprovalId = "apr-1".parse().expect("an id");
    let mut rig = session_with_locks();
    rig.with(|session, _| session.start_script(id.clone()));
    rig.client(&query("DROP TABLE a"));
    let ask = take_submission(&mut rig);
    assert_eq!(ask.purpose, ApprovalPurpose::InScript(id));

    send_update(&mut rig, ask.number, ApprovalUpdate::Ended("it needs other approvers".into()));
    assert!(rig.effects().iter().all(|it| !matches!(it, Effect::RequestApproval(_))));
    assert_eq!(rig.to_server(), query("writ_refused"));
}

/// Depending on the settings, the same statement may delete no rows or all of them.
#[test]
fn approvers_see_the_settings_that_change_what_a_text_does() {
    let shown = |before: &str| {
        let mut rig = Rig::new();
        rig.client(&query(before)).server(&[complete("SET"), ready(b'I')].concat());
        rig.client(&query("hold"));
        take_submission(&mut rig).approver_view.statement
    };
    let seen = shown("SET transform_null_equals = on;");
    assert!(
        seen.contains("SET transform_null_equals = on;\n") && seen.ends_with("\n\nhold"),
        "{seen}"
    );
    // One that failed, or was undone, takes no other's place.
    let mut rig = Rig::new();
    for value in ["on", "off, off"] {
        let set = format!("SET transform_null_equals = {value}");
        rig.client(&query(&set)).server(&[complete("SET"), ready(b'I')].concat());
    }
    rig.client(&query("hold"));
    let seen = take_submission(&mut rig).approver_view.statement;
    assert!(seen.contains("= on;\nSET transform_null_equals = off, off;"), "{seen}");
    assert_eq!(shown("SET work_mem = '1GB'"), "hold", "control: that changes nothing");
}

#[test]
fn no_approval_is_requested_in_a_failed_transaction() {
    let mut rig = Rig::new();
    rig.client(&query("begin")).server(&[complete("BEGIN"), ready(b'E')].concat());
    let _ = rig.to_client();
    rig.client(&query("DROP TABLE a"));
    assert!(rig.effects().iter().all(|e| !matches!(e, Effect::RequestApproval(_))));
    rig.server(&[error("25P02"), ready(b'E')].concat());
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("25P02"));
}
