//! The HTTP port for metrics and health checks, used by every plane.
//!
//! The port has no authentication, so its connections are limited. Otherwise they could use up the
//! file descriptors that sessions need.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::unauthenticated::{EvictableConnection, TimeoutStart, UnauthenticatedConnections};

/// The maximum number of concurrent connections. A further connection evicts the oldest.
const CONNECTIONS_MAX: usize = 64;
/// The request timeout, measured from the connection's start or the last response. A scraper with a
/// longer interval reconnects.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The delay after a failed `accept`, such as when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

struct BoundedListener {
    listener: TcpListener,
    connections: Arc<UnauthenticatedConnections>,
}

impl Listener for BoundedListener {
    type Io = EvictableConnection<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    return (self.connections.register(stream, address), address);
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection to the metrics port could not be accepted");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

/// Serves `router` until `stopped` becomes true.
pub async fn serve(
    listener: TcpListener,
    router: axum::Router,
    mut stopped: watch::Receiver<bool>,
) {
    let until = async move {
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    let bounded = BoundedListener {
        listener,
        connections: UnauthenticatedConnections::new(
            CONNECTIONS_MAX,
            REQUEST_WAIT_MAX,
            TimeoutStart::LastAnswer,
        ),
    };
    if let Err(error) = axum::serve(bounded, router).with_graceful_shutdown(until).await {
        tracing::error!(%error, "the metrics server failed");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn stalled_requests_are_evicted_and_do_not_block_a_metrics_scrape() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (_stop, stopped) = watch::channel(false);
        let router = axum::Router::new().route("/metrics", get(|| async { "some" }));
        let serving = tokio::spawn(serve(listener, router, stopped));
        let mut hanging = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 8 {
            let mut client = TcpStream::connect(address).await.expect("open");
            client.write_all(b"GET /metrics HTTP/1.1\r\nX: ").await.expect("sent");
            hanging.push(client);
        }
        let mut honest = TcpStream::connect(address).await.expect("open");
        let request = b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        honest.write_all(request).await.expect("sent");
        let mut answer = String::new();
        honest.read_to_string(&mut answer).await.expect("answered");
        assert!(answer.ends_with("some"), "{answer}");
        // The oldest connections were evicted, so each read ends with a response or an error.
        for mut oldest in hanging.drain(..9) {
            let _ = oldest.read_to_end(&mut Vec::new()).await;
        }
        serving.abort();
    }
}
