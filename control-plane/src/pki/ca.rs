//! The control plane's certificate authority. A node's certificate establishes its identity.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, SerialNumber,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use writ_control_core::{EventHash, NodeKind};
use writ_model::{DurationMs, EdgeId, Timestamp};
use writ_node::peer::{PeerIdentity, PeerRole};

use crate::ids::RandomSource;

/// Lifetime of an edge's certificate. The edge renews it after two thirds of that time.
///
/// Clients see this certificate, so it must outlast a control plane outage of days. Removing a node
/// does not rely on expiry: the control plane and the lakes check the node's key.
pub const EDGE_CERTIFICATE_LIFETIME: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);
/// Lifetime of a lake's certificate. Auditors' clients are not told when a lake is removed, so they
/// trust a copy of its key until the certificate expires.
pub const LAKE_CERTIFICATE_LIFETIME: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// Lifetime of the control plane's own certificate.
pub const OWN_CERTIFICATE_LIFETIME: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// Lifetime of the CA certificate.
pub const CA_CERTIFICATE_LIFETIME: DurationMs = DurationMs::from_seconds(10 * 365 * 24 * 60 * 60);
/// Certificates are backdated by this much. A node whose clock is hours off must still connect to its peers to detect
/// the skew, and a certificate that it issued must work after the correction.
const BACKDATE_MICROS: i64 = 12 * 60 * 60 * 1_000_000;
/// The start of every CA certificate's validity, 2020-01-01. Nothing renews one that was issued by a clock that was ahead.
const CA_VALID_FROM: Timestamp = Timestamp(1_577_836_800_000_000);
/// Maximum size of a certificate signing request, in bytes.
const CSR_BYTES_MAX: usize = 64 * 1024;
/// The number of rotations after which a client's copy of the CA certificate stops working. Each one
/// adds a certificate to every handshake.
const CROSS_CERTIFICATES_MAX: usize = 3;

/// An error from issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The signing request is invalid.
    #[error("invalid certificate signing request: {0}")]
    Request(String),
    /// The CA's own key or certificate is not usable.
    #[error("certificate authority error: {0}")]
    Authority(String),
}

/// The identity that a certificate is issued to. It is encoded as a URI in the subject alternative
/// names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateSubject {
    /// An edge or a lake.
    Node(NodeKind, EdgeId),
    /// A node of the control plane.
    ControlPlane(u64),
}

impl fmt::Display for CertificateSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(kind, name) => write!(f, "writ://{}/{name}", kind.as_str()),
            Self::ControlPlane(id) => write!(f, "writ://control-plane/{id}"),
        }
    }
}

impl CertificateSubject {
    /// Returns the lifetime of this subject's certificates.
    #[must_use]
    pub fn certificate_lifetime(&self) -> DurationMs {
        match self {
            Self::Node(NodeKind::Edge, _) => EDGE_CERTIFICATE_LIFETIME,
            Self::Node(NodeKind::Lake, _) => LAKE_CERTIFICATE_LIFETIME,
            Self::ControlPlane(_) => OWN_CERTIFICATE_LIFETIME,
        }
    }

    fn from_peer_identity(peer: &PeerIdentity) -> Option<Self> {
        match peer.role {
            PeerRole::Edge => Some(Self::Node(NodeKind::Edge, peer.name.parse().ok()?)),
            PeerRole::Lake => Some(Self::Node(NodeKind::Lake, peer.name.parse().ok()?)),
            PeerRole::ControlPlane => Some(Self::ControlPlane(peer.name.parse().ok()?)),
        }
    }

    /// Returns the subject of `certificate`. The TLS layer has already verified that this CA signed
    /// it.
    #[must_use]
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        PeerIdentity::from_certificate(certificate).ok().as_ref().and_then(Self::from_peer_identity)
    }
}

/// A certificate signing request with a verified signature, which proves that its sender holds the
/// private key.
pub struct SigningRequest(CertificateSigningRequestParams);

impl SigningRequest {
    /// Parses a PEM request and verifies its signature.
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        if pem.len() > CSR_BYTES_MAX {
            return Err(CaError::Request(format!("it is larger than {CSR_BYTES_MAX} bytes")));
        }
        let request = CertificateSigningRequestParams::from_pem(pem);
        request.map(Self).map_err(|e| CaError::Request(e.to_string()))
    }

    /// Returns the SHA-256 of the public key. It equals [`writ_node::peer::public_key_digest`] of the
    /// issued certificate.
    #[must_use]
    pub fn key_digest(&self) -> EventHash {
        EventHash::digest(self.0.public_key.der_bytes())
    }
}

