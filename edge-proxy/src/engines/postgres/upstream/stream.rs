//! Opens the byte stream to a PostgreSQL server, with or without TLS.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use writ_model::config::UpstreamTls;

use crate::upstream::stream::connect_tcp;
use crate::upstream::{
    ConnectError, ConnectTarget, UpstreamStream, UsedCredentials, format_host_port, tls,
};

/// An SSLRequest: its length, and the request code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Connects according to the database's `tls` setting. Records the client certificate, if any, in
/// `used`.
pub(super) async fn open(
    target: ConnectTarget<'_>,
    used: Option<&mut UsedCredentials>,
) -> Result<UpstreamStream, ConnectError> {
    let database = target.database;
    let tcp = connect_tcp(database).await?;
    match database.tls {
        UpstreamTls::Disable => Ok(UpstreamStream::Plain(tcp)),
        UpstreamTls::Require | UpstreamTls::VerifyCa | UpstreamTls::VerifyFull => {
            Ok(UpstreamStream::Tls(Box::new(negotiate_tls(target, tcp, used).await?)))
        }
    }
}

/// Sends an SSLRequest on a new connection and performs the TLS handshake.
async fn negotiate_tls(
    target: ConnectTarget<'_>,
    mut tcp: TcpStream,
    used: Option<&mut UsedCredentials>,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let database = target.database;
    let failed = |reason: String| ConnectError::Tls { address: format_host_port(database), reason };
    tcp.write_all(&SSL_REQUEST).await.map_err(|e| failed(e.to_string()))?;
    // Read exactly one byte. Data that an attacker injects after it must go to the handshake, not
    // to the session.
    let answer = tcp.read_u8().await.map_err(|e| failed(e.to_string()))?;
    if answer != b'S' {
        return Err(failed("the server does not support TLS; set `ssl = on` on the server, or set the database's tls to disable if the network is private".to_owned()));
    }
    tls::handshake(target, tcp, used).await
}
