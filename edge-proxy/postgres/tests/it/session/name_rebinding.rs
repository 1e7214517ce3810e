//! Tests names that are rebound between decision and use: portals in FETCH, and prepared statements
//! in EXECUTE (E1). Also tests that name resolution queries are not sent where the client would
//! notice them.

use writ_edge_testkit::rig::*;

fn complete_query(rig: &mut Rig, tag: &str, status: u8) {
    rig.server(&[complete(tag), ready(status)].concat());
}

#[test]
fn sql_fetch_from_a_protocol_portal_is_refused() {
    let long = "p".repeat(70);
    for (bound, fetched) in [("c", "c"), (long.as_str(), &long[..63])] {
        let mut rig = Rig::new();
        rig.client(&query("begin"));
        complete_query(&mut rig, "BEGIN", b'T');
        // What is held may be bound: it waits at its Execute.
        rig.client(&[parse("", "hold all"), bind(bound, ""), sync()].concat());
        rig.server(&[frame(b'1', b""), frame(b'2', b""), ready(b'T')].concat());
        rig.to_server();
        rig.to_client();
        rig.client(&query(&format!("fetch {fetched}")));
        let sent = rig.to_server();
        assert!(!String::from_utf8_lossy(&sent).contains("fetch"), "{bound}");
        rig.server(&[error("42601"), ready(b'E')].concat());
        assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("42501"), "{bound}");
        // With the transaction the portal is gone, and another cursor may have its name.
        rig.client(&query("rollback"));
        complete_query(&mut rig, "ROLLBACK", b'I');
        rig.to_server();
        rig.client(&query(&format!("fetch {fetched}")));
        assert!(String::from_utf8_lossy(&rig.to_server()).contains("fetch"), "control");
    }
}

#[test]
fn fetch_parsed_before_the_portal_was_bound_is_refused() {
    let mut rig = Rig::new();
    rig.client(
        &[parse("f", "fetch c"), parse("", "hold all"), bind("c", ""), bind("", "f")].concat(),
    );
    rig.to_server();
    rig.client(&[execute(""), sync()].concat());
    let sent = String::from_utf8_lossy(&rig.to_server()).into_owned();
    assert!(sent.contains("writ_refused") && !sent.contains("E\0\0\0\t"), "{sent}");
}

