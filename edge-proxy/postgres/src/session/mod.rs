//! A PostgreSQL session as a state machine: bytes in, bytes and effects out. Frames are forwarded
//! unchanged, and are parsed only if they must be decided, accounted for or replaced.

mod activity;
mod admission;
mod approval;
mod bind_admission;
pub mod closing;
mod compact_timestamp;
mod ending;
mod freshness;
mod handlers;
mod limits;
pub mod login_change;
mod masking;
mod pipeline;
mod pooling;
mod protocol;
mod running;

use approval::change_tracker::ChangeTracker;
pub use approval::settings::can_change_sql_meaning;
use freshness::{CatalogReloadState, FreshnessTracker};
pub use handlers::client::{client_message_bytes_max, undecided_bytes};
pub use masking::running_access::{lost_access_reason, write_grace_period};
use pooling::lease::ConnectionLease;
pub use pooling::lease::{BACKEND_STATEMENTS_MAX, BackendStatements};
use protocol::pending::PendingReply;
use protocol::replies::CopyInState;
use writ_audit::{ProtocolKind, SessionProfile};
use writ_enforcement::{ApprovalUpdate, DiagnosticMessage, EndReason, Enforcer, Engine, Journal};
use writ_model::sqlstate::{self, SqlState};
use writ_model::{SessionId, Timestamp, Verdict};

use crate::gate::{Gate, PostgresDecision};
use crate::outbox::{Effect, Outbox};
use crate::session::approval::dry_run;
use crate::session::ending::SessionEnd;
use crate::session::limits::metering::MeteredReply;
use crate::session::login_change::LoginState;
use crate::session::masking::MaskingState;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::ReplyTracker;
use crate::wire::frame::server_tag;

/// The largest Query or Parse message, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest Bind or FunctionCall message, in bytes: it is held in memory until it is decided.
pub const BIND_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum size of a server message that must be buffered whole, in bytes.
pub const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest message that is neither statement nor data, in bytes.
pub const CONTROL_BYTES_MAX: usize = 1024 * 1024;
/// The number of statements that a session may PREPARE under one name before EXECUTE of that name
/// is refused.
pub const PREPARES_PER_NAME_MAX: usize = 64;
/// The number of significant bytes in a portal name.
pub(crate) const PORTAL_NAME_BYTES: usize = 63;
/// The maximum number of prepared statements, and of portals, per session.
pub const PREPARED_MAX: usize = 65_536;
/// The maximum number of forwarded but unanswered messages per session.
pub const PENDING_REPLIES_MAX: usize = 65_536;

/// The enforcement state of a PostgreSQL session.
pub(crate) type PostgresEnforcer = Enforcer<PostgresDecision, MeteredReply>;

/// The usage counters of a PostgreSQL session.
pub(crate) type PostgresUsage = writ_enforcement::SessionUsage<MeteredReply>;

/// The external resources available to one step of a session.
pub struct StepContext<'a> {
    /// The current time.
    pub now: Timestamp,
    /// The sink for audit records.
    pub journal: &'a mut dyn Journal,
    /// The sink for bytes and effects.
    pub out: &'a mut Outbox,
}

/// A client session, whose statements are decided by the gate `G`.
pub struct Session<G> {
    pub(crate) gate: G,
    pub(crate) enforcer: PostgresEnforcer,
    pub(crate) freshness: FreshnessTracker,
    pub(crate) lease: ConnectionLease,
    pub(crate) protocol: ProtocolState,
    pub(crate) masking: MaskingState,
    /// Boxed, because it is rarely used.
    pub(crate) changes: Box<ChangeTracker>,
    pub(crate) login: LoginState,
    pub(crate) end_reason: Option<EndReason>,
}

impl<G: Gate> Session<G> {
    /// A session on an upstream connection that is idle, outside any transaction.
    #[must_use]
    pub fn new(gate: G, profile: SessionProfile, client_encoding: &str) -> Self {
        let mut session = Self {
            enforcer: Enforcer::new(profile, gate.deployment()),
            gate,
            freshness: FreshnessTracker::default(),
            lease: ConnectionLease::Own,
            protocol: ProtocolState::default(),
            masking: MaskingState::default(),
            changes: Box::default(),
            login: LoginState::default(),
            end_reason: None,
        };
        session.protocol.set_client_encoding(client_encoding);
        session
    }

    /// Returns the session's identity and origin, as recorded.
    #[must_use]
    pub fn profile(&self) -> &SessionProfile {
        self.enforcer.recorder.profile()
    }

    /// The session's id.
    #[must_use]
    pub fn id(&self) -> &SessionId {
        &self.enforcer.recorder.profile().session
    }

