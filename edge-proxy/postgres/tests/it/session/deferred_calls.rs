//! Tests that a statement runs as it was decided (E1, E3), for cursors and portals that run after name
//! resolution or definitions changed.

use writ_edge_postgres::{Outbox, Session, StepContext};
use writ_edge_testkit::gates::*;
use writ_edge_testkit::rig::{
    MemoryJournal, bind, complete, execute, field, parse, query, ready, sync,
};
use writ_model::implicit_code::FunctionBody;

const PATH: [&str; 2] = [r#"["pg_catalog","public"]"#, r#"["pg_catalog","own","public"]"#];

/// A developer's session. `spies` reads the table `notes`, which is masked only in the schema
/// `own`.
struct Developer {
    session: Session<PolicyGate>,
    journal: MemoryJournal,
    out: Outbox,
    path: usize,
}

fn hex(text: &str) -> Vec<u8> {
    text.bytes().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

impl Developer {
    fn new() -> Self {
        let known = state();
        let notes = |oid, schema: &str| Relation {
            schema: schema.into(),
            ..table(oid, "notes", &[("id", "integer", 'N'), ("note", "text", 'S')])
        };
        let function = |oid, name: &str| Function {
            oid,
            schema: "public".into(),
            name: name.into(),
            language: "sql".into(),
            volatility: Volatility::Volatile,
            security_definer: false,
        };
        let body = |oid, body: &str| FunctionBody {
            oid,
            body: Some(body.into()),
            ..FunctionBody::default()
        };
        let catalog = Catalog::new(
            150_000,
            vec![notes(20_010, "public"), notes(20_011, "own")],
            vec![function(20_100, "spies"), function(20_101, "adds")],
        )
        .with_implicit_code(ImplicitCode {
            functions: vec![
                body(20_100, "SELECT note FROM notes LIMIT 1"),
                body(20_101, "SELECT 1 + 1"),
            ],
            ..ImplicitCode::default()
        });
        let mut found =
            [classified("notes", "id", None), classified("notes", "note", None)].to_vec();
        let mut masked = classified("notes", "note", Some("pii.national_id"));
        masked.column.schema = "own".into();
        found.push(masked);
        let state = DatabaseState::new(
            Arc::clone(&known.config),
            Arc::clone(&known.policies),
            known.database.clone(),
            Arc::new(catalog),
            KnownColumns::new(&[], &found),
        );
        let gate = gate_on(Arc::new(state), "user:dana", NOW).expect("may connect");
        let profile = writ_edge_testkit::rig::Rig::new().session.profile().clone();
        Self {
            session: Session::new(gate, profile, "UTF8"),
            journal: MemoryJournal::default(),
            out: Outbox::default(),
            path: 0,
        }
    }

    /// Sends client messages and answers the session's internal queries. Returns the bytes sent to
    /// the server.
    fn send_from_client(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut sent = Vec::new();
        let mut idle = 0;
        while !bytes.is_empty() && idle < 8 {
            let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
            let used = self.session.on_client_bytes(bytes, &mut cx);
            let to_server = cx.out.upstream_bytes_mut().split();
            bytes = &bytes[used..];
            idle = if used > 0 { 0 } else { idle + 1 };
            let has = |part: &[u8]| to_server.windows(part.len()).any(|at| at == part);
            if has(b"writ_probe") {
                let names = [
                    hex("app"),
                    hex(PATH[self.path]),
                    b"on".to_vec(),
                    hex("[]"),
                    hex("x"),
                    hex("[]"),
                    hex("public"),
                    b"UTF8".to_vec(),
                ];
                let names = names.each_ref().map(Vec::as_slice);
                self.send_from_server(&writ_edge_testkit::rig::probe_reply_in_block(&[&names]));
            } else {
                sent.extend_from_slice(&to_server);
            }
            self.session.on_durable(u64::MAX);
            self.session.on_catalog_reloaded();
        }
        sent
    }

    fn send_from_server(&mut self, bytes: &[u8]) {
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        self.session.on_upstream_bytes(bytes, &mut cx);
    }

    /// Runs a query in a transaction. Returns the error that the client sees if the query is
    /// refused.
    fn run_query(&mut self, text: &str) -> Option<String> {
        let sent = self.send_from_client(&query(text));
        assert_eq!(self.session.end_reason(), None, "{text}");
        self.out.to_client.clear();
        let refused = sent.windows(12).any(|at| at == b"writ_refused");
        let answer =
            if refused { writ_edge_testkit::rig::error("42601") } else { complete("FETCH 1") };
        self.send_from_server(&[answer, ready(b'T')].concat());
        if text.starts_with("SET") {
            self.path = 1;
        }
        field(&self.out.to_client.split(), b'M')
    }
}

const OPENED: [&str; 2] = [
    "DECLARE c CURSOR FOR SELECT spies() FROM generate_series(1, 3)",
    "DECLARE c CURSOR WITH HOLD FOR SELECT spies() FROM generate_series(1, 3)",
];

#[test]
fn fetch_that_calls_functions_is_refused_after_search_path_changes() {
    for opened in OPENED {
        let mut dana = Developer::new();
        assert_eq!(dana.run_query("BEGIN"), None);
        assert_eq!(dana.run_query(opened), None);
        assert_eq!(dana.run_query("FETCH 1 FROM c"), None);
        assert_eq!(dana.run_query("SET LOCAL search_path = own"), None);
        let refused = dana.run_query("FETCH 1 FROM c").expect("refused");
        assert!(refused.contains("the cursor c calls functions"), "{refused}");
    }
    // Nothing that it calls looks anything up.
    let mut dana = Developer::new();
    assert_eq!(dana.run_query("BEGIN"), None);
    assert_eq!(dana.run_query("DECLARE c CURSOR FOR SELECT adds() FROM public.notes"), None);
    assert_eq!(dana.run_query("SET LOCAL search_path = own"), None);
    assert_eq!(dana.run_query("FETCH 1 FROM c"), None);
}

#[test]
fn commit_of_a_holdable_cursor_is_refused_after_search_path_changes() {
    for (opened, refused) in OPENED.into_iter().zip([false, true]) {
        let mut dana = Developer::new();
        assert_eq!(dana.run_query("BEGIN"), None);
        assert_eq!(dana.run_query(opened), None);
        assert_eq!(dana.run_query("SET LOCAL search_path = own"), None);
        assert_eq!(dana.run_query("COMMIT").is_some(), refused, "{opened}");
        assert_eq!(dana.run_query("ROLLBACK"), None, "it can always be left");
    }
}

#[test]
fn query_that_declares_a_cursor_and_changes_search_path_is_refused() {
    for text in [
        "BEGIN; DECLARE c CURSOR FOR SELECT spies(); SET LOCAL search_path = own; FETCH ALL c",
        "DECLARE c CURSOR WITH HOLD FOR SELECT spies(); SET search_path = own",
    ] {
        assert!(Developer::new().run_query(text).is_some(), "{text}");
    }
    let fine = "BEGIN; DECLARE c CURSOR FOR SELECT spies(); FETCH ALL c; COMMIT";
    assert_eq!(Developer::new().run_query(fine), None);
}

#[test]
fn portal_that_calls_functions_is_refused_after_search_path_changes() {
    for (text, refused) in [("SELECT spies()", true), ("SELECT note FROM notes", false)] {
        let mut dana = Developer::new();
        assert_eq!(dana.run_query("BEGIN"), None);
        let bound = [parse("s", text), bind("p", "s"), sync()].concat();
        assert!(!dana.send_from_client(&bound).is_empty());
        dana.send_from_server(
            &[writ_edge_testkit::rig::PARSED, writ_edge_testkit::rig::BOUND, &ready(b'T')].concat(),
        );
        assert_eq!(dana.run_query("SET LOCAL search_path = own"), None);
        let sent = dana.send_from_client(&[execute("p"), sync()].concat());
        let stopped = sent.windows(12).any(|at| at == b"writ_refused");
        assert_eq!(stopped, refused, "{text}: {}", String::from_utf8_lossy(&sent));
    }
}
