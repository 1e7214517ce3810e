//! TLS for client connections: acceptors for the edge's current certificate, and its channel
//! binding data.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use writ_node::NodeIdentity;

use crate::identity::client_certificates::DeferredCertVerifier;
use crate::upstream::channel_binding_hash;

/// The TLS acceptors for one server certificate.
pub struct ServerTls {
    without_client_cert: TlsAcceptor,
    with_client_cert: TlsAcceptor,
    /// The certificate's hash for channel binding, if its signature algorithm has one.
    pub certificate_hash: Option<Vec<u8>>,
    identity: Arc<NodeIdentity>,
}

/// Provides the `ServerTls` for the edge's newest certificate.
pub struct ServerTlsProvider {
    identity: watch::Receiver<Arc<NodeIdentity>>,
    alpn: &'static [u8],
    current: ArcSwap<ServerTls>,
}

/// The reason why the edge's certificate cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum ServerTlsError {
    /// The certificate chain is not valid PEM.
    #[error("{0}")]
    InvalidCertificate(pem::Error),
    /// The certificate chain is empty.
    #[error("the edge has no certificate")]
    NoCertificate,
    /// The private key is missing or is not valid PEM.
    #[error("{0}")]
    InvalidKey(pem::Error),
    /// The TLS library rejected the configuration.
    #[error("{0}")]
    Rejected(rustls::Error),
}

impl ServerTls {
    fn new(identity: Arc<NodeIdentity>, alpn: &[u8]) -> Result<Self, ServerTlsError> {
        let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(ServerTlsError::InvalidCertificate)?;
        let leaf = chain.first().ok_or(ServerTlsError::NoCertificate)?;
        let certificate_hash = channel_binding_hash(leaf);
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())
            .map_err(ServerTlsError::InvalidKey)?;
        let without_client_cert = build_acceptor(chain.clone(), key.clone_key(), alpn, false)?;
        let with_client_cert = build_acceptor(chain, key, alpn, true)?;
        Ok(Self { without_client_cert, with_client_cert, certificate_hash, identity })
    }

    /// Returns the acceptor. If `asks` is true, it requests an optional client certificate.
    #[must_use]
    pub fn acceptor(&self, asks: bool) -> &TlsAcceptor {
        if asks { &self.with_client_cert } else { &self.without_client_cert }
    }
}

fn build_acceptor(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    alpn: &[u8],
    asks: bool,
) -> Result<TlsAcceptor, ServerTlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(ServerTlsError::Rejected)?;
    let config = match asks {
        true => config.with_client_cert_verifier(Arc::new(DeferredCertVerifier(provider))),
        false => config.with_no_client_auth(),
    };
    let mut config = config.with_single_cert(chain, key).map_err(ServerTlsError::Rejected)?;
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl ServerTlsProvider {
    /// Creates a provider that follows renewals of the edge's certificate. `alpn` is the only protocol that
    /// a client may ask for.
    pub fn new(
        identity: watch::Receiver<Arc<NodeIdentity>>,
        alpn: &'static [u8],
    ) -> Result<Self, ServerTlsError> {
        let newest = Arc::clone(&identity.borrow());
        Ok(Self { identity, alpn, current: ArcSwap::from_pointee(ServerTls::new(newest, alpn)?) })
    }

    /// Returns the TLS configuration for the next connection. If a renewed certificate is unusable,
    /// the previous one stays in use.
    #[must_use]
    pub fn current(&self) -> Arc<ServerTls> {
        let newest = Arc::clone(&self.identity.borrow());
        let current = self.current.load_full();
        if Arc::ptr_eq(&current.identity, &newest) {
            return current;
        }
        match ServerTls::new(newest, self.alpn) {
            Ok(renewed) => {
                self.current.store(Arc::new(renewed));
                self.current.load_full()
            }
            Err(reason) => {
                tracing::error!(%reason, "the edge's new certificate cannot be used");
                current
            }
        }
    }
}
