//! A fake lake with the data that an export reads: ordered records, their Merkle leaves, and signed
//! checkpoints.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use writ_audit::merkle::{MerkleFrontier, leaf_hash};
use writ_audit::{
    BindValue, BindValues, ChainState, Checkpoint, ColumnUse, ConnectionRefused, ControlEvent,
    DecisionKind, Intent, LoginRole, Outcome, ProtocolKind, Record, RecordBody, RelationUse,
    ServerDatabase, ServerRoles, ServerSessions, SessionOpened, SessionProfile, SignedCheckpoint,
    SigningKey, SourceHead, SourceStarted, StatementEffect, StatementProfile, TextValue,
};
use writ_evidence::{ExportOptions, Framework, Moment, StoredRecord, Thresholds, leavers};
use writ_model::{Epoch, StatementKind, Timestamp};

pub(crate) fn server() -> ServerDatabase {
    ServerDatabase {
        database: "shop".parse().expect("a name"),
        environment: "prod".parse().expect("a name"),
        server: "db:5432/shop".to_owned(),
    }
}

pub(crate) const VERSION: &str = "writ 0.1.0";
const HOUR_US: i64 = 3_600_000_000;
pub(crate) const EDGE: &str = "edge-1";
const CONTROL: &str = "control-plane:1";

/// A sequence of records with a simulated clock.
pub(crate) struct Lake {
    pub(crate) records: Vec<StoredRecord>,
    pub(crate) key: SigningKey,
    /// The database server's session count, and the number of sessions that the edge opened. The
    /// edge records both every midnight.
    pub(crate) counts: Option<(u64, u64)>,
    /// The salt of each detachable section.
    pub(crate) salt: writ_audit::Salt,
    /// The Merkle frontier of the oldest records, if retention has deleted them.
    pub(crate) deleted_frontier: Option<MerkleFrontier>,
    pub(crate) now: i64,
    chains: BTreeMap<String, ChainState>,
    tree: MerkleFrontier,
    events: u64,
    checkpoints: u64,
}

/// Returns a session of `user`.
pub(crate) fn session(id: &str, user: &str) -> SessionProfile {
    SessionProfile {
        session: id.parse().expect("an id"),
        principal: user.parse().expect("a principal"),
        on_behalf_of: if user.starts_with("agent") {
            vec!["user:dana".parse().expect("a principal")]
        } else {
            vec![]
        },
        client_address: "10.0.0.7:50000".to_owned(),
        application_name: "psql".to_owned(),
        database: "shop".parse().expect("a name"),
        environment: "prod".parse().expect("a name"),
        database_role: "app".to_owned(),
        delegation: None,
    }
}

/// Returns a SELECT of a sensitive column.
pub(crate) fn intent(id: &str, user: &str) -> Intent {
    Intent {
        statement: id.parse().expect("an id"),
        session: session("c1", user),
        profile: StatementProfile {
            text: TextValue::Clear(
                "SELECT ssn FROM customers WHERE id = quux-4711 -- secret".to_owned(),
            ),
            kinds: vec![StatementKind::Select],
            reads: vec![RelationUse {
                schema: "public".to_owned(),
                relation: "customers".to_owned(),
                columns: vec![ColumnUse {
                    name: "ssn".to_owned(),
                    tag: Some("pii.national_id".parse().expect("a tag")),
                    masked: user != "user:ada",
                }],
            }],
            writes: vec![],
            functions: vec![],
            opaque: vec![],
            decision: DecisionKind::Allow,
            rules: vec!["pack.people".parse().expect("a rule")],
            reason: String::new(),
            epoch: Epoch(7),
            masked_columns: vec![],
            rewritten: false,
        },
        protocol: ProtocolKind::Execute,
        effect: StatementEffect::Forwarded,
        approval: None,
        binds: BindValues::Clear(vec![BindValue::Text("quux-4711".to_owned())]),
        inputs: None,
    }
}

