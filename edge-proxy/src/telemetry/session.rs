//! Traces the statements of one session: when each arrived, what it waited for, and how it ended.

use std::collections::VecDeque;
use std::sync::Arc;

use writ_audit::{IntentRef, OutcomeRef, ProtocolKind, SessionProfile, StatementEffect};
use writ_enforcement::trace_context;
use writ_model::Timestamp;
use writ_model::config::DatabaseEngine;
use writ_model::server::ServerAddress;

use super::spans::{
    FinishedOperation, PhaseKind, ServerSpanData, SessionSpanData, StatementSpanData, TimeInterval,
    TimedPhase,
};
use super::{SpanIds, Telemetry};

/// The maximum number of statements per session that await an outcome. Further ones get no span.
const PENDING_STATEMENTS_MAX: usize = 1_024;
/// The maximum number of waits recorded per statement.
const WAITS_PER_STATEMENT_MAX: usize = 16;

/// The things that a session is waiting for at the end of an event loop iteration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionWaits {
    /// Client input has been received but not yet processed.
    pub input_pending: bool,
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
    /// The engine of the session's database.
    engine: DatabaseEngine,
    server: Option<Arc<ServerSpanData>>,
    pending: VecDeque<PendingStatementSpan>,
    /// The time since which client input has been waiting.
    arrived_at: Option<Timestamp>,
    current_wait: Option<(PhaseKind, Timestamp)>,
    /// Completed waits that belong to the next statement.
    finished_waits: Vec<TimedPhase>,
    last_outcome: Timestamp,
}

/// A statement that has been decided and awaits its outcome.
#[derive(Clone)]
struct PendingStatementSpan {
    ids: SpanIds,
    id: String,
    arrived_at: Timestamp,
    decided: Timestamp,
    phases: Vec<TimedPhase>,
    decision: &'static str,
    effect: StatementEffect,
    protocol: ProtocolKind,
    approval: Option<String>,
    epoch: u64,
}

impl Telemetry {
    /// Starts tracing a session.
    #[must_use]
    pub fn trace_session(&self, profile: &SessionProfile, engine: DatabaseEngine) -> SessionTrace {
        SessionTrace {
            telemetry: self.clone(),
            session: Arc::new(profile.into()),
            engine,
            server: None,
            pending: VecDeque::new(),
            arrived_at: None,
            current_wait: None,
            finished_waits: Vec::new(),
            last_outcome: Timestamp(0),
        }
    }
}

impl SessionTrace {
    /// Sets the server that the session is connected to, and the database's name on that server.
    pub fn set_server(&mut self, dbname: &str, server: &ServerAddress) {
        let same = |now: &Arc<ServerSpanData>| now.host == server.host && now.port == server.port;
        if !self.server.as_ref().is_some_and(same) {
            let host = server.host.clone();
            let port = server.port;
            self.server = Some(Arc::new(ServerSpanData { host, port, dbname: dbname.to_owned() }));
        }
    }

    /// Records the end of an event loop iteration that started at `began`.
    pub fn record_loop_iteration(&mut self, began: Timestamp, waits: SessionWaits) {
        self.arrived_at = waits.input_pending.then(|| self.arrived_at.unwrap_or(began));
        let waiting = match waits {
            SessionWaits { connection: true, .. } => Some(PhaseKind::Connection),
            SessionWaits { held: true, .. } => Some(PhaseKind::Approval),
            _ => None,
        };
        if self.current_wait.map(|(what, _)| what) != waiting {
            self.end_current_wait_phase(began);
            self.current_wait = waiting.map(|what| (what, self.telemetry.now()));
        }
    }

    fn end_current_wait_phase(&mut self, to: Timestamp) {
        if let Some((kind, from)) = self.current_wait.take()
            && self.finished_waits.len() < WAITS_PER_STATEMENT_MAX
        {
            self.finished_waits
                .push(TimedPhase { kind, interval: TimeInterval { from, to: to.max(from) } });
        }
    }

