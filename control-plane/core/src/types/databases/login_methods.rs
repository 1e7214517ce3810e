//! Validates an environment's client login methods.
//!
//! The holder of a trusted client CA's key can log in as anyone, and the OAuth issuer receives
//! users' logins (C6). The shell has already checked that the certificates parse.

use writ_model::login::{CertificateLogin, LoginOptions, OauthIssuer};

use crate::types::refusal::Refusal;

/// The maximum size of an environment's client CA certificates, in bytes of PEM.
pub const CLIENT_CA_BYTES_MAX: usize = 64 * 1024;
/// The maximum length of an issuer URL, and of a scope, in bytes.
pub const ISSUER_BYTES_MAX: usize = 1_024;

/// Checks the size of the client CA bundle, and the URL and scope of the OAuth issuer.
pub fn check_login_options(logins: &LoginOptions) -> Result<(), Refusal> {
    let LoginOptions { certificates, oauth } = logins;
    if let Some(CertificateLogin { ca_pem, names: _ }) = certificates
        && ca_pem.len() > CLIENT_CA_BYTES_MAX
    {
        return Err(Refusal::Invalid(format!(
            "the client CA certificates have {} bytes, and the limit is {CLIENT_CA_BYTES_MAX}; remove some",
            ca_pem.len()
        )));
    }
    oauth.as_ref().map_or(Ok(()), check_issuer)
}

fn check_issuer(issuer: &OauthIssuer) -> Result<(), Refusal> {
    let OauthIssuer { url, scope } = issuer;
    let host = url.strip_prefix("https://").unwrap_or_default();
    let is_url = |byte: u8| byte.is_ascii_graphic() && !b"?#\"\\<>".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_url) || url.len() > ISSUER_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "invalid issuer URL {url:?}; expected https://HOST and a path, without a query, in at most {ISSUER_BYTES_MAX} bytes"
        )));
    }
    let is_scope = |byte: u8| matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~');
    if scope.trim().is_empty() || !scope.bytes().all(is_scope) || scope.len() > ISSUER_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "invalid scope {scope:?}; expected words separated by spaces, in at most {ISSUER_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}
