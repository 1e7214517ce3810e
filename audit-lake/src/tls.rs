//! The TLS configurations of both ports, built from the node's certificate and rebuilt whenever it
//! is renewed.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};
use writ_lake_query::lake_error::LakeError;
use writ_node::NodeIdentity;
use writ_node::peer::{PeerError, PeerIdentity, public_key_digest};

/// The ALPN protocol of gRPC.
const ALPN_H2: &[u8] = b"h2";

/// One configuration for each port.
#[derive(Clone)]
pub(crate) struct PortTlsConfigs {
    /// For record sources, which must present a certificate from our CA.
    pub(crate) ingest: Arc<ServerConfig>,
    /// For auditors, who authenticate with a token instead of a client certificate.
    pub(crate) sql: Arc<ServerConfig>,
}

fn tls_error(error: impl std::fmt::Display) -> LakeError {
    LakeError::Tls(error.to_string())
}

fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, LakeError> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(tls_error)
}

/// Builds both configurations from `identity`.
pub(crate) fn build_configs(identity: &NodeIdentity) -> Result<PortTlsConfigs, LakeError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(&identity.ca_pem)? {
        roots.add(certificate).map_err(tls_error)?;
    }
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .map_err(tls_error)?;
    let mut ingest = finish_with_node_cert(
        config_builder(&provider)?.with_client_cert_verifier(verifier),
        identity,
    )?;
    ingest.alpn_protocols = vec![ALPN_H2.to_vec()];
    let sql = finish_with_node_cert(config_builder(&provider)?.with_no_client_auth(), identity)?;
    Ok(PortTlsConfigs { ingest: Arc::new(ingest), sql: Arc::new(sql) })
}

fn config_builder(
    provider: &Arc<CryptoProvider>,
) -> Result<rustls::ConfigBuilder<ServerConfig, rustls::WantsVerifier>, LakeError> {
    ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()
        .map_err(tls_error)
}

fn finish_with_node_cert(
    builder: rustls::ConfigBuilder<ServerConfig, rustls::server::WantsServerCert>,
    identity: &NodeIdentity,
) -> Result<ServerConfig, LakeError> {
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).map_err(tls_error)?;
    builder.with_single_cert(parse_certificates(&identity.certificate_pem)?, key).map_err(tls_error)
}

/// Applies each renewed certificate to new connections.
pub(crate) async fn apply_certificate_renewals(
    mut identity: watch::Receiver<Arc<NodeIdentity>>,
    ingest: watch::Sender<Arc<ServerConfig>>,
    sql: watch::Sender<Arc<ServerConfig>>,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = identity.changed() => if changed.is_err() { return },
        }
        let renewed = Arc::clone(&identity.borrow_and_update());
        match build_configs(&renewed) {
            Ok(configs) => {
                ingest.send_replace(configs.ingest);
                sql.send_replace(configs.sql);
            }
            Err(error) => tracing::error!(%error, "the renewed certificate is not usable"),
        }
    }
}

/// Returns the peer in a request's client certificate, and the SHA-256 of its key.
pub(crate) fn peer_identity<T>(request: &Request<T>) -> Result<(PeerIdentity, [u8; 32]), Status> {
    let certificates = request.peer_certs().unwrap_or_default();
    let leaf = certificates.first().ok_or_else(|| {
        Status::unauthenticated("no client certificate; connect with the one from enrolment")
    })?;
    let unknown = |error: PeerError| Status::permission_denied(error.to_string());
    Ok((
        PeerIdentity::from_certificate(leaf).map_err(unknown)?,
        public_key_digest(leaf).map_err(unknown)?,
    ))
}
