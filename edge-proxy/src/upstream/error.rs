//! Errors from database connections, worded for operators. No message contains a secret.

use std::time::Duration;

use writ_model::server::SessionAttrs;

/// An error that the server has sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} (SQLSTATE {sqlstate})")]
pub struct ServerError {
    /// The five-character SQLSTATE.
    pub sqlstate: String,
    /// The primary message.
    pub message: String,
}

/// An error while connecting to a database.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The TCP connection failed.
    #[error(
        "{address} cannot be reached ({reason}); check the database's host and port, and that the server listens there"
    )]
    Unreachable {
        /// Host and port.
        address: String,
        /// The operating system's error.
        reason: String,
    },
    /// TLS could not be established as the database's `tls` setting requires.
    #[error("could not establish TLS with {address}: {reason}")]
    Tls {
        /// Host and port.
        address: String,
        /// The cause, and what to do about it.
        reason: String,
    },
    /// The server requests a password, but the source that the database's `credential` names has
    /// none.
    #[error(
        "the password for role {role} is missing: {location} {reason}; provide the password, or change the database's credential"
    )]
    CredentialMissing {
        /// The role to log in with.
        role: String,
        /// The file, variable or Vault secret.
        location: String,
        /// The problem with that source.
        reason: String,
    },
    /// The edge's configuration does not list the credential's source or the server.
    #[error("the edge may not use this credential for this server; {0}")]
    NotAllowed(String),
    /// The server rejected the role, or the edge does not trust the server with the password.
    #[error("could not log in to {address} as role {role}: {reason}")]
    AuthenticationRefused {
        /// Host and port.
        address: String,
        /// The role to log in with.
        role: String,
        /// The cause, and what to do about it.
        reason: String,
        /// True if the server rejected the credential (SQLSTATE class 28).
        is_rejected: bool,
    },
    /// The server refused for another reason, such as an unknown database or too many connections.
    #[error("the server refused the connection: {0}")]
    Server(ServerError),
    /// The peer violated the engine's protocol. The text has the cause, and what to check.
    #[error("the login did not complete: {0}")]
    Protocol(String),
    /// The server is reachable, but does not match the database's `target_session_attrs`.
    #[error("{address} is not {wanted}, so it was skipped")]
    Unsuitable {
        /// Host and port.
        address: String,
        /// The database's `target_session_attrs`.
        wanted: SessionAttrs,
    },
    /// None of the database's servers can be used.
    #[error("no suitable server: {0}")]
    NoServer(String),
    /// Connecting and logging in timed out.
    #[error(
        "{address} did not finish the login within {wait:?}; check the network and the server's load"
    )]
    Timeout {
        /// Host and port.
        address: String,
        /// The timeout.
        wait: Duration,
    },
}

impl ConnectError {
    /// Returns true if a different password or certificate might succeed.
    pub(crate) fn is_credential_rejection(&self) -> bool {
        matches!(self, Self::AuthenticationRefused { is_rejected: true, .. })
    }
}
