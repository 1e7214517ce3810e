//! Runs a session of any engine: its event loop, its approval request, its time limits and its end.

pub(crate) mod engine_task;
pub(crate) mod event_loop;
mod time_limits;
pub mod workers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use writ_enforcement::{ActivitySnapshot, ApprovalSubmission, DiagnosticMessage, EndReason};
use writ_model::{ApprovalId, BindingDigest, SessionId, Timestamp, sqlstate};
use writ_node::Clock;

use crate::control_plane::approvals::{
    ApprovalClient, ApprovalHandle, ApprovalNotifier, ApprovalRequester, GrantToUse,
};
use crate::database::registry::served::{ServedDatabase, refresh_database};
use crate::limits::{BufferShare, LimitKind};
use crate::open_sessions::mailbox::{EventReceiver, EventSender};
use crate::open_sessions::registry::{
    ActivityReport, EffectReply, SessionEvent, SessionRegistry, TerminationNotice,
};
use crate::refusal::ClientRefusal;
use crate::spool::Spool;
use crate::spool::journal::SpoolJournal;
use crate::telemetry::metrics::EdgeMetrics;

/// Timeout for writing the final bytes to the client or the server.
pub(crate) const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the final bytes to a client whose session was revoked or killed. That client may not
/// be reading.
const REVOKED_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);
/// The time between an error and the end of the session that it causes. The client reads the error meanwhile.
pub(crate) const CLOSE_AFTER_ERROR_DELAY: Duration = Duration::from_secs(1);
/// Buffer space that each session may use when the edge's buffer budget is exhausted, in bytes. It
/// is enough for messages in transit.
const GUARANTEED_BUFFER_BYTES: usize = 1024 * 1024;

/// The services that all sessions share.
#[derive(Clone)]
pub struct SessionServices {
    /// Writes audit records.
    pub journal: SpoolJournal,
    /// Stores audit records on disk.
    pub spool: Spool,
    /// The client for approval requests.
    pub approvals: ApprovalClient,
    /// The registry of open sessions.
    pub sessions: Arc<SessionRegistry>,
    /// The edge's metrics.
    pub metrics: Arc<EdgeMetrics>,
    /// The clock.
    pub clock: Clock,
    /// The runtime for a session's background tasks, which must not occupy the thread that it
    /// shares with other sessions.
    pub background_runtime: Handle,
    /// Limits the large statements that are analyzed at a time, and so their memory.
    pub long_step_permits: Arc<Semaphore>,
}

/// The summary of a finished session.
pub(crate) struct SessionSummary {
    /// The reason that the session ended, as written to its audit record.
    pub(crate) reason: String,
    /// The number of statements that were decided in the session.
    pub(crate) statements: u64,
}

/// The error message for a session that ends because of a drain or shutdown.
const DRAINED_MESSAGE: &str =
    "terminating connection because this edge is being drained or is shutting down";

/// Returns the error for a session that the edge ends.
fn shutdown_error(reason: String) -> DiagnosticMessage {
    DiagnosticMessage::fatal(sqlstate::ADMIN_SHUTDOWN, reason, "connect again")
}

/// Returns the error for a session whose principal or credential was revoked.
fn revoked_error() -> DiagnosticMessage {
    shutdown_error("access was revoked for this session's principal or its credentials".to_owned())
}

/// Returns the error for a session whose running statement has lost its approval.
fn approval_ended_error(reason: &str) -> DiagnosticMessage {
    shutdown_error(format!("the approval for the running statement has ended: {reason}"))
}

/// Returns the error that ends a session whose audit record cannot be made durable (E6).
fn audit_sync_failed_error() -> DiagnosticMessage {
    DiagnosticMessage::fatal(
        sqlstate::UNAVAILABLE,
        "the edge could not write the audit record to disk, so the statement was not run and any open transaction is rolled back",
        "connect to another edge, or ask an operator to check this edge's disk and restart it",
    )
}

