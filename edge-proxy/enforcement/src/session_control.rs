//! The ways in which operators and clients see and stop a running session.

use writ_model::{ApprovalId, Secret, Timestamp};

/// The current state of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionState {
    /// Idle, outside a transaction.
    Idle,
    /// Idle in a transaction.
    InTransaction,
    /// Idle in a failed transaction.
    FailedTransaction,
    /// A statement is running.
    Running {
        /// The time at which the statement was forwarded.
        forwarded_at: Timestamp,
    },
    /// A statement waits for an approval.
    Held {
        /// The id of the request, or `None` while it is being created.
        request: Option<ApprovalId>,
    },
    /// A statement is waiting for its audit record to become durable (E6).
    Recording,
    /// The session is waiting for a pooled connection.
    WaitingForConnection,
}

/// A snapshot of a session's activity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivitySnapshot {
    /// The session's state.
    pub state: SessionState,
    /// The number of statements decided in the session.
    pub statement_count: u64,
    /// The start of the running or waiting SQL, as recorded and without bind values. Empty if there
    /// is no such statement or its SQL is redacted.
    pub text: String,
}

/// The smallest process id that the edge hands out. Linux gives no process an id this large.
pub const FIRST_PROCESS_ID: i32 = 1 << 22;

/// A request to cancel or terminate a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopRequest {
    /// The process id that the session's client was given.
    pub process_id: i32,
    /// True to terminate the session, and false to cancel only its statement.
    pub terminates: bool,
}

/// A request to cancel a session's statement. The key alone authorizes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelRequest {
    /// The session's process id, which the client got at login.
    pub process_id: i32,
    /// The session's cancel key.
    pub key: Secret<Vec<u8>>,
}

/// A predicate that is true if a process id on this edge belongs to a session that the connected
/// principal may stop.
pub type OwnSessionPredicate = Box<dyn Fn(i32) -> bool + Send + Sync>;
