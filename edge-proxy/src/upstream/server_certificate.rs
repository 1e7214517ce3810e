//! Verifies a database server's certificate as libpq does.
//!
//! rustls accepts only the forms that the web allows. The PostgreSQL manual's commands make others: X.509 version 1, a
//! self-signed CA certificate as the server's own, and a host name only in the subject. These are accepted from a private CA.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::oid_registry::OID_PKCS1_RSASSAPSS;
use x509_parser::prelude::{
    CertificateRevocationList, FromDer, GeneralName, ParsedExtension, X509Certificate,
    X509Extension, X509Version,
};

/// The most certificates above the server's own.
const CHAIN_DEPTH_MAX: u32 = 6;

/// The issuers whose certificates are accepted.
#[derive(Debug)]
pub(super) enum TrustedIssuers {
    /// The handshake must only prove that the server has the certificate's key.
    Any,
    System(Vec<CertificateDer<'static>>),
    /// The certificates and the revocation lists in the database's CA file.
    Private(Vec<CertificateDer<'static>>, RevokedCertificates),
}

/// The certificates that revocation lists name, by issuer and serial number.
///
/// The lists come from the file that has the trusted CAs, and can only reduce trust. Their signatures and dates are
/// therefore not checked.
#[derive(Debug)]
pub(super) struct RevokedCertificates(BTreeSet<(String, Vec<u8>)>);

impl RevokedCertificates {
    /// Returns `None` if a list is malformed.
    pub(super) fn from_lists(lists: &[CertificateRevocationListDer<'_>]) -> Option<Self> {
        let mut revoked = BTreeSet::new();
        for der in lists {
            let (_, list) = CertificateRevocationList::from_der(der).ok()?;
            let issuer = list.issuer().to_string();
            for entry in list.iter_revoked_certificates() {
                revoked.insert((issuer.clone(), entry.serial().to_bytes_be()));
            }
        }
        Some(Self(revoked))
    }

    fn check(&self, der: &CertificateDer<'_>) -> Result<(), CertificateError> {
        if self.0.is_empty() {
            return Ok(());
        }

        let certificate = parse(der)?;
        let identity = (certificate.issuer().to_string(), certificate.serial.to_bytes_be());
        if self.0.contains(&identity) { Err(CertificateError::Revoked) } else { Ok(()) }
    }

    /// Returns those of `certificates` that are not revoked.
    fn remove_from<'a>(&self, certificates: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        certificates.iter().filter(|it| self.check(it).is_ok()).cloned().collect()
    }
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) issuers: TrustedIssuers,
    pub(super) checks_name: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    X509Certificate::from_der(der).map(|it| it.1).map_err(|_| CertificateError::BadEncoding)
}

fn check_validity_period(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let period = certificate.validity();
    if now < period.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > period.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Checks the period and the extensions. A restriction that is not enforced here refuses the certificate.
fn check_validity_and_extensions(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    check_validity_period(certificate, now)?;
    certificate.extensions().iter().try_for_each(check_extension)
}

fn check_extension(extension: &X509Extension<'_>) -> Result<(), CertificateError> {
    match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) if !usage.server_auth => {
            Err(CertificateError::InvalidPurpose)
        }
        ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::BasicConstraints(_)
        // libpq requires no policy.
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::SubjectAlternativeName(_) => Ok(()),
        ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => {
            Err(CertificateError::UnhandledCriticalExtension)
        }
        _ if extension.critical => Err(CertificateError::UnhandledCriticalExtension),
        _ => Ok(()),
    }
}

/// Checks that a server's key may be used in a handshake.
fn check_key_usage(own: &X509Certificate<'_>) -> Result<(), CertificateError> {
    if own.extensions().iter().any(|it| matches!(it.parsed_extension(), ParsedExtension::NSCertType(kind) if !kind.ssl_server())) {
        return Err(CertificateError::InvalidPurpose);
    }
    let usage = own.key_usage().map_err(|_| CertificateError::BadEncoding)?.map(|it| it.value);
    usage
        .is_none_or(|it| it.digital_signature() || it.key_encipherment() || it.key_agreement())
        .then_some(())
        .ok_or(CertificateError::InvalidPurpose)
}

