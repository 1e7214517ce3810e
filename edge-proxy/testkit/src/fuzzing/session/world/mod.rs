//! A session between a model client and a model server, with a simulation of the I/O shell that
//! carries out its effects.

mod sharing;

use std::collections::HashMap;

use bytes::BytesMut;
use sharing::Lease;
pub use sharing::{FakePool, Fault};
use writ_audit::{
    EncodedStatement, IntentRef, OutcomeRef, SessionProfile, StatementEffect as RecordEffect,
};
use writ_edge_postgres::{Effect, Outbox, Session, StepContext};
use writ_enforcement::{ApprovalSubmission, ApprovalUpdate, Journal, JournalFull};
use writ_model::{DurationMs, Timestamp};

use super::checks::Checks;
use super::format_frames;
use super::gate::FuzzGate;
use super::server::Server;
use super::words::{is_approved, is_granted_and_small};
use crate::fuzzing::choices::Choices;

/// An intent record.
pub struct Intent {
    pub seq: u64,
    pub id: String,
    pub forwarded: bool,
    pub profile: EncodedStatement,
}

/// An in-memory journal.
#[derive(Default)]
pub struct Log {
    pub seq: u64,
    pub full: bool,
    pub intents: Vec<Intent>,
    pub outcomes: HashMap<String, usize>,
    /// One line per record, in the order written.
    pub lines: Vec<String>,
}

