//! Tests approvals requested in advance: for a whole change, and where holding a statement would
//! block other sessions (C4).

use std::sync::Arc;

use writ_edge_postgres::Effect;
use writ_edge_postgres::pre_approval::{
    ApprovedChange, DependencyAspect, DependencyDigests, statement_digest,
};
use writ_edge_testkit::rig::*;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate};
use writ_model::pre_approval::{
    PreApproval, REQUEST_SQL_PREFIX, REQUEST_SQL_SUFFIX, VALIDITY_PERIOD,
};
use writ_model::{DurationMs, Timestamp};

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

fn pre_approval_of(ask: &ApprovalSubmission) -> PreApproval {
    let ApprovalPurpose::Ahead(ahead) = &ask.purpose else { panic!("it waits: {:?}", ask.purpose) };
    PreApproval::clone(ahead)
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

fn approved_change(ahead: &PreApproval) -> ApprovedChange {
    ApprovedChange {
        id: "apr-1".parse().expect("an id"),
        principal: "user:dana".parse().expect("an id"),
        database: "shop".parse().expect("a name"),
        statements: ahead.statements.0.clone(),
        dependencies: DependencyDigests::from(&ahead.dependencies),
        used_positions: [].into(),
        usable_until: Timestamp(0).plus(VALIDITY_PERIOD),
    }
}

#[test]
fn transaction_holding_locks_fails_instead_of_waiting_for_approval() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let ask = take_submission(&mut rig);
    assert_eq!(pre_approval_of(&ask).statements.0.len(), 1);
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
fn pre_approval_applies_only_to_the_same_unused_statement_and_schema() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let change = approved_change(&pre_approval_of(&take_submission(&mut rig)));
    let run = |change: ApprovedChange, digests: DependencyDigests, text: &str| {
        let mut rig = session_with_locks();
        rig.with(|session, _| {
            session.gate_mut().approved = vec![Arc::new(change.clone())];
            session.gate_mut().dependencies = digests;
        });
        rig.client(&query(text));
        take_submission(&mut rig).purpose
    };
    let here =
        ApprovalPurpose::Approved { change: change.id.clone(), position: 0, following_count: 0 };
    assert_eq!(run(change.clone(), DependencyDigests::default(), "DROP TABLE a"), here);
    assert_eq!(run(change.clone(), DependencyDigests::default(), "DROP /* now */ TABLE a;"), here);
    // Nothing else does, not twice, and not if a name means something else.
    let used = ApprovedChange { used_positions: [0].into(), ..change.clone() };
    let moved = DependencyDigests {
        definitions: [([1; 16], [2; 16])].into(),
        ..DependencyDigests::default()
    };
    for purpose in [
        run(change.clone(), DependencyDigests::default(), "DROP TABLE b"),
        run(used, DependencyDigests::default(), "DROP TABLE a"),
        run(change, moved, "DROP TABLE a"),
    ] {
        assert!(matches!(purpose, ApprovalPurpose::Ahead(_)), "{purpose:?}");
    }
}

#[test]
fn pre_approved_statements_must_run_in_order() {
    let ask = request_change("CREATE TABLE b (id int); SELECT 1; DROP TABLE a").expect("asked for");
    let change = Arc::new(approved_change(&pre_approval_of(&ask)));
    assert_eq!(change.statements.len(), 2, "what changes nothing may come at any time");
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().approved = vec![Arc::clone(&change)]);
    rig.client(&query("DROP TABLE a"));
    assert_eq!(
        take_submission(&mut rig).purpose,
        ApprovalPurpose::Waits,
        "not without what comes before it"
    );
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().approved = vec![Arc::clone(&change)]);
    rig.client(&query("CREATE TABLE b (id int)")).mark_durable();
    rig.server(&[complete("CREATE TABLE"), ready(b'I')].concat());
    rig.client(&query("DROP TABLE a"));
    assert_eq!(rig.effects().last(), Some(&Effect::RefreshDatabase));
    rig.with(|session, _| session.on_catalog_reloaded());
    let here =
        ApprovalPurpose::Approved { change: change.id.clone(), position: 1, following_count: 0 };
    assert_eq!(take_submission(&mut rig).purpose, here);
    // The edge hears of the approval while the change runs already, or long after what looks like its beginning.
    let heard_late = |usable_until: Timestamp| {
        let mut rig = Rig::new();
        rig.client(&query("CREATE TABLE b (id int)")).mark_durable();
        rig.server(&[complete("CREATE TABLE"), ready(b'I')].concat());
        let change = Arc::new(ApprovedChange { usable_until, ..ApprovedChange::clone(&change) });
        rig.with(|session, _| session.gate_mut().approved = vec![change]);
        rig.client(&query("DROP TABLE a"));
        rig.with(|session, _| session.on_catalog_reloaded());
        take_submission(&mut rig).purpose
    };
    assert_eq!(heard_late(change.usable_until), here);
    assert_eq!(heard_late(change.usable_until.plus(DurationMs(60_000))), ApprovalPurpose::Waits);
}

