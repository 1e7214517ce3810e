//! The TLS listener. A client certificate is optional.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use writ_node::handshake_limit::HandshakeLimiter;
use writ_node::preface_timeout::PrefaceTimeout;
use writ_node::unauthenticated::{EvictableConnection, TimeoutStart, UnauthenticatedConnections};

use crate::pki::ca::{CaError, CertificateSubject};
use crate::pki::keys::ControlPlaneKeys;
use crate::raft::peer_connector::{CertificateStamp, PeerConnector};

/// Maximum number of accepted connections queued for the gRPC server.
const QUEUED_CONNECTIONS_MAX: usize = 256;
/// Maximum number of unauthenticated connections, which have shown neither a certificate nor a
/// token. One more closes the oldest. The value suits a limit of 1,024 file descriptors.
const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 256;
/// One in this many of the process's file descriptors may be used for TLS handshakes, up to
/// [`CONCURRENT_HANDSHAKES_MAX`].
const HANDSHAKE_FD_LIMIT_DIVISOR: u64 = 4;
/// Maximum number of concurrent handshakes. An unauthenticated peer can make each one use 75 KB.
const CONCURRENT_HANDSHAKES_MAX: u64 = 2_000;
/// Delay after `accept` fails, as it does when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The TLS configuration of the listener. Its certificate is replaced when the keys change, and
/// before it expires.
pub(crate) struct ListenerTls {
    connector: PeerConnector,
    host_names: Vec<String>,
    acceptor: TlsAcceptor,
    stamp: CertificateStamp,
}

impl ListenerTls {
    /// Issues this node's certificate for `host_names`. The listener accepts clients without a
    /// certificate, and rejects clients with an invalid one.
    pub(crate) fn new(connector: PeerConnector, host_names: Vec<String>) -> Result<Self, CaError> {
        let failed = |e: rustls::Error| CaError::Authority(e.to_string());
        let stamp = connector.current_certificate_stamp();
        let keys = connector.keys.current_key_set();
        let subject = CertificateSubject::ControlPlane(connector.identity.id);
        let own =
            keys.own_issuer.ca.issue_own_certificate(&subject, &host_names, (connector.clock)())?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_client_cert_verifier(keys.handshake_verifier()?)
            .with_single_cert(own.chain, own.key)
            .map_err(failed)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        // No client resumes sessions, and issuing tickets would slow a fleet-wide reconnect.
        config.send_tls13_tickets = 0;
        Ok(Self { connector, host_names, acceptor: TlsAcceptor::from(Arc::new(config)), stamp })
    }

    fn acceptor(&mut self) -> &TlsAcceptor {
        if !self.connector.is_certificate_stamp_current(&self.stamp) {
            match Self::new(self.connector.clone(), self.host_names.clone()) {
                Ok(renewed) => *self = renewed,
                Err(error) => tracing::error!(%error, "could not renew this node's certificate"),
            }
        }
        &self.acceptor
    }
}

/// Creates the tracker of unauthenticated connections, which closes each one after `lifetime`.
pub(crate) fn new_unauthenticated_tracker(lifetime: Duration) -> Arc<UnauthenticatedConnections> {
    UnauthenticatedConnections::new(
        UNAUTHENTICATED_CONNECTIONS_MAX,
        lifetime,
        TimeoutStart::Arrival,
    )
}

/// An accepted TLS connection.
pub(crate) type AcceptedTlsStream = EvictableConnection<PrefaceTimeout<TlsStream<TcpStream>>>;

/// Decides from its client certificate how long a new TLS connection may stay open. Returns the
/// stream wrapped so that it closes at that time, or `None` to close it at once.
///
/// A certificate stops being trusted when a key rotation replaces its CA. Its connection then ends,
/// together with its unfinished requests (C6).
fn admit_connection(
    stream: TlsStream<TcpStream>,
    address: SocketAddr,
    keys: &ControlPlaneKeys,
    unauthenticated: &Arc<UnauthenticatedConnections>,
    preface_timeout: Duration,
) -> Option<AcceptedTlsStream> {
    let (_, tls_connection) = stream.get_ref();
    let chain = tls_connection.peer_certificates().unwrap_or_default().to_vec();

    // Every client must start speaking HTTP/2 within `preface_timeout`.
    let stream = PrefaceTimeout::new(stream, preface_timeout);

    // A connection with a trusted certificate stays open for as long as that trust lasts.
    if keys.current_key_set().is_chain_trusted(&chain) {
        let stream = stream.with_shutdown(keys.wait_until_distrusted(chain));
        return Some(EvictableConnection::new_authenticated(stream));
    }

    // A control plane node must have a trusted certificate.
    let subject = chain.first().and_then(CertificateSubject::from_certificate);
    if let Some(CertificateSubject::ControlPlane(id)) = subject {
        tracing::warn!(%address, "refused node {id}: its certificate is from a CA that has been replaced");
        return None;
    }

    // Any other client has a limited time to authenticate. This includes an edge that missed a
    // rotation, which can use that time to renew its certificate.
    Some(unauthenticated.register(stream, address))
}

/// Accepts connections until `stop`. Only connections that complete the TLS handshake reach the
/// services. A connection that then stays silent or does not authenticate is closed.
pub(crate) fn accept_connections(
    listener: TcpListener,
    mut tls: ListenerTls,
    unauthenticated: Arc<UnauthenticatedConnections>,
    preface_timeout: Duration,
    stop: CancellationToken,
) -> ReceiverStream<io::Result<AcceptedTlsStream>> {
    let (sender, admitted_streams) = mpsc::channel(QUEUED_CONNECTIONS_MAX);

    // Unfinished handshakes may use only a fraction of the process's file descriptors.
    let open_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let handshakes_max =
        (open_files_max / HANDSHAKE_FD_LIMIT_DIVISOR).min(CONCURRENT_HANDSHAKES_MAX);
    let mut handshakes =
        HandshakeLimiter::with_capacity(usize::try_from(handshakes_max).unwrap_or_default());

    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = stop.cancelled() => return,
            };
            let (socket, address) = match accepted {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };

            let _ = socket.set_nodelay(true);
            let handshake = handshakes.run_handshake(tls.acceptor().accept(socket));
            let sender = sender.clone();
            let unauthenticated = Arc::clone(&unauthenticated);
            let keys = Arc::clone(&tls.connector.keys);

            // Each handshake has its own task, so that a slow client does not delay the others.
            tokio::spawn(async move {
                let Some(handshake_result) = handshake.await else {
                    tracing::debug!("a TLS handshake took too long");
                    return;
                };
                let stream = match handshake_result {
                    Ok(stream) => stream,
                    Err(error) => {
                        tracing::debug!(%error, "a TLS handshake failed");
                        return;
                    }
                };

                let admitted =
                    admit_connection(stream, address, &keys, &unauthenticated, preface_timeout);
                if let Some(stream) = admitted {
                    let _ = sender.send(Ok(stream)).await;
                }
            });
        }
    });

    ReceiverStream::new(admitted_streams)
}
