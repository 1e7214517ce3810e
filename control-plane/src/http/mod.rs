//! The control plane's HTTP listeners, one for the JSON API and SCIM, and one for the console.

pub(crate) mod api;
pub(crate) mod scim;

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::net::TcpListener;
use writ_node::http_listener::TlsFileError;

use crate::config::ControlPlaneConfig;
use crate::start_error::StartError;

pub use writ_node::http_listener::HttpConfig;
pub(crate) use writ_node::http_listener::HttpListener;

/// The maximum number of API and SCIM connections. A further connection evicts the oldest.
const API_CONNECTIONS_MAX: usize = 256;
/// The same limit for the console, where each browser keeps a few connections open.
const CONSOLE_CONNECTIONS_MAX: usize = 4_096;
/// The time from a connection's start, or its last response, to the next response.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// Opens the API's listener and the console's listener, if they are configured.
pub(crate) async fn bind_all(
    config: &ControlPlaneConfig,
) -> Result<(Option<HttpListener>, Option<HttpListener>), StartError> {
    let scim = OptionFuture::from(config.http.as_ref().map(|it| bind(it, API_CONNECTIONS_MAX)))
        .await
        .transpose()?;
    let console = config.console.as_ref().map(|it| bind(&it.http, CONSOLE_CONNECTIONS_MAX));
    Ok((scim, OptionFuture::from(console).await.transpose()?))
}

/// Opens the port and loads the certificate.
async fn bind(config: &HttpConfig, connections_max: usize) -> Result<HttpListener, StartError> {
    let socket = TcpListener::bind(config.listen).await;
    let socket = socket.map_err(|source| StartError::Listen { address: config.listen, source })?;
    HttpListener::new(socket, config, connections_max, IDLE_TIME_MAX)
        .map_err(|TlsFileError { path, source }| StartError::File { path, source })
}
