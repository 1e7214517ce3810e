//! Errors from PostgreSQL servers, worded for operators. No message contains a secret.

use std::fmt::Display;
use std::io;

use super::frames::{FrameIoError, split_cstr};
use crate::upstream::{ConnectError, ServerError};

/// Returns the error for a peer that violated the protocol during a login.
pub(super) fn protocol_error(reason: impl Display) -> ConnectError {
    ConnectError::Protocol(format!(
        "{reason}; check that the database's host and port are those of PostgreSQL 14 or later"
    ))
}

/// Returns true if the database's other servers would fail in the same way.
pub(crate) fn affects_all_servers(error: &ConnectError) -> bool {
    match error {
        ConnectError::CredentialMissing { .. }
        | ConnectError::NotAllowed(_)
        | ConnectError::AuthenticationRefused { .. } => true,
        // The server is starting or stopping (57P), or out of resources (53).
        ConnectError::Server(error) => {
            !error.sqlstate.starts_with("57P") && !error.sqlstate.starts_with("53")
        }
        ConnectError::Unreachable { .. }
        | ConnectError::Tls { .. }
        | ConnectError::Protocol(_)
        | ConnectError::Unsuitable { .. }
        | ConnectError::NoServer(_)
        | ConnectError::Timeout { .. } => false,
    }
}

/// Returns true if a pooler refused a startup parameter that PostgreSQL itself accepts.
pub(crate) fn is_from_pooler(error: &ConnectError) -> bool {
    ["unsupported startup parameter", "RDS Proxy currently"]
        .iter()
        .any(|it| error.to_string().contains(it))
}

impl From<FrameIoError> for ConnectError {
    fn from(error: FrameIoError) -> Self {
        protocol_error(error)
    }
}

/// An error from one of the edge's own queries.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The server returned an error. The connection normally stays usable.
    #[error("{0}")]
    Server(ServerError),
    /// The result exceeds the size limit. The connection stays usable.
    #[error("the result has more than {0} bytes")]
    TooLarge(usize),
    /// The query or its parameters cannot be sent. The connection stays usable.
    #[error("the query cannot be sent: {0}")]
    Unsendable(&'static str),
    /// The connection is lost.
    #[error("the connection is lost: {0}")]
    Io(io::Error),
    /// The server violated the protocol. The connection must not be reused.
    #[error("protocol violation by the server: {0}")]
    Protocol(String),
}

impl QueryError {
    /// Returns true if the connection can be reused.
    #[must_use]
    pub fn connection_is_usable(&self) -> bool {
        match self {
            // Class 57P means that the server is shutting down, and 25P03 that it terminated an
            // idle session.
            Self::Server(error) => {
                !error.sqlstate.starts_with("57P") && !error.sqlstate.starts_with("25P03")
            }
            Self::TooLarge(_) | Self::Unsendable(_) => true,
            Self::Io(_) | Self::Protocol(_) => false,
        }
    }
}

impl From<FrameIoError> for QueryError {
    fn from(error: FrameIoError) -> Self {
        match error {
            FrameIoError::Io(error) => Self::Io(error),
            FrameIoError::Closed => Self::Io(io::ErrorKind::UnexpectedEof.into()),
            FrameIoError::Length(_) => Self::Protocol(error.to_string()),
        }
    }
}

/// Parses an ErrorResponse. Missing fields get default values, so this never fails.
pub(super) fn parse_server_error(body: &[u8]) -> ServerError {
    let mut error = ServerError { sqlstate: "XX000".to_owned(), message: "no message".to_owned() };
    let mut rest = body;
    while let Some((field, after)) = rest.split_first() {
        let Some((value, after)) = split_cstr(after) else { break };
        match field {
            b'C' => error.sqlstate = value,
            b'M' => error.message = value,
            _ => {}
        }
        rest = after;
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_are_read_by_field() {
        let error = parse_server_error(b"SFATAL\0VFATAL\0C3D000\0Mno such database\0\0");
        assert_eq!(error.to_string(), "no such database (SQLSTATE 3D000)");
        assert_eq!(parse_server_error(b"Mcut").sqlstate, "XX000");
    }

    #[test]
    fn admin_shutdown_error_makes_the_connection_unusable() {
        let error = |sqlstate: &str| {
            let message = String::new();
            QueryError::Server(ServerError { sqlstate: sqlstate.to_owned(), message })
        };
        assert!(error("42P01").connection_is_usable());
        assert!(!error("57P01").connection_is_usable());
    }
}
