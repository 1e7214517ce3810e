//! Socket helpers for both ports: binding with a helpful error, accepting with retries, and
//! detecting a disconnect.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use writ_lake_query::lake_error::LakeError;

/// The pause after a failed accept, such as when file descriptors run out. An immediate retry would
/// spin.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Listens on `address`. `option` is the configuration option to name in an error.
pub async fn bind(address: SocketAddr, option: &'static str) -> Result<TcpListener, LakeError> {
    TcpListener::bind(address).await.map_err(|source| LakeError::Listen {
        address: address.to_string(),
        option,
        source,
    })
}

/// Accepts the next connection. Logs errors and retries after a pause.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                if let Err(error) = socket.set_nodelay(true) {
                    tracing::debug!(%error, "no TCP_NODELAY");
                }
                return (socket, peer);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// A duplicate of a socket's descriptor. It detects a disconnect while the connection's reader is
/// idle or busy.
#[derive(Debug)]
pub(crate) struct DisconnectDetector(UnixStream);

impl DisconnectDetector {
    /// Duplicates any stream socket. Only operations common to all of them are used.
    pub(crate) fn from_socket(socket: &impl AsFd) -> io::Result<Self> {
        UnixStream::from_std(socket.as_fd().try_clone_to_owned()?.into()).map(Self)
    }

    /// Waits until the peer closes the connection or it breaks.
    pub(crate) async fn wait_closed(&self) {
        while self.0.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
            // The readable data is for the real reader. Clear readiness and wait for the next
            // event.
            let wait = || -> io::Result<()> { Err(io::ErrorKind::WouldBlock.into()) };
            let _waits = self.0.try_io(Interest::READABLE, wait);
        }
    }

    /// Shuts down this side of the connection, for all holders of the socket.
    pub(crate) async fn close(mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}
