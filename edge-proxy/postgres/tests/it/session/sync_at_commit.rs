//! Tests when a write inside a transaction waits for its audit record (E6).

use writ_edge_postgres::Effect;
use writ_edge_testkit::rig::*;

/// A write that a rollback undoes.
const WRITE: &str = "strictrows 1";

fn extended(text: &str) -> Vec<u8> {
    [parse("", text), bind("", ""), execute("")].concat()
}

fn run_in_block(rig: &mut Rig, text: &str) {
    assert_eq!(rig.client(&query(text)).to_server(), query(text));
    rig.server(&[complete("OK"), ready(b'T')].concat());
}

fn session_in_block() -> Rig {
    let mut rig = Rig::new();
    run_in_block(&mut rig, "begin");
    rig
}

fn waits_for_sync(rig: &mut Rig, messages: &[Vec<u8>]) -> bool {
    rig.client(&messages.concat()).session.awaited_record_seq().is_some()
}

#[test]
fn transaction_syncs_once_before_its_commit() {
    let mut rig = session_in_block();
    for text in [WRITE, "savepoint", WRITE, "select 1", "rollback to"] {
        run_in_block(&mut rig, text);
    }
    assert_eq!(rig.effects(), []);
    assert_eq!(rig.client(&query("commit")).to_server(), b"");
    assert_eq!(rig.effects(), [Effect::Sync(7)], "the intent of the last write");
    assert_eq!(rig.with(|session, _| session.on_durable(6)).to_server(), b"");
    assert_eq!(rig.with(|session, _| session.on_durable(7)).to_server(), query("commit"));
}

#[test]
fn transaction_without_writes_commits_without_a_sync() {
    assert!(!waits_for_sync(&mut session_in_block(), &[query("commit")]));
}

#[test]
fn write_waits_outside_a_block_or_if_a_rollback_may_not_undo_it() {
    assert!(waits_for_sync(&mut Rig::new(), &[query(WRITE)]));
    assert!(waits_for_sync(&mut session_in_block(), &[query("strict 1")]));
}

#[test]
fn unanswered_begin_counts_only_until_the_next_sync_message() {
    assert!(!waits_for_sync(&mut Rig::new(), &[extended("begin"), extended(WRITE)]));
    assert!(waits_for_sync(&mut Rig::new(), &[extended("begin"), sync(), extended(WRITE)]));
    assert!(waits_for_sync(&mut Rig::new(), &[query("begin"), extended(WRITE)]));
}

#[test]
fn write_behind_an_unanswered_commit_waits() {
    assert!(!waits_for_sync(&mut session_in_block(), &[sync(), extended(WRITE)]), "control");
    assert!(waits_for_sync(&mut Rig::new(), &["begin", "commit", WRITE].map(extended)));
    let mut rig = session_in_block();
    rig.client(&[sync(), extended("commit")].concat()).server(&ready(b'T'));
    assert!(waits_for_sync(&mut rig, &[extended(WRITE)]));
}

#[test]
fn write_behind_a_failed_commit_waits() {
    let mut rig = session_in_block();
    rig.client(&extended("commit"));
    rig.server(&[frame(b'1', b""), frame(b'2', b""), error("23505")].concat());
    assert!(waits_for_sync(&mut rig, &[sync(), extended(WRITE)]));
}

#[test]
fn write_waits_for_sync_after_a_failed_savepoint_and_copy() {
    let mut rig = Rig::new();
    rig.client(&query("savepoint")).server(&[error("25P01"), ready(b'I')].concat());
    rig.client(&[query("copyin"), sync()].concat()).server(&frame(b'G', b"\0\0\0"));
    rig.client(&frame(b'c', b"")).server(&[complete("COPY 0"), ready(b'I')].concat());
    assert!(waits_for_sync(&mut rig, &[query(WRITE)]));
}

#[test]
fn rollback_to_a_savepoint_after_an_error_needs_no_sync() {
    let mut rig = session_in_block();
    rig.client(&query(WRITE)).server(&[error("23505"), ready(b'E')].concat());
    assert!(!waits_for_sync(&mut rig, &[query("rollback to")]));
}

#[test]
fn cancelled_commit_fails_without_waiting_for_the_sync() {
    let mut rig = session_in_block();
    run_in_block(&mut rig, WRITE);
    assert!(waits_for_sync(&mut rig, &[query("commit")]));
    rig.to_client();
    let sent = rig.with(|session, cx| assert!(!session.on_cancel(cx))).to_server();
    assert!(!sent.is_empty() && sent != query("commit"));
    rig.server(&[error("42601"), ready(b'E')].concat());
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("57014"));
    assert_eq!(rig.effects().last(), Some(&Effect::EndIfStillFailed));
    assert!(waits_for_sync(&mut rig, &[query("commit")]), "the write is still not durable");
}

#[test]
fn cancel_for_an_earlier_series_does_not_fail_the_write_that_waits() {
    let mut rig = Rig::new();
    assert!(waits_for_sync(&mut rig, &[extended("select 1"), sync(), extended(WRITE)]));
    rig.to_server();
    assert_eq!(rig.with(|session, cx| assert!(session.on_cancel(cx))).to_server(), b"");
    assert!(rig.session.awaited_record_seq().is_some());
}
