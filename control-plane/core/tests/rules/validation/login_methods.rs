//! Tests of an environment's login options.

use writ_control_core::Refusal;
use writ_control_core::databases::login_methods::{CLIENT_CA_BYTES_MAX, check_login_options};
use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions, OauthIssuer};

fn check_url_and_scope(url: &str, scope: &str) -> Result<(), Refusal> {
    check_login_options(&LoginOptions {
        certificates: None,
        oauth: Some(OauthIssuer { url: url.into(), scope: scope.into() }),
    })
}

#[test]
fn oauth_issuer_requires_a_valid_https_url_and_scope() {
    check_url_and_scope("https://id.example/realms/a", "openid postgres").expect("control");
    for url in ["", "https://", "http://id.example", "https://id.example?x", "https://a b"] {
        assert!(matches!(check_url_and_scope(url, "openid"), Err(Refusal::Invalid(_))), "{url}");
    }
    for scope in ["", " ", "open\"id", "open\nid", "ö"] {
        assert!(
            matches!(check_url_and_scope("https://id.example", scope), Err(Refusal::Invalid(_))),
            "{scope}"
        );
    }
}

#[test]
fn oversized_client_ca_bundle_is_refused() {
    let with = |bytes| {
        let names = CertificateNames::Uri;
        let certificates = Some(CertificateLogin { ca_pem: "x".repeat(bytes), names });
        check_login_options(&LoginOptions { certificates, oauth: None })
    };
    with(CLIENT_CA_BYTES_MAX).expect("control");
    assert!(matches!(with(CLIENT_CA_BYTES_MAX + 1), Err(Refusal::Invalid(_))));
}
