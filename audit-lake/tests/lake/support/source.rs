//! A simulated record source, and builders for its records.

use writ_audit::*;
use writ_model::{Epoch, StatementKind, Timestamp};

/// An edge or control plane node that numbers and chains its records.
#[derive(Debug, Clone)]
pub struct Source {
    pub name: String,
    /// The offset added to record timestamps, in microseconds.
    pub offset_us: i64,
    state: ChainState,
}

impl Source {
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), offset_us: 0, state: ChainState::default() }
    }

    /// Returns the next record.
    pub fn next(&mut self, body: RecordBody) -> ChainedRecord {
        let at = 1_700_000_000_000_000 + i64::try_from(self.state.seq + 1).expect("small") * 1_000;
        self.next_at(at + self.offset_us, body)
    }

    /// Returns the next record, with the timestamp `at`.
    pub fn next_at(&mut self, at: i64, body: RecordBody) -> ChainedRecord {
        let seq = self.state.seq + 1;
        let at = Timestamp(at);
        let record = Record { source: self.name.clone(), seq, at, body };
        // The salt is fixed, so that two sources of one name write the same records.
        let bytes = record.to_bytes([7; 16]);
        let (seq, chain) = self.state.append(&bytes);
        ChainedRecord { seq, bytes, chain }
    }

    /// Returns one record for each body.
    pub fn records(&mut self, bodies: impl IntoIterator<Item = RecordBody>) -> Vec<ChainedRecord> {
        bodies.into_iter().map(|body| self.next(body)).collect()
    }

    /// Returns `count` statements, each with its outcome.
    pub fn statements(&mut self, count: usize) -> Vec<ChainedRecord> {
        let first = self.state.seq;
        let bodies = (0..count).flat_map(|n| {
            let id = format!("{}-{first}-{n}", self.name.replace('#', "-"));
            [intent(&id, &format!("SELECT {n}"), DecisionKind::Allow), outcome(&id, None)]
        });
        let bodies: Vec<RecordBody> = bodies.collect();
        self.records(bodies)
    }
}

pub fn session() -> SessionProfile {
    SessionProfile {
        session: "s-1".parse().expect("id"),
        principal: "agent:copilot".parse().expect("id"),
        on_behalf_of: vec!["user:dana".parse().expect("id")],
        client_address: "127.0.0.1:50000".into(),
        application_name: "psql".into(),
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database_role: "app".into(),
        delegation: None,
    }
}

fn column(name: &str, tag: Option<&str>, masked: bool) -> ColumnUse {
    let tag = tag.map(|tag| tag.parse().expect("tag"));
    ColumnUse { name: name.into(), tag, masked }
}

/// Returns a statement that reads `public.customers`, with `id` unmasked and `ssn` masked.
pub fn intent(id: &str, text: &str, decision: DecisionKind) -> RecordBody {
    let withheld = matches!(decision, DecisionKind::Deny | DecisionKind::Hold);
    let profile = StatementProfile {
        text: TextValue::Clear(text.into()),
        kinds: vec![StatementKind::Select],
        reads: vec![RelationUse {
            schema: "public".into(),
            relation: "customers".into(),
            columns: vec![column("id", None, false), column("ssn", Some("pii.ssn"), true)],
        }],
        writes: vec![],
        functions: vec!["pg_catalog.now".into()],
        opaque: vec![],
        decision,
        rules: vec!["default.mask".parse().expect("rule")],
        reason: "personal data".into(),
        epoch: Epoch(7),
        masked_columns: vec!["public.customers.ssn".into()],
        rewritten: true,
    };
    RecordBody::Intent(Intent {
        statement: id.parse().expect("id"),
        session: session(),
        profile,
        protocol: ProtocolKind::Simple,
        effect: if withheld { StatementEffect::Withheld } else { StatementEffect::Forwarded },
        approval: None,
        binds: BindValues::Clear(vec![BindValue::Text("42".into()), BindValue::Null]),
        inputs: None,
    })
}

pub fn outcome(id: &str, sqlstate: Option<&str>) -> RecordBody {
    RecordBody::Outcome(Outcome {
        statement: id.parse().expect("id"),
        sqlstate: sqlstate.map(str::to_owned),
        rows: 3,
        bytes_out: 120,
        duration_us: 1_500,
        cancelled: false,
        command_tag: if sqlstate.is_some() { String::new() } else { "SELECT 3".into() },
        rows_changed: String::new(),
    })
}

pub fn session_opened() -> RecordBody {
    let session = session();
    let authentication = "token".to_owned();
    RecordBody::SessionOpened(SessionOpened {
        controls: None,
        session,
        authentication,
        tls: true,
        epoch: Epoch(7),
    })
}

pub fn session_closed() -> RecordBody {
    RecordBody::SessionClosed(SessionClosed {
        session: "s-1".parse().expect("id"),
        reason: "terminated".into(),
        statements: 2,
        duration_us: 9_000,
    })
}

pub fn event(event_seq: u64, kind: &str, payload: &str) -> RecordBody {
    RecordBody::ControlEvent(ControlEvent {
        event_seq,
        kind: kind.into(),
        actor: "user:lee".into(),
        payload: payload.into(),
        hash: [7; 32],
    })
}
