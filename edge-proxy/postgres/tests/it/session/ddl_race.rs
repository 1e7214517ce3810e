//! Tests that results are withheld if concurrent DDL changed what a statement's names refer to
//! (E3).

use writ_edge_postgres::Effect;
use writ_edge_postgres::gate::CatalogFreshness;
use writ_edge_postgres::pre_approval::DependencyDigests;
use writ_edge_testkit::rig::*;
use writ_enforcement::TouchedColumn;
use writ_model::DurationMs;

/// Returns a session whose principal has masked columns.
fn masked() -> Rig {
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().watched.hides = true);
    rig
}

fn answer_of(rows: usize) -> Vec<u8> {
    let row = frame(b'D', b"\0\x01\0\0\0\x01x");
    let described =
        frame(b'T', b"\0\x01c\0\0\0\x4e\x20\0\x01\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0");
    [described, row.repeat(rows), complete("SELECT 2"), ready(b'I')].concat()
}

/// Advances the clock by `waited`.
fn after(rig: &mut Rig, waited: DurationMs) {
    rig.now = rig.now.plus(waited);
}

/// Completes the requested catalog refresh. Starts a new epoch if `changed` is true.
fn read(rig: &mut Rig, changed: bool) {
    assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
    assert_eq!(rig.to_client(), b"", "not before it is known");
    rig.with(|session, _| {
        session.gate_mut().epoch += u64::from(changed);
        session.on_database_fresh();
    });
    rig.server_part(b"");
}

const LATE: DurationMs = DurationMs(30);

#[test]
fn an_answer_that_comes_at_once_passes() {
    let mut rig = masked();
    for _ in 0..3 {
        rig.client(&query("mask it")).server(&answer_of(2));
        assert_eq!(rig.to_client(), answer_of(2));
        assert!(rig.effects().is_empty());
        after(&mut rig, DurationMs(10_000));
    }
}

#[test]
fn one_that_may_have_waited_for_a_lock_is_looked_at_first() {
    let mut rig = masked();
    rig.client(&query("mask it"));
    after(&mut rig, LATE);
    rig.server_part(&answer_of(2));
    read(&mut rig, false);
    assert_eq!(rig.to_client(), answer_of(2), "nothing has changed");

    rig.client(&query("mask it"));
    after(&mut rig, LATE);
    rig.server_part(&answer_of(2));
    read(&mut rig, true);
    let seen = rig.to_client();
    assert_eq!((tags(&seen).as_str(), field(&seen, b'C').as_deref()), ("EZ", Some("40001")));
    assert_eq!(rig.journal.lines.last().map(String::as_str), Some("outcome s-2 40001 2"));

    // The session goes on.
    rig.client(&query("mask it")).server(&answer_of(1));
    assert_eq!(rig.to_client(), answer_of(1));
}

#[test]
fn a_series_ends_with_the_error() {
    let mut rig = masked();
    rig.client(&[parse("", "mask it"), bind("", ""), execute(""), sync()].concat());
    after(&mut rig, LATE);
    let answers = [PARSED, BOUND, &answer_of(300)].concat();
    // In pieces, too.
    let (first, rest) = answers.split_at(40);
    rig.server_part(first);
    read(&mut rig, true);
    rig.server_part(rest);
    assert_eq!(tags(&rig.to_client()), "EZ");
    assert!(rig.waiting_of_server().is_empty());
    rig.client(&query("next")).server(&answer_of(1));
    assert_eq!(rig.to_client(), answer_of(1));
}

#[test]
fn the_servers_last_words_are_waited_for() {
    let mut rig = masked();
    rig.client(&query("mask it"));
    after(&mut rig, LATE);
    rig.server_part(&error("57P01"));
    assert!(rig.session.keeps_answer());
    read(&mut rig, false);
    assert!(!rig.session.keeps_answer());
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("57P01"));
}

#[test]
fn who_sees_all_waits_for_nothing() {
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().watched.definitions = CatalogFreshness::Changed);
    rig.client(&query("mask it"));
    after(&mut rig, LATE);
    rig.server(&answer_of(2));
    assert_eq!(rig.to_client(), answer_of(2));
    assert!(rig.effects().is_empty());
}

