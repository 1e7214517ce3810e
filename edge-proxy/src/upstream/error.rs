//! Errors from database connections, worded for operators. No message contains a secret.

use std::io;
use std::time::Duration;

use writ_model::server::SessionAttrs;

use super::frames::{FrameIoError, split_cstr};

/// The contents of an ErrorResponse from the server.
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
    /// The peer violated the PostgreSQL protocol.
    #[error(
        "the login did not complete: {0}; check that the database's host and port are those of PostgreSQL 14 or later"
    )]
    Protocol(String),
    /// The peer violated the MySQL protocol.
    #[error(
        "the login did not complete: {0}; check that the database's host and port are those of MySQL or MariaDB"
    )]
    MysqlProtocol(String),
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
    /// Returns true if the database's other servers would fail in the same way.
    pub(crate) fn affects_all_servers(&self) -> bool {
        match self {
            Self::CredentialMissing { .. }
            | Self::NotAllowed(_)
            | Self::AuthenticationRefused { .. } => true,
            // The server is starting or stopping (57P), or out of resources (53).
            Self::Server(error) => {
                !error.sqlstate.starts_with("57P") && !error.sqlstate.starts_with("53")
            }
            Self::Unreachable { .. }
            | Self::Tls { .. }
            | Self::Protocol(_)
            | Self::MysqlProtocol(_)
            | Self::Unsuitable { .. }
            | Self::NoServer(_)
            | Self::Timeout { .. } => false,
        }
    }
}

impl ConnectError {
    /// Returns true if a pooler refused a startup parameter that PostgreSQL itself accepts.
    pub(crate) fn is_from_pooler(&self) -> bool {
        ["unsupported startup parameter", "RDS Proxy currently"]
            .iter()
            .any(|it| self.to_string().contains(it))
    }

    /// Returns true if a different password or certificate might succeed.
    pub(super) fn is_credential_rejection(&self) -> bool {
        matches!(self, Self::AuthenticationRefused { is_rejected: true, .. })
    }
}

impl From<FrameIoError> for ConnectError {
    fn from(error: FrameIoError) -> Self {
        Self::Protocol(error.to_string())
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
pub(super) mod tests {
    use writ_model::config::{ConnectionPooling, CredentialRef, Database, UpstreamTls};

    use super::*;

    pub(in crate::upstream) fn test_database() -> Database {
        Database {
            engine: writ_model::config::DatabaseEngine::Postgresql,
            name: "shop".parse().expect("a name"),
            environment: "test".parse().expect("a name"),
            owner: "tests".to_owned(),
            tags: std::collections::BTreeMap::new(),
            host: "localhost".to_owned(),
            port: 5432,
            dbname: "shop".to_owned(),
            username: "app".to_owned(),
            credential: CredentialRef::None,
            tls: UpstreamTls::Disable,
            pooling: ConnectionPooling::Session,
            session_attrs: writ_model::server::SessionAttrs::Any,
            label: writ_model::label::LabelMode::None,
            client_certificate: None,
            roles: Vec::new(),
            restricted: None,
            writer: None,
        }
    }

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
