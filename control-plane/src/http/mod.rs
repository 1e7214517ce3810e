//! The control plane's HTTP listeners, for SCIM and for the console.

pub(crate) mod console;
pub(crate) mod scim;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use writ_node::unauthenticated::{EvictableConnection, TimeoutStart, UnauthenticatedConnections};

use crate::app::StartError;

/// The maximum number of SCIM connections. A further connection evicts the oldest.
pub(crate) const SCIM_CONNECTIONS_MAX: usize = 256;
/// The same limit for the console, where each browser keeps a few connections open.
pub(crate) const CONSOLE_CONNECTIONS_MAX: usize = 4_096;
/// The time from a connection's start, or its last response, to the next response.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The delay after `accept` fails, as it does when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The settings of the HTTP listener.
#[derive(Debug, Clone)]
pub struct HttpConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The files with the certificate chain and the private key, in PEM format. `None` serves plain
    /// HTTP, for loopback or behind a proxy that terminates TLS.
    pub tls: Option<(PathBuf, PathBuf)>,
}

type PlainConnection = EvictableConnection<TcpStream>;
type HttpConnection = Either<PlainConnection, TlsStream<PlainConnection>>;

/// A listener that limits its connections and runs their TLS handshakes concurrently.
pub(crate) struct HttpListener {
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    connections: Arc<UnauthenticatedConnections>,
    handshakes: JoinSet<io::Result<(HttpConnection, SocketAddr)>>,
}

impl HttpListener {
    /// Loads the certificate and opens the port.
    pub(crate) async fn bind(
        config: &HttpConfig,
        connections_max: usize,
    ) -> Result<Self, StartError> {
        let tls = config.tls.as_ref().map(acceptor).transpose()?;
        let socket = TcpListener::bind(config.listen).await;
        let socket =
            socket.map_err(|source| StartError::Listen { address: config.listen, source })?;
        let connections =
            UnauthenticatedConnections::new(connections_max, IDLE_MAX, TimeoutStart::LastAnswer);
        Ok(Self { socket, tls, connections, handshakes: JoinSet::new() })
    }

    /// Returns the URL scheme with which clients reach the listener. A proxy in front of a listener
    /// that is not on loopback is assumed to use TLS.
    pub(crate) fn scheme(&self) -> &'static str {
        let is_local = self.socket.local_addr().is_ok_and(|address| address.ip().is_loopback());
        if self.tls.is_none() && is_local { "http" } else { "https" }
    }
}

fn acceptor((chain_file, key_file): &(PathBuf, PathBuf)) -> Result<TlsAcceptor, StartError> {
    let failed = |path: &PathBuf, error: &dyn std::fmt::Display| StartError::File {
        path: path.clone(),
        source: io::Error::other(error.to_string()),
    };
    let chain = CertificateDer::pem_file_iter(chain_file).and_then(Iterator::collect);
    let chain = chain.map_err(|error| failed(chain_file, &error))?;
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| failed(key_file, &error))?;
    let config = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key);
    Ok(Arc::new(config.map_err(|error| failed(chain_file, &error))?).into())
}

impl axum::serve::Listener for HttpListener {
    type Io = HttpConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (HttpConnection, SocketAddr) {
        loop {
            let accepted = tokio::select! {
                accepted = self.socket.accept() => accepted,
                Some(finished) = self.handshakes.join_next() => match finished {
                    Ok(Ok(connection)) => return connection,
                    _ => continue,
                },
            };
            let Ok((stream, address)) = accepted else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let stream = self.connections.enter(stream, address);
            let Some(tls) = &self.tls else { return (Either::Left(stream), address) };
            let handshake = tls.accept(stream);
            self.handshakes.spawn(async move { Ok((Either::Right(handshake.await?), address)) });
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