    /// Begins the trace span of a statement whose policy decision was just audited as `intent`. Its
    /// processing started at `at`. The span is exported once the statement's outcome is known.
    pub fn record_intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) {
        // The waits so far, such as for a connection, become phases of this span. They are taken
        // even if the statement gets no span, so that the next one does not inherit them.
        self.end_current_wait_phase(at);
        let arrived_at = self.arrived_at.take().unwrap_or(at);
        let mut phases = std::mem::take(&mut self.finished_waits);
        if self.pending.len() >= PENDING_STATEMENTS_MAX {
            return self.telemetry.count_dropped_spans(1);
        }

        // The SQL may carry the client's trace context in a comment, which can decide sampling.
        let context = trace_context::from_sql_comment(intent.text);
        let Some(ids) = self.telemetry.new_span_ids_if_sampled(context.as_ref()) else { return };

        // Waits that ended before the statement arrived are not its own.
        phases.retain(|phase| phase.interval.to >= arrived_at);

        // Add the phase in which the statement was decided. A client can send statements ahead, so
        // that phase starts no earlier than the previous statement's outcome.
        let decided_at = self.telemetry.now();
        let previous_outcome_at = self.last_outcome.min(at);
        let started_at = arrived_at.max(previous_outcome_at);
        let decision_phase = decision_phase_timing(started_at, decided_at, &phases);
        phases.push(decision_phase);

        // The span stays pending until the statement's outcome is recorded.
        self.pending.push_back(PendingStatementSpan {
            ids,
            id: intent.statement.to_owned(),
            arrived_at,
            decided: decided_at,
            phases,
            decision: intent.decision_label,
            effect: intent.effect,
            protocol: intent.protocol,
            approval: intent.approval.map(ToString::to_string),
            epoch: intent.epoch.0,
        });
    }

    /// Records a statement's outcome and queues its spans.
    pub fn record_outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>) {
        self.last_outcome = at;

        // A statement has no pending span if it was not sampled, or if too many were pending.
        let Some(index) = self.pending.iter().position(|span| span.id == outcome.statement) else {
            return;
        };
        let Some(mut span) = self.pending.remove(index) else { return };

        // Add the phases since the decision. Only a forwarded statement has reached the database.
        span.phases.append(&mut self.finished_waits);
        if span.effect == StatementEffect::Forwarded {
            add_execution_phases(&mut span, at, outcome.duration_us);
        }

        let finished = StatementSpanData {
            ids: span.ids,
            session: Arc::clone(&self.session),
            engine: self.engine,
            server: self.server.clone(),
            id: span.id,
            interval: TimeInterval { from: span.arrived_at, to: at },
            phases: span.phases,
            decision: span.decision,
            effect: span.effect,
            protocol: span.protocol,
            approval: span.approval,
            epoch: span.epoch,
            tag: outcome.command_tag.to_owned(),
            sqlstate: outcome.sqlstate.map(str::to_owned),
            rows: outcome.rows,
            bytes_out: outcome.bytes_out,
            cancelled: outcome.cancelled,
        };
        self.telemetry.queue_for_export(FinishedOperation::Statement(Box::new(finished)));
    }
}

/// Returns the decision phase, which starts after any earlier waits and ends when approval is
/// requested, if it is.
fn decision_phase_timing(from: Timestamp, decided: Timestamp, waits: &[TimedPhase]) -> TimedPhase {
    let asked = waits.iter().find(|part| part.kind == PhaseKind::Approval);
    let to = asked.map_or(decided, |part| part.interval.from);
    let before = waits.iter().map(|part| part.interval.to).filter(|end| *end <= to);
    let from = before.fold(from, Timestamp::max).min(to);
    TimedPhase { kind: PhaseKind::Decide, interval: TimeInterval { from, to } }
}

/// Adds the phases of waiting for the audit record and of execution in the database.
fn add_execution_phases(open: &mut PendingStatementSpan, at: Timestamp, duration_us: u64) {
    let took = i64::try_from(duration_us).unwrap_or(i64::MAX);
    let started = Timestamp(at.0.saturating_sub(took)).max(open.decided);
    if started > open.decided {
        let when = TimeInterval { from: open.decided, to: started };
        open.phases.push(TimedPhase { kind: PhaseKind::Record, interval: when });
    }
    let waits = open.phases.iter().map(|part| part.interval.to).filter(|end| *end <= at);
    let from = waits.fold(started, Timestamp::max).min(at);
    open.phases
        .push(TimedPhase { kind: PhaseKind::Database, interval: TimeInterval { from, to: at } });
}