impl Lake {
    /// Creates a lake that starts on `day` with its users and one edge.
    pub(crate) fn starting_on(day: &str) -> Self {
        let mut lake = Self {
            records: Vec::new(),
            key: SigningKey::from_seed(&[5; 32]).expect("a seed"),
            salt: [7; 16],
            counts: None,
            deleted_frontier: None,
            now: day.parse::<Moment>().expect("a day").micros(),
            chains: BTreeMap::new(),
            tree: MerkleFrontier::default(),
            events: 0,
            checkpoints: 0,
        };
        for (id, group) in [("user:ada", "admins"), ("user:dana", "developers"), ("user:gone", "")]
        {
            let principal =
                json!({"id": id, "groups": [group], "on_behalf_of": null, "disabled": false});
            lake.add_event("principal_added", "system", json!({ "principal": principal }));
        }
        let agent = json!({"id": "agent:bot", "groups": [], "on_behalf_of": "user:dana", "disabled": false});
        lake.add_event("principal_added", "user:ada", json!({ "principal": agent }));
        let edge = json!({"name": EDGE, "kind": "edge", "environment": "prod"});
        lake.add_event("node_enrolled", "node:edge-1", edge);
        let started = SourceStarted {
            version: "0.1.0".into(),
            environment: "prod".into(),
            was_clean_shutdown: true,
        };
        lake.add_record(EDGE, RecordBody::SourceStarted(started));
        lake
    }

    /// Advances the clock to `to`.
    pub(crate) fn advance_to(&mut self, to: &str) {
        let to = to.parse::<Moment>().expect("a time").micros();
        assert!(to >= self.now, "time goes on");
        while let Some((counted, opened)) = self.counts {
            let midnight =
                Moment::from_micros(self.now).start_of_day().plus_micros(24 * HOUR_US).micros();
            if midnight > to {
                break;
            }
            self.now = midnight;
            self.record_counts(counted, opened);
        }
        self.now = to;
    }

