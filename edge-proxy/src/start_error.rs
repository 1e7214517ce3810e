//! Errors that prevent an edge from starting.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use writ_node::NodeError;

use crate::mask_key::MaskKeyError;
use crate::spool::SpoolError;
use crate::takeover::{TakeOverError, control_socket};

/// An error that prevents an edge from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Binding a listener failed.
    #[error(
        "cannot listen on {address}: {source}; check whether another process uses it, or choose another port in `listen`, `mysql_listen`, `metrics_listen` or `mcp_listen`"
    )]
    Listen {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Another process is serving from this data directory.
    #[error(
        "another edge process is using the data directory {0}; stop it, replace it with --take-over, or use a different data directory"
    )]
    Busy(PathBuf),
    /// The takeover from the running process failed.
    #[error("take-over: {0}")]
    TakeOver(#[from] TakeOverError),
    /// Creating the control socket for a later takeover failed.
    #[error(
        "could not create the takeover socket in {path}: {source}; check that the current user owns the directory"
    )]
    Control {
        /// The socket's path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The data directory was refused, or the edge has no certificate and cannot get one.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The spool cannot be opened.
    #[error("the audit spool cannot be opened: {0}")]
    Spool(#[from] SpoolError),
    /// The mask key cannot be loaded.
    #[error(transparent)]
    MaskKey(#[from] MaskKeyError),
    /// The session worker threads cannot be started.
    #[error("could not start the session worker threads: {0}; raise the thread limit")]
    Threads(std::io::Error),
    /// The trace export settings are unusable.
    #[error("traces: {0}")]
    Traces(String),
    /// The Vault configuration is invalid.
    #[error("{0}")]
    Vault(String),
    /// The certificate of the MCP listener cannot be loaded.
    #[error("MCP: {0}")]
    McpTls(#[from] writ_node::http_listener::TlsFileError),
    /// The certificate cannot be used.
    #[error("TLS: {0}")]
    Tls(String),
}

pub(crate) fn listen_error(address: SocketAddr, source: std::io::Error) -> StartError {
    StartError::Listen { address, source }
}

pub(crate) fn control_socket_error(data_dir: &Path, source: std::io::Error) -> StartError {
    StartError::Control { path: control_socket::socket_path(data_dir), source }
}
