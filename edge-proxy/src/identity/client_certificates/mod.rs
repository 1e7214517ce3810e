//! Client certificate authentication.
//!
//! The TLS handshake only requests the certificate. Its chain is verified afterwards, so that a
//! rejected client gets a readable error instead of a TLS alert.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use writ_enforcement::login::certificate::{CertificateSubjectNames, PRINCIPAL_URI_PREFIX};
use writ_model::config::EdgeConfig;
use writ_model::login::{CertificateLogin, CertificateNames};
use writ_model::{PrincipalId, Timestamp, sqlstate};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::refusal::ClientRefusal;
use crate::stream::ClientStream;

#[cfg(test)]
pub(crate) mod tests;

/// A verifier that requests a certificate and checks only that the client holds its private key.
/// The login verifies the chain later.
#[derive(Debug)]
pub(crate) struct DeferredCertVerifier(pub(crate) Arc<CryptoProvider>);

impl ClientCertVerifier for DeferredCertVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // This authenticates nobody. `verify_chain_and_principal` verifies the chain before the certificate identifies
        // a principal.
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the client's certificate chain, leaf first. Only possession of the leaf's private key
/// has been verified.
pub(crate) fn presented_chain(stream: &ClientStream) -> Option<&[CertificateDer<'static>]> {
    match stream {
        ClientStream::Plain(_) | ClientStream::Local(..) => None,
        ClientStream::Tls(stream) => stream.get_ref().1.peer_certificates(),
    }
}

/// Verifies a certificate chain as of `now` and returns the principal that it names, which must
/// match `user`.
pub(crate) fn verify_chain_and_principal(
    presented: &[CertificateDer<'_>],
    rule: &CertificateLogin,
    config: &EdgeConfig,
    user: &str,
    now: Timestamp,
) -> Result<PrincipalId, ClientRefusal> {
    // The chain must lead to a CA that the login rule trusts.
    let (end_entity, intermediates) = presented
        .split_first()
        .ok_or_else(|| certificate_refusal("is missing", RENEW_CERTIFICATE_HINT))?;
    let trusted_cas = ClientCas::from_rule(rule)?;
    trusted_cas.verify_chain(end_entity, intermediates, now)?;

    // The names in the certificate must identify a known principal.
    let names = subject_names(end_entity)
        .ok_or_else(|| certificate_refusal("cannot be parsed", RENEW_CERTIFICATE_HINT))?;
    let hint = format!(
        "add the URI {PRINCIPAL_URI_PREFIX}KIND:NAME to the certificate; `writ identities list` shows the known principals"
    );
    let principal = names
        .principal(rule.names, config)
        .map_err(|error| ClientRefusal::new(sqlstate::AUTHENTICATION, error.to_string(), hint))?;

    // The client may give the principal's bare name or its full id as the user name.
    if user == principal.name() || user == principal.to_string() {
        return Ok(principal);
    }
    Err(ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        format!("the client certificate belongs to {principal}, not to {user:?}"),
        format!("connect with user={}", principal.name()),
    ))
}

const RENEW_CERTIFICATE_HINT: &str =
    "request a new certificate from the administrator of the environment's CA";
const UNTRUSTED_CERTIFICATE_HINT: &str = "use a certificate from the environment's CA, or stop the client from sending one \
                         (sslcertmode=disable, or set sslcert to a nonexistent file)";

fn certificate_refusal(what: &str, hint: &str) -> ClientRefusal {
    ClientRefusal::new(sqlstate::AUTHENTICATION, format!("the client certificate {what}"), hint)
}

/// The CAs that one configuration trusts for client certificates.
pub(crate) struct ClientCas {
    verifier: Arc<dyn ClientCertVerifier>,
    names: CertificateNames,
}

impl ClientCas {
    /// Builds the verifier for `rule`. Fails if its CA certificates are unusable.
    pub(crate) fn from_rule(rule: &CertificateLogin) -> Result<Self, ClientRefusal> {
        Ok(Self { verifier: build_verifier(rule)?, names: rule.names })
    }

    fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        at: Timestamp,
    ) -> Result<(), ClientRefusal> {
        let seconds = u64::try_from(at.seconds()).unwrap_or(0);
        let at = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        self.verifier.verify_client_cert(own, between, at).map(drop).map_err(refusal_from_tls_error)
    }

    /// Returns true if these CAs would have accepted the chain at time `at`. Later expiry is
    /// ignored: as with tokens, a session outlives the credential that opened it.
    pub(crate) fn accepts_chain_at(&self, shown: &[CertificateDer<'_>], at: Timestamp) -> bool {
        let Some((own, between)) = shown.split_first() else { return false };
        let is_named = match self.names {
            CertificateNames::UriOrCommonName => true,
            CertificateNames::Uri => {
                subject_names(own).is_some_and(|named| named.has_principal_uri())
            }
        };
        is_named && self.verify_chain(own, between, at).is_ok()
    }
}

fn build_verifier(rule: &CertificateLogin) -> Result<Arc<dyn ClientCertVerifier>, ClientRefusal> {
    let unusable = |reason: String| {
        tracing::error!(%reason, "the environment's CA for client certificates cannot be used");
        certificate_refusal("cannot be checked", "ask an operator to check the edge's log")
    };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(rule.ca_pem.as_bytes()) {
        let certificate = certificate.map_err(|e| unusable(e.to_string()))?;
        roots.add(certificate).map_err(|e| unusable(e.to_string()))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|e| unusable(e.to_string()))
}

/// Converts a failed certificate verification into a refusal. Each description completes a
/// sentence about the client's certificate, and is followed by a hint.
fn refusal_from_tls_error(error: Error) -> ClientRefusal {
    let Error::InvalidCertificate(error) = error else {
        return certificate_refusal(&format!("cannot be checked: {error}"), RENEW_CERTIFICATE_HINT);
    };

    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            certificate_refusal("has expired", RENEW_CERTIFICATE_HINT)
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            certificate_refusal(
                "is not valid yet",
                "check the clocks of the issuer and of the edge",
            )
        }
        CertificateError::UnknownIssuer => certificate_refusal(
            "is not from a CA that this environment trusts",
            UNTRUSTED_CERTIFICATE_HINT,
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            certificate_refusal(
                "is not valid for client authentication",
                "issue it with the extended key usage clientAuth",
            )
        }
        CertificateError::BadSignature => {
            certificate_refusal("is not signed by the CA that it names", UNTRUSTED_CERTIFICATE_HINT)
        }
        other => {
            certificate_refusal(&format!("is not acceptable: {other}"), RENEW_CERTIFICATE_HINT)
        }
    }
}

fn subject_names(certificate: &CertificateDer<'_>) -> Option<CertificateSubjectNames> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let common_names = parsed.subject().iter_common_name();
    let common_names = common_names.map(|name| name.as_str().map(str::to_owned).ok());
    let alternatives = parsed.subject_alternative_name().ok()?;
    let alternatives = alternatives.iter().flat_map(|names| &names.value.general_names);
    let uris = alternatives.filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    Some(CertificateSubjectNames {
        uris: uris.collect(),
        common_names: common_names.collect::<Option<_>>()?,
    })
}
