//! A workload for the hot path: a session with the default policy pack receives the client and
//! server messages of one transaction after another. Sockets, the clock and the spool's file are
//! excluded.

use writ_audit::{
    IntentRef, OutcomeRef, RecordHeader, SaltedDigest, SessionProfile, encode_intent,
    encode_outcome,
};
use writ_edge_postgres::policy_gate::PolicyGate;
use writ_edge_postgres::{
    BackendStatements, Effect, Gate, Outbox, Session, SessionNames, StepContext,
};
use writ_enforcement::{Journal, JournalFull};
use writ_model::Timestamp;

use crate::gates::{Arc, DatabaseState, NOW, gate_on, state};

/// A journal that encodes records as the spool's journal does, but without hashing. It keeps only
/// the last record.
#[derive(Default)]
pub struct Encoding {
    seq: u64,
    bytes: Vec<u8>,
    /// The salted digest of the first intent.
    seal: Option<SaltedDigest>,
}

impl Encoding {
    fn header(&mut self, at: Timestamp) -> RecordHeader<'static> {
        self.bytes.clear();
        self.seq += 1;
        RecordHeader { source: "edge-1", seq: self.seq, at }
    }
}

impl Journal for Encoding {
    fn write_intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull> {
        let header = self.header(at);
        if self.seal.is_none() {
            self.seal = SaltedDigest::for_intent(intent, [7; 16]);
        }
        encode_intent(header, intent, self.seal.as_ref(), &mut self.bytes);
        Ok(self.seq)
    }

    fn write_outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>) {
        let header = self.header(at);
        encode_outcome(header, outcome, &mut self.bytes);
    }

    fn write_flow(&mut self, _: Timestamp, _: &writ_audit::lineage::FlowRef<'_>) {}

    fn write_disclosure(&mut self, at: Timestamp, it: &writ_audit::disclosure::DisclosureRef<'_>) {
        let header = self.header(at);
        writ_audit::disclosure::encode_disclosure(header, it, [7; 16], &mut self.bytes);
    }
}

/// How a client sends its statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The same SQL each time, in a simple Query.
    Simple,
    /// The same SQL each time, parsed, bound and executed as an unnamed statement.
    Extended,
    /// A named prepared statement, bound and executed.
    Prepared,
    /// Simple queries that differ in a number.
    Varied,
}

pub const MODES: [Mode; 4] = [Mode::Simple, Mode::Extended, Mode::Prepared, Mode::Varied];

/// One session under load.
pub struct Hot<J = Encoding> {
    session: Session<PolicyGate>,
    journal: J,
    out: Outbox,
    /// The pooled connection, which is released after each transaction.
    backend: Option<BackendStatements>,
    names: SessionNames,
    mode: Mode,
    client: Vec<u8>,
    number: u32,
}

#[inline]
fn frame(tag: u8, body: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    let length = u32::try_from(body.len() + 4).expect("a length");
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(body);
}

const TEXT: &str = "SELECT status FROM orders WHERE id = $1";
const BOUND_UNNAMED: &[u8] = b"\0\0\0\0\0\x01\0\0\0\x011\0\0";
const NAMED: &[u8] = b"\0p1\0\0\0\0\x01\0\0\0\x011\0\0";

const ROW: &[u8] = b"D\0\0\0\x0f\0\x01\0\0\0\x05open!C\0\0\0\x0dSELECT 1\0Z\0\0\0\x05I";
const DESCRIBED: &[u8] =
    b"T\0\0\0\x1f\0\x01status\0\0\0N\x21\0\x02\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";

/// Returns the profile of the workload's session.
pub fn profile() -> SessionProfile {
    SessionProfile {
        session: "01k9x8y7z6w5v4t3s2r1q0p9n8".parse().expect("an id"),
        principal: "user:dana".parse().expect("an id"),
        on_behalf_of: vec![],
        client_address: "127.0.0.1:40000".into(),
        application_name: "app".into(),
        database: "shop".parse().expect("an id"),
        environment: "prod".parse().expect("an id"),
        database_role: "app".into(),
        delegation: None,
    }
}

impl Hot {
    /// Creates a session and prepares its named statements.
    pub fn new(mode: Mode, pooled: bool) -> Self {
        Self::with_journal(Encoding::default(), state(), mode, pooled)
    }
}

