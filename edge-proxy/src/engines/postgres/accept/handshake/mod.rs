//! The I/O of the startup handshake, including TLS negotiation. `writ_edge_postgres::wire::startup` makes the
//! decisions.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use writ_edge_postgres::wire::startup::{
    ENCRYPTION_DECLINED, StartupAction, StartupMessage, StartupNegotiation, TLS_ACCEPTED,
    is_direct_tls, is_postgres_alpn,
};
use writ_edge_postgres::wire::write::DiagnosticFrame;
use writ_enforcement::{CancelRequest, DiagnosticMessage};

use crate::accept::closing::close_after_last_message;
use crate::stream::ClientStream;

#[cfg(test)]
mod tests;

/// The result of the startup handshake.
pub enum HandshakeOutcome {
    /// The client requests a session, and the protocol version is negotiated.
    Session(ClientStream, StartupMessage),
    /// The client sent a cancel request. Close the connection with `close_gracefully` once the request is
    /// delivered.
    Cancel(ClientStream, CancelRequest),
    /// The peer is not a PostgreSQL client, was refused, or disconnected. Holds the reason.
    Nothing(String),
}

/// Runs the handshake up to the StartupMessage. The caller must apply a timeout.
pub async fn run_handshake(tcp: TcpStream, tls: &TlsAcceptor) -> io::Result<HandshakeOutcome> {
    let mut peeked = [0];
    if tcp.peek(&mut peeked).await? == 0 {
        return Ok(HandshakeOutcome::Nothing("closed before sending any data".into()));
    }

    // A client may start TLS without an SSLRequest, but it must then select PostgreSQL by ALPN.
    let [first_byte] = peeked;
    let direct_tls = is_direct_tls(first_byte);
    let mut stream = ClientStream::Plain(tcp);
    if direct_tls {
        stream = accept_tls(stream, tls).await?;
        if !is_postgres_alpn(stream.alpn()) {
            // The error is ignored, because the client may already have disconnected.
            let _ = stream.shutdown().await;
            return Ok(HandshakeOutcome::Nothing(
                "direct TLS connection without the PostgreSQL ALPN protocol".into(),
            ));
        }
    }

    // Answer requests for encryption until the client asks for a session or a cancellation.
    let mut preamble = StartupNegotiation::new(direct_tls);
    loop {
        match read_startup_packet(&mut stream, &mut preamble).await? {
            // `read_startup_packet` performs the reads itself.
            StartupAction::Read(_) => {}
            StartupAction::StartTls => {
                send(&mut stream, TLS_ACCEPTED).await?;
                stream = accept_tls(stream, tls).await?;
            }
            StartupAction::Decline => send(&mut stream, ENCRYPTION_DECLINED).await?,
            StartupAction::Session(startup) => {
                if let Some(negotiation) = startup.negotiation_message() {
                    send(&mut stream, &negotiation).await?;
                }
                return Ok(HandshakeOutcome::Session(stream, startup));
            }
            StartupAction::Cancel(request) => return Ok(HandshakeOutcome::Cancel(stream, request)),
            StartupAction::Refuse(message) => {
                close_with_error(&mut stream, &message).await?;
                return Ok(HandshakeOutcome::Nothing(message.message));
            }
            StartupAction::Close(reason) => return Ok(HandshakeOutcome::Nothing(reason)),
        }
    }
}

/// Reads one packet, and not one byte beyond it.
async fn read_startup_packet(
    stream: &mut ClientStream,
    preamble: &mut StartupNegotiation,
) -> io::Result<StartupAction> {
    // An ordinary packet fits, and so needs no further reads. A longer one gets memory only as it arrives.
    const USUAL_PACKET_BYTES: usize = 512;

    let mut received = Vec::with_capacity(USUAL_PACKET_BYTES);
    loop {
        let count = match preamble.next_action(&received) {
            StartupAction::Read(count) => count,
            next => return Ok(next),
        };
        let whole = received.len() + count;
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        (&mut *stream).take(count).read_to_end(&mut received).await?;
        if received.len() < whole {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

async fn send(stream: &mut ClientStream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn accept_tls(stream: ClientStream, tls: &TlsAcceptor) -> io::Result<ClientStream> {
    match stream {
        ClientStream::Plain(tcp) => Ok(ClientStream::Tls(Box::new(tls.accept(tcp).await?))),
        ClientStream::Tls(_) | ClientStream::Local(..) => Err(io::Error::other("TLS inside TLS")),
    }
}

/// Sends an error and closes the connection.
pub async fn close_with_error(
    stream: &mut ClientStream,
    message: &DiagnosticMessage,
) -> io::Result<()> {
    let mut out = BytesMut::new();
    message.write_frame(b'E', &mut out);
    send(stream, &out).await?;
    close_after_last_message(stream).await
}
