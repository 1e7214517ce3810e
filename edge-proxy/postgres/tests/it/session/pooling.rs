//! Tests when pooled sessions acquire and release connections, and that no state leaks from one
//! session to another.

use writ_edge_postgres::gate::SessionNames;
use writ_edge_postgres::session::BACKEND_STATEMENTS_MAX;
use writ_edge_postgres::{BackendStatements, Effect};
use writ_edge_testkit::rig::*;
use writ_enforcement::ApprovalUpdate;
use writ_model::DurationMs;

pub(super) fn close(name: &str) -> Vec<u8> {
    frame(b'C', format!("S{name}\0").as_bytes())
}

/// Returns the state of a released connection on which `text` was prepared as `name`.
pub(super) fn backend_with(name: &str, text: &str) -> BackendStatements {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse(name, text), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.session.detach_pooled_connection().expect("nothing is left in it")
}

#[test]
fn session_requests_one_connection_and_forwards_nothing_until_attached() {
    let mut rig = Rig::pooled();
    assert!(rig.effects().is_empty());
    rig.client(&query("select 1"));
    assert_eq!(rig.effects(), [Effect::Acquire]);
    rig.client(&query("select 2"));
    assert_eq!(rig.effects(), []);
    assert_eq!((rig.to_server(), rig.journal.lines.len()), (vec![], 0));
    rig.with(|session, _| {
        session.attach_pooled_connection(
            BackendStatements::default(),
            &SessionNames::default(),
            "UTF8",
        )
    });
    assert_eq!(rig.to_server(), query("select 1"));
    assert!(!rig.session.can_detach());
    rig.server(&[complete("SELECT 1"), ready(b'I')].concat());
    assert_eq!(rig.to_server(), query("select 2"));
    rig.server(&[complete("SELECT 1"), ready(b'I')].concat());
    assert!(rig.session.detach_pooled_connection().is_some());
    rig.client(&query("select 3"));
    assert_eq!(rig.effects(), [Effect::Acquire]);
}

#[test]
fn partial_message_acquires_no_connection() {
    let mut rig = Rig::pooled();
    let whole = query("select 1");
    rig.client(&whole[..whole.len() - 1]);
    assert!(rig.effects().is_empty());
    rig.client(&whole[whole.len() - 1..]);
    assert_eq!(rig.effects(), [Effect::Acquire]);
}

#[test]
fn connection_is_kept_during_a_transaction_batch_or_pending_reply() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&query("begin"));
    rig.server(&[complete("BEGIN"), ready(b'T')].concat());
    assert!(rig.session.detach_pooled_connection().is_none(), "a transaction");
    rig.client(&query("commit"));
    rig.server(&complete("COMMIT"));
    assert!(rig.session.detach_pooled_connection().is_none(), "an answer is due");
    rig.server(&ready(b'I'));
    assert!(rig.session.can_detach());
    rig.client(&parse("", "select 1"));
    assert!(rig.session.detach_pooled_connection().is_none(), "a series");
    rig.client(&sync());
    rig.server(&[PARSED, &ready(b'I')].concat());
    assert!(rig.session.detach_pooled_connection().is_some());
}

#[test]
fn set_and_sql_prepare_pin_the_connection() {
    for (text, tag) in [("set search_path", "SET"), ("prepare p select", "PREPARE")] {
        let mut rig = attached(BackendStatements::default());
        rig.client(&query(text));
        rig.server(&[complete(tag), ready(b'I')].concat());
        assert!(rig.session.pin_reason().is_some(), "{text}");
        assert!(rig.session.detach_pooled_connection().is_none(), "{text}");
    }
    let mut rig = attached(BackendStatements::default());
    rig.client(&query("select 1"));
    let status = frame(b'S', b"search_path\0other\0");
    rig.server(&[status, complete("SELECT 1"), ready(b'I')].concat());
    assert!(rig.session.detach_pooled_connection().is_none(), "the server says that names changed");
}

#[test]
fn held_statement_releases_its_connection_until_approved() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&query("hold delete"));
    assert!(matches!(rig.effects()[..], [Effect::RequestApproval(_)]));
    assert!(rig.session.detach_pooled_connection().is_some(), "given to others while it waits");
    let id: writ_model::ApprovalId = "a-1".parse().expect("id");
    let pending = ApprovalUpdate::Pending { id, expires: DurationMs(1_000) };
    rig.with(|session, cx| session.on_approval(1, pending, cx));
    assert_eq!(rig.effects(), []);
    rig.with(|session, cx| session.on_approval(1, ApprovalUpdate::Granted, cx));
    assert_eq!(rig.effects(), [Effect::Acquire], "before the grant is used");
    rig.with(|session, _| {
        session.attach_pooled_connection(
            BackendStatements::default(),
            &SessionNames::default(),
            "UTF8",
        )
    });
    assert!(matches!(rig.effects()[..], [Effect::UseGrant { .. }]));
    assert!(!rig.session.can_detach());
    rig.with(|session, cx| session.on_approval(1, ApprovalUpdate::Used { rows_max: None }, cx));
    rig.mark_durable();
    assert_eq!(rig.to_server(), query("hold delete"));
}

