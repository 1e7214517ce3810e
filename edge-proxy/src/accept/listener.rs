//! The loop that accepts PostgreSQL clients and spreads them over the worker threads.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::accept::acceptor::ClientAcceptor;
use crate::supervision::workers::SessionWorkers;

/// Accepts clients until `stopped` becomes true.
pub(crate) async fn run_accept_loop(
    listener: TcpListener,
    acceptor: Arc<ClientAcceptor>,
    workers: Arc<SessionWorkers>,
    mut stopped: watch::Receiver<bool>,
) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.wait_for(|stopped| *stopped) => return,
        };
        match accepted {
            Ok((stream, address)) => match stream.into_std() {
                Ok(stream) => {
                    let acceptor = Arc::clone(&acceptor);
                    workers.spawn(async move {
                        // Register the socket with the event loop of the session's own thread.
                        match TcpStream::from_std(stream) {
                            Ok(stream) => acceptor.serve_connection(stream, address).await,
                            Err(error) => {
                                tracing::warn!(%error, "could not register a connection with its worker thread")
                            }
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "could not pass a connection to a worker thread")
                }
            },
            Err(error) => {
                // Out of file descriptors: wait for sessions to end rather than spin.
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