/// A statement that was sent but rolled back does not count as having run.
#[test]
fn rolled_back_statement_does_not_advance_a_pre_approved_change() {
    let ask = request_change("UPDATE a SET b = 1; DROP TABLE a").expect("asked for");
    let change = Arc::new(approved_change(&pre_approval_of(&ask)));
    let after = |steps: &[(&str, Vec<u8>)]| {
        let mut rig = Rig::new();
        rig.with(|session, _| session.gate_mut().approved = vec![Arc::clone(&change)]);
        for (text, answer) in steps {
            rig.client(&query(text)).mark_durable();
            rig.server(answer);
        }
        rig.client(&query("DROP TABLE a"));
        take_submission(&mut rig).purpose
    };
    let done = |tag: &str, state| [complete(tag), ready(state)].concat();
    let failed = |state| [error("55P03"), ready(state)].concat();
    let update = "UPDATE a SET b = 1";
    let begun = || ("begin", done("BEGIN", b'T'));
    let updated = || (update, done("UPDATE 1", b'T'));
    for steps in [
        vec![(update, failed(b'I'))],
        vec![begun(), updated(), ("rollback", done("ROLLBACK", b'I'))],
        vec![begun(), updated(), ("rollback to s", done("ROLLBACK", b'T'))],
        vec![begun(), updated(), ("read", failed(b'E')), ("commit", done("ROLLBACK", b'I'))],
    ] {
        let purpose = after(&steps);
        assert!(!matches!(purpose, ApprovalPurpose::Approved { .. }), "{steps:?}: {purpose:?}");
    }
    for steps in [
        vec![(update, done("UPDATE 1", b'I'))],
        vec![begun(), updated()],
        vec![begun(), updated(), ("commit", done("COMMIT", b'I')), ("read", failed(b'I'))],
    ] {
        let purpose = after(&steps);
        assert!(
            matches!(purpose, ApprovalPurpose::Approved { position: 1, .. }),
            "control: {steps:?}"
        );
    }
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

/// For example, a statement affects a few rows when approval is requested, but is held for
/// affecting thousands when it runs.
#[test]
fn pre_approval_does_not_cover_a_hold_by_another_rule() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let change = Arc::new(approved_change(&pre_approval_of(&take_submission(&mut rig))));
    let held_by = |rule| {
        let mut rig = session_with_locks();
        rig.with(|session, _| {
            session.gate_mut().approved = vec![Arc::clone(&change)];
            session.gate_mut().behavior.rule = rule;
        });
        rig.client(&query("DROP TABLE a"));
        take_submission(&mut rig).purpose
    };
    assert!(matches!(held_by("many"), ApprovalPurpose::Ahead(_)));
    assert!(matches!(held_by("word"), ApprovalPurpose::Approved { .. }), "control");
}

#[test]
fn statement_that_reads_session_settings_cannot_be_pre_approved() {
    let change = "UPDATE a SET b = current_setting('x'); DROP TABLE a";
    let (code, text) = request_change(change).expect_err("refused");
    assert!(code == "42501" && text.contains("settings of the session"), "{code} {text}");
}

#[test]
fn pre_approval_tolerates_only_schema_changes_by_its_own_statements() {
    let ask = request_change("CREATE TABLE b (id int); DROP TABLE a").expect("asked for");
    let change = Arc::new(approved_change(&pre_approval_of(&ask)));
    let after = |appeared: &str, replaced: &[&str]| {
        let mut rig = Rig::new();
        rig.with(|session, _| session.gate_mut().approved = vec![Arc::clone(&change)]);
        rig.client(&query("CREATE TABLE b (id int)")).mark_durable();
        rig.server(&[complete("CREATE TABLE"), ready(b'I')].concat());
        rig.with(|session, _| {
            session.gate_mut().dependencies = DependencyDigests {
                definitions: [([1; 16], [2; 16])].into(),
                aspects: [([1; 16], (DependencyAspect::Identity, appeared.to_owned()))].into(),
                replaced: replaced.iter().map(ToString::to_string).collect(),
            };
        });
        rig.client(&query("DROP TABLE a"));
        rig.with(|session, _| session.on_catalog_reloaded());
        take_submission(&mut rig).purpose
    };
    assert_eq!(after("a", &[]), ApprovalPurpose::Waits, "somebody else's");
    assert_eq!(after("b", &["b"]), ApprovalPurpose::Waits, "an older table took the name");
    assert!(
        matches!(after("b", &[]), ApprovalPurpose::Approved { position: 1, .. }),
        "control: its own"
    );
}

