//! TLS for client connections: acceptors for the edge's current certificate, and its channel
//! binding data.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use writ_edge_postgres::auth::scram::ChannelBindingData;
use writ_edge_postgres::wire::startup::ALPN;
use writ_node::NodeIdentity;

use crate::identity::client_certificates::DeferredCertVerifier;
use crate::upstream::channel_binding_hash;

/// The TLS acceptors for one server certificate.
pub struct ServerTls {
    without_client_cert: TlsAcceptor,
    with_client_cert: TlsAcceptor,
    /// The SCRAM channel binding data of the certificate.
    pub channel_binding: ChannelBindingData,
    identity: Arc<NodeIdentity>,
}

/// Provides the `ServerTls` for the edge's newest certificate.
pub struct ServerTlsProvider {
    identity: watch::Receiver<Arc<NodeIdentity>>,
    current: ArcSwap<ServerTls>,
}

impl ServerTls {
    fn new(identity: Arc<NodeIdentity>) -> Result<Self, String> {
        let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| e.to_string())?;
        let leaf = chain.first().ok_or("the edge has no certificate")?;
        let channel_binding = channel_binding_hash(leaf)
            .map_or(ChannelBindingData::Unbound, ChannelBindingData::EndPoint);
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())
            .map_err(|e| e.to_string())?;
        let without_client_cert = build_acceptor(chain.clone(), key.clone_key(), false)?;
        let with_client_cert = build_acceptor(chain, key, true)?;
        Ok(Self { without_client_cert, with_client_cert, channel_binding, identity })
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
    asks: bool,
) -> Result<TlsAcceptor, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?;
    let config = match asks {
        true => config.with_client_cert_verifier(Arc::new(DeferredCertVerifier(provider))),
        false => config.with_no_client_auth(),
    };
    let mut config = config.with_single_cert(chain, key).map_err(|e| e.to_string())?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl ServerTlsProvider {
    /// Creates a provider that follows renewals of the edge's certificate.
    pub fn new(identity: watch::Receiver<Arc<NodeIdentity>>) -> Result<Self, String> {
        let newest = Arc::clone(&identity.borrow());
        Ok(Self { identity, current: ArcSwap::from_pointee(ServerTls::new(newest)?) })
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
        match ServerTls::new(newest) {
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

#[cfg(test)]
pub(crate) mod testing;