#[test]
fn execute_is_decided_again_after_its_name_is_prepared_again() {
    for again in ["deny", "hold"] {
        let mut rig = Rig::new();
        rig.client(&query("prepare p select"));
        complete_query(&mut rig, "PREPARE", b'I');
        rig.client(&[parse("s", "execute p"), sync()].concat());
        rig.server(&[frame(b'1', b""), ready(b'I')].concat());
        rig.client(&query(&format!("prepare p {again}")));
        complete_query(&mut rig, "PREPARE", b'I');
        rig.to_server();
        rig.to_client();
        rig.client(&[bind("", "s"), execute(""), sync()].concat());
        let sent = rig.to_server();
        assert!(!tags(&sent).contains('E'), "{again}: {}", tags(&sent));
    }
    // As long as it stands for the same, it runs.
    let mut rig = Rig::new();
    rig.client(&query("prepare p select"));
    complete_query(&mut rig, "PREPARE", b'I');
    rig.to_server();
    rig.client(&[parse("s", "execute p"), bind("", "s"), execute(""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PBES", "control");
}

#[test]
fn pipelined_execute_is_decided_on_the_definition_that_succeeds() {
    let run = |sql: &str| [parse("", sql), bind("", ""), execute(""), sync()].concat();
    let prepared = [frame(b'1', b""), frame(b'2', b""), complete("PREPARE"), ready(b'I')].concat();
    let parsed = [frame(b'1', b""), ready(b'I')].concat();
    let duplicate = [error("42P05"), ready(b'I')].concat();
    let parse_as_p = |sql: &str| [parse("p", sql), sync()].concat();

    for (definitions, replies, runs) in [
        (["prepare p deny", "prepare p select"].map(run), [&prepared, &prepared], true),
        (["prepare p deny", "prepare p select"].map(run), [&prepared, &duplicate], false),
        (["prepare p select", "prepare p deny"].map(run), [&prepared, &prepared], false),
        (["select deny", "select"].map(parse_as_p), [&parsed, &duplicate], false),
        (["select", "select deny"].map(parse_as_p), [&parsed, &duplicate], true),
    ] {
        let mut rig = Rig::new();
        rig.client(&[definitions.concat(), run("execute p")].concat());
        for reply in replies {
            rig.server(reply);
        }

        let sent = String::from_utf8_lossy(&rig.to_server()).into_owned();
        assert_eq!(sent.contains("execute p"), runs, "{sent}");
        assert_eq!(sent.contains("writ_refused"), !runs, "{sent}");
    }
}

#[test]
fn portal_of_an_execute_is_refused_after_its_statement_was_replaced() {
    let close = [frame(b'C', b"Sp\0"), sync()].concat();
    for (between, reply, runs) in [
        (query("deallocate p"), complete("DEALLOCATE"), false),
        (close, frame(b'3', b""), false),
        (query("select"), complete("SELECT 0"), true),
    ] {
        let mut rig = Rig::new();
        rig.client(&query("prepare p select"));
        complete_query(&mut rig, "PREPARE", b'T');
        rig.client(&[parse("s", "execute p"), bind("c", "s"), sync()].concat());
        rig.server(&[frame(b'1', b""), frame(b'2', b""), ready(b'T')].concat());

        rig.client(&between);
        rig.server(&[reply, ready(b'T')].concat());
        rig.to_server();
        rig.client(&[execute("c"), sync()].concat());

        let sent = String::from_utf8_lossy(&rig.to_server()).into_owned();
        assert_eq!(sent.contains("writ_refused"), !runs, "{sent}");
    }
}

#[test]
fn execute_of_a_parsed_statement_that_names_another_is_refused() {
    for (parsed, runs) in [("execute p", false), ("prepare p select", false), ("select", true)] {
        let mut rig = Rig::new();
        rig.client(&query("prepare p select"));
        complete_query(&mut rig, "PREPARE", b'I');
        rig.client(&[parse("s", parsed), sync()].concat());
        rig.server(&[frame(b'1', b""), ready(b'I')].concat());

        rig.client(&query("execute s"));
        let sent = String::from_utf8_lossy(&rig.to_server()).into_owned();
        assert_eq!(sent.contains("execute s"), runs, "{parsed}");
    }
}

/// Returns a session with an open transaction and a temporary relation, after another session ran
/// DDL.
fn session_after_concurrent_ddl() -> Rig {
    let mut rig = Rig::new();
    rig.with(|s, _| {
        std::sync::Arc::make_mut(&mut s.gate_mut().names).temp_relations = vec!["t".into()]
    });
    rig.client(&query("begin"));
    if tags(&rig.to_server()) == "PBECCS" {
        rig.server(&[probe_reply(&TEMPORARY), ready(b'I')].concat()).to_server();
    }
    complete_query(&mut rig, "BEGIN", b'T');
    rig.with(|s, _| s.gate_mut().epoch = 2);
    let _ = rig.to_client();
    rig
}

/// The name resolution row of a session that has a temporary relation.
const TEMPORARY: [&[u8]; 8] = [
    NAMES[0],
    b"5b2270675f636174616c6f67225d",
    b"on",
    b"5b2274225d",
    b"70675f636174616c6f67",
    b"5b5d",
    b"78",
    b"UTF8",
];

#[test]
fn no_internal_query_runs_before_the_transaction_takes_its_snapshot() {
    for text in ["characteristics 1", "savepoint a", "lock t", "commit"] {
        let mut rig = session_after_concurrent_ddl();
        rig.client(&query(text));
        assert_eq!(rig.to_server(), query(text), "a question would take the snapshot before it");
        complete_query(&mut rig, "SET", b'T');
        rig.client(&query("select 1"));
        assert_eq!(tags(&rig.to_server()), format!("{}S", "PBECC".repeat(4)), "control: {text}");
        rig.server(&probe_reply_in_block(&[&TEMPORARY]));
        assert_eq!(rig.to_server(), query("select 1"));
    }
    // A BEGIN itself, outside of transactions, still asks first: what comes behind it need not.
    let mut rig = session_after_concurrent_ddl();
    rig.client(&query("commit"));
    complete_query(&mut rig, "COMMIT", b'I');
    rig.to_server();
    rig.client(&query("begin"));
    assert_eq!(tags(&rig.to_server()), "PBECCS");
}

#[test]
fn prepared_set_transaction_is_not_preceded_by_an_internal_query() {
    let mut rig = session_after_concurrent_ddl();
    let text = "characteristics 1";
    rig.client(&[parse("", text), bind("", ""), execute(""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), "PBES");
    // Control: what uses names waits.
    let mut rig = session_after_concurrent_ddl();
    rig.client(&[parse("", "select 1"), bind("", ""), execute(""), sync()].concat());
    assert_eq!(tags(&rig.to_server()), format!("{}S", "PBECC".repeat(4)));
}

#[test]
fn names_are_reloaded_before_lock_if_the_session_changed_search_path() {
    let mut rig = Rig::new();
    rig.client(&query("begin"));
    complete_query(&mut rig, "BEGIN", b'T');
    rig.client(&query("set search_path"));
    complete_query(&mut rig, "SET", b'T');
    rig.to_server();
    rig.client(&query("characteristics 1"));
    assert_eq!(rig.to_server(), query("characteristics 1"), "it names nothing");
    complete_query(&mut rig, "SET", b'T');
    // E1: which relation is locked depends on the search path; and a backslash may not be what it seems.
    for text in ["lock t", "characteristics \\ 1"] {
        let mut rig = Rig::new();
        rig.client(&query("set search_path"));
        complete_query(&mut rig, "SET", b'T');
        rig.to_server();
        rig.client(&query(text));
        assert_eq!(tags(&rig.to_server()), format!("{}S", "PBECC".repeat(4)), "{text}");
    }
}

#[test]
fn internal_catalog_query_releases_its_locks_with_a_savepoint() {
    let mut rig = Rig::new();
    rig.client(&query("begin"));
    complete_query(&mut rig, "BEGIN", b'T');
    rig.client(&query("define"));
    complete_query(&mut rig, "CREATE VIEW", b'T');
    rig.to_server();
    rig.client(&query("select 1"));
    let sent = String::from_utf8_lossy(&rig.to_server()).into_owned();
    let at = |what: &str| sent.find(what).unwrap_or_else(|| panic!("no {what}: {sent}"));
    assert!(at("SAVEPOINT writ_probe") < at("pg_get_viewdef"));
    assert!(at("pg_get_viewdef") < at("ROLLBACK TO SAVEPOINT writ_probe"));
    assert!(at("ROLLBACK TO SAVEPOINT") < at("RELEASE SAVEPOINT writ_probe"));
    rig.server(&probe_reply_in_block(&[&[b"x"], &[b"{}"]]));
    assert_eq!(rig.to_server(), query("select 1"));
    // In the middle of a series nobody knows whether a block is open: there savepoints could be refused.
    let mut rig = Rig::new();
    rig.client(&[parse("", "define"), bind("", ""), execute("")].concat());
    rig.client(&parse("", "select 1"));
    rig.server(&[frame(b'1', b""), frame(b'2', b""), complete("CREATE VIEW")].concat());
    let sent = rig.to_server();
    assert!(tags(&sent).ends_with("PBECCPBECCPBECCH"), "{}", tags(&sent));
    assert!(!String::from_utf8_lossy(&sent).contains("SAVEPOINT"));
}