#[test]
fn sql_execute_cannot_be_pre_approved() {
    let (code, text) = request_change("execute p; DROP TABLE a").expect_err("refused");
    assert!(
        code == "42501" && text.contains("prepared statement or cursor by name"),
        "{code} {text}"
    );
    let ask = request_change("DROP TABLE a").expect("asked for");
    let mut change = approved_change(&pre_approval_of(&ask));
    change.statements = vec![statement_digest("execute\0p\0", b"", b"")];
    let mut rig = Rig::new();
    rig.client(&query("prepare p hold")).server(&[complete("PREPARE"), ready(b'I')].concat());
    rig.with(|session, _| session.gate_mut().approved = vec![Arc::new(change)]);
    rig.client(&query("execute p"));
    assert_eq!(take_submission(&mut rig).purpose, ApprovalPurpose::Waits);
}

#[test]
fn used_pre_approval_does_not_shadow_a_new_one() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let change = approved_change(&pre_approval_of(&take_submission(&mut rig)));
    let ran = ApprovedChange { used_positions: [0].into(), ..change.clone() };
    let again = ApprovedChange { id: "apr-2".parse().expect("an id"), ..change };
    for approved in [[ran.clone(), again.clone()], [again.clone(), ran]] {
        let mut rig = Rig::new();
        rig.with(|session, _| session.gate_mut().approved = approved.map(Arc::new).to_vec());
        rig.client(&query("DROP TABLE a"));
        let here =
            ApprovalPurpose::Approved { change: again.id.clone(), position: 0, following_count: 0 };
        assert_eq!(take_submission(&mut rig).purpose, here);
    }
}

#[test]
fn unavailable_pre_approval_falls_back_to_a_normal_request() {
    let mut rig = session_with_locks();
    rig.client(&query("DROP TABLE a"));
    let change = approved_change(&pre_approval_of(&take_submission(&mut rig)));
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().approved = vec![Arc::new(change)]);
    rig.client(&query("DROP TABLE a"));
    let ask = take_submission(&mut rig);
    assert!(matches!(ask.purpose, ApprovalPurpose::Approved { .. }));
    send_update(&mut rig, ask.number, ApprovalUpdate::Ended("it has run".into()));
    let again = take_submission(&mut rig);
    assert_eq!(again.purpose, ApprovalPurpose::Waits);
    assert_ne!(again.number, ask.number);
    assert!(rig.to_client().is_empty(), "its client sees nothing of that");
}

/// Requests approval for a change. Returns the submission, or the SQLSTATE and message of the
/// refusal.
fn request_change(change: &str) -> Result<ApprovalSubmission, (String, String)> {
    let mut rig = Rig::new();
    let text = format!("{REQUEST_SQL_PREFIX}{}{REQUEST_SQL_SUFFIX}", change.replace('\'', "''"));
    rig.client(&query(&text));
    let effects = rig.effects();
    if let Some(Effect::RequestApproval(ask)) = effects.into_iter().next_back() {
        send_pending(&mut rig, ask.number);
        rig.server(&[error("42601"), ready(b'I')].concat());
        let seen = rig.to_client();
        assert!(field(&seen, b'D').is_some_and(|detail| detail.contains("request=apr-1")));
        return Ok(*ask);
    }
    rig.server(&[error("42601"), ready(b'I')].concat());
    let seen = rig.to_client();
    let text = |code| field(&seen, code).unwrap_or_default();
    Err((text(b'C'), text(b'M')))
}

#[test]
fn multi_statement_change_is_validated_and_submitted_as_one_request() {
    let change = "UPDATE a SET b = 'x';\nDROP TABLE a;";
    let ask = request_change(change).expect("asked for");
    assert_eq!(pre_approval_of(&ask).statements.0.len(), 2);
    assert_eq!(ask.approver_view.statement, change, "approvers see all of it");
    assert_eq!(ask.terms.quorum, 1);
    let (code, _) = request_change("UPDATE a SET b = 1").expect_err("nothing to approve");
    assert_eq!(code, "02000");
    let (code, text) = request_change("DROP TABLE a; REVOKE ALL ON a FROM b").expect_err("refused");
    assert!(code == "42501" && text.contains("statement 2"), "{code} {text}");
    let (code, _) = request_change("\\i other.sql").expect_err("no SQL");
    assert_eq!(code, "42601");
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