/// Returns true for a CA that may have `below` further CAs under it.
fn is_ca_within_path_length(issuer: &X509Certificate<'_>, below: u32) -> bool {
    let constraints = issuer.basic_constraints().ok().flatten().map(|it| it.value);
    constraints.is_some_and(|it| it.ca && it.path_len_constraint.is_none_or(|max| below <= max))
        && issuer.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()))
}

/// Returns those of `roots` that may be above the certificates in `sent`. rustls checks only a trust anchor's name constraints.
fn eligible_trust_anchors(
    roots: &[CertificateDer<'static>],
    sent: &[CertificateDer<'_>],
    now: UnixTime,
) -> Vec<CertificateDer<'static>> {
    let is_enforced = |it: &X509Extension<'_>| {
        matches!(it.parsed_extension(), ParsedExtension::NameConstraints(_))
            || check_extension(it).is_ok()
    };
    let may_anchor = |root: &&CertificateDer<'_>| {
        let below = u32::try_from(sent.iter().filter(|it| it.as_ref() != root.as_ref()).count())
            .unwrap_or(u32::MAX);
        parse(root).is_ok_and(|it| {
            is_ca_within_path_length(&it, below)
                && check_validity_period(&it, now).is_ok()
                && it.extensions().iter().all(is_enforced)
        })
    };
    roots.iter().filter(may_anchor).cloned().collect()
}

fn is_verified_issuer_of(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let key = &issuer.public_key().subject_public_key.data;
    // These are the algorithms that rustls accepts, so SHA-1 is not among them.
    let mut algorithms =
        rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all.iter();
    issuer.subject() == certificate.issuer()
        && algorithms.any(|it| {
            it.verify_signature(
                key,
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
            )
            .is_ok()
        })
}

/// Checks that `end_entity` is one of `roots`, or that a chain of CAs leads from it to one. `sent`
/// are the further certificates that the server sent.
fn check_chain(
    end_entity: &X509Certificate<'_>,
    sent: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), CertificateError> {
    // A certificate that cannot be parsed is ignored.
    let sent: Vec<_> = sent.iter().flat_map(parse).collect();
    let roots: Vec<_> = roots.iter().flat_map(parse).collect();

    // Walk up the chain, one issuer at a time, until a root is reached.
    let mut current = end_entity;
    for depth in 0..=CHAIN_DEPTH_MAX {
        check_validity_and_extensions(current, now)?;
        if roots.contains(current) {
            return Ok(());
        }

        // An X.509 version 1 certificate has no extension that could mark it as a CA. It counts as
        // one only if it is self-issued and among the trusted roots.
        let is_old_root = |candidate: &X509Certificate<'_>| {
            candidate.version() == X509Version::V1
                && candidate.subject() == candidate.issuer()
                && roots.contains(candidate)
        };
        let issuers = roots.iter().chain(&sent).filter(|candidate| {
            let is_ca = is_ca_within_path_length(candidate, depth) || is_old_root(candidate);
            is_ca && is_verified_issuer_of(candidate, current)
        });

        // The roots may include an expired certificate of the same CA, so prefer a valid issuer.
        // `min_by_key` does that, because `false` sorts before `true`.
        current = issuers
            .min_by_key(|candidate| check_validity_and_extensions(candidate, now).is_err())
            .ok_or(CertificateError::UnknownIssuer)?;
    }

    Err(CertificateError::UnknownIssuer)
}

/// Checks that one of the certificate's textual names matches the `expected` host.
fn check_host_name(
    certificate: &X509Certificate<'_>,
    expected: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let host = expected.to_str();
    let is_address = host.parse::<IpAddr>().is_ok();
    let names = collect_textual_names(certificate, is_address)?;

    // A wildcard stands for the first label of a host name, and never matches an address.
    let wildcard = match host.split_once('.') {
        Some((_, parent_domain)) if !is_address => Some(format!("*.{parent_domain}")),
        _ => None,
    };
    for name in &names {
        let matches_wildcard =
            wildcard.as_ref().is_some_and(|wildcard| name.eq_ignore_ascii_case(wildcard));
        if name.eq_ignore_ascii_case(&host) || matches_wildcard {
            return Ok(());
        }
    }

    Err(CertificateError::NotValidForNameContext {
        expected: expected.to_owned(),
        presented: names.iter().map(|name| format!("{name:?}")).collect(),
    })
}

