//! The TLS listener. A client certificate is optional.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use writ_node::handshake_limit::HandshakeLimiter;
use writ_node::preface_timeout::PrefaceTimeout;
use writ_node::unauthenticated::{EvictableConnection, TimeoutStart, UnauthenticatedConnections};

use crate::pki::ca::{CaError, CertificateAuthority, ServerCertificateResolver};

/// Maximum number of accepted connections queued for the gRPC server.
const ACCEPTED_MAX: usize = 256;
/// Maximum number of unauthenticated connections, which have shown neither a certificate nor a
/// token. One more closes the oldest. The value suits a limit of 1,024 file descriptors.
const STRANGERS_MAX: usize = 256;
/// Maximum lifetime of an unauthenticated connection. Enrolling or logging in takes a single call.
const STRANGER_MAX: Duration = Duration::from_secs(15);
/// One in this many of the process's file descriptors may be used for TLS handshakes, up to
/// [`FLEET_HANDSHAKES_MAX`].
const FILES_PER_HANDSHAKE: u64 = 4;
/// Maximum number of concurrent handshakes. An unauthenticated peer can make each one use 75 KB.
const FLEET_HANDSHAKES_MAX: u64 = 2_000;
/// Delay after `accept` fails, as it does when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns the TLS configuration that serves `presented`. It accepts clients without a certificate,
/// and rejects clients with an invalid one.
pub(crate) fn tls(
    ca: &CertificateAuthority,
    presented: Arc<ServerCertificateResolver>,
) -> Result<ServerConfig, CaError> {
    let failed = |e: &dyn std::fmt::Display| CaError::Authority(e.to_string());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone()).map_err(|e| failed(&e))?;
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|e| failed(&e))?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| failed(&e))?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(presented);
    config.alpn_protocols = vec![b"h2".to_vec()];
    // No client resumes sessions, and issuing tickets would slow a fleet-wide reconnect.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Creates the tracker of unauthenticated connections.
pub(crate) fn strangers() -> Arc<UnauthenticatedConnections> {
    UnauthenticatedConnections::new(STRANGERS_MAX, STRANGER_MAX, TimeoutStart::Arrival)
}

/// An accepted TLS connection.
pub(crate) type AcceptedTlsStream = EvictableConnection<PrefaceTimeout<TlsStream<TcpStream>>>;

/// Accepts connections until `stop`. Only connections that complete the TLS handshake reach the
/// services. A connection that then stays silent or does not authenticate is closed.
pub(crate) fn incoming(
    listener: TcpListener,
    config: ServerConfig,
    strangers: Arc<UnauthenticatedConnections>,
    stop: CancellationToken,
) -> ReceiverStream<io::Result<AcceptedTlsStream>> {
    let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let room = (files / FILES_PER_HANDSHAKE).min(FLEET_HANDSHAKES_MAX);
    let mut handshakes = HandshakeLimiter::with_room(usize::try_from(room).unwrap_or_default());
    tokio::spawn(async move {
        loop {
            let socket = tokio::select! {
                socket = listener.accept() => socket,
                () = stop.cancelled() => return,
            };
            let socket = match socket {
                Ok(socket) => socket,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (socket, address) = socket;
            let _ = socket.set_nodelay(true);
            let handshake = handshakes.begin(acceptor.accept(socket));
            let (sender, strangers) = (sender.clone(), Arc::clone(&strangers));
            tokio::spawn(async move {
                match handshake.await {
                    Some(Ok(stream)) => {
                        let is_certified = stream.get_ref().1.peer_certificates().is_some();
                        let stream = PrefaceTimeout::new(stream);
                        let stream = match is_certified {
                            true => EvictableConnection::known(stream),
                            false => strangers.enter(stream, address),
                        };
                        let _ = sender.send(Ok(stream)).await;
                    }
                    Some(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
                    None => tracing::debug!("a TLS handshake took too long"),
                }
            });
        }
    });
    ReceiverStream::new(accepted)
}
