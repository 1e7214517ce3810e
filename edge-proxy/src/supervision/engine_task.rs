//! The interface through which the event loop drives a session of any engine.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use writ_audit::SessionProfile;
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    ActivitySnapshot, ApprovalSubmission, ApprovalUpdate, DiagnosticMessage, EndReason,
};
use writ_model::{Catalog, DurationMs, Timestamp};

use super::SessionSupervisor;
use crate::database::registry::served::ServedDatabase;
use crate::open_sessions::registry::EffectReply;
use crate::telemetry::SessionWaits;

/// The memory in a session's buffers.
pub(crate) struct BufferSizes {
    pub(crate) from_server_bytes: usize,
    pub(crate) other_bytes: usize,
}

/// An engine's session core with its sockets. The event loop decides when each method is called.
/// No method has a default (C9).
pub(crate) trait EngineTask: Send + 'static {
    /// Returns the part of the task that is the same for every engine.
    fn supervisor(&mut self) -> &mut SessionSupervisor;
    /// Returns the session's database.
    fn database(&self) -> Arc<dyn ServedDatabase>;
    /// Returns the session's identity and origin.
    fn profile(&self) -> &SessionProfile;
    /// Returns the catalog under which statements are decided.
    fn catalog(&mut self) -> &Catalog;
    /// Returns the number of statements decided.
    fn statement_count(&self) -> u64;
    /// Returns the session's state, with at most `text_bytes_max` of its statement.
    fn activity(&self, text_bytes_max: usize) -> ActivitySnapshot;
    /// Returns the reasons that the session is waiting, for tracing.
    fn waits(&self) -> SessionWaits;
    /// Returns true if nothing is running and no transaction is open.
    fn is_idle(&self) -> bool;
    /// Returns true if a statement is held for approval.
    fn is_held(&self) -> bool;
    /// Returns true if the approved statement with this number has not finished.
    fn is_running_approved(&self, number: u64) -> bool;
    /// See [`writ_enforcement::Enforcer::is_doing_long_work`].
    fn is_doing_long_work(&self) -> bool;
    /// Returns the sequence number of the record that must be durable before the session continues (E6).
    fn awaited_record_seq(&self) -> Option<u64>;
    /// Returns the size of the client's input that the next step may have to analyze.
    fn undecided_bytes(&self) -> usize;
    /// Returns the memory that counts against the edge's buffer budget.
    fn buffer_sizes(&mut self) -> BufferSizes;

    /// Applies the principal's statement rate limit.
    fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>);
    /// Sets the size limit of the client's messages.
    fn set_message_size_limit(&mut self, bytes: usize);

    /// Polls the work that the session waits for, such as a new connection, and handles its result.
    fn poll_work(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    /// Writes to both peers and reads from them. It is ready if the core may be able to continue.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    /// Feeds buffered input to the core and executes its effects. Returns true if the session was active.
    fn process_input(&mut self, now: Timestamp) -> bool;
    /// Executes the remaining effects. Returns the number of values in which screening has hidden something.
    fn finish_step(&mut self) -> u64;
    /// Sends the remaining output to the client, and closes both connections.
    fn flush_and_close(&mut self) -> impl Future<Output = ()> + Send;

    /// Reports that the journal is durable up to `seq`.
    fn on_durable(&mut self, seq: u64);
    /// Reports that the journal has failed. Returns true if the waiting statement gets an ordinary error.
    fn on_sync_failed(&mut self) -> bool;
    /// Cancels the current statement at the client's request. The requester waits until `done` is dropped.
    fn on_cancel(&mut self, done: oneshot::Sender<()>);
    /// Cancels the running statement, because it has reached its time limit.
    fn on_statement_timeout(&mut self);
    /// Delivers an update on the approval request of statement `number`.
    fn on_approval(&mut self, number: u64, update: ApprovalUpdate);
    /// Delivers the result of one of the core's effects.
    fn on_reply(&mut self, reply: EffectReply);
    /// Returns a future for the number of rows that the statement of a new request will change.
    fn estimate_rows(&mut self, request: &ApprovalSubmission) -> BoxFuture<'static, Option<f64>>;

    /// Returns the time that short writes in flight get before [`Self::find_lost_access`] (E10).
    fn write_grace_period(&self) -> Option<DurationMs>;
    /// Returns the reason if a running statement may no longer run as it was forwarded.
    fn find_lost_access(&mut self) -> Option<String>;
    /// Cancels the running statement of a session that is closing. Returns true if the session waits for the outcome,
    /// and then ends by itself.
    fn stop_statement(&mut self, error: DiagnosticMessage, reason: EndReason) -> bool;
    /// Ends the session on the server, where code can ignore a cancel request.
    fn terminate_on_server(&mut self);
    /// Ends the session now with this error, unless it has already ended.
    fn end(&mut self, error: &DiagnosticMessage, reason: EndReason);
}