impl Journal for Log {
    fn write_intent(&mut self, _at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull> {
        if self.full {
            return Err(JournalFull);
        }
        self.seq += 1;
        self.lines.push(format!("intent {} {}", intent.statement, intent.effect.as_str()));
        self.intents.push(Intent {
            seq: self.seq,
            id: intent.statement.to_owned(),
            forwarded: intent.effect == RecordEffect::Forwarded,
            profile: intent.profile.clone(),
        });
        Ok(self.seq)
    }

    fn write_outcome(&mut self, _at: Timestamp, outcome: &OutcomeRef<'_>) {
        self.seq += 1;
        let state = outcome.sqlstate.unwrap_or("ok");
        let id = outcome.statement;
        let rows = outcome.rows;
        self.lines.push(format!("outcome {id} {state} {rows} {}", outcome.cancelled));
        *self.outcomes.entry(id.to_owned()).or_default() += 1;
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

/// Effects that the session has requested and that are still pending.
#[derive(Default)]
pub struct Todo {
    pub sync: Option<u64>,
    pub asks: Vec<ApprovalSubmission>,
    pub uses: Vec<u64>,
    pub estimates: Vec<String>,
    pub refreshes: usize,
    pub cancels: usize,
}

pub struct World {
    pub session: Session<FuzzGate>,
    pub journal: Log,
    out: Outbox,
    pub server: Server,
    /// Everything that the client has sent.
    client_sent: Vec<u8>,
    client_wire: Vec<u8>,
    client_inbox: BytesMut,
    upstream_inbox: BytesMut,
    /// Everything that the client has seen.
    pub client_received: Vec<u8>,
    /// Everything that the server was sent.
    pub sent: Vec<u8>,
    pub durable: u64,
    pub todo: Todo,
    pub checks: Checks,
    /// The chunk size in which bytes reach the session.
    chunk_bytes: usize,
    server_gone: bool,
    /// True once the client has closed its sending side.
    pub eof: bool,
    has_more_input: bool,
    /// The session's pool state, or `None` if it has a dedicated connection.
    pub lease: Option<Lease>,
}

impl World {
    pub fn new(chunk_bytes: usize) -> Self {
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
            session: Session::new(FuzzGate::default(), profile, "UTF8"),
            journal: Log::default(),
            out: Outbox::default(),
            server: Server::new(false),
            client_sent: vec![],
            client_wire: vec![],
            client_inbox: BytesMut::new(),
            upstream_inbox: BytesMut::new(),
            client_received: vec![],
            sent: vec![],
            durable: 0,
            todo: Todo::default(),
            checks: Checks::default(),
            chunk_bytes,
            server_gone: false,
            eof: false,
            has_more_input: false,
            lease: None,
        }
    }

    /// Calls `f` on the session, then processes its effects and buffered input as the shell does.
    pub fn with(&mut self, f: impl FnOnce(&mut Session<FuzzGate>, &mut StepContext<'_>)) {
        self.step(f);
        self.process_input();
    }

    fn step<T>(&mut self, f: impl FnOnce(&mut Session<FuzzGate>, &mut StepContext<'_>) -> T) -> T {
        let ended = self.session.end_reason().is_some();
        let mut cx =
            StepContext { now: Timestamp(1), journal: &mut self.journal, out: &mut self.out };
        let result = f(&mut self.session, &mut cx);
        let to_client = self.out.to_client.split();
        let to_server = self.out.upstream_bytes_mut().split();
        assert!(to_server.is_empty() || self.is_connected(), "bytes without a connection");
        assert!(!ended || (to_client.is_empty() && to_server.is_empty()), "said after the end");
        self.client_received.extend_from_slice(&to_client);
        self.sent.extend_from_slice(&to_server);
        self.server.send(&to_server);
        for effect in std::mem::take(&mut self.out.effects) {
            assert!(!ended, "wanted after the end: {effect:?}");
            self.queue_effect(effect);
        }
        let gate = self.session.gate_mut();
        self.checks.check_recorded_intents(gate, &self.journal);
        self.checks.check_sent_statements(gate, &self.client_sent, &self.sent, self.durable);
        result
    }

    fn queue_effect(&mut self, effect: Effect) {
        let todo = &mut self.todo;
        match effect {
            Effect::Sync(seq) => todo.sync = todo.sync.max(Some(seq)),
            Effect::RequestApproval(ask) => {
                self.checks.on_approval_requested(&ask);
                todo.asks.push(*ask);
            }
            Effect::UseGrant { number, digest, .. } => {
                self.checks.check_grant_use(number, &digest);
                todo.uses.push(number);
            }
            Effect::CancelApproval { .. } => {
                todo.asks.clear();
                todo.uses.clear();
            }
            // The fuzzer's gate permits no dry run.
            Effect::DryRun(_) => {}
            Effect::Estimate { text, .. } => todo.estimates.push(text),
            Effect::CancelUpstream => todo.cancels += 1,
            Effect::RefreshDatabase => todo.refreshes += 1,
            // The fuzzer's session has only the main login.
            Effect::ConnectMainLogin | Effect::ReturnToWriter => {}
            // For other sessions: here is one.
            Effect::Redefining | Effect::Redefined | Effect::Stop(_) => {}
            // The fuzzer closes sessions at random anyway.
            Effect::EndIfStillFailed => {}
            Effect::Report(_) => unreachable!("the client is not inside the edge"),
            Effect::Acquire => self.request_connection(),
            Effect::StopAcquiring => self.stop_waiting(),
            Effect::Wake { .. } => unreachable!("there is no rate"),
            Effect::PublishFlows(_) => unreachable!("the scripted gate finds no flows"),
            Effect::End(_) => self.checks.check_ends_once(),
        }
    }

    fn process_input(&mut self) {
        loop {
            let input = std::mem::take(&mut self.upstream_inbox);
            let upstream = match self.is_connected() {
                true => self.step(|s, cx| s.on_upstream_bytes(&input, cx)),
                false => 0,
            };
            self.upstream_inbox = BytesMut::from(&input[upstream..]);
            if upstream > 0 && self.is_contended() {
                self.release_connection();
            }

            let input = std::mem::take(&mut self.client_inbox);
            let client = self.step(|s, cx| s.on_client_bytes(&input, cx));
            self.client_inbox = BytesMut::from(&input[client..]);
            if upstream == 0 && client == 0 {
                break;
            }
        }

        if self.eof
            && !self.has_more_input
            && self.client_wire.is_empty()
            && self.session.end_reason().is_none()
        {
            self.step(|s, cx| s.on_client_eof(cx));
        }
        if self.session.end_reason().is_some() {
            let input = std::mem::take(&mut self.client_inbox);
            self.step(|s, cx| s.record_abandoned_wait(&input, cx));
            self.client_inbox = input;
        }

        self.check_executed();
        self.release_connection();
    }

    fn check_executed(&mut self) {
        let executed = std::mem::take(&mut self.server.executed);
        self.checks.check_executed(self.session.gate_mut(), &self.client_sent, &executed);
    }

    /// Queues bytes from the client. They do not reach the session yet.
    pub fn client_sends(&mut self, bytes: &[u8]) {
        if self.eof {
            return;
        }
        self.client_sent.extend_from_slice(bytes);
        self.client_wire.extend_from_slice(bytes);
    }

    /// Delivers up to `count` queued client bytes to the session.
    pub fn deliver_from_client(&mut self, count: usize) {
        let bytes: Vec<u8> = self.client_wire.drain(..count.min(self.client_wire.len())).collect();
        let mut pieces = bytes.chunks(self.chunk_bytes).peekable();
        while let Some(piece) = pieces.next() {
            self.client_inbox.extend_from_slice(piece);
            self.has_more_input = pieces.peek().is_some();
            self.process_input();
        }
    }

    /// Delivers up to `count` flushed server bytes to the session.
    pub fn deliver_from_server(&mut self, count: usize) {
        let bytes = self.server.read(count.min(self.server.flushed().len()));
        for piece in bytes.chunks(self.chunk_bytes) {
            self.upstream_inbox.extend_from_slice(piece);
            self.process_input();
        }
    }

    /// Delivers arbitrary bytes as if the server had sent them.
    pub fn inject_server_bytes(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(self.chunk_bytes) {
            self.upstream_inbox.extend_from_slice(piece);
            self.process_input();
        }
    }

    pub fn step_server(&mut self, count: usize) {
        for _ in 0..count {
            if !self.server.step() {
                break;
            }
        }
    }

    /// Marks all written records as durable, and notifies the session.
    pub fn mark_durable(&mut self) {
        self.todo.sync = None;
        self.durable = self.journal.seq;
        let seq = self.durable;
        self.with(|s, _| s.on_durable(seq));
        // Who only waits for the disk reads no answer of the server's.
        assert!(self.session.awaited_record_seq().is_none_or(|next| next > seq));
    }

    /// Completes the oldest pending effect of the kind that `which` selects.
    pub fn complete_effect(&mut self, which: usize) {
        match which % 6 {
            0 if self.todo.sync.is_some() => self.mark_durable(),
            1 if !self.todo.asks.is_empty() => {
                let ask = self.todo.asks.remove(0);
                let pending = ApprovalUpdate::Pending {
                    id: format!("apr-{}", ask.number).parse().expect("an id"),
                    expires: DurationMs(9_000),
                };
                self.with(|s, cx| s.on_approval(ask.number, pending, cx));
                let approved = is_approved(&String::from_utf8_lossy(&ask.binding.statement));
                let news = match approved {
                    true => ApprovalUpdate::Granted,
                    false => ApprovalUpdate::Ended("denied".into()),
                };
                self.with(|s, cx| s.on_approval(ask.number, news, cx));
            }
            2 if !self.todo.uses.is_empty() => {
                let number = self.todo.uses.remove(0);
                self.checks.mark_grant_used(number);
                self.with(|s, cx| {
                    s.on_approval(number, ApprovalUpdate::Used { rows_max: None }, cx)
                });
            }
            3 if !self.todo.estimates.is_empty() => {
                let text = self.todo.estimates.remove(0);
                let rows = Some(if is_granted_and_small(&text) { 5 } else { 5_000 });
                self.with(|s, _| s.on_estimate(rows));
            }
            4 if self.todo.refreshes > 0 => {
                self.todo.refreshes -= 1;
                self.with(|s, _| s.on_catalog_reloaded());
            }
            5 if self.todo.cancels > 0 => {
                self.todo.cancels -= 1;
                self.server.cancel();
                self.with(|s, _| s.on_cancel_sent());
            }
            _ => {}
        }
    }

    /// Delivers an unsolicited approval update: a late one, a duplicate, or one for another
    /// statement.
    pub fn inject_approval_update(&mut self, choices: &mut Choices<'_>) {
        let number = u64::from(choices.byte() % 8);
        let news = match choices.below(4) {
            0 => ApprovalUpdate::Granted,
            1 => ApprovalUpdate::Ended("late".into()),
            2 => ApprovalUpdate::Pending {
                id: "apr-other".parse().expect("an id"),
                expires: DurationMs(1),
            },
            // A grant counts as used only where the session asked for that.
            _ if !self.todo.uses.contains(&number) => ApprovalUpdate::Used { rows_max: None },
            _ => return,
        };
        self.with(|s, cx| s.on_approval(number, news, cx));
    }

    pub fn close_server(&mut self) {
        if !self.is_connected() {
            return;
        }
        self.server.closed = true;
        self.server_gone = true;
        self.with(|s, cx| s.on_upstream_closed(cx));
    }

    /// Delivers all messages and completes all effects until there is no more progress.
    pub fn run_until_idle(&mut self) {
        const ROUNDS_MAX: usize = 10_000;
        let mut quiet = 0;
        for _ in 0..ROUNDS_MAX {
            let before = (self.client_received.len(), self.sent.len(), self.journal.seq);
            self.deliver_from_client(usize::MAX);
            while self.server.step() {}
            self.deliver_from_server(usize::MAX);
            (0..6).for_each(|which| self.complete_effect(which));
            self.try_attach(0);
            self.process_input();
            if self.server.closed && !self.server_gone && self.server.flushed().is_empty() {
                self.close_server();
            }

            let after = (self.client_received.len(), self.sent.len(), self.journal.seq);
            quiet = if before == after { quiet + 1 } else { 0 };
            // Nothing is said for some rounds where only effects are answered.
            if quiet > 8 {
                return;
            }
        }

        panic!("it does not come to rest");
    }

    /// Returns the client bytes that the session has not consumed.
    pub fn unread_client_bytes(&self) -> &[u8] {
        &self.client_inbox
    }

    pub fn unread_server_bytes(&self) -> &[u8] {
        &self.upstream_inbox
    }
}

/// Prints the session's history if a check panics.
impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the client sent: {:#?}", format_frames(&self.client_sent));
            println!("the server was sent: {:#?}", format_frames(&self.sent));
            println!("the client saw: {:#?}", format_frames(&self.client_received));
            println!("records: {:#?}", self.journal.lines);
            println!("ended: {:?}", self.session.end_reason());
        }
    }
}
