//! Validates the CA bundle that an environment trusts for client certificates.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Checks that `pem` contains at least one certificate, that each is a CA certificate, and that
/// there is no private key.
pub(crate) fn check(pem: &str) -> Result<(), String> {
    if pem.contains("PRIVATE KEY") {
        return Err("the file contains a private key; provide only the certificate".into());
    }
    let mut count = 0;
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|e| format!("the file is not valid PEM: {e}"))?;
        let (_, parsed) = X509Certificate::from_der(&certificate)
            .map_err(|e| format!("could not parse certificate {}: {e}", count + 1))?;
        if !parsed.is_ca() {
            return Err(format!("{} is not a CA certificate", parsed.subject()));
        }
        count += 1;
    }
    if count == 0 { Err("the file contains no certificate".into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    #[test]
    fn client_ca_bundle_must_contain_only_ca_certificates() {
        let key = KeyPair::generate().expect("a key");
        let leaf = CertificateParams::new(vec!["x".to_owned()]).expect("params");
        let mut ca = leaf.clone();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let leaf = leaf.self_signed(&key).expect("a certificate").pem();
        let ca = ca.self_signed(&key).expect("a certificate").pem();
        check(&format!("{ca}{ca}")).expect("control");
        let private = format!("{ca}{}", key.serialize_pem());
        for bad in ["", "hello", &leaf, &format!("{ca}{leaf}"), &private] {
            check(bad).expect_err(bad);
        }
    }
}