    /// Returns true if any forwarded message is still unanswered.
    #[must_use]
    pub fn has_pending_replies(&self) -> bool {
        !self.protocol.replies.pending.is_empty()
    }

    /// Handles the end of the client's input, after all of it has been processed.
    ///
    /// As in PostgreSQL, statements that were already sent still run. Call this again after each
    /// reply. It ends the session once no more replies can arrive.
    pub fn on_client_eof(&mut self, cx: &mut StepContext<'_>) {
        // COPY FROM STDIN would wait for data forever. `drained` sends Flush, without which replies
        // would not arrive.
        if self.protocol.replies.copy_in == CopyInState::Running
            || self.protocol.replies.check_all_answered_or_flush(cx)
        {
            self.on_client_closed(cx);
        }
    }

    /// Returns the session's gate.
    pub fn gate_mut(&mut self) -> &mut G {
        &mut self.gate
    }

    /// Returns the number of statements decided.
    #[must_use]
    pub fn statement_count(&self) -> u64 {
        self.enforcer.recorder.statement_count()
    }

    /// Returns true if a statement is held for approval.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.enforcer.admission.held().is_some()
    }

    /// Returns true if the approved statement `number` is running, is about to run, or may continue
    /// in a portal.
    #[must_use]
    pub fn is_running_approved(&self, number: u64) -> bool {
        self.enforcer
            .admission
            .statement_awaiting_durability()
            .is_some_and(|(_, run)| run.number == number)
            || self
                .protocol
                .replies
                .pending
                .iter()
                .any(|pending| pending.statement_number() == Some(number))
            || self.protocol.prepared.portals.values().any(|portal| portal.grant.is_some())
    }

    /// Returns the sequence number of the record that must become durable before a statement is
    /// forwarded (E6).
    ///
    /// Returns `None` as soon as the record is durable. The statement may then still wait for a
    /// server reply, which a caller that waited only for the journal would never read.
    #[must_use]
    pub fn awaited_record_seq(&self) -> Option<u64> {
        match self.enforcer.admission.statement_awaiting_durability() {
            Some((seq, _)) => Some(seq).filter(|seq| !self.enforcer.recorder.is_durable(*seq)),
            None => self
                .enforcer
                .admission
                .held()
                .and_then(|_| dry_run::awaited_intent_seq(&self.changes, &self.enforcer)),
        }
    }

    /// Sets the size limit in bytes for a message that has not fully arrived. The caller lowers it
    /// when memory is short. It is never less than [`CONTROL_BYTES_MAX`].
    pub fn set_message_size_limit(&mut self, bytes: usize) {
        self.protocol.frames.set_message_size_limit(bytes);
    }

    /// Returns the reason that the session ended, if it has.
    #[must_use]
    pub fn end_reason(&self) -> Option<EndReason> {
        self.end_reason
    }

    /// Returns true if nothing is running and no transaction is open, so that the session can be
    /// closed safely.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.protocol.replies.is_idle()
            && !self.enforcer.admission.is_pending()
            && self.protocol.split_query.is_none()
    }

    /// Returns true if the server accepts nothing but the end of the transaction.
    #[must_use]
    pub fn is_transaction_failed(&self) -> bool {
        self.protocol.replies.is_transaction_failed()
    }

    /// Reports that the journal is durable up to `seq`. Call [`Session::on_client_bytes`] afterwards to
    /// resume a waiting statement.
    pub fn on_durable(&mut self, seq: u64) {
        self.enforcer.recorder.on_durable(seq);
    }

    /// Reports that the journal has failed and accepts no more records. Returns true if the waiting statement will be
    /// refused in the next [`Session::on_client_bytes`]. Otherwise it needed an approval, and the caller must end the session.
    pub fn on_sync_failed(&mut self, cx: &mut StepContext<'_>) -> bool {
        let waiting = self.enforcer.admission.statement_awaiting_durability();
        let is_allowed =
            waiting.is_some_and(|(_, run)| run.decision.policy.verdict == Verdict::Allow);
        self.abandon_admission("the audit spool failed", cx);
        is_allowed
    }

    /// Reports that [`Effect::RefreshDatabase`] succeeded. Call [`Session::on_client_bytes`] afterwards.
    pub fn on_catalog_reloaded(&mut self) {
        self.freshness.stale.awaiting_reload = false;
        self.freshness.reload = CatalogReloadState::Done;
    }

    /// Delivers an update on the approval request of statement `number`. Call
    /// [`Session::on_client_bytes`] afterwards.
    pub fn on_approval(&mut self, number: u64, news: ApprovalUpdate, cx: &mut StepContext<'_>) {
        if let Some(notice) = self.enforcer.admission.on_approval(number, news) {
            cx.out.send_diagnostic(&notice, self.protocol.charset, b'N');
        }
    }

    /// Handles a cancel request from the client. Returns true if it must also be sent to the
    /// server. Call [`Session::on_client_bytes`] afterwards, because a wait for a connection may have
    /// ended.
    pub fn on_cancel(&mut self, cx: &mut StepContext<'_>) -> bool {
        if let Some(split) = &mut self.protocol.split_query {
            split.note_cancel();
        }
        if self.lease.cancel_wait_for_connection(&self.enforcer) {
            return false;
        }
        let Some(event) = self.enforcer.admission.on_cancel() else {
            // A cancel is for the oldest unanswered series. If it fails a statement there, the server skips the rest anyway.
            if !self.protocol.replies.pending.iter().any(closing::ends_query_or_series) {
                self.enforcer.admission.cancel_wait_for_record();
            }
            return self.protocol.replies.runs_client_statement();
        };
        self.admission_engine(ProtocolKind::Simple, None, cx).emit(event);
        self.freshness.is_acquiring_locks()
    }

    /// The server's connection ended.
    pub fn on_upstream_closed(&mut self, cx: &mut StepContext<'_>) {
        if self.end_reason.is_none() {
            let message = DiagnosticMessage::fatal(
                sqlstate::UPSTREAM_UNREACHABLE,
                "the database closed the connection",
                "connect again; if the problem persists, contact the database's owner",
            );
            cx.out.send_diagnostic(&message, self.protocol.charset, b'E');
        }
        self.end(SessionEnd::Silent(EndReason::UpstreamGone), cx);
    }

    /// The client's connection ended without a Terminate message.
    pub fn on_client_closed(&mut self, cx: &mut StepContext<'_>) {
        // The client is gone, so this error is never sent.
        self.lease.abort_wait(sqlstate::CONNECTION_FAILURE);
        self.end(SessionEnd::Silent(EndReason::ClientGone), cx);
    }

    /// Ends the session with an error that says why.
    pub fn end_with_error(
        &mut self,
        code: SqlState,
        message: &str,
        reason: EndReason,
        cx: &mut StepContext<'_>,
    ) {
        self.end(SessionEnd::error(code, message, reason), cx);
    }

    /// Ends the session with this error.
    pub fn end_with_diagnostic(
        &mut self,
        message: &DiagnosticMessage,
        reason: EndReason,
        cx: &mut StepContext<'_>,
    ) {
        self.end(SessionEnd::Error(Box::new(message.clone()), reason), cx);
    }

    /// Ends the session, unless it has ended already. This sends the client any final error, writes
    /// the audit records of unfinished statements, and asks the I/O task to close the connections.
    #[cold]
    pub(crate) fn end(&mut self, end: SessionEnd, cx: &mut StepContext<'_>) {
        if self.end_reason.is_some() {
            return;
        }

        // Tell the client why the session ends.
        let charset = self.protocol.charset;
        let reason = match end {
            SessionEnd::Silent(reason) => reason,
            SessionEnd::ProtocolViolation(message) => {
                cx.out.send_diagnostic(&message, charset, server_tag::ERROR);
                EndReason::Protocol
            }
            SessionEnd::Error(message, reason) => {
                let code = message.code;
                // If a change in flight may still commit, the error says that the outcome is
                // unknown.
                let unknown_outcome =
                    self.protocol.replies.unknown_outcome_error(&message, &self.enforcer.usage);
                let error = unknown_outcome.unwrap_or(*message);
                cx.out.send_diagnostic(&error, charset, server_tag::ERROR);

                // A message that is waiting for a pooled connection fails with the same code.
                self.lease.abort_wait(code);
                reason
            }
        };

        self.end_reason = Some(reason);

        // A statement may be in admission, that is, waiting for its approval or audit record.
        // Abandoning the admission records it, so its wait for a connection is cleared.
        self.lease.clear_wait_if_admitting(&self.enforcer);
        self.abandon_admission("the session ended", cx);

        // The server will roll back. A rolled-back write to a masked column can be a guess at its
        // value, so it is charged to the principal's budget of guesses.
        self.masking.guesses.charge_at_session_end(&self.gate, &self.protocol.replies, cx);

        // Statements that were already forwarded will never get their replies.
        self.protocol.record_in_flight_as_cancelled(reason, &self.gate, &mut self.enforcer, cx);
        cx.out.effects.push(Effect::End(reason));
    }
}

impl ReplyTracker {
    /// Returns true if the server is running a client statement. Otherwise a cancel would hit
    /// nothing, or one of the edge's probes.
    fn runs_client_statement(&self) -> bool {
        let front = self.pending.front();
        front
            .is_some_and(|front| !matches!(front, PendingReply::Own { .. } | PendingReply::OwnSync))
    }
}
