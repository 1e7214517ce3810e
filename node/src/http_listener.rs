//! A listener for HTTP, with optional TLS and limits on its connections.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::serve::ListenerExt;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::client_address::{self, ProxyNetworks};
use crate::unauthenticated::{EvictableConnection, TimeoutStart, UnauthenticatedConnections};

/// The delay after `accept` fails, as it does when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The age after which a new connection causes the certificate files to be read again.
const CERTIFICATE_RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of an HTTP listener.
#[derive(Debug, Clone)]
pub struct HttpConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The files with the certificate chain and the private key, in PEM format. `None` serves plain
    /// HTTP, for loopback or behind a proxy that terminates TLS.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// The reverse proxies whose `X-Forwarded-For` header is accepted.
    pub proxies: ProxyNetworks,
}

type PlainConnection = EvictableConnection<TcpStream>;
type HttpConnection = Either<PlainConnection, TlsStream<PlainConnection>>;

/// A listener that limits its connections and runs their TLS handshakes concurrently.
pub struct HttpListener {
    socket: TcpListener,
    proxies: ProxyNetworks,
    tls: Option<RenewedCertificate>,
    connections: Arc<UnauthenticatedConnections>,
    handshakes: JoinSet<io::Result<(HttpConnection, SocketAddr)>>,
}

/// A certificate or key file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct TlsFileError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub source: io::Error,
}

impl HttpListener {
    /// Loads the certificate of `config`, and listens on `socket`.
    ///
    /// A connection beyond `connections_max` evicts the oldest. A connection is closed if `idle_max`
    /// passes between its start, or its last response, and the next response.
    pub fn new(
        socket: TcpListener,
        config: &HttpConfig,
        connections_max: usize,
        idle_max: Duration,
    ) -> Result<Self, TlsFileError> {
        let tls = config.tls.as_ref().map(RenewedCertificate::load).transpose()?;
        let connections =
            UnauthenticatedConnections::new(connections_max, idle_max, TimeoutStart::LastAnswer);
        Ok(Self {
            socket,
            proxies: config.proxies.clone(),
            tls,
            connections,
            handshakes: JoinSet::new(),
        })
    }

    /// Serves `routes` until `stop` completes. Handlers get the client's address as `ConnectInfo<SocketAddr>`.
    pub async fn serve(
        self,
        routes: axum::Router,
        stop: impl Future<Output = ()> + Send + 'static,
    ) {
        let routes = routes.layer(axum::middleware::from_fn_with_state(
            self.proxies.clone(),
            client_address::resolve_client_address,
        ));
        // `tap_io` makes the peer's address available.
        let serving = axum::serve(
            self.tap_io(|_| {}),
            routes.into_make_service_with_connect_info::<SocketAddr>(),
        );
        let _never_fails = serving.with_graceful_shutdown(stop).await;
    }

    /// Returns the URL scheme with which clients reach the listener. A proxy in front of a listener
    /// that is not on loopback is assumed to use TLS.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        let is_local = self.socket.local_addr().is_ok_and(|address| address.ip().is_loopback());
        if self.tls.is_none() && is_local { "http" } else { "https" }
    }
}

/// A certificate whose files another program may replace.
struct RenewedCertificate {
    files: (PathBuf, PathBuf),
    acceptor: TlsAcceptor,
    read_at: Instant,
    has_failed: bool,
}

impl RenewedCertificate {
    fn load(files: &(PathBuf, PathBuf)) -> Result<Self, TlsFileError> {
        let (chain_file, key_file) = files;
        Ok(Self {
            files: files.clone(),
            acceptor: load_tls_acceptor(chain_file, key_file)?,
            read_at: Instant::now(),
            has_failed: false,
        })
    }

    /// Returns the newest usable pair. The files may be half written, or only one of them may be new.
    fn current_acceptor(&mut self) -> &TlsAcceptor {
        if self.read_at.elapsed() >= CERTIFICATE_RELOAD_INTERVAL {
            self.read_at = Instant::now();
            match Self::load(&self.files) {
                Ok(new) => *self = new,
                Err(_) if std::mem::replace(&mut self.has_failed, true) => {}
                Err(error) => {
                    tracing::warn!(%error, "could not reload the certificate; the previous one stays in use")
                }
            }
        }
        &self.acceptor
    }
}

fn load_tls_acceptor(chain_file: &Path, key_file: &Path) -> Result<TlsAcceptor, TlsFileError> {
    let failed = |path: &Path, error: &dyn std::fmt::Display| TlsFileError {
        path: path.to_owned(),
        source: io::Error::other(error.to_string()),
    };
    let chain = CertificateDer::pem_file_iter(chain_file).and_then(Iterator::collect);
    let chain = chain.map_err(|error| failed(chain_file, &error))?;
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| failed(key_file, &error))?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = builder.and_then(|it| it.with_no_client_auth().with_single_cert(chain, key));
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
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let stream = self.connections.register(stream, address);
            let Some(tls) = &mut self.tls else { return (Either::Left(stream), address) };
            let handshake = tls.current_acceptor().accept(stream);
            self.handshakes.spawn(async move { Ok((Either::Right(handshake.await?), address)) });
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