impl<J: Journal> Hot<J> {
    /// Like `new`, but writes records to `journal` and shares `state` with other sessions.
    pub fn with_journal(journal: J, state: Arc<DatabaseState>, mode: Mode, pooled: bool) -> Self {
        let profile = profile();
        let gate = gate_on(state, "user:dana", NOW).expect("may connect");
        let names = SessionNames::clone(gate.names());
        let session = if pooled {
            Session::pooled(gate, profile, "UTF8")
        } else {
            Session::new(gate, profile, "UTF8")
        };

        let mut hot = Self {
            session,
            journal,
            out: Outbox::default(),
            backend: pooled.then(BackendStatements::default),
            names,
            mode,
            client: Vec::new(),
            number: 0,
        };

        if mode == Mode::Prepared {
            let mut parse = Vec::new();
            frame(b'P', format!("p1\0{TEXT}\0\0\0").as_bytes(), &mut parse);
            frame(b'S', b"", &mut parse);
            hot.exchange(&parse, b"1\0\0\0\x04Z\0\0\0\x05I");
        }
        hot
    }

    /// Runs one transaction: the client's messages and the server's replies.
    pub fn run_transaction(&mut self) {
        let mut client = std::mem::take(&mut self.client);
        client.clear();

        match self.mode {
            Mode::Simple => frame(b'Q', b"SELECT status FROM orders WHERE id = 1\0", &mut client),
            Mode::Varied => {
                use std::io::Write;
                self.number += 1;
                let from = client.len();
                client.extend_from_slice(b"Q\0\0\0\0SELECT status FROM orders WHERE id = ");
                let _written = write!(client, "{}", self.number);
                client.push(0);
                let length = u32::try_from(client.len() - from - 1).expect("a length");
                client[from + 1..from + 5].copy_from_slice(&length.to_be_bytes());
            }
            Mode::Extended => {
                client.extend_from_slice(b"P\0\0\0\0\0");
                client.extend_from_slice(TEXT.as_bytes());
                client.extend_from_slice(b"\0\0\0");
                let length = u32::try_from(client.len() - 1).expect("a length");
                client[1..5].copy_from_slice(&length.to_be_bytes());
                frame(b'B', BOUND_UNNAMED, &mut client);
                frame(b'E', b"\0\0\0\0\0", &mut client);
                frame(b'S', b"", &mut client);
            }
            Mode::Prepared => {
                frame(b'B', NAMED, &mut client);
                frame(b'E', b"\0\0\0\0\0", &mut client);
                frame(b'S', b"", &mut client);
            }
        }

        self.exchange(&client, server_reply(self.mode));
        self.client = client;
    }

    fn exchange(&mut self, client: &[u8], server: &[u8]) {
        let mut cx = StepContext { now: NOW, journal: &mut self.journal, out: &mut self.out };
        let mut used = 0;
        if let Some(backend) = self.backend.take() {
            used = self.session.on_client_bytes(client, &mut cx);
            assert!(matches!(cx.out.effects.pop(), Some(Effect::Acquire)), "it asks for one");
            self.session.attach_pooled_connection(backend, &self.names, "UTF8");
            used += self.session.on_client_bytes(&client[used..], &mut cx);
            assert_eq!(used, client.len());
            assert_eq!(self.session.on_upstream_bytes(server, &mut cx), server.len());
            self.backend =
                Some(self.session.detach_pooled_connection().expect("nothing is left in it"));
        } else {
            used += self.session.on_client_bytes(client, &mut cx);
            assert_eq!(used, client.len());
            assert_eq!(self.session.on_upstream_bytes(server, &mut cx), server.len());
        }

        assert!(!self.out.upstream_bytes_mut().is_empty(), "it goes on");
        assert!(!self.out.to_client.is_empty(), "and is answered");
        self.out.upstream_bytes_mut().clear();
        self.out.to_client.clear();
        self.out.effects.clear();
    }
}

#[inline]
fn server_reply(mode: Mode) -> &'static [u8] {
    static SIMPLE: std::sync::LazyLock<Vec<u8>> =
        std::sync::LazyLock::new(|| [DESCRIBED, ROW].concat());
    static EXTENDED: std::sync::LazyLock<Vec<u8>> =
        std::sync::LazyLock::new(|| [b"1\0\0\0\x042\0\0\0\x04", ROW].concat());
    static PREPARED: std::sync::LazyLock<Vec<u8>> =
        std::sync::LazyLock::new(|| [b"2\0\0\0\x04", ROW].concat());
    match mode {
        Mode::Simple | Mode::Varied => &SIMPLE,
        Mode::Extended => &EXTENDED,
        Mode::Prepared => &PREPARED,
    }
}
