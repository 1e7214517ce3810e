//! The reasons for which a session ends.

/// The reason that a session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// The client closed the session.
    Terminated,
    /// The client disconnected without closing the session.
    ClientGone,
    /// The database's connection ended.
    UpstreamGone,
    /// The client or the server violated the protocol.
    Protocol,
    /// The principal was disabled, the database was removed, or the running statement's approval
    /// was revoked.
    Revoked,
    /// An operator terminated the session.
    Killed,
    /// The session reached its `@idle_timeout`.
    IdleTimeout,
    /// The session reached its `@max_session`.
    MaxSession,
    /// The session reached its `@idle_transaction_timeout`.
    IdleTransactionTimeout,
    /// A statement reached its `@statement_timeout`, and a cancel request did not stop it.
    StatementTimeout,
    /// The edge is draining or shutting down.
    Drained,
    /// The session's name resolution state could not be read, or its audit record could not be
    /// written.
    Unavailable,
}

impl EndReason {
    /// The name in the record.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Terminated => "terminated",
            Self::ClientGone => "client_gone",
            Self::UpstreamGone => "upstream_gone",
            Self::Protocol => "protocol",
            Self::Revoked => "revoked",
            Self::Killed => "killed",
            Self::IdleTimeout => "idle_timeout",
            Self::MaxSession => "max_session",
            Self::IdleTransactionTimeout => "idle_transaction_timeout",
            Self::StatementTimeout => "statement_timeout",
            Self::Drained => "drained",
            Self::Unavailable => "unavailable",
        }
    }
}
