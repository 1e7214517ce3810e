//! Tests that results are withheld if concurrent DDL changed what a statement's names refer to
//! (E3).

use writ_edge_postgres::Effect;
use writ_edge_postgres::gate::CatalogFreshness;
use writ_edge_testkit::rig::*;
use writ_enforcement::TouchedColumn;
use writ_model::DurationMs;

/// Returns a session whose principal has masked columns.
fn masked_session() -> Rig {
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().behavior.has_masked_data = true);
    rig
}

fn select_reply(rows: usize) -> Vec<u8> {
    let row = frame(b'D', b"\0\x01\0\0\0\x01x");
    let described =
        frame(b'T', b"\0\x01c\0\0\0\x4e\x20\0\x01\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0");
    [described, row.repeat(rows), complete("SELECT 2"), ready(b'I')].concat()
}

/// Advances the clock by `waited`.
fn advance_clock(rig: &mut Rig, waited: DurationMs) {
    rig.now = rig.now.plus(waited);
}

/// Completes the requested catalog refresh. Starts a new epoch if `changed` is true.
fn finish_refresh(rig: &mut Rig, changed: bool) {
    assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
    assert_eq!(rig.to_client(), b"", "not before it is known");
    rig.with(|session, _| {
        session.gate_mut().epoch += u64::from(changed);
        session.on_catalog_reloaded();
    });
    rig.server_part(b"");
}

const LATE: DurationMs = DurationMs(30);

#[test]
fn fast_result_is_forwarded_without_a_catalog_recheck() {
    let mut rig = masked_session();
    for _ in 0..3 {
        rig.client(&query("mask it")).server(&select_reply(2));
        assert_eq!(rig.to_client(), select_reply(2));
        assert!(rig.effects().is_empty());
        advance_clock(&mut rig, DurationMs(10_000));
    }
}

#[test]
fn delayed_result_is_rechecked_and_fails_if_the_catalog_changed() {
    let mut rig = masked_session();
    rig.client(&query("mask it"));
    advance_clock(&mut rig, LATE);
    rig.server_part(&select_reply(2));
    finish_refresh(&mut rig, false);
    assert_eq!(rig.to_client(), select_reply(2), "nothing has changed");

    rig.client(&query("mask it"));
    advance_clock(&mut rig, LATE);
    rig.server_part(&select_reply(2));
    finish_refresh(&mut rig, true);
    let seen = rig.to_client();
    assert_eq!((tags(&seen).as_str(), field(&seen, b'C').as_deref()), ("EZ", Some("40001")));
    assert_eq!(rig.journal.lines.last().map(String::as_str), Some("outcome s-2 40001 2"));

    // The session goes on.
    rig.client(&query("mask it")).server(&select_reply(1));
    assert_eq!(rig.to_client(), select_reply(1));
}

#[test]
fn catalog_change_replaces_an_extended_query_result_with_an_error() {
    let mut rig = masked_session();
    rig.client(&[parse("", "mask it"), bind("", ""), execute(""), sync()].concat());
    advance_clock(&mut rig, LATE);
    let answers = [PARSED, BOUND, &select_reply(300)].concat();
    // In pieces, too.
    let (first, rest) = answers.split_at(40);
    rig.server_part(first);
    finish_refresh(&mut rig, true);
    rig.server_part(rest);
    assert_eq!(tags(&rig.to_client()), "EZ");
    assert!(rig.unread_server_bytes().is_empty());
    rig.client(&query("next")).server(&select_reply(1));
    assert_eq!(rig.to_client(), select_reply(1));
}

#[test]
fn withheld_shutdown_error_is_delivered_after_the_recheck() {
    let mut rig = masked_session();
    rig.client(&query("mask it"));
    advance_clock(&mut rig, LATE);
    rig.server_part(&error("57P01"));
    assert!(rig.session.is_withholding_result());
    finish_refresh(&mut rig, false);
    assert!(!rig.session.is_withholding_result());
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("57P01"));
}

#[test]
fn unmasked_user_results_skip_the_catalog_recheck() {
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().behavior.definitions = CatalogFreshness::Changed);
    rig.client(&query("mask it"));
    advance_clock(&mut rig, LATE);
    rig.server(&select_reply(2));
    assert_eq!(rig.to_client(), select_reply(2));
    assert!(rig.effects().is_empty());
}

