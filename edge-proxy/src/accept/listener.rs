//! The loop that accepts clients and spreads them over the worker threads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::supervision::workers::SessionWorkers;

/// As in PostgreSQL, keepalive stops the network from dropping idle connections, and releases the locks of dead clients.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15));

/// The socket on which clients connect.
pub(crate) struct ClientListener(TcpListener);

impl ClientListener {
    /// Sets the options that accepted connections inherit.
    pub(crate) fn new(listener: TcpListener) -> io::Result<Self> {
        let socket = SockRef::from(&listener);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&KEEPALIVE)?;
        Ok(Self(listener))
    }

    async fn accept(&self) -> io::Result<(std::net::TcpStream, std::net::SocketAddr)> {
        let (stream, address) = self.0.accept().await?;
        // The session's own thread registers the socket with its event loop.
        Ok((stream.into_std()?, address))
    }

    /// Passes each client to `serve`, until `stopped` becomes true.
    pub(crate) async fn run<A: Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
        self,
        acceptor: Arc<A>,
        serve: fn(Arc<A>, TcpStream, std::net::SocketAddr) -> F,
        workers: Arc<SessionWorkers>,
        mut stopped: watch::Receiver<bool>,
    ) {
        loop {
            let accepted = tokio::select! {
                accepted = self.accept() => accepted,
                _ = stopped.wait_for(|stopped| *stopped) => return,
            };

            let acceptor = Arc::clone(&acceptor);
            match accepted {
                // The socket is registered inside the task, so that it uses the worker's runtime.
                Ok((stream, address)) => workers.spawn(async move {
                    match TcpStream::from_std(stream) {
                        Ok(stream) => serve(acceptor, stream, address).await,
                        Err(error) => tracing::warn!(%error, "could not register a connection"),
                    }
                }),
                Err(error) => {
                    // Out of file descriptors: wait for sessions to end rather than spin.
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_connection_has_nodelay_and_keepalive() -> io::Result<()> {
        let listener = ClientListener::new(TcpListener::bind("127.0.0.1:0").await?)?;
        let _client = TcpStream::connect(listener.0.local_addr()?).await?;
        let (stream, _) = listener.accept().await?;
        let socket = SockRef::from(&stream);
        assert!(socket.tcp_nodelay()? && socket.keepalive()?);
        assert_eq!(socket.tcp_keepalive_time()?, Duration::from_secs(60));
        Ok(())
    }
}
