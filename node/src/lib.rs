//! The lifecycle that edges and lakes share.
//!
//! A node enrolls with a join token, renews its certificate, and follows its configuration. It
//! starts from the last known good configuration if the control plane is unreachable, and stops
//! serving when it is removed.

pub mod atomic_file;
mod backoff;
pub mod client_address;
pub mod cluster_token;
pub mod config_follower;
pub mod config_store;
pub mod directory;
pub mod endpoints;
pub mod files;
pub mod handshake_limit;
pub mod http_client;
pub mod http_listener;
pub mod idempotent_retry;
pub mod identity;
pub mod key_proof;
mod last_contact;
pub mod metrics_port;
pub mod peer;
pub mod platform;
pub mod preface_timeout;
mod removal;
pub mod secrets;
pub mod text_diff;
pub mod token;
pub mod unauthenticated;
pub mod usage;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use backoff::Backoff;
pub use config_follower::{
    CommandReplies, FollowPorts, FollowerHandle, NodeCommand, start_follower,
};
pub use directory::{ensure_private_directory, prepare_data_directory};
pub use files::{read as read_file, remove as remove_file, write as write_file};
pub use identity::{NodeIdentity, enroll_or_load, is_enrolled};
pub use last_contact::LastContact;
pub use removal::NodeRemoval;
pub use secrets::key_files::KeyFiles;
pub use secrets::random;
use writ_model::{EnvironmentName, Timestamp};
use writ_proto::v1;

/// A source of the current time. Only composition roots create one that reads the system clock.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Formats an error and its sources on one line, without repetitions.
#[must_use]
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}

/// Returns the secret of a join token or an invitation, without the cluster's address that may follow
/// it.
#[must_use]
pub fn token_secret(token: &str) -> &str {
    token.trim().split('.').next().unwrap_or_default()
}

/// A node's name and the settings for connecting to its control plane.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// An edge or a lake.
    pub kind: v1::NodeKind,
    /// The node's name. For an edge, this is its id.
    pub name: String,
    /// The environment an edge serves; `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// The host names and addresses that clients connect to, for the node's server certificate.
    pub host_names: Vec<String>,
    /// The control plane's `https://host:port`, or a comma-separated list with one URL per node.
    pub control_plane: String,
    /// The control plane's CA certificate, PEM.
    pub ca_file: PathBuf,
    /// The join token, needed only at the first start.
    pub join_token: Option<String>,
    /// The directory for the certificate, key and last known good configuration.
    pub data_dir: PathBuf,
    /// The access to the key files in that directory.
    pub key_files: KeyFiles,
}

impl NodeConfig {
    /// Reads a file that holds a key. Returns `None` if it does not exist.
    fn read_key_file(&self, path: &Path) -> Result<Option<Vec<u8>>, NodeError> {
        let contents = self.key_files.read_if_exists(path);
        contents.map_err(|source| NodeError::File { path: path.to_owned(), source })
    }

    fn write_key_file(&self, path: &Path, bytes: &[u8]) -> Result<(), NodeError> {
        let written = self.key_files.write(path, bytes);
        written.map_err(|source| NodeError::File { path: path.to_owned(), source })
    }
}

/// The reason that a node cannot start or follow its configuration.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The data directory holds state, but has no format file.
    #[error(
        "the data directory {path} has no {file} file, so a development build wrote it before Writ's first release, and this version cannot read it. Nothing was changed. {advice}",
        file = directory::FORMAT_FILE
    )]
    DevelopmentBuild {
        /// The data directory.
        path: PathBuf,
        /// The instructions for replacing it.
        advice: String,
    },
    /// `writ dev` was given the data directory of a single server.
    #[error(
        "{0} is the data directory of a Writ server, so `writ dev` cannot use it. Nothing was changed. Choose another directory with --data-dir"
    )]
    ServerDirectory(PathBuf),
    /// The data directory has a higher format than this version supports.
    #[error(
        "a newer version of Writ wrote the data directory {path} in format {found}, and this version reads only format {supported}. Nothing was changed. Run the newer version, or use another data directory",
        supported = directory::FORMAT_VERSION
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format.
        found: u32,
    },
    /// The data directory's format file does not hold a format number.
    #[error(
        "{0} is damaged, so the data directory's format is unknown. Nothing was changed. Check the disk, and restore the file from a copy"
    )]
    DamagedFormatFile(PathBuf),
    /// The node has neither a certificate nor a join token.
    #[error(
        "{0} is not enrolled; give it a join token from `writ join-token` (join_token in its configuration)"
    )]
    NotEnrolled(String),
    /// The control plane cannot be reached.
    #[error("the control plane at {url} cannot be reached: {reason}")]
    Unreachable {
        /// The control plane's address.
        url: String,
        /// The connection error.
        reason: String,
    },
    /// The control plane refused the request.
    #[error("the control plane refused: {0}")]
    Refused(String),
    /// The control plane reported that this node was removed.
    #[error("{0}")]
    Removed(NodeRemoval),
    /// A key or certificate could not be generated or parsed.
    #[error("certificate: {0}")]
    Certificate(String),
}