#[test]
fn a_statement_is_prepared_again_in_a_connection_that_lacks_it() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("s", "select 1"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.session.detach_pooled_connection().expect("at rest");
    rig.to_server();
    rig.to_client();
    rig.session.attach_pooled_connection(
        BackendStatements::default(),
        &SessionNames::default(),
        "UTF8",
    );
    let run = [bind("", "s"), execute(""), sync()].concat();
    rig.client(&run);
    assert_eq!(rig.to_server(), [close("s"), parse("s", "select 1"), run.clone()].concat());
    let done = [BOUND, &complete("SELECT 1"), &ready(b'I')].concat();
    rig.server(&[CLOSED, PARSED, &done].concat());
    assert_eq!(rig.to_client(), done, "what was prepared again is not the client's to see");
    // The connection has it now.
    rig.client(&run);
    assert_eq!(rig.to_server(), run);
}

#[test]
fn another_sessions_statement_is_closed_before_its_name_is_reused() {
    let mut rig = attached(backend_with("s", "select 1"));
    let prepare = parse("s", "select 2");
    rig.client(&[prepare.clone(), sync()].concat());
    assert_eq!(rig.to_server(), [close("s"), prepare, sync()].concat());
    rig.server(&[CLOSED, PARSED, &ready(b'I')].concat());
    assert_eq!(rig.to_client(), [PARSED, &ready(b'I')].concat());
    rig.client(&query("prepare s select"));
    rig.server(&[complete("PREPARE"), ready(b'I')].concat());
    let mut rig = attached(backend_with("s", "select 1"));
    rig.client(&query("prepare s select"));
    assert_eq!(rig.to_server(), [close("s"), query("prepare s select")].concat());
}

#[test]
fn another_sessions_prepared_statement_is_not_accessible() {
    for (message, what) in [(bind("", "s"), "Bind"), (describe("s"), "Describe")] {
        let mut rig = attached(backend_with("s", "select 1"));
        rig.client(&[message, sync()].concat());
        let sent = rig.to_server();
        assert_eq!(tags(&sent), "PS", "{what} is refused in its place");
        rig.server(&[error("42601"), ready(b'I')].concat());
        // In the server's words, by which drivers prepare again, and nothing more.
        let reply = rig.to_client();
        assert_eq!(field(&reply, b'C').as_deref(), Some("26000"), "{what}");
        let words = field(&reply, b'M');
        assert_eq!(words.as_deref(), Some("prepared statement \"s\" does not exist"), "{what}");
        assert_eq!((field(&reply, b'D'), field(&reply, b'H')), (None, None), "{what}");
        assert_eq!(field(&reply, b'R').as_deref(), Some("FetchPreparedStatement"), "{what}");
    }
    // EXECUTE by its name in SQL is decided as something unknown.
    let mut rig = attached(backend_with("s", "select 1"));
    rig.client(&query("execute s"));
    assert_eq!(rig.to_server(), query("writ_refused"));
}

#[test]
fn sql_execute_never_runs_another_sessions_statement_of_the_same_name() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("s", "select 1"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.session.detach_pooled_connection().expect("at rest");
    rig.to_server();
    rig.session.attach_pooled_connection(
        backend_with("s", "select 2"),
        &SessionNames::default(),
        "UTF8",
    );
    rig.client(&query("execute s"));
    assert_eq!(rig.to_server(), query("writ_refused"));
}

