//! Tests that cursors and temporary tables do not keep data readable after the principal loses
//! access to it (E3).

use std::sync::Mutex;

use writ_edge_postgres::{Outbox, Session, StepContext, lost_access_reason};
use writ_edge_testkit::gates::{
    Arc, ConnectingClient, DatabaseState, DatabaseStateSource, EdgeConfig, Epoch, KnownColumns,
    NOW, PolicyGate, SessionNames, Timestamp,
};
use writ_edge_testkit::rig::{MemoryJournal, complete, field, frame, query, ready};
use writ_enforcement::EndReason;

/// A state source whose state can be replaced.
struct Switched(Mutex<Arc<DatabaseState>>);

impl DatabaseStateSource for Switched {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        Some(Arc::clone(&self.0.lock().expect("no panic")))
    }

    writ_edge_testkit::source_stubs!(is_newest);
}

impl writ_enforcement::InputSource for Switched {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        NOW
    }
    writ_edge_testkit::input_stubs!(ledger);
}

fn hex(text: &str) -> Vec<u8> {
    text.bytes().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

/// A server on which every statement succeeds and changes no row.
#[derive(Default)]
struct Server {
    is_in_transaction: bool,
}

impl Server {
    fn answer(&mut self, mut sent: &[u8]) -> Vec<u8> {
        let mut answer = Vec::new();
        while let Some(([tag, length @ ..], rest)) = sent.split_first_chunk::<5>() {
            let (body, rest) = rest.split_at(u32::from_be_bytes(*length) as usize - 4);
            sent = rest;

            self.is_in_transaction |= body.starts_with(b"BEGIN");
            self.is_in_transaction &= !body.starts_with(b"COMMIT");
            let done = ready(if self.is_in_transaction { b'T' } else { b'I' });
            answer.extend(match tag {
                b'Q' => [complete("FETCH 1"), done].concat(),
                b'P' => frame(b'1', b""),
                b'B' => frame(b'2', b""),
                b'C' => frame(b'3', b""),
                b'E' => [frame(b'D', b"\0\x02\0\0\0\x02on\0\0\0\0"), complete("SELECT 1")].concat(),
                b'S' => done,
                _ => Vec::new(),
            });
        }
        answer
    }
}

/// The session of an administrator.
struct Real {
    current: Arc<Switched>,
    session: Session<PolicyGate>,
    journal: MemoryJournal,
    out: Outbox,
    /// The server's reply to the name resolution query.
    names: [Vec<u8>; 8],
}

impl Real {
    fn new(temp_relations: &[&str]) -> Self {
        let current = Arc::new(Switched(Mutex::new(writ_edge_testkit::gates::state())));
        let client = ConnectingClient {
            principal: "user:ada".parse().expect("id"),
            address: None,
            application_name: String::new(),
            authentication: None,
            channel: Default::default(),
            delegated: None,
        };
        let names = SessionNames {
            role: "app".into(),
            search_path: ["pg_temp_3", "pg_catalog", "public"].map(Into::into).into(),
            temp_relations: temp_relations.iter().map(|name| (*name).to_owned()).collect(),
            temp_with_code: vec![],
            standard_conforming_strings: true,
            ..SessionNames::default()
        };
        let gate = PolicyGate::connect(Arc::clone(&current) as _, client, names, NOW);
        let profile = writ_edge_testkit::rig::Rig::new().session.profile().clone();
        Self {
            current,
            session: Session::new(gate.expect("may connect"), profile, "UTF8"),
            journal: MemoryJournal::default(),
            out: Outbox::default(),
            names: [
                hex("app"),
                hex(r#"["pg_temp_3","pg_catalog","public"]"#),
                b"on".to_vec(),
                hex(&format!("{temp_relations:?}")),
                hex("public"),
                hex("[]"),
                hex("public"),
                b"UTF8".to_vec(),
            ],
        }
    }

    /// Sends a query, and answers it if it is forwarded. Returns the error that the client sees if
    /// it is refused.
    fn run(&mut self, text: &str) -> Option<String> {
        let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|at| at == part);
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        let mut server = Server::default();
        // It waits for its record, and for what names mean.
        while self.session.on_client_bytes(&query(text), &mut cx) == 0
            && self.session.end_reason().is_none()
        {
            let sent = cx.out.upstream_bytes_mut().split();
            if !has(&sent, b"writ_probe") {
                self.session.on_upstream_bytes(&server.answer(&sent), &mut cx);
            } else {
                let names = [
                    writ_edge_testkit::rig::probe_reply(&self.names.each_ref().map(Vec::as_slice)),
                    ready(b'I'),
                ];
                self.session.on_upstream_bytes(&names.concat(), &mut cx);
            }
            self.session.on_durable(u64::MAX);
            self.session.on_catalog_reloaded();
        }
        let sent = cx.out.upstream_bytes_mut().split();
        cx.out.to_client.clear();
        let mut answer = match has(&sent, b"writ_refused") {
            true => [writ_edge_testkit::rig::error("42601"), ready(b'I')].concat(),
            false => server.answer(&sent),
        };
        while !answer.is_empty() {
            self.session.on_upstream_bytes(&answer, &mut cx);
            self.session.on_durable(u64::MAX);
            answer = server.answer(&cx.out.upstream_bytes_mut().split());
        }
        field(&cx.out.to_client.split(), b'M')
    }

    /// Sends a query that the server does not answer, and returns whether it must end once the
    /// administrator belongs only to `group`.
    fn loses_access(&mut self, text: &str, group: &str) -> bool {
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        while self.session.on_client_bytes(&query(text), &mut cx) == 0 {
            self.session.on_durable(u64::MAX);
        }
        self.set_group(group);
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        lost_access_reason(&mut self.session, &mut cx).is_some()
    }

    /// Starts a new epoch in which the administrator belongs only to `group`.
    fn set_group(&self, group: &str) {
        let mut current = self.current.0.lock().expect("no panic");
        let mut config = EdgeConfig::clone(&current.config);
        config.epoch = Epoch(config.epoch.0 + 1);
        let ada = config.principals.get_mut(&"user:ada".parse().expect("id")).expect("there");
        ada.groups = [group.parse().expect("group")].into();
        *current = Arc::new(DatabaseState::new(
            Arc::new(config),
            Arc::clone(&current.policies),
            current.database.clone(),
            Arc::clone(&current.catalog),
            KnownColumns::clone(&current.known_columns),
        ));
    }
}

const RAW: &str = "DECLARE c CURSOR WITH HOLD FOR SELECT ssn FROM customers";

#[test]
fn fetch_is_refused_after_unmasked_access_is_lost() {
    let mut real = Real::new(&[]);
    assert_eq!(real.run(RAW), None);
    assert_eq!(real.run("FETCH 1 FROM c"), None);
    // Another epoch with the same rights changes nothing.
    real.set_group("admins");
    assert_eq!(real.run("FETCH 1 FROM c"), None);
    real.set_group("developers");
    let refused = real.run("FETCH 1 FROM c").expect("refused");
    assert!(refused.contains("cursor c was opened when"), "{refused}");
    assert_eq!(real.run("CLOSE c"), None);
    assert_eq!(real.run(RAW), None);
    assert_eq!(real.run("FETCH 1 FROM c"), None, "opened again, it is masked");
    real.set_group("admins");
    assert_eq!(real.run("FETCH 1 FROM c"), None, "who may see more may go on with less");
}

#[test]
fn cursor_over_unmasked_columns_survives_a_group_change() {
    let mut real = Real::new(&[]);
    assert_eq!(real.run("DECLARE c CURSOR WITH HOLD FOR SELECT status FROM orders"), None);
    real.set_group("developers");
    assert_eq!(real.run("FETCH 1 FROM c"), None);
}

#[test]
fn session_ends_if_its_temp_table_holds_newly_masked_data() {
    for (text, ends) in [
        ("INSERT INTO mine SELECT ssn FROM customers", true),
        ("INSERT INTO mine SELECT status FROM orders", false),
    ] {
        let mut real = Real::new(&["mine"]);
        assert_eq!(real.run(text), None, "{text}");
        real.set_group("admins");
        real.run("SELECT * FROM mine");
        assert_eq!(real.session.end_reason(), None, "{text}");
        real.set_group("developers");
        real.run("SELECT * FROM mine");
        let expected = ends.then_some(EndReason::Revoked);
        assert_eq!(real.session.end_reason(), expected, "{text}");
    }
}

#[test]
fn running_statement_ends_when_its_access_is_revoked() {
    let copy = "COPY customers TO STDOUT";
    for (before, text, group, ends) in [
        (None, copy, "developers", true),
        (None, "UPDATE customers SET id = 1 WHERE id = 1 AND ssn > '5'", "developers", true),
        (Some("PREPARE p AS SELECT ssn FROM customers"), "EXECUTE p", "developers", true),
        (Some(RAW), "FETCH ALL c", "developers", true),
        (None, "TABLE orders", "auditors", true),
        (None, copy, "admins", false),
        (None, "COPY orders TO STDOUT", "developers", false),
    ] {
        let mut real = Real::new(&[]);
        assert_eq!(before.and_then(|it| real.run(it)), None);
        assert_eq!(real.loses_access(text, group), ends, "{text} as one of {group}");
    }
    let mut real = Real::new(&[]);
    real.set_group("developers");
    assert!(!real.loses_access(copy, "admins"), "more access ends nothing");
}

#[test]
fn an_override_that_follows_a_rename_is_no_loss_of_access() {
    for is_configured in [true, false] {
        let mut real = Real::new(&[]);
        real.set_group("developers");
        assert!(!real.loses_access("SELECT status FROM orders", "developers"));
        let mut current = real.current.0.lock().expect("no panic");
        let mut config = EdgeConfig::clone(&current.config);
        let overrides = vec![writ_model::config::ColumnClassification {
            source: writ_model::config::ClassificationSource::Override,
            ..writ_edge_testkit::gates::classified("orders", "status", Some("pii.name"))
        }];
        let known = KnownColumns::new(&overrides, &[]);
        if is_configured {
            config.classifications.insert(current.database.name.clone(), overrides);
        }
        let policies = Arc::clone(&current.policies);
        let catalog = Arc::clone(&current.catalog);
        *current = Arc::new(DatabaseState::new(
            Arc::new(config),
            policies,
            current.database.clone(),
            catalog,
            known,
        ));
        drop(current);
        let mut cx = StepContext { now: NOW, journal: &mut real.journal, out: &mut real.out };
        assert_eq!(lost_access_reason(&mut real.session, &mut cx).is_some(), is_configured);
    }
}