#[test]
fn what_somebody_is_changing_is_looked_at_however_fast_the_answer_is() {
    let mut rig = masked();
    rig.client(&query("mask it"));
    rig.with(|session, _| session.gate_mut().watched.definitions = CatalogFreshness::Changing);
    rig.server_part(&answer_of(2));
    read(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
    // A large result is checked only once.
    rig.client(&query("mask it"));
    rig.server_part(&answer_of(2)[..40]);
    read(&mut rig, false);
    rig.server_part(&answer_of(2)[40..]);
    assert!(rig.effects().is_empty());
    assert_eq!(rig.to_client(), answer_of(2));
}

#[test]
fn nothing_is_decided_on_definitions_that_are_known_to_be_old() {
    let mut rig = masked();
    rig.with(|session, _| session.gate_mut().watched.definitions = CatalogFreshness::Changed);
    rig.client(&query("select"));
    assert_eq!((rig.to_server().len(), rig.effects()), (0, vec![Effect::RefreshDatabase]));
    rig.with(|session, _| {
        session.gate_mut().watched.definitions = CatalogFreshness::Known;
        session.on_database_fresh();
    });
    assert_eq!(tags(&rig.to_server()), "Q");
}

#[test]
fn a_masked_column_under_another_name_is_not_shown() {
    let mut rig = masked();
    rig.with(|session, _| session.gate_mut().watched.described = true);
    rig.client(&query("mask it")).server_part(&answer_of(2));
    read(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
    // Where the text would go on as it did, the column is meant.
    rig.client(&query("mask it")).server_part(&answer_of(2));
    read(&mut rig, false);
    assert_eq!(rig.to_client(), answer_of(2));
}

#[test]
fn a_statement_that_may_have_changed_something_is_not_run_again_by_drivers() {
    let mut rig = masked();
    rig.client(&query("remask it"));
    after(&mut rig, LATE);
    rig.server_part(&answer_of(2));
    read(&mut rig, true);
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("08007"));
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the message tags and SQLSTATE sent to the client, and the message tags sent to the
/// server.
fn seen(rig: &mut Rig) -> (String, Option<String>, String) {
    let client = rig.to_client();
    (tags(&client), field(&client, b'C'), tags(&rig.to_server()))
}

#[test]
fn what_keeps_what_it_read_is_undone() {
    for changed in [false, true] {
        let mut rig = masked();
        rig.client(&query("keepmask it"));
        assert!(text_of(&rig.to_server()).contains("BEGIN"));
        assert_eq!(tags(&rig.to_client()), "N", "it stores masks");
        rig.server(&[complete("BEGIN"), ready(b'T')].concat());
        assert!(text_of(&rig.to_server()).contains("masked by 1"));
        after(&mut rig, LATE);
        rig.server_part(&[complete("INSERT 0 9"), ready(b'T')].concat());
        read(&mut rig, changed);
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
fn a_series_that_keeps_what_it_read_is_not_over_before_that_is_known() {
    let mut rig = masked();
    rig.client(&[parse("", "keepmask it"), bind("", ""), execute(""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PBEH", "its Sync would commit");
    assert_eq!(tags(&rig.to_client()), "N", "it stores masks");
    after(&mut rig, LATE);
    rig.server_part(&[PARSED, BOUND, &complete("INSERT 0 9")].concat());
    read(&mut rig, true);
    assert_eq!(tags(&rig.to_server()), "PH", "the transaction is made to fail");
}

#[test]
fn a_slow_answer_is_looked_at_however_long_a_look_takes() {
    let (mut rig, long) = (masked(), DurationMs(900));
    rig.with(|session, _| session.gate_mut().watched.look_takes = long);
    rig.client(&query("mask it"));
    after(&mut rig, LATE);
    rig.server(&answer_of(2));
    assert_eq!(rig.to_client(), answer_of(2), "control: a quick one is not worth it");
    for (changed, shown) in [(false, "CTDDCZ"), (true, "EZ")] {
        rig.client(&query("twomask it"));
        after(&mut rig, DurationMs(600));
        rig.server_part(&[complete("SELECT 0"), answer_of(2)].concat());
        after(&mut rig, long);
        read(&mut rig, changed);
        assert_eq!(tags(&rig.to_client()), shown, "the look itself is no reason for another");
    }
}

#[test]
fn each_statement_of_a_text_is_looked_at_when_its_turn_comes() {
    let mut rig = masked();
    rig.client(&query("twomask it")).server_part(&answer_of(2)[..51]);
    assert!(rig.effects().is_empty(), "control: the first one answers at once");
    // It goes on for a while, without a pause.
    for _ in 0..5 {
        after(&mut rig, DurationMs(10));
        rig.server_part(&frame(b'D', b"\0\x01\0\0\0\x01x"));
        assert!(rig.effects().is_empty());
    }
    let _ = rig.to_client();
    let second = [frame(b'T', b"\0\0"), frame(b'D', b"\0\0"), complete("SELECT 1"), ready(b'I')];
    rig.server_part(&[complete("SELECT 9"), second.concat()].concat());
    assert_eq!(seen(&mut rig).0, "C", "the next one waits");
    read(&mut rig, true);
    assert_eq!(tags(&rig.to_client()), "EZ");
}

#[test]
fn what_looks_names_up_late_is_looked_at_again_and_again() {
    let row = frame(b'D', b"\0\x01\0\0\0\x01x");
    for (text, looks) in [("mask it", 0), ("latemask it", 3)] {
        let mut rig = masked();
        rig.client(&query(text)).server_part(&answer_of(2)[..51]);
        let mut looked = 0;
        for _ in 0..3 {
            after(&mut rig, LATE);
            rig.server_part(&row);
            if rig.effects() == [Effect::RefreshDatabase] {
                looked += 1;
                rig.with(|session, _| session.on_database_fresh());
                rig.server_part(b"");
            }
        }
        assert_eq!(looked, looks, "{text}");
    }
}

#[test]
fn ones_own_definitions_keep_nobody_elses_away() {
    for changed in [false, true] {
        let mut rig = masked();
        rig.client(&query("begin")).server(&[complete("BEGIN"), ready(b'T')].concat());
        rig.client(&query("define a")).server(&[complete("CREATE TABLE"), ready(b'T')].concat());
        let _ = (rig.to_client(), rig.effects());
        rig.client(&query("readmask it"));
        assert!(text_of(&rig.to_server()).contains("writ_probe"));
        rig.server(&answer_in_block(&[&[b""], &[b"{}"]]));
        assert!(text_of(&rig.to_server()).contains("masked by 1"));
        after(&mut rig, LATE);
        rig.server_part(&[&answer_of(2)[..answer_of(2).len() - 6], &ready(b'T')[..]].concat());
        assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
        rig.with(|session, _| {
            if changed {
                let things = [([1; 16], [2; 16])].into();
                session.gate_mut().watched.footing =
                    Some(DependencyDigests { things, ..DependencyDigests::default() });
            }
            session.on_database_fresh();
        });
        rig.server_part(b"");
        assert_eq!(rig.effects().contains(&Effect::CancelUpstream), changed);
    }
}

#[test]
fn what_was_decided_on_less_than_is_known_is_compared() {
    for (changed, code) in [(false, None), (true, Some("40001"))] {
        let mut rig = masked();
        rig.client(&query("mask it"));
        // Others' definitions were read meanwhile, and the answer comes a moment later.
        rig.with(|session, _| {
            session.gate_mut().watched.definitions = CatalogFreshness::Replaced;
            session.gate_mut().epoch += u64::from(changed);
        });
        rig.server_part(&answer_of(2));
        assert!(rig.effects().is_empty(), "nothing has to be read again");
        assert_eq!(field(&rig.to_client(), b'C').as_deref().filter(|c| c.starts_with('4')), code);
    }
}

#[test]
fn a_definition_concerns_others_once_its_transaction_ends() {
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
fn what_runs_while_it_is_planned_is_recorded_when_it_is_bound() {
    for (text, bound) in [("select it", 0), ("late it", 1)] {
        let mut rig = Rig::new();
        rig.client(&[parse("", text), bind("", "")].concat());
        assert_eq!(intents(&rig), bound, "{text}");
        rig.client(&sync()).server(&[PARSED, BOUND, &ready(b'I')].concat());
        assert_eq!(intents(&rig), bound, "{text}");
        // An Execute has one record, whenever it comes.
        rig.client(&[parse("", text), bind("", ""), execute(""), sync()].concat());
        rig.server(&[PARSED, BOUND, &complete("SELECT 1"), &ready(b'I')].concat());
        assert_eq!(intents(&rig), bound + 1, "{text}");
    }
    let mut rig = Rig::new();
    rig.client(&[parse("", "latehold it"), bind("", "")].concat());
    assert!(
        matches!(rig.effects().as_slice(), [Effect::RequestApproval(_)]),
        "it waits when it is bound"
    );
}

fn intents(rig: &Rig) -> usize {
    rig.journal.lines.iter().filter(|line| line.starts_with("intent")).count()
}

#[test]
fn a_refusal_by_what_a_column_holds_hides_the_answer_too() {
    for (swapped, code) in [(false, None), (true, Some("40001"))] {
        let mut rig = masked();
        rig.client(&query("select it"));
        after(&mut rig, LATE);
        rig.with(|session, _| {
            let gate = session.gate_mut();
            // Control: a rule that looks at the clock refuses the same text.
            gate.refuses_all = true;
            if swapped {
                let (schema, relation) = ("public".to_owned(), "people".to_owned());
                let (column, tag) = ("label".to_owned(), "pii.name".to_owned());
                gate.watched.touched =
                    [TouchedColumn { schema, relation, column, tag, written: false }].into();
            }
        });
        rig.server_part(&answer_of(2));
        read(&mut rig, false);
        assert_eq!(field(&rig.to_client(), b'C').as_deref().filter(|c| c.starts_with('4')), code);
    }
}

/// A completed DROP removes the object that its own decision depended on.
#[test]
fn a_definition_that_is_done_is_not_overtaken_by_itself() {
    let after_it = |answer: &[u8]| {
        let mut rig = masked();
        rig.client(&query("ALTER TABLE a"));
        let _ = rig.effects();
        after(&mut rig, LATE);
        rig.server_part(answer);
        assert_eq!(rig.effects(), [Effect::RefreshDatabase]);
        rig.with(|session, _| {
            let things = [([1; 16], [2; 16])].into();
            session.gate_mut().watched.footing =
                Some(DependencyDigests { things, ..DependencyDigests::default() });
            session.on_database_fresh();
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
