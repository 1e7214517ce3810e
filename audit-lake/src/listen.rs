//! What both ports do alike: bind with an error that names the option, accept without giving up, and see a client go.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::error::LakeError;

/// How long to wait after a failed accept (too many open files): trying at once would only spin.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Listens on `address`, which `option` of the configuration sets.
pub(crate) async fn bind(
    address: SocketAddr,
    option: &'static str,
) -> Result<TcpListener, LakeError> {
    TcpListener::bind(address).await.map_err(|source| LakeError::Listen {
        address: address.to_string(),
        option,
        source,
    })
}

/// The next connection; errors are logged and waited out.
pub(crate) async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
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
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A connection once more, to see it closed while nobody reads from it, or while whoever would is busy.
#[derive(Debug)]
pub(crate) struct Twin(UnixStream);

impl Twin {
    /// Of any stream socket: nothing is asked of it that they do not all have.
    pub(crate) fn of(socket: &impl AsFd) -> io::Result<Self> {
        UnixStream::from_std(socket.as_fd().try_clone_to_owned()?.into()).map(Self)
    }

    /// Returns when the other side has closed it, or it is broken.
    pub(crate) async fn closed(&self) {
        while self.0.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
            // There is something to read, for somebody else: wait for the next event.
            let wait = || -> io::Result<()> { Err(io::ErrorKind::WouldBlock.into()) };
            let _waits = self.0.try_io(Interest::READABLE, wait);
        }
    }

    /// Closes this side, whoever else has it.
    pub(crate) async fn close(mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}
