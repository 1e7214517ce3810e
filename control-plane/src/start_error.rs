//! Errors that prevent a control-plane node from starting.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use writ_model::ids::IdError;
use writ_node::NodeError;
use writ_node::token::TokenError;

use crate::leader::SubmitError;
use crate::pki::ca::CaError;
use crate::pki::key_files::KeysError;
use crate::raft::{OpenError, StoreError};

/// An error that prevents the control plane from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The port is in use, or the address does not belong to this machine.
    #[error(
        "cannot listen on {address}: {source}; stop what uses the port, or set another `listen`"
    )]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// A file or directory could not be accessed.
    #[error("{path}: {source}")]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The data directory has another format, or could not be created.
    #[error(transparent)]
    DataDirectory(#[from] NodeError),
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A key file could not be read or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A certificate could not be issued.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The administrator's token could not be signed.
    #[error("the administrator's token cannot be signed: {0}")]
    Token(#[from] TokenError),
    /// A name in the initial state is invalid.
    #[error(transparent)]
    Name(#[from] IdError),
    /// The replicated log could not be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The initial state could not be created.
    #[error("could not create the initial state: {0}")]
    Bootstrap(#[from] SubmitError),
    /// The keys on disk do not match the keys recorded in the log.
    #[error("the keys under {0} do not match the event log; restore both from the same backup")]
    ForeignKeys(PathBuf),
    /// A route of the JSON API does not match the protobuf descriptors.
    #[error("the API route {0} is invalid; this is a bug in Writ")]
    Route(&'static str),
    /// An enrollment rule is invalid.
    #[error("invalid enrollment rule: {0}")]
    Enrollment(String),
    /// A restore was interrupted, so data may be missing.
    #[error("a restore into {0} did not finish; run `writ cluster restore` again before starting")]
    Unrestored(PathBuf),
}
