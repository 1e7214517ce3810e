//! Tests DEALLOCATE in pooled sessions, whose statements may be prepared on other connections.

use writ_edge_postgres::BackendStatements;
use writ_edge_postgres::gate::SessionNames;
use writ_edge_testkit::rig::*;

use super::pooling::{backend_with, close};

/// Returns a session that prepared `s` on another connection, and is now attached to `backend`.
fn prepared_elsewhere(backend: BackendStatements) -> Rig {
    let mut rig = attached(BackendStatements::default());
    rig.client(&[parse("s", "select 1"), sync()].concat());
    rig.server(&[PARSED, &ready(b'I')].concat());
    rig.session.detach_pooled_connection().expect("at rest");
    rig.to_server();
    rig.to_client();
    rig.session.attach_pooled_connection(backend, &SessionNames::default(), "UTF8");
    rig
}

#[test]
fn deallocate_works_for_a_statement_prepared_on_another_connection() {
    for backend in [BackendStatements::default(), backend_with("s", "select 2")] {
        let mut rig = prepared_elsewhere(backend);
        rig.client(&query("deallocate s"));
        assert_eq!(rig.to_server(), [close("s"), parse("s", ""), query("deallocate s")].concat());
        rig.server(&[CLOSED, PARSED, &complete("DEALLOCATE"), &ready(b'I')].concat());
        assert_eq!(tags(&rig.to_client()), "CZ");
        rig.client(&[bind("", "s"), sync()].concat());
        assert_eq!(tags(&rig.to_server()), "PS", "it is gone, wherever it was");
        rig.server(&[error("42601"), ready(b'I')].concat());
        assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("26000"));
        assert!(rig.session.detach_pooled_connection().is_some(), "nothing of it is left");
    }
    // Control: of a name that the session has not, the server finds nothing, whatever another session left there.
    let mut rig = attached(backend_with("s", "select 1"));
    rig.client(&query("deallocate s"));
    assert_eq!(rig.to_server(), [close("s"), query("deallocate s")].concat());
}

#[test]
fn deallocate_all_drops_statements_prepared_on_other_connections() {
    let mut rig = prepared_elsewhere(backend_with("t", "select 2"));
    rig.client(&query("deallocate all"));
    assert_eq!(rig.to_server(), query("deallocate all"));
    rig.server(&[complete("DEALLOCATE ALL"), ready(b'I')].concat());
    rig.client(&[bind("", "s"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PS", "it is gone, wherever it was");
    rig.server(&[error("42601"), ready(b'I')].concat());
    let backend = rig.session.detach_pooled_connection().expect("nothing of it is left");
    let mut other = prepared_elsewhere(backend);
    other.client(&[parse("t", "select 2"), sync()].concat());
    assert_eq!(tags(&other.to_server()), "CPS", "E1: what is there now is not known");
}

#[test]
fn a_deallocate_that_failed_drops_nothing() {
    let mut rig = prepared_elsewhere(BackendStatements::default());
    rig.client(&query("deallocate s"));
    rig.server(&[CLOSED, PARSED, &error("57014"), &ready(b'I')].concat());
    rig.to_server();
    rig.to_client();
    rig.client(&[bind("", "s"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "CPBS", "prepared again, as it was");
}

#[test]
fn messages_after_deallocate_wait_for_its_reply() {
    for mut rig in [prepared_elsewhere(BackendStatements::default()), {
        let mut own = Rig::new();
        own.client(&[parse("s", "select 1"), sync()].concat());
        own.server(&[PARSED, &ready(b'I')].concat());
        own.to_server();
        own
    }] {
        let drops = [parse("", "deallocate s"), bind("", ""), execute("")].concat();
        rig.client(&[drops, parse("s", "select 2"), bind("", "s"), sync()].concat());
        let sent = rig.to_server();
        assert!(tags(&sent).ends_with("EH"), "{}", tags(&sent));
        let renewed = tags(&sent).matches('C').count();
        let answers = [PARSED, BOUND, &[CLOSED, PARSED].concat().repeat(renewed)].concat();
        rig.server(&[answers, complete("DEALLOCATE")].concat());
        assert!(rig.to_server().windows(8).any(|bytes| bytes == b"select 2"), "another one");
    }
}

#[test]
fn deallocate_waits_for_an_earlier_deallocate_all() {
    let mut rig = prepared_elsewhere(BackendStatements::default());
    let run = |text: &str| [parse("", text), bind("", ""), execute("")].concat();
    rig.client(&[run("deallocate all"), sync(), run("deallocate s"), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PBESPBH", "nothing is made for it to drop");
    let all = [PARSED, BOUND, &complete("DEALLOCATE ALL"), &ready(b'I')].concat();
    rig.server(&[&all[..], PARSED, BOUND].concat());
    assert_eq!(tags(&rig.to_server()), "CES", "the server finds nothing");
}
