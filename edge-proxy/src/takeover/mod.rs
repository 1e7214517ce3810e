//! Zero-downtime restarts: a new edge process takes over from a running one without clients
//! noticing.
//!
//! The new process starts next to the old one, receives its listening sockets, and reports when it
//! is ready. Only then does the old process stop accepting connections and drain. Connections that
//! wait in the accept queues are accepted by one of the two, so none is refused.
//!
//! The processes communicate over a Unix socket in the edge's data directory:
//!
//! | new process | old process |
//! |---|---|
//! | `take_over`: its protocol versions and edge ID | `accepted`: its state, with the sockets; or `refused` |
//! | starts up; `ready` once it has caught up | stops accepting connections; `handed_over` |
//! | serves; `cancel` for a session of the old process | drains; `cancelled` |
//!
//! Before `handed_over`, closing the connection has no effect on the old process. [`PROTOCOL_VERSIONS`] lists the
//! supported protocol versions. Unknown fields are ignored, so adding a field needs no new version.

pub mod cancel_router;
pub mod control_socket;
pub mod predecessor;
pub mod retire;
pub mod successor;
#[cfg(test)]
mod tests;
pub mod wire;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The protocol versions that this process supports.
pub const PROTOCOL_VERSIONS: RangeInclusive<u32> = 1..=1;
/// The timeout for a reply that requires no work.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time for the new process to become ready. After that it gives up, and the old
/// process keeps serving.
pub const READINESS_TIMEOUT: Duration = Duration::from_secs(90);

/// A message from the new process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "message", rename_all = "snake_case")]
pub enum SuccessorMessage {
    /// A request to take over.
    TakeOver {
        /// The oldest protocol version that the new process supports.
        oldest: u32,
        /// The newest protocol version that it supports.
        newest: u32,
        /// The edge's ID.
        edge: String,
        /// The software version, for logging.
        software: String,
    },
    /// The new process is ready and waits for the handover.
    Ready,
    /// A cancel request for a session that the new process does not have.
    Cancel {
        /// The request ID, which the reply repeats.
        number: u64,
        /// The session's process ID.
        process_id: i32,
        /// The session's cancel key.
        key: Vec<u8>,
    },
}

/// A message from the old process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "message", rename_all = "snake_case")]
pub enum PredecessorMessage {
    /// Accepts the takeover. The message carries file descriptors: the listeners in the order
    /// listed, then the serving lock.
    Accepted {
        /// The negotiated protocol version.
        version: u32,
        /// The listening sockets.
        listeners: Vec<ListenerDescription>,
        /// The state that the new process must catch up with.
        readiness: EdgeReadiness,
    },
    /// Refuses the takeover.
    Refused {
        /// The reason, and what to do about it.
        reason: String,
    },
    /// The old process no longer accepts connections. The handover is complete.
    HandedOver,
    /// The reply to a cancel request.
    Cancelled {
        /// The request ID.
        number: u64,
        /// The outcome.
        outcome: cancel_router::CancelRequestOutcome,
    },
}

/// The purpose of a listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListenerRole {
    /// The clients of the main port.
    Clients,
    /// Metrics and health.
    Metrics,
    /// MCP clients.
    Mcp,
    /// The clients of a database that has a port of its own.
    DatabaseClients,
}

/// A listening socket of the old process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerDescription {
    /// The socket's purpose.
    pub role: ListenerRole,
    /// The address that it was configured with.
    pub configured: SocketAddr,
}

/// The readiness of an edge process. A new process must catch up with the old one before it takes
/// over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeReadiness {
    /// The epoch of the current configuration (E5), or 0 if there is none.
    pub epoch: u64,
    /// The time of the last contact with the control plane, in microseconds since the Unix epoch.
    pub last_heard_micros: i64,
    /// Databases that are configured and cannot be served now.
    pub unready: Vec<String>,
}

impl EdgeReadiness {
    /// Describes why this process cannot take over from `old` yet. Returns `None` if it has caught
    /// up.
    #[must_use]
    pub fn why_not_ready_to_take_over(&self, old: &Self) -> Option<String> {
        if self.epoch < old.epoch {
            let new = self.epoch;
            let old = old.epoch;
            return Some(format!(
                "it has configuration epoch {new}, but the running edge has {old}"
            ));
        }
        if self.last_heard_micros < old.last_heard_micros {
            return Some("it has not heard from the control plane yet".to_owned());
        }
        let worse = self.unready.iter().find(|name| !old.unready.contains(name));
        worse.map(|name| format!("it has not read the catalog of {name} yet"))
    }
}

/// The reason why a takeover failed. The running edge keeps serving in every case.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    /// The control socket cannot be used.
    #[error(
        "could not use the running edge's socket {path}: {source}; check that both processes run as the same user"
    )]
    Socket {
        /// The socket's path.
        path: std::path::PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The peer runs as a different OS user.
    #[error(
        "the process on the edge's socket runs as user {peer_uid}, not user {own_uid}; start the edge as the same user"
    )]
    Stranger {
        /// The peer's user ID.
        peer_uid: u32,
        /// This process's user ID.
        own_uid: u32,
    },
    /// The peer violated the protocol.
    #[error(
        "unexpected message from the running edge: {0}; stop it and start this one without --take-over"
    )]
    Protocol(String),
    /// The running edge refused the takeover.
    #[error("the running edge refused: {0}")]
    Refused(String),
    /// The peer did not reply, or closed the connection.
    #[error(
        "the running edge did not answer ({0}); check its log, or stop it and start this one without --take-over"
    )]
    Silent(String),
    /// This process did not catch up with the running one in time.
    #[error("this process was not ready in time: {0}; the running edge keeps serving")]
    NotReady(String),
}