/// A certificate and its private key, for use by this process.
pub struct OwnCertificate {
    /// The certificate chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key, in PKCS#8 format.
    pub key: PrivateKeyDer<'static>,
    /// The certificate chain, in PEM format.
    pub certificate_pem: String,
    /// The private key, in PEM format.
    pub key_pem: String,
}

/// The authority that signs all node certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    der: CertificateDer<'static>,
    /// This CA's key certified by the previous CA, and so on, newest first, in PEM format.
    cross_certificates: Vec<String>,
    random: RandomSource,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").finish_non_exhaustive()
    }
}

fn authority_error(error: impl fmt::Display) -> CaError {
    CaError::Authority(error.to_string())
}

fn to_datetime(at: Timestamp) -> Result<time::OffsetDateTime, CaError> {
    time::OffsetDateTime::from_unix_timestamp(at.seconds()).map_err(authority_error)
}

/// Returns the parameters of a CA certificate. It has no path length limit, because Go and GnuTLS
/// would count cross certificates against one.
fn ca_certificate_params(cluster: &str, now: Timestamp) -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("Writ {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = to_datetime(CA_VALID_FROM.min(now))?;
    params.not_after = to_datetime(now.plus(CA_CERTIFICATE_LIFETIME))?;
    Ok(params)
}

impl CertificateAuthority {
    /// Generates a new authority. Returns its certificate and key, both in PEM format.
    pub fn generate(cluster: &str, now: Timestamp) -> Result<(String, String), CaError> {
        let key = writ_node::identity::generate_certificate_key().map_err(authority_error)?;
        let certificate =
            ca_certificate_params(cluster, now)?.self_signed(&key).map_err(authority_error)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }

    /// Loads the authority from its certificate and key.
    pub fn load(
        certificate_pem: &str,
        key_pem: &str,
        random: RandomSource,
    ) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(key_pem).map_err(authority_error)?;
        let issuer = Issuer::from_ca_cert_pem(certificate_pem, key).map_err(authority_error)?;
        let der =
            CertificateDer::from_pem_slice(certificate_pem.as_bytes()).map_err(authority_error)?;
        let pem = certificate_pem.to_owned();
        Ok(Self { issuer, pem, der, cross_certificates: Vec::new(), random })
    }

    /// Certifies the key of the CA that succeeds this one, and returns that CA's cross
    /// certificates. With them, a client that trusts this CA also accepts the successor's
    /// certificates. The reverse is not true.
    pub(crate) fn cross_certify(
        &self,
        cluster: &str,
        successor_key_pem: &str,
        now: Timestamp,
    ) -> Result<Vec<String>, CaError> {
        let key = KeyPair::from_pem(successor_key_pem).map_err(authority_error)?;
        let mut params = ca_certificate_params(cluster, now)?;
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(self.random_serial_number());
        let newest = params.signed_by(&key, &self.issuer).map_err(authority_error)?.pem();
        let all = std::iter::once(newest).chain(self.cross_certificates.iter().cloned());
        Ok(all.take(CROSS_CERTIFICATES_MAX).collect())
    }

    /// Appends the output of [`Self::cross_certify`] to every certificate that this CA issues.
    #[must_use]
    pub(crate) fn with_cross_certificates(self, cross_certificates: Vec<String>) -> Self {
        Self { cross_certificates, ..self }
    }

    fn random_serial_number(&self) -> SerialNumber {
        let mut serial = [0; 16];
        (self.random)(&mut serial);
        serial[0] &= 0x7f; // a serial number is positive
        SerialNumber::from_slice(&serial)
    }

    fn chain_pem(&self, leaf: &rcgen::Certificate) -> String {
        leaf.pem() + &self.cross_certificates.concat()
    }

    /// Returns the CA certificate in PEM format.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the CA certificate in DER format.
    #[must_use]
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    fn leaf_params(
        &self,
        subject: &CertificateSubject,
        host_names: &[String],
        now: Timestamp,
    ) -> Result<CertificateParams, CaError> {
        let request = |e: rcgen::Error| CaError::Request(e.to_string());
        let mut params = CertificateParams::new(host_names.to_vec()).map_err(request)?;
        let uri = subject.to_string().try_into().map_err(request)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.distinguished_name = DistinguishedName::new();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.not_before = to_datetime(Timestamp(now.0 - BACKDATE_MICROS))?;
        params.not_after = to_datetime(now.plus(subject.certificate_lifetime()))?;
        params.serial_number = Some(self.random_serial_number());
        Ok(params)
    }

    /// Issues a certificate chain for the key in `request`. Only the key is taken from the request; the
    /// control plane chooses the subject and the host names.
    pub fn issue_certificate(
        &self,
        request: &SigningRequest,
        subject: &CertificateSubject,
        host_names: &[String],
        now: Timestamp,
    ) -> Result<String, CaError> {
        let params = self.leaf_params(subject, host_names, now)?;
        let key = &request.0.public_key;
        let certificate = params.signed_by(key, &self.issuer).map_err(authority_error)?;
        Ok(self.chain_pem(&certificate))
    }

    /// Generates a new key and certificate for this process.
    pub fn issue_own_certificate(
        &self,
        subject: &CertificateSubject,
        host_names: &[String],
        now: Timestamp,
    ) -> Result<OwnCertificate, CaError> {
        let key = writ_node::identity::generate_certificate_key().map_err(authority_error)?;
        let params = self.leaf_params(subject, host_names, now)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(authority_error)?;
        let certificate_pem = self.chain_pem(&certificate);
        let chain = CertificateDer::pem_slice_iter(certificate_pem.as_bytes());
        Ok(OwnCertificate {
            chain: chain.collect::<Result<_, _>>().map_err(authority_error)?,
            certificate_pem,
            key_pem: key.serialize_pem(),
            key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    fn ca() -> CertificateAuthority {
        let (certificate, key) = CertificateAuthority::generate("test", NOW).expect("generated");
        CertificateAuthority::load(&certificate, &key, Arc::new(|bytes: &mut [u8]| bytes.fill(5)))
            .expect("loaded")
    }

    #[test]
    fn issued_certificate_takes_only_the_public_key_from_the_csr() {
        let key = KeyPair::generate().expect("a key");
        let mut requested =
            CertificateParams::new(vec!["bank.example".to_owned()]).expect("params");
        let uri = "writ://edge/other".try_into().expect("a uri");
        requested.subject_alt_names.push(SanType::URI(uri));
        requested.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let csr = requested.serialize_request(&key).expect("a request").pem().expect("pem");
        let csr = SigningRequest::from_pem(&csr).expect("signed by its key");
        let subject = CertificateSubject::Node(NodeKind::Edge, "edge-1".parse().expect("id"));
        let signed =
            ca().issue_certificate(&csr, &subject, &["localhost".to_owned()], NOW).expect("signed");
        let der = CertificateDer::from_pem_slice(signed.as_bytes()).expect("pem");
        assert_eq!(writ_node::peer::public_key_digest(&der), Ok(csr.key_digest().0));
        assert_eq!(CertificateSubject::from_certificate(&der), Some(subject));
        let (_, parsed) = X509Certificate::from_der(&der).expect("x509");
        assert!(!parsed.is_ca());
        let hours_earlier = NOW.seconds() - 11 * 60 * 60;
        assert!(parsed.validity().not_before.timestamp() < hours_earlier, "the clock may be ahead");
        let names = parsed.subject_alternative_name().expect("names").expect("names");
        assert_eq!(names.value.general_names.len(), 2, "{names:?}");
    }

    #[test]
    fn malformed_or_oversized_csr_is_rejected() {
        for csr in ["", "hello", &"x".repeat(CSR_BYTES_MAX + 1)] {
            let refused = SigningRequest::from_pem(csr).err();
            assert!(matches!(refused, Some(CaError::Request(_))), "{refused:?}");
        }
    }

    #[test]
    fn csr_with_a_substituted_public_key_is_rejected() {
        let own = KeyPair::generate().expect("a key");
        let other = KeyPair::generate().expect("one");
        let csr = |key| CertificateParams::default().serialize_request(key).expect("a request");
        let own = csr(&own);
        let other = csr(&other);
        // One's own request with the other's public key in it: both have the same length.
        let at = |der: &[u8], key: &[u8]| der.windows(key.len()).position(|part| part == key);
        let key = |der: &[u8]| {
            let request = CertificateSigningRequestParams::from_der(&der.to_vec().into());
            request.expect("whole").public_key.der_bytes().to_vec()
        };
        let mut forged = own.der().to_vec();
        let mine = key(own.der());
        let theirs = key(other.der());
        let place = at(&forged, &mine).expect("its key");
        forged[place..place + theirs.len()].copy_from_slice(&theirs);
        let read = |der: &[u8]| {
            let body = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, der);
            SigningRequest::from_pem(&format!(
                "-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n"
            ))
        };
        assert!(read(&forged).is_err());
        assert!(read(own.der()).is_ok(), "control");
    }

    #[test]
    fn peer_identity_round_trips_through_certificate_subject() {
        for text in ["writ://edge/a", "writ://lake/b", "writ://control-plane/3"] {
            let peer = PeerIdentity::parse(text).expect("an identity");
            assert_eq!(
                CertificateSubject::from_peer_identity(&peer).expect("a subject").to_string(),
                text
            );
        }
        let peer = PeerIdentity::parse("writ://control-plane/x").expect("an identity");
        assert_eq!(CertificateSubject::from_peer_identity(&peer), None, "its nodes have numbers");
    }
}
