//! Peer identity, taken from the single `writ://` URI in a certificate.
//!
//! One CA signs the certificates of all nodes, and every node is also a server, so a host name does
//! not identify a peer. A TLS connection to a plane therefore accepts only certificates with that
//! plane's role (C6).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::{DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};
use writ_model::crypto::Sha256;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

const SCHEME: &str = "writ://";

/// The TLS handshake timeout. A suspended or half-partitioned process accepts connections but never
/// responds, and the connect timeout does not cover the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The plane that a certificate is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRole {
    /// A node of the control plane.
    ControlPlane,
    /// An edge.
    Edge,
    /// A lake.
    Lake,
}

impl PeerRole {
    /// Returns the role's name in certificate URIs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Edge => "edge",
            Self::Lake => "lake",
        }
    }
}

/// The identity of a certificate's holder. It displays as the certificate's URI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The peer's plane.
    pub role: PeerRole,
    /// The peer's name within its plane. Never empty.
    pub name: String,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.role.as_str(), self.name)
    }
}

/// The reason that a certificate does not identify its holder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The certificate is not valid X.509.
    #[error("the certificate cannot be read; use the one from enrolment")]
    Unreadable,
    /// The certificate has no `writ://` URI, or more than one.
    #[error("the certificate names {0} Writ identities, not one; use the one from enrolment")]
    Count(usize),
    /// This version cannot parse the `writ://` URI.
    #[error("`{0}` is not a Writ identity; use the certificate from enrolment")]
    Unknown(String),
}

impl PeerIdentity {
    /// Parses an identity from a URI.
    pub fn parse(uri: &str) -> Result<Self, PeerError> {
        let unknown = || PeerError::Unknown(uri.to_owned());
        let rest = uri.strip_prefix(SCHEME).ok_or_else(unknown)?;
        let (role, name) = rest.split_once('/').ok_or_else(unknown)?;
        let roles = [PeerRole::ControlPlane, PeerRole::Edge, PeerRole::Lake];
        let role = roles.into_iter().find(|known| known.as_str() == role).ok_or_else(unknown)?;
        if name.is_empty() { Err(unknown()) } else { Ok(Self { role, name: name.to_owned() }) }
    }

    /// Returns the identity in a certificate. TLS must already have verified the CA's signature.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, PeerError> {
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|_| PeerError::Unreadable)?;
        let names = parsed.subject_alternative_name().map_err(|_| PeerError::Unreadable)?;
        let uris: Vec<&str> = names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(|name| match name {
                GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(*uri),
                _ => None,
            })
            .collect();
        match uris.as_slice() {
            [uri] => Self::parse(uri),
            others => Err(PeerError::Count(others.len())),
        }
    }
}

/// Returns the SHA-256 of a certificate's public key. A node's name is bound to this digest.
pub fn public_key_digest(certificate: &CertificateDer<'_>) -> Result<[u8; 32], PeerError> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| PeerError::Unreadable)?;
    Ok(Sha256::digest(&parsed.public_key().subject_public_key.data))
}

/// The reason that TLS to a peer cannot be configured.
#[derive(Debug, thiserror::Error)]
pub enum PeerTlsError {
    /// There is no CA certificate to verify the peer against.
    #[error("the CA file contains no certificate; get ca.pem from the control plane")]
    NoCa,
    /// This node's own certificate, or the address, is invalid.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

/// A function that returns true if a peer is enrolled with the key that has this SHA-256.
pub type EnrollmentCheck = Arc<dyn Fn(&PeerIdentity, &[u8; 32]) -> bool + Send + Sync>;

/// The requirements that a server's certificate must meet.
#[derive(Clone)]
pub struct ExpectedPeer {
    role: PeerRole,
    enrolled: Option<EnrollmentCheck>,
    /// Other host names that the certificate may be valid for. If empty, only the endpoint's host
    /// is accepted.
    hosts: Vec<ServerName<'static>>,
}

impl From<PeerRole> for ExpectedPeer {
    fn from(role: PeerRole) -> Self {
        Self { role, enrolled: None, hosts: Vec::new() }
    }
}

impl ExpectedPeer {
    /// Requires a peer that is still enrolled, because a certificate can outlive its node's
    /// enrolment.
    #[must_use]
    pub fn require_enrolled(role: PeerRole, enrolled: EnrollmentCheck) -> Self {
        Self { role, enrolled: Some(enrolled), hosts: Vec::new() }
    }