#[test]
fn fast_result_is_rechecked_while_ddl_is_in_progress() {
    let mut rig = masked_session();
    rig.client(&query("mask it"));
    rig.with(|session, _| session.gate_mut().behavior.definitions = CatalogFreshness::Changing);
    rig.server_part(&select_reply(2));
    finish_refresh(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
    // A large result is checked only once.
    rig.client(&query("mask it"));
    rig.server_part(&select_reply(2)[..40]);
    finish_refresh(&mut rig, false);
    rig.server_part(&select_reply(2)[40..]);
    assert!(rig.effects().is_empty());
    assert_eq!(rig.to_client(), select_reply(2));
}

#[test]
fn outdated_catalog_is_refreshed_before_deciding() {
    let mut rig = masked_session();
    rig.with(|session, _| session.gate_mut().behavior.definitions = CatalogFreshness::Changed);
    rig.client(&query("select"));
    assert_eq!((rig.to_server().len(), rig.effects()), (0, vec![Effect::RefreshDatabase]));
    rig.with(|session, _| {
        session.gate_mut().behavior.definitions = CatalogFreshness::Known;
        session.on_catalog_reloaded();
    });
    assert_eq!(tags(&rig.to_server()), "Q");
}

#[test]
fn a_masked_column_under_another_name_is_not_shown() {
    let mut rig = masked_session();
    rig.with(|session, _| session.gate_mut().behavior.described = true);
    rig.client(&query("mask it")).server_part(&select_reply(2));
    finish_refresh(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
    // Where the text would go on as it did, the column is meant.
    rig.client(&query("mask it")).server_part(&select_reply(2));
    finish_refresh(&mut rig, false);
    assert_eq!(rig.to_client(), select_reply(2));
}

#[test]
fn raced_write_fails_with_a_non_retryable_sqlstate() {
    let mut rig = masked_session();
    rig.client(&query("remask it"));
    advance_clock(&mut rig, LATE);
    rig.server_part(&select_reply(2));
    finish_refresh(&mut rig, true);
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("08007"));
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the message tags and SQLSTATE sent to the client, and the message tags sent to the
/// server.
fn take_output(rig: &mut Rig) -> (String, Option<String>, String) {
    let client = rig.to_client();
    (tags(&client), field(&client, b'C'), tags(&rig.to_server()))
}

#[test]
fn write_of_masked_data_is_rolled_back_if_the_catalog_changed() {
    for changed in [false, true] {
        let mut rig = masked_session();
        rig.client(&query("keepmask it"));
        assert!(text_of(&rig.to_server()).contains("BEGIN"));
        assert_eq!(tags(&rig.to_client()), "N", "it stores masks");
        rig.server(&[complete("BEGIN"), ready(b'T')].concat());
        assert!(text_of(&rig.to_server()).contains("masked by 1"));
        advance_clock(&mut rig, LATE);
        rig.server_part(&[complete("INSERT 0 9"), ready(b'T')].concat());
        finish_refresh(&mut rig, changed);
        if changed {
            // The server is made to fail the transaction, which is rolled back.
            assert!(rig.effects().contains(&Effect::CancelUpstream));
            rig.server(&[error("42601"), ready(b'E')].concat());
            assert!(text_of(&rig.to_server()).contains("ROLLBACK"));
            rig.server(&[complete("ROLLBACK"), ready(b'I')].concat());
            let client = rig.to_client();
            assert_eq!(
                (tags(&client).as_str(), field(&client, b'C').as_deref()),
                ("EZ", Some("40001"))
            );
        } else {
            assert!(text_of(&rig.to_server()).contains("COMMIT"));
            rig.server(&[complete("COMMIT"), ready(b'I')].concat());
            assert_eq!(tags(&rig.to_client()), "CZ");
        }
    }
}

#[test]
fn write_of_masked_data_holds_back_sync_until_the_recheck() {
    let mut rig = masked_session();
    rig.client(&[parse("", "keepmask it"), bind("", ""), execute(""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PBEH", "its Sync would commit");
    assert_eq!(tags(&rig.to_client()), "N", "it stores masks");
    advance_clock(&mut rig, LATE);
    rig.server_part(&[PARSED, BOUND, &complete("INSERT 0 9")].concat());
    finish_refresh(&mut rig, true);
    assert_eq!(tags(&rig.to_server()), "PH", "the transaction is made to fail");
}

#[test]
fn expensive_recheck_runs_only_for_slow_results() {
    let mut rig = masked_session();
    let long = DurationMs(900);
    rig.with(|session, _| session.gate_mut().behavior.catalog_read_time = long);
    rig.client(&query("mask it"));
    advance_clock(&mut rig, LATE);
    rig.server(&select_reply(2));
    assert_eq!(rig.to_client(), select_reply(2), "control: a quick one is not worth it");
    for (changed, shown) in [(false, "CTDDCZ"), (true, "EZ")] {
        rig.client(&query("twomask it"));
        advance_clock(&mut rig, DurationMs(600));
        rig.server_part(&[complete("SELECT 0"), select_reply(2)].concat());
        advance_clock(&mut rig, long);
        finish_refresh(&mut rig, changed);
        assert_eq!(tags(&rig.to_client()), shown, "the look itself is no reason for another");
    }
}

#[test]
fn later_statement_of_a_query_gets_its_own_catalog_recheck() {
    let mut rig = masked_session();
    rig.client(&query("twomask it")).server_part(&select_reply(2)[..51]);
    assert!(rig.effects().is_empty(), "control: the first one answers at once");
    // It goes on for a while, without a pause.
    for _ in 0..5 {
        advance_clock(&mut rig, DurationMs(10));
        rig.server_part(&frame(b'D', b"\0\x01\0\0\0\x01x"));
        assert!(rig.effects().is_empty());
    }
    let _ = rig.to_client();
    let second = [frame(b'T', b"\0\0"), frame(b'D', b"\0\0"), complete("SELECT 1"), ready(b'I')];
    rig.server_part(&[complete("SELECT 9"), second.concat()].concat());
    assert_eq!(take_output(&mut rig).0, "C", "the next one waits");
    finish_refresh(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
}

#[test]
fn late_binding_statement_is_rechecked_after_every_pause() {
    let row = frame(b'D', b"\0\x01\0\0\0\x01x");
    for (text, looks) in [("mask it", 0), ("latemask it", 3)] {
        let mut rig = masked_session();
        rig.client(&query(text)).server_part(&select_reply(2)[..51]);
        let mut looked = 0;
        for _ in 0..3 {
            advance_clock(&mut rig, LATE);
            rig.server_part(&row);
            if rig.effects() == [Effect::RefreshDatabase] {
                looked += 1;
                rig.with(|session, _| session.on_catalog_reloaded());
                rig.server_part(b"");
            }
        }
        assert_eq!(looked, looks, "{text}");
    }
}

#[test]
fn transaction_with_its_own_ddl_still_detects_concurrent_ddl() {
    for changed in [false, true] {
        let mut rig = masked_session();
        rig.client(&query("begin")).server(&[complete("BEGIN"), ready(b'T')].concat());
        rig.client(&query("define a")).server(&[complete("CREATE TABLE"), ready(b'T')].concat());
        let _ = (rig.to_client(), rig.effects());
        rig.client(&query("readmask it"));
        assert!(text_of(&rig.to_server()).contains("writ_probe"));
        rig.server(&probe_reply_in_block(&[&[b""], &[b"{}"]]));
        assert!(text_of(&rig.to_server()).contains("masked by 1"));
        advance_clock(&mut rig, LATE);
        rig.server_part(
            &[&select_reply(2)[..select_reply(2).len() - 6], &ready(b'T')[..]].concat(),
        );
        assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
        rig.with(|session, _| {
            if changed {
                session.gate_mut().behavior.next_dependencies =
                    Some(writ_model::BasisDigest([1; 32]));
            }
            session.on_catalog_reloaded();
        });
        rig.server_part(b"");
        assert_eq!(rig.effects().contains(&Effect::CancelUpstream), changed);
    }
}

#[test]
fn result_is_rechecked_without_a_refresh_if_the_catalog_was_replaced() {
    for (changed, code) in [(false, None), (true, Some("40001"))] {
        let mut rig = masked_session();
        rig.client(&query("mask it"));
        // Others' definitions were read meanwhile, and the answer comes a moment later.
        rig.with(|session, _| {
            session.gate_mut().behavior.definitions = CatalogFreshness::Replaced;
            session.gate_mut().epoch += u64::from(changed);
        });
        rig.server_part(&select_reply(2));
        assert!(rig.effects().is_empty(), "nothing has to be read again");
        assert_eq!(field(&rig.to_client(), b'C').as_deref().filter(|c| c.starts_with('4')), code);
    }
}

#[test]
fn ddl_is_announced_to_other_sessions_only_at_commit() {
    let done = |tag: &str, status| [complete(tag), ready(status)].concat();
    let mut rig = Rig::new();
    rig.client(&query("begin")).server(&done("BEGIN", b'T'));
    rig.client(&query("ALTER a")).server(&done("ALTER VIEW", b'T'));
    assert!(!rig.effects().contains(&Effect::Redefining), "nobody sees it yet");
    rig.client(&query("commit"));
    assert!(rig.effects().contains(&Effect::Redefining));
    rig.server(&done("COMMIT", b'I'));
    assert!(rig.effects().contains(&Effect::Redefined));
    // Alone, it is there as soon as it has run.
    let mut rig = Rig::new();
    rig.client(&query("ALTER a"));
    assert!(rig.effects().contains(&Effect::Redefining));
    // What is only new changes nothing for anybody.
    let mut rig = Rig::new();
    rig.client(&query("define a")).server(&done("CREATE TABLE", b'I'));
    assert!(!rig.effects().contains(&Effect::Redefining));
}

#[test]
fn statement_that_runs_code_during_planning_is_recorded_and_held_at_bind() {
    for (text, bound) in [("select it", 0), ("late it", 1)] {
        let mut rig = Rig::new();
        rig.client(&[parse("", text), bind("", "")].concat());
        assert_eq!(intent_count(&rig), bound, "{text}");
        rig.client(&sync()).server(&[PARSED, BOUND, &ready(b'I')].concat());
        assert_eq!(intent_count(&rig), bound, "{text}");
        // An Execute has one record, whenever it comes.
        rig.client(&[parse("", text), bind("", ""), execute(""), sync()].concat());
        rig.server(&[PARSED, BOUND, &complete("SELECT 1"), &ready(b'I')].concat());
        assert_eq!(intent_count(&rig), bound + 1, "{text}");
    }
    let mut rig = Rig::new();
    rig.client(&[parse("", "latehold it"), bind("", "")].concat());
    assert!(
        matches!(rig.effects().as_slice(), [Effect::RequestApproval(_)]),
        "it waits when it is bound"
    );
}

fn intent_count(rig: &Rig) -> usize {
    rig.journal.lines.iter().filter(|line| line.starts_with("intent")).count()
}

#[test]
fn result_is_withheld_if_reclassification_now_denies_the_statement() {
    for (swapped, code) in [(false, None), (true, Some("40001"))] {
        let mut rig = masked_session();
        rig.client(&query("select it"));
        advance_clock(&mut rig, LATE);
        rig.with(|session, _| {
            let gate = session.gate_mut();
            // Control: a rule that looks at the clock refuses the same text.
            gate.refuses_all = true;
            if swapped {
                let schema = "public".to_owned();
                let relation = "people".to_owned();
                let column = "label".to_owned();
                let tag = "pii.name".to_owned();
                gate.behavior.touched_columns =
                    [TouchedColumn { schema, relation, column, tag, written: false }].into();
            }
        });
        rig.server_part(&select_reply(2));
        finish_refresh(&mut rig, false);
        assert_eq!(field(&rig.to_client(), b'C').as_deref().filter(|c| c.starts_with('4')), code);
    }
}

/// A completed DROP removes the object that its own decision depended on.
#[test]
fn completed_ddl_is_not_failed_by_its_own_catalog_change() {
    let after_it = |answer: &[u8]| {
        let mut rig = masked_session();
        rig.client(&query("ALTER TABLE a"));
        let _ = rig.effects();
        advance_clock(&mut rig, LATE);
        rig.server_part(answer);
        assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
        rig.with(|session, _| {
            session.gate_mut().behavior.next_dependencies = Some(writ_model::BasisDigest([1; 32]));
            session.on_catalog_reloaded();
        });
        rig.server_part(b"");
        let seen = rig.to_client();
        (tags(&seen), field(&seen, b'C'))
    };
    let done = [complete("ALTER TABLE"), ready(b'I')].concat();
    assert_eq!(after_it(&done).0, "CZ");
    // An error may quote what was in the way.
    let (tags, code) = after_it(&[error("22P02"), ready(b'I')].concat());
    assert!(tags == "EZ" && code.as_deref() != Some("22P02"), "{tags} {code:?}");
}
