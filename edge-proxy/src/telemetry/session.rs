//! Traces the statements of one session: when each arrived, what it waited for, and how it ended.

use std::collections::VecDeque;
use std::sync::Arc;

use writ_audit::{IntentRef, OutcomeRef, ProtocolKind, SessionProfile, StatementEffect};
use writ_edge_postgres::trace_context;
use writ_model::Timestamp;
use writ_model::server::ServerAddress;

use super::spans::{
    FinishedOperation, PhaseKind, ServerSpanData, SessionSpanData, StatementSpanData, TimeInterval,
    TimedPhase,
};
use super::{SpanIds, Telemetry};

/// The maximum number of statements per session that await an outcome. Further ones get no span.
const OPEN_MAX: usize = 1_024;
/// The maximum number of waits recorded per statement.
const PARTS_MAX: usize = 16;

/// The things that a session is waiting for at the end of an event loop iteration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionWaits {
    /// Client input has been received but not yet processed.
    pub in_line: bool,
    /// A statement waits for its approval.
    pub held: bool,
    /// No connection to the database is free.
    pub connection: bool,
}

/// The tracing state of one session.
#[derive(Clone)]
pub struct SessionTrace {
    telemetry: Telemetry,
    session: Arc<SessionSpanData>,
    server: Option<Arc<ServerSpanData>>,
    open: VecDeque<PendingStatementSpan>,
    /// The time since which client input has been waiting.
    arrived: Option<Timestamp>,
    waiting: Option<(PhaseKind, Timestamp)>,
    /// Completed waits that belong to the next statement.
    waited: Vec<TimedPhase>,
    last_outcome: Timestamp,
}

/// A statement that has been decided and awaits its outcome.
#[derive(Clone)]
struct PendingStatementSpan {
    place: SpanIds,
    id: String,
    arrived: Timestamp,
    decided: Timestamp,
    parts: Vec<TimedPhase>,
    decision: &'static str,
    effect: StatementEffect,
    protocol: ProtocolKind,
    approval: Option<String>,
    epoch: u64,
}

impl Telemetry {
    /// Starts tracing a session.
    #[must_use]
    pub fn session(&self, profile: &SessionProfile) -> SessionTrace {
        SessionTrace {
            telemetry: self.clone(),
            session: Arc::new(profile.into()),
            server: None,
            open: VecDeque::new(),
            arrived: None,
            waiting: None,
            waited: Vec::new(),
            last_outcome: Timestamp(0),
        }
    }
}

impl SessionTrace {
    /// Sets the server that the session is connected to, and the database's name on that server.
    pub fn at_server(&mut self, dbname: &str, server: &ServerAddress) {
        let same = |now: &Arc<ServerSpanData>| now.host == server.host && now.port == server.port;
        if !self.server.as_ref().is_some_and(same) {
            let (host, port) = (server.host.clone(), server.port);
            self.server = Some(Arc::new(ServerSpanData { host, port, dbname: dbname.to_owned() }));
        }
    }

    /// Records the end of an event loop iteration that started at `began`.
    pub fn turn_ended(&mut self, began: Timestamp, waits: SessionWaits) {
        self.arrived = waits.in_line.then(|| self.arrived.unwrap_or(began));
        let waiting = match waits {
            SessionWaits { connection: true, .. } => Some(PhaseKind::Connection),
            SessionWaits { held: true, .. } => Some(PhaseKind::Approval),
            _ => None,
        };
        if self.waiting.map(|(what, _)| what) != waiting {
            self.wait_ended(began);
            self.waiting = waiting.map(|what| (what, self.telemetry.now()));
        }
    }

    fn wait_ended(&mut self, to: Timestamp) {
        if let Some((what, from)) = self.waiting.take()
            && self.waited.len() < PARTS_MAX
        {
            self.waited.push(TimedPhase { what, when: TimeInterval { from, to: to.max(from) } });
        }
    }

    /// Records that a statement was decided. Its processing started at `at`.
    pub fn intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) {
        self.wait_ended(at);
        let arrived = self.arrived.take().unwrap_or(at);
        let mut parts = std::mem::take(&mut self.waited);
        if self.open.len() >= OPEN_MAX {
            return self.telemetry.lost(1);
        }
        let context = trace_context::of_statement(intent.text);
        let Some(place) = self.telemetry.place(context.as_ref()) else { return };
        parts.retain(|part| part.when.to >= arrived);
        let decided = self.telemetry.now();
        parts.push(deciding(arrived.max(self.last_outcome.min(at)), decided, &parts));
        self.open.push_back(PendingStatementSpan {
            place,
            id: intent.statement.to_owned(),
            arrived,
            decided,
            parts,
            decision: intent.decision_label,
            effect: intent.effect,
            protocol: intent.protocol,
            approval: intent.approval.map(ToString::to_string),
            epoch: intent.epoch.0,
        });
    }

    /// Records a statement's outcome and queues its spans.
    pub fn outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>) {
        self.last_outcome = at;
        let Some(index) = self.open.iter().position(|open| open.id == outcome.statement) else {
            return;
        };
        let Some(mut open) = self.open.remove(index) else { return };
        open.parts.append(&mut self.waited);
        if open.effect == StatementEffect::Forwarded {
            run(&mut open, at, outcome.duration_us);
        }
        self.telemetry.finish(FinishedOperation::Statement(Box::new(StatementSpanData {
            place: open.place,
            session: Arc::clone(&self.session),
            server: self.server.clone(),
            id: open.id,
            when: TimeInterval { from: open.arrived, to: at },
            parts: open.parts,
            decision: open.decision,
            effect: open.effect,
            protocol: open.protocol,
            approval: open.approval,
            epoch: open.epoch,
            tag: outcome.command_tag.to_owned(),
            sqlstate: outcome.sqlstate.map(str::to_owned),
            rows: outcome.rows,
            bytes_out: outcome.bytes_out,
            cancelled: outcome.cancelled,
        })));
    }
}

/// Returns the decision phase, which starts after any earlier waits and ends when approval is
/// requested, if it is.
fn deciding(from: Timestamp, decided: Timestamp, waits: &[TimedPhase]) -> TimedPhase {
    let asked = waits.iter().find(|part| part.what == PhaseKind::Approval);
    let to = asked.map_or(decided, |part| part.when.from);
    let before = waits.iter().map(|part| part.when.to).filter(|end| *end <= to);
    let from = before.fold(from, Timestamp::max).min(to);
    TimedPhase { what: PhaseKind::Decide, when: TimeInterval { from, to } }
}

/// Adds the phases of waiting for the audit record and of execution in the database.
fn run(open: &mut PendingStatementSpan, at: Timestamp, duration_us: u64) {
    let took = i64::try_from(duration_us).unwrap_or(i64::MAX);
    let started = Timestamp(at.0.saturating_sub(took)).max(open.decided);
    if started > open.decided {
        let when = TimeInterval { from: open.decided, to: started };
        open.parts.push(TimedPhase { what: PhaseKind::Record, when });
    }
    let waits = open.parts.iter().map(|part| part.when.to).filter(|end| *end <= at);
    let from = waits.fold(started, Timestamp::max).min(at);
    open.parts.push(TimedPhase { what: PhaseKind::Database, when: TimeInterval { from, to: at } });
}
