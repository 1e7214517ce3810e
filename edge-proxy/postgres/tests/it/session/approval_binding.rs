//! Tests that only the approved statement runs, and that an approval is valid only while its basis
//! is unchanged (C4, E5).

use writ_edge_postgres::Effect;
use writ_edge_testkit::rig::*;
use writ_enforcement::ApprovalUpdate;
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::{BasisDigest, DurationMs};

const BEFORE: BasisDigest = BasisDigest([1; 32]);
const CHANGED: BasisDigest = BasisDigest([2; 32]);

fn send_update(rig: &mut Rig, news: ApprovalUpdate) {
    rig.with(|session, cx| session.on_approval(1, news, cx));
}

/// Returns a session whose statement is held for approval.
fn held_session(sent: &[u8]) -> Rig {
    let mut rig = Rig::new();
    rig.with(|session, _| {
        let gate = session.gate_mut();
        gate.basis = Some(BEFORE);
        gate.locks = Some(vec!["SELECT FROM t".into()]);
    });
    rig.client(sent);
    assert!(matches!(rig.effects().as_slice(), [Effect::RequestApproval(_)]));
    let id = "apr-1".parse().expect("an id");
    send_update(&mut rig, ApprovalUpdate::Pending { id, expires: DurationMs(9_000) });
    let _ = (rig.to_client(), rig.to_server());
    rig
}

/// Starts a new epoch in which the held statement has this `basis`.
fn advance_epoch(rig: &mut Rig, basis: BasisDigest) {
    rig.with(|session, _| {
        let gate = session.gate_mut();
        gate.epoch += 1;
        gate.basis = Some(basis);
    });
}

/// Returns a session whose held query has used its grant and locked the relations that it
/// references.
fn locked_session() -> Rig {
    let mut rig = held_session(&query("hold delete"));
    send_update(&mut rig, ApprovalUpdate::Granted);
    send_update(&mut rig, ApprovalUpdate::Used { rows_max: None });
    assert_eq!(tags(&rig.to_server()), "PCH", "a Sync would let the locks go");
    let _ = rig.effects();
    rig.server(&[PARSED, CLOSED].concat());
    assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
    assert_eq!(rig.to_server(), b"", "not before it is known what the names stand for");
    rig
}

#[test]
fn new_epoch_with_the_same_basis_keeps_the_approval() {
    let mut rig = held_session(&query("hold delete"));
    for _ in 0..40 {
        advance_epoch(&mut rig, BEFORE);
        assert!(rig.effects().is_empty(), "nobody is asked again");
    }
    send_update(&mut rig, ApprovalUpdate::Granted);
    let effects = rig.effects();
    assert!(matches!(effects.as_slice(), [Effect::UseGrant { .. }]));
}

#[test]
fn changed_basis_cancels_the_approval_and_requests_a_new_one() {
    let mut rig = held_session(&query("hold delete"));
    advance_epoch(&mut rig, CHANGED);
    let effects = rig.effects();
    assert!(
        matches!(effects.as_slice(), [Effect::CancelApproval { .. }, Effect::RequestApproval(_)]),
        "{effects:?}"
    );
    send_update(&mut rig, ApprovalUpdate::Granted);
    assert!(rig.effects().is_empty(), "the old request's news");
}

#[test]
fn approved_statement_runs_after_its_relations_are_locked() {
    let mut rig = locked_session();
    advance_epoch(&mut rig, BEFORE);
    rig.with(|session, _| session.on_catalog_reloaded()).mark_durable();
    assert_eq!(rig.to_server(), query("hold delete"));
    rig.server(&[complete("DELETE 1"), ready(b'I')].concat());
    assert_eq!(tags(&rig.to_client()), "CZ", "the client sees nothing of ours");
    assert_eq!(rig.journal.lines, ["intent s-1 forwarded", "outcome s-1 ok 1"]);
}

#[test]
fn approved_statement_is_refused_if_its_basis_fails_the_recheck() {
    let unread = |rig: &mut Rig| {
        rig.with(|session, _| session.on_catalog_reload_failed());
    };
    let replaced = |rig: &mut Rig| {
        rig.with(|session, _| {
            let gate = session.gate_mut();
            gate.epoch = 2;
            gate.basis = Some(CHANGED);
            session.on_catalog_reloaded();
        });
    };
    let cases: [&dyn Fn(&mut Rig); 2] = [&unread, &replaced];
    for change in cases {
        let mut rig = locked_session();
        change(&mut rig);
        rig.mark_durable();
        assert_eq!(rig.to_server(), query("writ_refused"));
        rig.server(&[error("42601"), ready(b'I')].concat());
        assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("57014"));
        assert!(!rig.effects().iter().any(|e| matches!(e, Effect::RequestApproval(_))));
    }
}