/// Returns the certificate's DNS names. Its common name is included only if no alternative name is
/// of the host's kind, which is either an IP address or a DNS name.
fn collect_textual_names<'a>(
    certificate: &'a X509Certificate<'_>,
    is_host_an_address: bool,
) -> Result<Vec<&'a str>, CertificateError> {
    let alternatives =
        certificate.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let mut names = Vec::new();
    let mut has_address = false;
    for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push(*name),
            GeneralName::IPAddress(_) => has_address = true,
            _ => {}
        }
    }

    let has_name_of_host_kind = if is_host_an_address { has_address } else { !names.is_empty() };
    if !has_name_of_host_kind
        && let Some(attribute) = certificate.subject().iter_common_name().next()
        && let Ok(common_name) = attribute.as_str()
    {
        names.push(common_name);
    }
    Ok(names)
}

impl ServerVerifier {
    /// Checks the chain and the name with rustls, which accepts only the forms that the web allows.
    fn check_strictly(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        roots: &[CertificateDer<'static>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &store,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        self.check_name_strictly(end_entity, host)
    }

    /// Checks the chain and the name, and also accepts the forms that only libpq allows.
    fn check_leniently(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        roots: &[CertificateDer<'static>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(end_entity)?;
        check_chain(&certificate, intermediates, roots, now)
            .map_err(|error| chain_error(error, &certificate))?;
        if self.check_name_strictly(end_entity, host).is_err() {
            check_host_name(&certificate, host)?;
        }
        Ok(())
    }

    /// Checks with rustls that the certificate is for `host`, if the TLS mode requires that.
    fn check_name_strictly(
        &self,
        end_entity: &CertificateDer<'_>,
        host: &ServerName<'_>,
    ) -> Result<(), Error> {
        if !self.checks_name {
            return Ok(());
        }
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_name(&certificate, host)
    }
}

impl ServerCertVerifier for ServerVerifier {
    /// Verifies a database server's certificate against the issuers that its TLS mode trusts.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.issuers {
            // The mode `require` without a CA file only encrypts, and verifies nothing.
            TrustedIssuers::Any => return Ok(ServerCertVerified::assertion()),
            TrustedIssuers::System(roots) => {
                self.check_strictly(end_entity, intermediates, roots, host, now)?;
            }
            // A private CA may also issue the forms that only libpq accepts, such as X.509
            // version 1. If a strict check fails, the more lenient one decides.
            TrustedIssuers::Private(roots, revoked) => {
                revoked.check(end_entity)?;
                let roots = &revoked.remove_from(roots);
                let intermediates = &revoked.remove_from(intermediates);

                let anchors = eligible_trust_anchors(roots, intermediates, now);
                if self.check_strictly(end_entity, intermediates, &anchors, host, now).is_err() {
                    self.check_leniently(end_entity, intermediates, roots, host, now)?;
                }
            }
        }

        // Whichever check has passed, the key must be allowed for a TLS server.
        let certificate = parse(end_entity)?;
        check_key_usage(&certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(own)?;
        if parsed.version() != X509Version::V1 {
            return verify_tls12_signature(message, own, signed, &self.algorithms);
        }
        let key = &parsed.public_key().subject_public_key.data;
        let mut algorithms =
            self.algorithms.mapping.iter().filter(|it| it.0 == signed.scheme).flat_map(|it| it.1);
        let is_valid =
            algorithms.any(|it| it.verify_signature(key, message, signed.signature()).is_ok());
        is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(
            message,
            &parse(own)?.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Converts an error of `check_chain`, and names an unsupported signature as a possible cause.
fn chain_error(error: CertificateError, certificate: &X509Certificate<'_>) -> Error {
    let is_rsa_pss = certificate.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS;
    if is_rsa_pss && matches!(error, CertificateError::UnknownIssuer) {
        let reason = "the certificate's issuer is unknown, or its RSA-PSS signature has a salt that is not as long as the digest, which is not supported";
        return Error::General(reason.to_owned());
    }
    error.into()
}