    /// Appends a record from `source`, one second after the previous record.
    pub(crate) fn add_record(&mut self, source: &str, body: RecordBody) {
        self.now += 1_000_000;
        let chain = self.chains.entry(source.to_owned()).or_default();
        let record =
            Record { source: source.to_owned(), seq: chain.seq + 1, at: Timestamp(self.now), body };
        let bytes = record.to_bytes(self.salt);
        chain.append(&bytes);
        self.tree.push(leaf_hash(&bytes));
        let index = self.tree.size() - 1;
        self.records.push(StoredRecord { index, leaf: leaf_hash(&bytes), bytes: Some(bytes) });
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers pass a `json!` literal")]
    pub(crate) fn add_event(&mut self, kind: &str, actor: &str, payload: Value) {
        self.events += 1;
        let event = ControlEvent {
            event_seq: self.events,
            kind: kind.to_owned(),
            actor: actor.to_owned(),
            payload: payload.to_string(),
            hash: leaf_hash(&self.events.to_be_bytes()).0,
        };
        self.add_record(CONTROL, RecordBody::ControlEvent(event));
    }

    /// Records the use of a second administrator's approval. The next event belongs to the same command.
    pub(crate) fn use_change_approval(&mut self, id: &str, actor: &str) {
        self.add_event("approval_used", actor, json!({"id": id, "key": id}));
        self.now -= 1_000_000;
    }

    pub(crate) fn open_session(&mut self, id: &str, user: &str, tls: bool) {
        self.open_session_of(session(id, user), tls);
    }

    pub(crate) fn open_session_of(&mut self, session: SessionProfile, tls: bool) {
        let user = session.principal.to_string();
        let authentication = "token".to_owned();
        if let Some((counted, opened)) = &mut self.counts {
            *counted += 1;
            *opened += 1;
        }
        let controls = user.starts_with("user:").then(|| writ_audit::record::SessionControls {
            idle_timeout_seconds: if tls { 900 } else { 0 },
            max_session_seconds: 43_200,
            notice_sent: tls,
            login_methods: ["pwd", if tls { "otp" } else { "pin" }].map(str::to_owned).into(),
        });
        let opened = SessionOpened { session, authentication, tls, epoch: Epoch(7), controls };
        self.add_record(EDGE, RecordBody::SessionOpened(opened));
    }

    /// Records the server's session count and the number of sessions that the edge opened.
    pub(crate) fn record_counts(&mut self, counted: u64, opened_count: u64) {
        let opened_max = opened_count;
        let process_since = Timestamp(1);
        self.add_record(
            EDGE,
            RecordBody::ServerSessions(ServerSessions {
                database: server(),
                server_count: Some(counted),
                counted_since: None,
                process_since,
                opened_count,
                opened_max,
                is_last: false,
            }),
        );
    }

    /// Records the database's login roles, as read by the edge.
    pub(crate) fn record_roles(&mut self, names: &[&str]) {
        let role = |name: &&str| LoginRole {
            name: (*name).to_owned(),
            superuser: false,
            valid_until: None,
        };
        let roles = names.iter().map(role).collect();
        let roles = ServerRoles {
            target: server(),
            main_login: "app".to_owned(),
            limited_roles: Vec::new(),
            roles,
            omitted_count: 0,
        };
        self.add_record(EDGE, RecordBody::ServerRoles(roles));
    }

    /// Records a statement and its outcome.
    pub(crate) fn run_statement(&mut self, intent: Intent, rows: u64) {
        let statement = intent.statement.clone();
        self.add_record(EDGE, RecordBody::Intent(intent));
        self.add_record(
            EDGE,
            RecordBody::Outcome(Outcome {
                statement,
                sqlstate: None,
                rows,
                bytes_out: 100,
                duration_us: 9,
                cancelled: false,
                command_tag: String::new(),
                rows_changed: String::new(),
            }),
        );
    }

    pub(crate) fn record_failed_login(&mut self, user: &str) {
        let refused = ConnectionRefused {
            client_address: "10.0.0.9:1".to_owned(),
            user: user.to_owned(),
            database: "shop".to_owned(),
            sqlstate: "28P01".to_owned(),
            reason: "wrong".to_owned(),
        };
        self.add_record(EDGE, RecordBody::ConnectionRefused(refused));
    }

    /// Records a DELETE that Dana requests, that `approver` approves, and that then runs.
    pub(crate) fn run_approved_delete(&mut self, number: u8, approver: &str) {
        let approval = format!("apr-{number}");
        let statement = format!("held-{number}");
        let digest = vec![number; 32];
        let request = json!({"idempotency_key": statement, "principal": "user:dana", "on_behalf_of": [], "session": "c1",
            "statement_text": "DELETE FROM orders WHERE id = quux-4711", "bind_summary": "quux-4711", "binding_digest": digest});
        self.add_event(
            "approval_requested",
            "node:edge-1",
            json!({"id": approval, "request": request}),
        );
        let vote = json!({"approver": approver, "approve": true});
        self.add_event("approval_voted", approver, json!({"id": approval, "vote": vote}));
        self.add_event("approval_granted", approver, json!({ "id": approval }));
        let used = json!({"id": approval, "binding_digest": digest, "key": statement});
        self.add_event("approval_used", "node:edge-1", used);
        let mut held = intent(&statement, "user:dana");
        held.profile.kinds = vec![StatementKind::Delete];
        held.profile.decision = DecisionKind::Hold;
        held.approval = Some(approval.parse().expect("an id"));
        self.run_statement(held, 3);
    }

    /// Records a request that Dana confirms, and that is then granted without a vote.
    pub(crate) fn add_confirmed_request(&mut self, id: &str, requester: &str, quorum: u32) {
        let on_behalf_of = session("c1", requester).on_behalf_of;
        let request = json!({"principal": requester, "on_behalf_of": on_behalf_of, "confirm": true, "quorum": quorum});
        self.add_event("approval_requested", "node:edge-1", json!({"id": id, "request": request}));
        self.add_event("approval_confirmed", "user:dana", json!({ "id": id }));
        self.add_event("approval_granted", "user:dana", json!({ "id": id }));
    }

    /// Returns a signed checkpoint over all records so far.
    pub(crate) fn sign_checkpoint(&mut self) -> SignedCheckpoint {
        self.checkpoints += 1;
        let head = |(source, chain): (&String, &ChainState)| SourceHead {
            source: source.clone(),
            seq: chain.seq,
            chain: chain.chain,
        };
        Checkpoint {
            lake: "lake-7".to_owned(),
            number: self.checkpoints,
            tree_size: self.tree.size(),
            root: self.tree.root(),
            heads: self.chains.iter().map(head).collect(),
            at: Timestamp(self.now),
            previous: None,
        }
        .sign(&self.key)
    }

    /// Returns a quarter with varied activity and planted exceptions, and its first and last
    /// checkpoints.
    pub(crate) fn sample_quarter() -> (Self, SignedCheckpoint, SignedCheckpoint) {
        let mut lake = Self::starting_on("2026-01-10");
        lake.open_session("early", "user:gone", true);
        for at in 0..40 {
            lake.run_statement(intent(&format!("early-{at}"), "user:dana"), 1);
        }
        lake.advance_to("2026-03-31T20:00");
        let first = lake.sign_checkpoint();
        lake.counts = Some((1_000, 40));
        lake.record_roles(&["app", "postgres"]);
        lake.advance_to("2026-04-02");
        lake.open_session("c1", "user:dana", true);
        lake.open_session("c2", "user:ada", false);
        for at in 0..30 {
            lake.run_statement(intent(&format!("s-{at}"), "user:dana"), 1);
        }
        lake.run_statement(intent("in-clear", "user:ada"), 5_000);
        lake.run_approved_delete(1, "user:ada");
        lake.run_approved_delete(2, "user:dana");
        lake.advance_to("2026-06-11T09:00");
        lake.open_session("late", "user:gone", true);
        lake.add_event("principal_disabled", "user:ada", json!({"id": "user:gone"}));
        let account = |id: &str| json!({"id": id, "groups": [], "keep": true});
        let accounts = json!({"accounts": [account("user:dana"), account("agent:bot")]});
        lake.add_event("access_reviewed", "user:ada", accounts);
        let refused = json!({"command": "set groups", "reason": "user:dana may not do this"});
        lake.add_event("command_refused", "user:dana", refused);
        (0..5).for_each(|_| lake.record_failed_login("root"));
        lake.advance_to("2026-07-01T08:00");
        lake.run_statement(intent("after", "user:dana"), 1);
        let last = lake.sign_checkpoint();
        (lake, first, last)
    }
}

/// Returns the export options for this lake.
pub(crate) fn export_options(with_text: bool) -> ExportOptions {
    let limits = Thresholds {
        dormant_days: 90,
        leaver_hours: 24,
        review_days: 92,
        alert_days: 7,
        failed_login_burst: 5,
        bulk_rows: 1_000,
    };
    ExportOptions {
        framework: Framework::Soc2,
        settings: limits.for_period(hours_after("2026-04-01", 0), hours_after("2026-07-01", 0)),
        with_text,
        leavers: Some(leavers::parse(b"gone,2026-06-09\nstranger,2026-05-01").expect("a list")),
        responses: Vec::new(),
        published_at: None,
        organization: Some("Acme, Inc.".to_owned()),
        system: None,
        preparer: Some("user:erin".to_owned()),
        exported_at: hours_after("2026-07-02", 9),
        writ_version: VERSION.to_owned(),
    }
}

/// Returns the time `hours` hours after the start of `day`.
pub(crate) fn hours_after(day: &str, hours: i64) -> Moment {
    day.parse::<Moment>().expect("a day").plus_micros(hours * HOUR_US)
}