    pub(crate) fn role(&self) -> PeerRole {
        self.role
    }

    /// Also accepts a certificate for the host of any of these URLs.
    #[must_use]
    pub fn with_hosts_from<'a>(mut self, urls: impl Iterator<Item = &'a str>) -> Self {
        let host = |url: &str| {
            let uri: tonic::codegen::http::Uri = url.parse().ok()?;
            let host = uri.host()?.trim_start_matches('[').trim_end_matches(']');
            ServerName::try_from(host.to_owned()).ok()
        };
        self.hosts = urls.filter_map(host).collect();
        self
    }

    fn check_certificate(&self, certificate: &CertificateDer<'_>) -> Result<(), PeerRejection> {
        let wanted = self.role.as_str();
        let peer = PeerIdentity::from_certificate(certificate)
            .map_err(|_| PeerRejection::Role { found: "an unknown identity".to_owned(), wanted })?;
        if peer.role != self.role {
            return Err(PeerRejection::Role { found: peer.to_string(), wanted });
        }
        let Some(enrolled) = &self.enrolled else { return Ok(()) };
        match public_key_digest(certificate) {
            Ok(key) if enrolled(&peer, &key) => Ok(()),
            _ => Err(PeerRejection::NotEnrolled(peer)),
        }
    }
}

impl fmt::Debug for ExpectedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExpectedPeer").field("role", &self.role).finish_non_exhaustive()
    }
}

/// Configures TLS on `endpoint`. The peer must match `expected` and have a certificate for the
/// endpoint's host from the CA in `ca_pem`. `own` is the client certificate to present.
pub fn configure_tls(
    endpoint: Endpoint,
    ca_pem: &[u8],
    expected: impl Into<ExpectedPeer>,
    own: Option<Identity>,
) -> Result<Endpoint, PeerTlsError> {
    let config = ClientTlsConfig::new().timeout(HANDSHAKE_TIMEOUT);
    let config = match own {
        Some(own) => config.identity(own),
        None => config,
    };
    Ok(endpoint.tls_config_with_verifier(config, build_verifier(ca_pem, expected)?)?)
}

/// Returns a verifier that accepts a certificate if the CA in `ca_pem` signed it, it is valid for
/// the host name, and it matches `expected`.
pub fn build_verifier(
    ca_pem: &[u8],
    expected: impl Into<ExpectedPeer>,
) -> Result<Arc<dyn ServerCertVerifier>, PeerTlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem).flatten());
    let provider = Arc::new(aws_lc_rs::default_provider());
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|_| PeerTlsError::NoCa)?;
    Ok(Arc::new(PeerVerifier { chain, expected: expected.into() }))
}

/// A verifier that checks the chain, validity period and host name, and then the peer's identity.
#[derive(Debug)]
struct PeerVerifier {
    chain: Arc<WebPkiServerVerifier>,
    expected: ExpectedPeer,
}

