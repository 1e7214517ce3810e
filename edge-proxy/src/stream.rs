//! A TCP stream with optional TLS, used for both client and server connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc::UnboundedSender;
use tokio_rustls::server::TlsStream;
use writ_enforcement::DiagnosticMessage;

/// A plain TCP stream, a TLS stream over TCP, or a stream inside this process.
#[derive(Debug)]
pub enum MaybeTls<T> {
    /// TCP.
    Plain(TcpStream),
    /// TLS over TCP.
    Tls(Box<T>),
    /// An in-memory stream from the edge's own MCP server, which also receives decisions as typed messages.
    /// Each of those has a frame in the stream, so the stream's capacity bounds the channel.
    Local(DuplexStream, UnboundedSender<DiagnosticMessage>, Option<MaskedColumnsReport>),
}

/// Receives `schema.table.column` of each column that a session's latest statement read masked.
pub type MaskedColumnsReport = tokio::sync::watch::Sender<Vec<String>>;

impl<T> MaybeTls<T> {
    /// Returns true if the stream uses TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }
}

impl MaybeTls<tokio_rustls::client::TlsStream<TcpStream>> {
    /// Returns the underlying TCP stream.
    pub(crate) fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(tcp) => Some(tcp),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::Local(..) => None,
        }
    }
}

/// Interval for checking whether a client has disconnected while its data is still unread.
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl MaybeTls<tokio_rustls::server::TlsStream<TcpStream>> {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(tcp) => Some(tcp),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::Local(..) => None,
        }
    }

    /// Passes a typed message to a client inside this process.
    pub(crate) fn report_to_local_client(&self, message: DiagnosticMessage) {
        if let Self::Local(_, reports, _) = self {
            // Sending fails only if the client is gone.
            let _ = reports.send(message);
        }
    }

    /// Returns the report that a client inside this process has asked for.
    pub(crate) fn masked_columns_report(&self) -> Option<MaskedColumnsReport> {
        match self {
            Self::Local(_, _, report) => report.clone(),
            Self::Plain(_) | Self::Tls(_) => None,
        }
    }

    /// Waits until the peer disconnects, without consuming any data.
    pub async fn wait_closed(&self) {
        // The end of a local stream shows only when it is read.
        let Some(tcp) = self.tcp() else { return std::future::pending().await };
        loop {
            match tcp.ready(Interest::READABLE).await {
                Ok(ready) if !ready.is_read_closed() => {}
                _ => return,
            }
            // Unread data keeps the socket ready, so the close must be polled for.
            tokio::time::sleep(DISCONNECT_POLL_INTERVAL).await;
        }
    }

    /// Returns the protocol that was negotiated by ALPN.
    #[must_use]
    pub fn alpn(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) | Self::Local(..) => None,
            Self::Tls(stream) => stream.get_ref().1.alpn_protocol(),
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for MaybeTls<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Local(stream, _, _) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for MaybeTls<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Local(stream, _, _) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Local(stream, _, _) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Local(stream, _, _) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Local(stream, _, _) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Local(stream, _, _) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

/// A client connection. Plaintext is accepted only if the configuration allows it.
pub type ClientStream = MaybeTls<TlsStream<TcpStream>>;

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::stream::ClientStream;

    async fn pair() -> (TcpStream, ClientStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        (client.expect("connected"), ClientStream::Plain(accepted.expect("accepted").0))
    }

    #[tokio::test]
    async fn peer_disconnect_is_detected_without_consuming_unread_data() {
        for unread in [&b""[..], b"said before"] {
            let (mut client, mut stream) = pair().await;
            client.write_all(unread).await.expect("sent");
            let still = timeout(DISCONNECT_POLL_INTERVAL * 2, stream.wait_closed()).await;
            assert!(still.is_err(), "it is there");
            drop(client);
            timeout(DISCONNECT_POLL_INTERVAL * 40, stream.wait_closed()).await.expect("it is gone");
            let mut read = Vec::new();
            stream.read_to_end(&mut read).await.expect("what it sent");
            assert_eq!(read, unread);
        }
    }
}