/// The error for the client of a session that the edge ends, and the reason to record.
type SessionEnd = (DiagnosticMessage, EndReason);

/// The part of a session's task that is the same for every engine.
pub(crate) struct SessionSupervisor {
    pub(crate) services: Arc<SessionServices>,
    pub(crate) journal: SpoolJournal,
    pub(crate) events: EventSender,
    incoming: EventReceiver,
    /// The session's share of the edge's buffer budget.
    buffers: BufferShare,
    /// True if the session ends as soon as it is idle.
    draining: bool,
    /// The end of a session that waits for the outcome of its last statement.
    closing: Option<Box<SessionEnd>>,
    pub(crate) end_reason: Option<EndReason>,
    approval: Option<Box<ApprovalHandle>>,
    /// The time since which a statement is held.
    held_since: Option<Instant>,
    killed: Option<Arc<TerminationNotice>>,
    timer: Option<Box<time_limits::SessionTimer>>,
}

impl SessionSupervisor {
    pub(crate) fn new(
        services: Arc<SessionServices>,
        journal: SpoolJournal,
        events: EventSender,
        incoming: EventReceiver,
        buffers: BufferShare,
    ) -> Self {
        Self {
            services,
            journal,
            events,
            incoming,
            buffers,
            draining: false,
            closing: None,
            end_reason: None,
            approval: None,
            held_since: None,
            killed: None,
            timer: None,
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Timestamp {
        (self.services.clock)()
    }

    /// Returns true if the session only waits for the outcome of its last statement, or has ended after that.
    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Restarts the idle timeout.
    #[inline]
    fn reset_idle_timeout(&mut self, now: Timestamp) {
        self.timer.iter_mut().for_each(|it| it.active_at = now);
    }

    /// Sends a request to the control plane. `rows` gives the planner's estimate.
    fn request_approval(
        &mut self,
        request: ApprovalSubmission,
        requester: ApprovalRequester,
        rows: impl Future<Output = Option<f64>> + Send + 'static,
    ) {
        let notifier = self.approval_notifier(request.number);
        self.approval =
            Some(self.services.approvals.request_approval(request, requester, rows, notifier));
    }

    fn approval_notifier(&self, number: u64) -> ApprovalNotifier {
        ApprovalNotifier { number, events: self.events.clone() }
    }

    fn use_grant(&self, number: u64, id: ApprovalId, digest: BindingDigest) {
        let key = self.approval.as_ref().map(|asking| asking.key.clone()).unwrap_or_default();
        let using = GrantToUse { id, key, digest };
        self.services.approvals.use_grant(using, self.approval_notifier(number));
    }

    fn withdraw_approval_request(&mut self, reason: &'static str) {
        if let Some(asking) = self.approval.take() {
            asking.abandon(reason);
        }
    }

    /// Updates the metrics for held statements.
    fn update_hold_metrics(&mut self, held: bool) {
        let metrics = &self.services.metrics;
        match (held, self.held_since) {
            (true, None) => {
                self.held_since = Some(Instant::now());
                metrics.held.add(1);
            }
            (false, Some(since)) => {
                self.held_since = None;
                metrics.held.add(-1);
                metrics.approval_wait.observe_since(since);
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    pub(crate) fn send_event_after_delay(&self, delay: Duration, event: SessionEvent) {
        let events = self.events.clone();
        self.services.background_runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            // Sending fails only if the session has ended.
            let _ = events.send(event);
        });
    }

    /// Replies with the session's current activity.
    fn report_activity(
        &self,
        session: SessionId,
        activity: ActivitySnapshot,
        answers: &mpsc::UnboundedSender<ActivityReport>,
    ) {
        let held_since = self.held_since.map(|since| {
            let micros = i64::try_from(since.elapsed().as_micros()).unwrap_or(i64::MAX);
            Timestamp((self.services.clock)().0.saturating_sub(micros))
        });

        // The requester may have timed out.
        let _ = answers.send(ActivityReport { session, activity, held_since });
    }

    /// Schedules a wakeup at `at` for a session whose next statement is rate limited.
    pub(crate) fn schedule_rate_limit_wakeup(&self, at: Timestamp, refused: bool) {
        let metrics = &self.services.metrics;
        if refused {
            metrics.count_limit_refusal(LimitKind::Statements);
        } else {
            metrics.statements_delayed.add(1);
        }
        let wait = u64::try_from(at.0.saturating_sub((self.services.clock)().0)).unwrap_or(0);
        self.send_event_after_delay(
            Duration::from_micros(wait),
            SessionEvent::Reply(EffectReply::Wake),
        );
    }

    /// Keeps the cause of a termination for the session's record, and returns the error for its client.
    fn on_killed(&mut self, notice: Arc<TerminationNotice>) -> DiagnosticMessage {
        let notice = self.killed.insert(notice);
        let text = format!("this session was ended by {}: {}", notice.ended_by, notice.reason);
        let detail = notice.event.map(|event| format!("event={event}")).unwrap_or_default();
        DiagnosticMessage {
            detail,
            ..DiagnosticMessage::fatal(sqlstate::ADMIN_SHUTDOWN, text, notice.next_step)
        }
    }

    /// Updates the metrics after a step that began at `began`.
    #[inline]
    fn record_step(&self, began: Timestamp, has_decided: bool, values_screened: u64) {
        if values_screened > 0 {
            self.services.metrics.values_screened.add(values_screened);
        }
        if has_decided {
            let took = self.now().0.saturating_sub(began.0);
            self.journal.statement_metrics().decide.observe_us(u64::try_from(took).unwrap_or(0));
        }
    }

    /// Charges the session's buffers to the edge's budget, and returns the size limit of the client's messages. While the
    /// budget is exhausted, it also returns the error that ends a session whose message from the server keeps growing.
    #[inline]
    fn charge_buffers(
        &mut self,
        from_server_bytes: usize,
        other_bytes: usize,
    ) -> (usize, Option<Box<DiagnosticMessage>>) {
        let grows = self.buffers.set_size(from_server_bytes + other_bytes);
        if !self.buffers.budget().is_full() {
            return (usize::MAX, None);
        }
        let error = (grows
            && from_server_bytes > GUARANTEED_BUFFER_BYTES
            && self.end_reason.is_none())
        .then(|| {
            self.services.metrics.count_limit_refusal(LimitKind::Buffers);
            let ClientRefusal { code, reason, hint } = self.buffers.budget().exhausted_refusal();
            Box::new(DiagnosticMessage::fatal(code, reason, hint))
        });
        (GUARANTEED_BUFFER_BYTES, error)
    }

    /// Has the database's catalog read again. The session gets the result as an event.
    pub(crate) fn reload_catalog(&self, database: &Arc<impl ServedDatabase>) {
        let database = Arc::clone(database);
        let events = self.events.clone();
        self.services.background_runtime.spawn(async move {
            let reply = match refresh_database(&*database).await {
                true => EffectReply::DatabaseFresh,
                false => EffectReply::DatabaseUnread,
            };
            events.reply(reply);
        });
    }

    /// Returns the time that the client has to take the last bytes of a session that has ended.
    pub(crate) fn client_flush_timeout(&self) -> Duration {
        let is_forced = matches!(self.end_reason, Some(EndReason::Revoked | EndReason::Killed));
        if is_forced { REVOKED_FLUSH_TIMEOUT } else { FINAL_FLUSH_TIMEOUT }
    }

    /// Returns the summary of a session that has ended after this many statements.
    fn finish(&mut self, statements: u64) -> SessionSummary {
        if self.held_since.take().is_some() {
            self.services.metrics.held.add(-1);
        }
        let end = self.end_reason.unwrap_or(EndReason::ClientGone);
        let reason = match &self.killed {
            Some(killed) if end == EndReason::Killed => killed.to_string(),
            _ => end.as_str().to_owned(),
        };
        SessionSummary { reason, statements }
    }
}
