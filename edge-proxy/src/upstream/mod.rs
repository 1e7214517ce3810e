//! The parts of a connection to a database that all engines share: credentials, TCP, TLS and buffering.
//!
//! Clients never see the credentials used here, and no error or `Debug` output contains them.

pub mod buffering;
mod chosen_servers;
mod connection_counts;
mod credential;
mod error;
mod p521;
mod server_certificate;
pub(crate) mod stream;
pub(crate) mod tls;

use std::time::Duration;

pub use connection_counts::ConnectionCounters;
pub(crate) use connection_counts::session_counter_key;
#[cfg(test)]
pub(crate) use credential::UNRESTRICTED_SOURCES;
pub use credential::vault::{VaultAddressError, VaultClient, VaultConfig};
pub use credential::{
    ConnectTarget, CredentialAllowList, CredentialSources, CredentialsConfig, HostPatternError,
    PasswordSource,
};
pub(crate) use credential::{UsedCredentials, read_password};
pub use error::{ConnectError, ServerError};
pub use stream::UpstreamStream;
pub(crate) use tls::channel_binding_hash;
use writ_model::config::Database;

/// The connect timeout per server if a database has several, so that the next one is tried soon.
pub(crate) const MULTI_HOST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// One row: `None` is NULL.
pub type ResultRow = Vec<Option<Vec<u8>>>;

/// Limits on connecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectLimits {
    /// The timeout for connecting and logging in together.
    pub connect: Duration,
}

impl Default for ConnectLimits {
    fn default() -> Self {
        Self { connect: Duration::from_secs(10) }
    }
}

/// Runs `work`, and fails if it takes longer than `wait`.
pub(crate) async fn with_connect_timeout<T>(
    database: &Database,
    wait: Duration,
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    match tokio::time::timeout(wait, work).await {
        Ok(done) => done,
        Err(_) => Err(ConnectError::Timeout { address: format_host_port(database), wait }),
    }
}

pub(crate) fn format_host_port(database: &Database) -> String {
    format!("{}:{}", database.host, database.port)
}
