//! A test harness for the session core. Its gate decides by a statement's first word, its journal
//! is in memory, and the test plays the server.

mod frames;
mod word_gate;

use bytes::BytesMut;
pub use frames::*;
pub use word_gate::*;
use writ_audit::{IntentRef, OutcomeRef, SessionProfile};
use writ_edge_postgres::gate::SessionNames;
use writ_edge_postgres::{BackendStatements, Effect, Outbox, Session, StepContext};
use writ_enforcement::{Journal, JournalFull};
use writ_model::Timestamp;

/// An in-memory journal. It refuses intents while `full` is set.
#[derive(Default)]
pub struct MemoryJournal {
    pub seq: u64,
    pub full: bool,
    /// `intent ID EFFECT` and `outcome ID SQLSTATE|ok ROWS`.
    pub lines: Vec<String>,
}

impl Journal for MemoryJournal {
    fn write_intent(&mut self, _at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull> {
        if self.full {
            return Err(JournalFull);
        }
        self.seq += 1;
        self.lines.push(format!("intent {} {}", intent.statement, intent.effect.as_str()));
        Ok(self.seq)
    }
    fn write_outcome(&mut self, _at: Timestamp, outcome: &OutcomeRef<'_>) {
        self.seq += 1;
        let state = outcome.sqlstate.unwrap_or("ok");
        self.lines.push(format!("outcome {} {state} {}", outcome.statement, outcome.rows));
    }

    fn write_flow(&mut self, _: Timestamp, _: &writ_audit::lineage::FlowRef<'_>) {}

    fn write_disclosure(&mut self, _at: Timestamp, it: &writ_audit::disclosure::DisclosureRef<'_>) {
        self.seq += 1;
        self.lines.push(format!(
            "disclosure {} {} {:?}",
            it.statement,
            it.digests.len(),
            it.possible
        ));
    }
}

/// A session with its journal, buffers and clock.
pub struct Rig {
    pub session: Session<WordGate>,
    pub journal: MemoryJournal,
    pub out: Outbox,
    pub now: Timestamp,
    inbox: BytesMut,
    from_server: Vec<u8>,
}

impl Default for Rig {
    fn default() -> Self {
        Self::new()
    }
}

impl Rig {
    pub fn new() -> Self {
        let profile = SessionProfile {
            session: "s".parse().expect("id"),
            principal: "user:dana".parse().expect("id"),
            on_behalf_of: vec![],
            client_address: "127.0.0.1:1".into(),
            application_name: String::new(),
            database: "shop".parse().expect("id"),
            environment: "prod".parse().expect("id"),
            database_role: "app".into(),
            delegation: None,
        };
        Self {
            session: Session::new(WordGate::default(), profile, "UTF8"),
            journal: MemoryJournal::default(),
            out: Outbox::default(),
            now: Timestamp(1),
            inbox: BytesMut::new(),
            from_server: vec![],
        }
    }

    /// Creates a pooled session without a connection.
    pub fn pooled() -> Self {
        let rig = Self::new();
        let profile = rig.session.profile().clone();
        Self { session: Session::pooled(WordGate::default(), profile, "UTF8"), ..rig }
    }

    fn step(&mut self, f: impl FnOnce(&mut Session<WordGate>, &mut StepContext<'_>)) {
        let mut cx = StepContext { now: self.now, journal: &mut self.journal, out: &mut self.out };
        f(&mut self.session, &mut cx);
        self.process_client_input();
    }

    fn process_client_input(&mut self) {
        let mut cx = StepContext { now: self.now, journal: &mut self.journal, out: &mut self.out };
        let used = self.session.on_client_bytes(&self.inbox, &mut cx);
        let _ = self.inbox.split_to(used);
    }

    pub fn client(&mut self, bytes: &[u8]) -> &mut Self {
        self.inbox.extend_from_slice(bytes);
        self.process_client_input();
        self
    }

    pub fn server(&mut self, bytes: &[u8]) -> &mut Self {
        let bytes = bytes.to_vec();
        self.step(|session, cx| assert_eq!(session.on_upstream_bytes(&bytes, cx), bytes.len()));
        self
    }

    /// Delivers server bytes that may end in the middle of a message. The remainder is buffered for
    /// the next call.
    pub fn server_part(&mut self, bytes: &[u8]) -> &mut Self {
        let mut all = std::mem::take(&mut self.from_server);
        all.extend_from_slice(bytes);
        let mut used = 0;
        self.step(|session, cx| used = session.on_upstream_bytes(&all, cx));
        self.from_server = all.split_off(used);
        self
    }

    /// Returns the client bytes that the session has not consumed.
    pub fn unread_client_bytes(&self) -> &[u8] {
        &self.inbox
    }

    /// Returns the server bytes that the session has not consumed.
    pub fn unread_server_bytes(&self) -> &[u8] {
        &self.from_server
    }

    pub fn with(
        &mut self,
        f: impl FnOnce(&mut Session<WordGate>, &mut StepContext<'_>),
    ) -> &mut Self {
        self.step(f);
        self
    }

    pub fn mark_durable(&mut self) -> &mut Self {
        let seq = self.journal.seq;
        self.step(|session, _| session.on_durable(seq));
        // Who only waits for the disk reads no answer of the server's.
        assert!(self.session.awaited_record_seq().is_none_or(|next| next > seq));
        self
    }

    /// Bytes for the server since the last call.
    pub fn to_server(&mut self) -> Vec<u8> {
        self.out.upstream_bytes_mut().split().to_vec()
    }

    /// Bytes for the client since the last call.
    pub fn to_client(&mut self) -> Vec<u8> {
        self.out.to_client.split().to_vec()
    }

    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.out.effects)
    }
}

/// Returns a pooled session that is attached to `backend`.
pub fn attached(backend: BackendStatements) -> Rig {
    let mut rig = Rig::pooled();
    rig.session.attach_pooled_connection(backend, &SessionNames::default(), "UTF8");
    rig
}
