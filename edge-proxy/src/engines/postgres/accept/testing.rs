//! Test helpers: a TLS listener with a self-signed certificate, and a client that trusts it.

use std::io;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use writ_edge_postgres::wire::startup::ALPN;
use writ_model::Timestamp;
use writ_node::NodeIdentity;

use crate::accept::tls::ServerTlsProvider;

/// The SSLRequest packet.
pub(crate) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Returns a listener for `localhost`, and its certificate.
pub(crate) fn localhost_tls() -> (ServerTlsProvider, CertificateDer<'static>) {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("names");
    let certificate = params.self_signed(&key).expect("a certificate");
    let (_, identity) = watch::channel(Arc::new(NodeIdentity {
        event: 0,
        endpoints: writ_node::endpoints::KnownEndpoints::default(),
        certificate_pem: certificate.pem(),
        key_pem: key.serialize_pem(),
        ca_pem: certificate.pem(),
        expires_at: Timestamp(0),
        config_key_id: String::new(),
        config_key: Vec::new(),
        key_version: 0,
    }));
    (ServerTlsProvider::new(identity, ALPN).expect("a listener"), certificate.der().clone())
}

/// Performs a TLS handshake as a client that trusts `certificate` and offers these ALPN protocols.
pub(crate) async fn connect_tls(
    tcp: TcpStream,
    certificate: &CertificateDer<'static>,
    alpn: &[&str],
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).expect("a root");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    let name = ServerName::try_from("localhost").expect("a name");
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}