#[test]
fn approved_statement_is_refused_if_locking_fails() {
    for cancels in [false, true] {
        let mut rig = held_session(&query("hold delete"));
        send_update(&mut rig, ApprovalUpdate::Granted);
        send_update(&mut rig, ApprovalUpdate::Used { rows_max: None });
        let _ = rig.to_server();
        if cancels {
            rig.with(|session, cx| assert!(session.on_cancel(cx), "the server waits for others"));
        }
        rig.server(&error("57014"));
        assert_eq!(rig.to_server(), sync());
        rig.server(&ready(b'I')).mark_durable();
        assert_eq!(rig.to_server(), query("writ_refused"));
        rig.server(&[error("42601"), ready(b'I')].concat());
        let seen = rig.to_client();
        assert_eq!((tags(&seen).as_str(), field(&seen, b'C').as_deref()), ("EZ", Some("57014")));
        // The session goes on.
        rig.client(&query("select 1"));
        assert_eq!(rig.to_server(), query("select 1"));
    }
}

#[test]
fn approved_portal_refreshes_the_catalog_before_execute() {
    let sent = [parse("", "hold delete"), bind("", ""), execute(""), sync()].concat();
    let mut rig = held_session(&sent);
    send_update(&mut rig, ApprovalUpdate::Granted);
    send_update(&mut rig, ApprovalUpdate::Used { rows_max: None });
    let _ = (rig.effects(), rig.to_server());
    rig.server(&[PARSED, BOUND].concat());
    assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
    rig.with(|session, _| session.on_catalog_reloaded()).mark_durable();
    assert_eq!(tags(&rig.to_server()), "ES");
}

#[test]
fn statement_too_long_to_show_approvers_is_refused() {
    let hidden = |bytes: usize| format!("hold {}or true", " ".repeat(bytes));
    for (text, asks) in [(hidden(60_000), true), (hidden(SHOWN_TEXT_BYTES_MAX), false)] {
        let mut rig = Rig::new();
        rig.client(&query(&text));
        let has_request = match rig.effects().as_slice() {
            [Effect::RequestApproval(ask)] => ask.approver_view.statement == text,
            [] => false,
            other => panic!("{other:?}"),
        };
        assert_eq!(has_request, asks, "{} bytes", text.len());
        if !asks {
            assert_eq!(rig.to_server(), query("writ_refused"));
            rig.server(&[error("42601"), ready(b'I')].concat());
            let seen = rig.to_client();
            assert_eq!(field(&seen, b'C').as_deref(), Some("54000"));
            assert!(field(&seen, b'M').expect("a message").contains("65536"));
        }
    }
}

#[test]
fn approvers_see_what_an_execute_runs() {
    let mut rig = Rig::new();
    rig.client(&query("prepare p hold")).server(&[complete("PREPARE"), ready(b'I')].concat());
    rig.client(&query("execute p"));
    let effects = rig.effects();
    let [Effect::RequestApproval(ask)] = effects.as_slice() else { panic!("{effects:?}") };
    assert!(
        ask.approver_view.statement.starts_with("execute p\n"),
        "{}",
        ask.approver_view.statement
    );
    assert!(
        ask.approver_view.statement.ends_with("prepare p hold"),
        "{}",
        ask.approver_view.statement
    );
}

#[test]
fn approved_ddl_is_locked_explicitly_in_the_extended_protocol() {
    for (text, locks) in [("DROP t", "PCH"), ("hold delete", "")] {
        let mut rig = held_session(&[parse("", text), bind("", ""), execute(""), sync()].concat());
        send_update(&mut rig, ApprovalUpdate::Granted);
        send_update(&mut rig, ApprovalUpdate::Used { rows_max: None });
        let _ = rig.to_server();
        rig.server(&[PARSED, BOUND].concat());
        assert_eq!(tags(&rig.to_server()), locks, "{text}");
    }
}
