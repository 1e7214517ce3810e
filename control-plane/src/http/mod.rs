//! The control plane's HTTP listeners, for SCIM and for the console.

pub(crate) mod console;
pub(crate) mod scim;

use std::time::Duration;

use tokio::net::TcpListener;
pub use writ_node::http_listener::HttpConfig;
pub(crate) use writ_node::http_listener::HttpListener;
use writ_node::http_listener::TlsFileError;

use crate::app::StartError;

/// The maximum number of SCIM connections. A further connection evicts the oldest.
pub(crate) const SCIM_CONNECTIONS_MAX: usize = 256;
/// The same limit for the console, where each browser keeps a few connections open.
pub(crate) const CONSOLE_CONNECTIONS_MAX: usize = 4_096;
/// The time from a connection's start, or its last response, to the next response.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Opens the port and loads the certificate.
pub(crate) async fn bind(
    config: &HttpConfig,
    connections_max: usize,
) -> Result<HttpListener, StartError> {
    let socket = TcpListener::bind(config.listen).await;
    let socket = socket.map_err(|source| StartError::Listen { address: config.listen, source })?;
    HttpListener::new(socket, config, connections_max, IDLE_MAX)
        .map_err(|TlsFileError { path, source }| StartError::File { path, source })
}
