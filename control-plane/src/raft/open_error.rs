//! Errors that prevent the replicated log from opening.

use std::io;
use std::path::PathBuf;

use crate::pki::key_files::KeysError;

/// An error that prevents the replicated log from opening.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The node's identity could not be read or stored.
    #[error("{0}: {1}")]
    Identity(PathBuf, io::Error),
    /// The identity file could not be written.
    #[error(transparent)]
    IdentityFile(#[from] KeysError),
    /// The event log could not be replayed.
    #[error("could not replay the event log: {0}; restore it from a backup")]
    Replay(io::Error),
    /// The log was written by a newer version. It is intact and was not modified.
    #[error("this version of Writ is too old for its data: {0}")]
    TooOld(io::Error),
    /// Raft failed to start.
    #[error("could not start the replicated log: {0}")]
    Raft(String),
    /// The node's log is missing, and its Raft votes were lost with it.
    #[error(
        "the log in {0} is missing, and this node's Raft votes were lost with it; move the directory away, then restore a backup or join the control plane as a new node with `writ cluster join`"
    )]
    Forgetful(PathBuf),
}