#[test]
fn statement_already_on_the_connection_is_not_parsed_again() {
    let mut rig = attached(backend_with("s", "select 1"));
    // Another session's decision may be of any epoch.
    rig.session.gate_mut().epoch = 2;
    rig.client(&[parse("s", "select 1"), bind("", "s"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "CBS");
    rig.server(&[CLOSED, BOUND, &ready(b'I')].concat());
    assert_eq!(rig.to_client(), [PARSED, BOUND, &ready(b'I')].concat());
    // A second statement of the name is the error that it is.
    rig.client(&[parse("s", "select 1"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PS");
    rig.server(&[error("42P05"), ready(b'I')].concat());
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("42P05"));
}

#[test]
fn statement_is_prepared_again_if_its_close_followed_an_error() {
    let mut rig = attached(BackendStatements::default());
    for name in ["s", "t"] {
        rig.client(&[parse(name, "select 1"), sync()].concat());
        rig.server(&[PARSED, &ready(b'I')].concat());
    }
    rig.client(&[parse("u", "select broken"), close("s"), sync()].concat());
    rig.server(&[error("42601"), ready(b'I')].concat());
    rig.to_server();
    rig.client(&[bind("", "s"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "CPBS", "its Close may have been done or not");
    rig.server(&[CLOSED, PARSED, BOUND, &ready(b'I')].concat());
    rig.client(&[bind("", "t"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "BS", "control: nothing of it was ignored");
}

#[test]
fn session_adopts_the_name_context_of_the_attached_connection() {
    let mut rig = Rig::pooled();
    let other = SessionNames { search_path: vec!["other".into()], ..SessionNames::default() };
    rig.session.attach_pooled_connection(BackendStatements::default(), &other, "UTF8");
    assert_eq!(*rig.session.gate_mut().names, other);
}

#[test]
fn connection_is_not_reused_if_its_client_disconnects_mid_statement() {
    for sent in [query("select 1"), query("begin"), [parse("", "select 1"), sync()].concat()] {
        let mut rig = attached(BackendStatements::default());
        rig.client(&sent);
        rig.with(|session, cx| session.on_client_closed(cx));
        assert!(
            rig.session.detach_pooled_connection().is_none(),
            "its answers would be the next one's"
        );
    }
    // Control: one that said goodbye when all was answered.
    let mut rig = attached(BackendStatements::default());
    rig.client(&query("select 1"));
    rig.server(&[complete("SELECT 1"), ready(b'I')].concat());
    rig.client(&frame(b'X', b""));
    assert!(rig.session.detach_pooled_connection().is_some());
}

#[test]
fn bind_waits_for_an_earlier_batch_whose_parse_may_be_skipped() {
    let mut rig = attached(backend_with("s", "select 2"));
    rig.client(&[parse("x", "broken"), parse("s", "select 1"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PCPS");
    let run = [bind("", "s"), execute(""), sync()].concat();
    rig.client(&run);
    assert_eq!(tags(&rig.to_server()), "", "not before it is known what s is");
    rig.server(&[error("42601"), ready(b'I')].concat());
    // The server has the other session's statement still, and this session has none.
    // The Bind is refused, and the Execute is dropped with it.
    assert_eq!(tags(&rig.to_server()), "PS");
}

#[test]
fn failed_sql_prepare_of_a_taken_name_does_not_bypass_a_hold() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("p", "hold"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.client(&query("prepare p select"));
    rig.server(&[error("42P05"), ready(b'I')].concat());
    rig.to_server();
    rig.client(&query("execute p"));
    assert!(
        !rig.to_server().windows(9).any(|bytes| bytes == b"execute p"),
        "it may be the held one"
    );
}

#[test]
fn a_query_drops_the_unnamed_statement() {
    for text in ["select 2", "deny 2", "update 3"] {
        let mut rig = attached(BackendStatements::default());
        rig.session.gate_mut().limits.rows_affected_max = Some(9);
        rig.client(&[parse("", "select 1"), sync()].concat());
        rig.server(&[PARSED, &ready(b'I')].concat());
        rig.client(&query(text));
        match text {
            // What it changes is counted in a transaction of the edge's own.
            "update 3" => {
                rig.server(&[complete("BEGIN"), ready(b'T')].concat());
                rig.server(&[complete("UPDATE 1"), ready(b'T')].concat());
                rig.server(&[complete("COMMIT"), ready(b'I')].concat());
            }
            _ => drop(rig.server(&[error("42601"), ready(b'I')].concat())),
        }
        rig.to_client();
        rig.client(&[bind("", ""), sync()].concat());
        rig.server(&[error("42601"), ready(b'I')].concat());
        let reply = rig.to_client();
        assert_eq!(field(&reply, b'C').as_deref(), Some("26000"), "{text}");
        let words = field(&reply, b'M');
        assert_eq!(words.as_deref(), Some("unnamed prepared statement does not exist"), "{text}");
        let backend = rig.session.detach_pooled_connection().expect("nothing is left in it");
        // Nor does the connection have it for anyone else.
        let mut other = Rig::pooled();
        other.session.attach_pooled_connection(
            BackendStatements::default(),
            &SessionNames::default(),
            "UTF8",
        );
        other.client(&[parse("", "select 1"), sync()].concat());
        other.server(&[PARSED, &ready(b'I')].concat());
        other.session.detach_pooled_connection().expect("nothing is left in it");
        other.to_server();
        other.session.attach_pooled_connection(backend, &SessionNames::default(), "UTF8");
        other.client(&[bind("", ""), sync()].concat());
        assert_eq!(tags(&other.to_server()), "CPBS", "{text}");
    }
}

#[test]
fn batch_pipelined_after_a_query_keeps_the_connection_until_sync() {
    let mut rig = attached(BackendStatements::default());
    let update = [parse("", "update 1"), bind("", ""), execute(""), frame(b'H', b"")].concat();
    rig.client(&[query("select 1"), update].concat());
    rig.server(&[complete("SELECT 1"), ready(b'I')].concat());
    rig.server(&[PARSED, BOUND, &complete("UPDATE 1")].concat());
    assert!(rig.session.detach_pooled_connection().is_none(), "what it changed is not committed");
    rig.client(&sync());
    rig.server(&ready(b'I'));
    assert!(rig.session.detach_pooled_connection().is_some(), "control");
}

#[test]
fn duplicate_parse_is_rejected_by_the_server_on_any_connection() {
    // Wherever the first one was prepared.
    for (elsewhere, sent) in [(false, "PS"), (true, "CPPS")] {
        let mut rig = attached(BackendStatements::default());
        rig.client(&[parse("s", "select 1"), sync()].concat());
        rig.server(&[PARSED, &ready(b'I')].concat());
        if elsewhere {
            rig.session.detach_pooled_connection().expect("at rest");
            rig.session.attach_pooled_connection(
                BackendStatements::default(),
                &SessionNames::default(),
                "UTF8",
            );
        }
        rig.to_server();
        rig.to_client();
        rig.client(&[parse("s", "select 2"), sync()].concat());
        assert_eq!(tags(&rig.to_server()), sent);
        let renewed = if elsewhere { [CLOSED, PARSED].concat() } else { vec![] };
        rig.server(&[&renewed[..], &error("42P05"), &ready(b'I')].concat());
        assert_eq!(tags(&rig.to_client()), "EZ");
        rig.client(&[bind("", "s"), sync()].concat());
        assert!(rig.to_server().windows(8).any(|bytes| bytes == b"select 1"), "it is what it was");
    }
}

#[test]
fn cached_parse_is_still_sent_if_the_transaction_may_have_failed() {
    let series = [parse("", "error"), bind("", ""), execute(""), sync()].concat();
    let of_series = [PARSED, BOUND, &error("22012"), &ready(b'E')].concat();
    let of_query = [error("22012"), ready(b'E')].concat();
    for (fails, failed) in [(series, of_series), (query("error"), of_query)] {
        // Known before its answer, or not yet.
        for pipelined in [false, true] {
            let mut rig = attached(backend_with("s", "select 1"));
            rig.client(&query("begin"));
            rig.server(&[complete("BEGIN"), ready(b'T')].concat());
            rig.client(&fails);
            if !pipelined {
                rig.server(&failed);
            }
            rig.to_server();
            rig.client(&[parse("s", "select 1"), sync()].concat());
            assert_eq!(tags(&rig.to_server()), "CPS", "{} pipelined: {pipelined}", tags(&fails));
        }
    }
}

#[test]
fn duplicate_parse_in_a_failed_transaction_keeps_the_original_statement() {
    // What the session prepared is in another connection, or in doubt since a Close of it was ignored.
    for elsewhere in [true, false] {
        let mut rig = attached(BackendStatements::default());
        rig.client(&[parse("s", "select 1"), sync()].concat());
        rig.server(&[PARSED, &ready(b'I')].concat());
        if elsewhere {
            rig.session.detach_pooled_connection().expect("at rest");
            rig.session.attach_pooled_connection(
                BackendStatements::default(),
                &SessionNames::default(),
                "UTF8",
            );
        }
        rig.client(&query("begin"));
        rig.server(&[complete("BEGIN"), ready(b'T')].concat());
        let ignored = if elsewhere { vec![] } else { close("s") };
        rig.client(&[parse("", "error"), ignored, sync()].concat());
        rig.server(&[error("42601"), ready(b'E')].concat());
        rig.to_server();
        rig.to_client();
        rig.client(&[parse("s", "rollback"), sync()].concat());
        let taken = [close("s"), parse("s", ""), parse("s", "rollback"), sync()].concat();
        assert_eq!(rig.to_server(), taken, "elsewhere: {elsewhere}");
        let refused = [error("42P05"), ready(b'E')].concat();
        rig.server(&[&[CLOSED, PARSED].concat()[..], &refused].concat());
        assert_eq!(rig.to_client(), refused, "elsewhere: {elsewhere}");
        rig.client(&[bind("", "s"), sync()].concat());
        let again = [close("s"), parse("s", "select 1"), bind("", "s"), sync()].concat();
        assert_eq!(rig.to_server(), again, "it is what it was, elsewhere: {elsewhere}");
    }
}

#[test]
fn unnamed_statement_dropped_by_a_failed_parse_is_not_restored() {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("", "select 1"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.client(&[parse("", "syntax"), sync()].concat());
    rig.server(&[error("42601"), ready(b'I')].concat());
    rig.to_server();
    rig.to_client();
    rig.client(&[bind("", ""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PS", "there is none");
    rig.server(&[error("42601"), ready(b'I')].concat());
    assert!(rig.to_client().windows(5).any(|bytes| bytes == b"26000"));
}

#[test]
fn describe_prepares_a_statement_again_only_if_it_is_still_allowed() {
    for (refuses, sent) in [(false, "CPDS"), (true, "PS")] {
        let mut rig = attached(BackendStatements::default());
        rig.client(&[parse("s", "select 1"), sync()].concat());
        rig.server(&[PARSED, &ready(b'I')].concat());
        rig.session.detach_pooled_connection().expect("at rest");
        rig.to_server();
        let gate = rig.session.gate_mut();
        gate.epoch = 2;
        gate.refuses_all = refuses;
        rig.session.attach_pooled_connection(
            BackendStatements::default(),
            &SessionNames::default(),
            "UTF8",
        );
        rig.client(&[describe("s"), sync()].concat());
        assert_eq!(tags(&rig.to_server()), sent, "E1, refused: {refuses}");
    }
}

/// Returns a session that prepared `p` on another connection, and has now sent an SQL PREPARE with
/// the same name.
fn duplicate_prepare_session() -> Rig {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("p", "select 1"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.session.detach_pooled_connection().expect("at rest");
    rig.to_server();
    rig.to_client();
    rig.session.attach_pooled_connection(
        BackendStatements::default(),
        &SessionNames::default(),
        "UTF8",
    );
    rig.client(&query("prepare p select"));
    rig
}

#[test]
fn sql_prepare_fails_if_the_name_was_prepared_on_another_connection() {
    let mut rig = duplicate_prepare_session();
    let nothing = parse("p", "");
    assert_eq!(rig.to_server(), [close("p"), nothing, query("prepare p select")].concat());
    rig.server(&[CLOSED, PARSED, &error("42P05"), &ready(b'I')].concat());
    assert_eq!(tags(&rig.to_client()), "EZ");
}

#[test]
fn query_is_answered_even_if_an_injected_message_fails() {
    let mut rig = duplicate_prepare_session();
    rig.to_server();
    // A late cancel request, which the server's client had sent for something else.
    rig.server(&[CLOSED, &error("57014")].concat());
    assert_eq!(
        rig.to_server(),
        sync(),
        "the server ignores the Query, and its client sends no Sync"
    );
    rig.server(&ready(b'I'));
    assert_eq!(tags(&rig.to_client()), "EZ");
    assert!(!rig.session.has_pending_replies());
}

#[test]
fn oversized_message_acquires_a_connection_before_it_is_refused() {
    let mut rig = Rig::pooled();
    let mut header = vec![b'Q'];
    header.extend((100_u32 << 20).to_be_bytes());
    rig.client(&header);
    assert_eq!((rig.effects(), rig.to_server()), (vec![Effect::Acquire], vec![]));
    rig.with(|session, _| {
        session.attach_pooled_connection(
            BackendStatements::default(),
            &SessionNames::default(),
            "UTF8",
        )
    });
    assert_eq!(rig.to_server(), query("writ_refused"));
}

#[test]
fn connection_with_too_many_prepared_statements_is_retired() {
    let mut backend = BackendStatements::default();
    let mut names = 0;
    while !backend.has_too_many_statements() {
        let mut rig = attached(backend);
        for _ in 0..100 {
            names += 1;
            rig.client(&[parse(&format!("s{names}"), "select 1"), sync()].concat());
            rig.server(&[PARSED, &ready(b'I')].concat());
        }
        backend = rig.session.detach_pooled_connection().expect("at rest");
        assert!(names <= BACKEND_STATEMENTS_MAX + 100, "{names} names");
    }
    assert!(names > BACKEND_STATEMENTS_MAX, "control: not before");
}