/// The reason for rejecting a certificate that Writ's CA signed.
#[derive(Debug, thiserror::Error)]
enum PeerRejection {
    #[error(
        "the server's certificate is for {found}, but the role {wanted} is required; a different service is listening at this address"
    )]
    Role { found: String, wanted: &'static str },
    #[error("{0} is not enrolled with this key, or was removed; see `writ edges list`")]
    NotEnrolled(PeerIdentity),
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verify = |name: &ServerName<'_>| {
            self.chain.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        };
        let verified = verify(server_name);
        let elsewhere = || self.expected.hosts.iter().find_map(|name| verify(name).ok());
        let verified = verified.or_else(|error| elsewhere().ok_or(error))?;
        match self.expected.check_certificate(end_entity) {
            Ok(()) => Ok(verified),
            Err(refused) => Err(OtherError(Arc::new(refused)).into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Starts a TLS client's settings, with Writ's cryptography provider and the default protocol versions.
pub fn client_config_builder()
-> Result<rustls::ConfigBuilder<rustls::ClientConfig, rustls::WantsVerifier>, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

    use super::*;

    struct Ca {
        pem: String,
        issuer: Issuer<'static, KeyPair>,
    }

    impl Ca {
        fn new() -> Self {
            let key = KeyPair::generate().expect("a key");
            let mut params = CertificateParams::new(vec![]).expect("params");
            params.distinguished_name.push(DnType::CommonName, "Test CA");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let pem = params.self_signed(&key).expect("signed").pem();
            Self { pem, issuer: Issuer::new(params, key) }
        }

        fn sign(&self, host: &str, uris: &[&str]) -> CertificateDer<'static> {
            let mut params = CertificateParams::new(vec![host.to_owned()]).expect("params");
            for uri in uris {
                params.subject_alt_names.push(SanType::URI((*uri).try_into().expect("ASCII")));
            }
            let key = KeyPair::generate().expect("a key");
            params.signed_by(&key, &self.issuer).expect("signed").into()
        }

        fn verify_peer(
            &self,
            expected: impl Into<ExpectedPeer>,
            certificate: &CertificateDer<'_>,
        ) -> Result<(), String> {
            let verifier = build_verifier(self.pem.as_bytes(), expected).expect("a CA");
            let host = ServerName::try_from("cp.example").expect("a name");
            let checked =
                verifier.verify_server_cert(certificate, &[], &host, &[], UnixTime::now());
            checked.map(|_| ()).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn a_certificate_is_accepted_only_for_its_own_peer_role() {
        let ca = Ca::new();
        let all = [
            (PeerRole::ControlPlane, "writ://control-plane/1"),
            (PeerRole::Edge, "writ://edge/e"),
            (PeerRole::Lake, "writ://lake/l"),
        ];
        for (role, uri) in all {
            // TLS compares host names case-insensitively, so this name matches.
            let certificate = ca.sign("CP.example", &[uri]);
            for (wanted, _) in all {
                let taken = ca.verify_peer(wanted, &certificate);
                assert_eq!(taken.is_ok(), wanted == role, "{uri} as {wanted:?}: {taken:?}");
            }
        }
        let edge = ca.sign("cp.example", &["writ://edge/e"]);
        let refused = ca.verify_peer(PeerRole::ControlPlane, &edge).expect_err("an edge");
        assert!(refused.contains("writ://edge/e"), "{refused}");
    }

    #[test]
    fn certificates_of_removed_or_replaced_nodes_are_rejected() {
        let ca = Ca::new();
        let [first, second] = ["a", "b"].map(|_| ca.sign("cp.example", &["writ://lake/l"]));
        let own = public_key_digest(&first).expect("a key");
        let enrolled: EnrollmentCheck = Arc::new(move |peer, key| peer.name == "l" && *key == own);
        let lake = ExpectedPeer::require_enrolled(PeerRole::Lake, enrolled);
        ca.verify_peer(lake.clone(), &first).expect("control");
        let refused =
            ca.verify_peer(lake.clone(), &second).expect_err("its name is another key's now");
        assert!(refused.contains("not enrolled"), "{refused}");
        ca.verify_peer(lake, &ca.sign("cp.example", &["writ://lake/m"])).expect_err("removed");
    }

    #[test]
    fn certificates_with_a_wrong_host_wrong_ca_or_no_single_identity_are_rejected() {
        let ca = Ca::new();
        let uri = "writ://lake/l";
        ca.verify_peer(PeerRole::Lake, &ca.sign("cp.example", &[uri])).expect("control");
        ca.verify_peer(PeerRole::Lake, &ca.sign("other.example", &[uri]))
            .expect_err("another host's");
        ca.verify_peer(PeerRole::Lake, &Ca::new().sign("cp.example", &[uri]))
            .expect_err("another CA's");
        ca.verify_peer(PeerRole::Lake, &ca.sign("cp.example", &[])).expect_err("nobody's");
        ca.verify_peer(PeerRole::Lake, &ca.sign("cp.example", &[uri, "writ://edge/e"]))
            .expect_err("two");
        assert!(build_verifier(b"hello", PeerRole::Lake).is_err());
    }

    #[test]
    fn identities_round_trip() {
        for text in ["writ://edge/a", "writ://lake/b", "writ://control-plane/3"] {
            assert_eq!(PeerIdentity::parse(text).expect("an identity").to_string(), text);
        }
        for text in ["", "writ://edge/", "writ://edge", "https://edge/a", "writ://x/a"] {
            assert_eq!(PeerIdentity::parse(text), Err(PeerError::Unknown(text.to_owned())));
        }
    }
}
