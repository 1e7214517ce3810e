//! Tests of converting login options.

use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions, OauthIssuer};
use writ_proto::convert::ConvertError;
use writ_proto::v1;

#[test]
fn login_options_round_trip_and_unknown_certificate_name_modes_are_rejected() {
    let oauth = OauthIssuer { url: "https://id.example".into(), scope: "openid".into() };
    for names in [CertificateNames::Uri, CertificateNames::UriOrCommonName] {
        let certificates = Some(CertificateLogin { ca_pem: "PEM".into(), names });
        let logins = LoginOptions { certificates, oauth: Some(oauth.clone()) };
        assert_eq!(LoginOptions::try_from(v1::LoginOptions::from(&logins)), Ok(logins));
    }
    for names in [0, 7] {
        let wire = v1::CertificateLogin { ca_pem: "PEM".into(), names };
        let field = "logins.certificates.names";
        let unknown = ConvertError::Unknown { field, value: i64::from(names) };
        assert_eq!(CertificateLogin::try_from(wire), Err(unknown));
    }
}
