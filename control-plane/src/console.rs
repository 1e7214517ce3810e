//! The seam through which the console is mounted on its listener. The console is a separate crate,
//! which the `writ` binary passes in.

use std::path::PathBuf;
use std::sync::Arc;

use writ_node::http_listener::HttpConfig;

/// The settings of the console.
#[derive(Debug, Clone)]
pub struct ConsoleConfig {
    /// The console's listener.
    pub http: HttpConfig,
    /// The URL at which browsers reach the console, without a path.
    pub url: String,
}

/// The parts of a control plane node that the console needs. None of them grants any access.
pub struct ConsoleBackend {
    /// The URL at which browsers reach the console, without a path.
    pub url: String,
    /// The URL of this node's gRPC port.
    pub control_plane_url: String,
    /// This node's `AdminService`, which forwards calls to the leader.
    pub admin_service: tonic::service::Routes,
    /// Returns the proof with which the console identifies itself in sign-in calls.
    pub proof: Arc<dyn Fn() -> String + Send + Sync>,
    /// The file with the trusted CA certificates. It changes in a key rotation.
    pub ca_file: PathBuf,
}

/// Builds the console's routes.
pub type ConsoleFactory = Arc<dyn Fn(ConsoleBackend) -> axum::Router + Send + Sync>;
