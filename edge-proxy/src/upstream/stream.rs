//! The byte stream to a server, and its TCP connection.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use writ_model::config::Database;

use super::error::ConnectError;
use super::format_host_port;
use crate::stream::MaybeTls;

/// The idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(30);

/// A connection to a server.
pub type UpstreamStream = MaybeTls<TlsStream<TcpStream>>;

pub(crate) async fn connect_tcp(database: &Database) -> Result<TcpStream, ConnectError> {
    let unreachable = |error: io::Error| ConnectError::Unreachable {
        address: format_host_port(database),
        reason: error.to_string(),
    };
    let tcp = TcpStream::connect((database.host.as_str(), database.port)).await;
    let tcp = tcp.map_err(unreachable)?;
    tcp.set_nodelay(true).map_err(unreachable)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE_TIME);
    SockRef::from(&tcp).set_tcp_keepalive(&keepalive).map_err(unreachable)?;
    Ok(tcp)
}
