//! TLS to a database server: the handshake, certificate verification and channel binding.

use std::sync::Arc;

use ::aws_lc_rs::digest;
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use writ_model::config::{CA_FILE_TAG, UpstreamTls};
use writ_model::credential::ClientCertificate;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::credential::{ConnectTarget, CredentialSources, UsedCredentials};
use super::error::ConnectError;
use super::format_host_port;
use super::server_certificate::{RevokedCertificates, ServerVerifier, TrustedIssuers};

/// The hint for an unusable CA file.
const CA_FILE_HINT: &str = "name a PEM file of trusted certificates with --tls-ca-file";
/// The largest CA file, in bytes. A system's bundle has about 200 kB.
const CA_FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The system's CA bundle.
const SYSTEM_CA_FILE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Performs the TLS handshake, once the server expects it.
pub(crate) async fn handshake(
    target: ConnectTarget<'_>,
    tcp: TcpStream,
    used: Option<&mut UsedCredentials>,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let database = target.database;
    let failed = |reason: String| ConnectError::Tls { address: format_host_port(database), reason };
    let config = build_client_config(target, used).await.map_err(failed)?;
    let name = ServerName::try_from(database.host.clone())
        .map_err(|_| failed("the host is neither a DNS name nor an address".to_owned()))?;
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await.map_err(|error| {
        let next = match error.get_ref().and_then(|it| it.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Revoked)) => "a revocation list in the database's --tls-ca-file names the certificate, so give the server a new one",
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::General(_)) => "check the certificate's name and issuer, and the database's --tls-ca-file",
            Some(rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure) | rustls::Error::PeerIncompatible(_)) => {
                "the server offers no cipher or key type that the edge supports; allow TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM, and use an ordinary RSA, ECDSA or Ed25519 key"
            }
            _ => "the server's log may have the cause",
        };
        failed(format!("{error}; {next}"))
    })
}

/// Builds the TLS configuration for connecting to a database. If it has a client certificate, that
/// is noted in `used`. The error is a message for the operator.
async fn build_client_config(
    target: ConnectTarget<'_>,
    used: Option<&mut UsedCredentials>,
) -> Result<ClientConfig, String> {
    let ConnectTarget { database, credentials, .. } = target;
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups.push(&super::p521::P521Group);
    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;

    // Choose whom to trust. The database's own CA file comes first. Without one, `verify-full` uses
    // the system's CAs, `require` accepts any issuer, and `verify-ca` is an error.
    let checks_name = database.tls == UpstreamTls::VerifyFull;
    let issuers = match database.tags.get(CA_FILE_TAG) {
        Some(file) => {
            let pem = read_ca_file(file).await?;
            let roots = parse_root_certificates(file, &pem)?;
            TrustedIssuers::Private(roots, parse_revocation_lists(file, &pem)?)
        }
        None if checks_name => {
            let configured_file = std::env::var("SSL_CERT_FILE");
            let file = configured_file.as_deref().unwrap_or(SYSTEM_CA_FILE);
            let pem = read_ca_file(file).await?;
            TrustedIssuers::System(parse_root_certificates(file, &pem)?)
        }
        None if database.tls == UpstreamTls::Require => TrustedIssuers::Any,
        None => return Err(CA_FILE_HINT.to_owned()),
    };

    let verifier = ServerVerifier {
        issuers,
        checks_name,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));

    // Present a client certificate only if the database has one configured.
    let Some(files) = &database.client_certificate else {
        return Ok(builder.with_no_client_auth());
    };
    let (chain, key) = load_client_certificate(credentials, files, used).await?;
    builder.with_client_auth_cert(chain, key).map_err(|error| {
        format!(
            "{} and {} are not a matching certificate and key ({error}); replace both files",
            files.certificate_file, files.key_file
        )
    })
}

/// Reads the client certificate and key. They are read for each connection, so renewing them only
/// requires replacing the files.
async fn load_client_certificate(
    credentials: &CredentialSources,
    files: &ClientCertificate,
    used: Option<&mut UsedCredentials>,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
    let ClientCertificate { certificate_file, key_file } = files;
    let hint = "set the database's client certificate to PEM files on the edge's machine";
    let read_file = async |file: &String| {
        credentials
            .read_credential_file(file)
            .await
            .map_err(|reason| format!("{file} {reason}; {hint}"))
    };

    // A malformed file is reported like one without certificates.
    let pem = read_file(certificate_file).await?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = parsed.unwrap_or_default();
    if chain.is_empty() {
        return Err(format!("{certificate_file} holds no certificate; {hint}"));
    }

    let key_pem = read_file(key_file).await?;
    let key = PrivateKeyDer::from_pem_slice(&key_pem)
        .map_err(|_| format!("{key_file} holds no key; {hint}"))?;

    // Remember the certificate, so that a rejected login is retried if the file has changed.
    if let Some(used) = used {
        used.certificate = Some(pem);
    }
    Ok((chain, key))
}

async fn read_ca_file(file: &str) -> Result<Vec<u8>, String> {
    let mut pem = Vec::new();
    let read = async {
        tokio::fs::File::open(file).await?.take(CA_FILE_BYTES_MAX + 1).read_to_end(&mut pem).await
    };
    read.await.map_err(|error| format!("{file}: {error}; {CA_FILE_HINT}"))?;

    // The rest of the file could revoke a certificate.
    if pem.len() as u64 > CA_FILE_BYTES_MAX {
        return Err(format!("{file} is larger than 4 MiB; {CA_FILE_HINT}"));
    }
    Ok(pem)
}

fn parse_revocation_lists(file: &str, pem: &[u8]) -> Result<RevokedCertificates, String> {
    // A damaged block matters only if it may be a revocation list.
    let lists: Vec<_> = CertificateRevocationListDer::pem_slice_iter(pem).flatten().collect();
    let begun_count = String::from_utf8_lossy(pem).matches("-----BEGIN X509 CRL").count();
    match RevokedCertificates::from_lists(&lists) {
        Some(revoked) if lists.len() == begun_count => Ok(revoked),
        _ => Err(format!("{file} has a malformed revocation list; replace its X509 CRL block")),
    }
}

fn parse_root_certificates(file: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let store: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    if store.is_empty() {
        return Err(format!("{file} holds no certificate; {CA_FILE_HINT}"));
    }
    Ok(store)
}

/// Returns the channel binding data of the server's certificate.
pub(crate) fn server_channel_binding(stream: &TlsStream<TcpStream>) -> Option<Vec<u8>> {
    let (_, session) = stream.get_ref();
    channel_binding_hash(session.peer_certificates()?.first()?)
}

/// Returns the `tls-server-end-point` channel binding (RFC 5929): the certificate's hash under its
/// signature's hash algorithm, with SHA-256 replacing MD5 and SHA-1. Returns `None` if the
/// signature algorithm has no single hash.
pub(crate) fn channel_binding_hash(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    // md5, sha1 and sha256 with RSA or ECDSA; then sha384; then sha512.
    let algorithm = match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.10045.4.1"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
}
