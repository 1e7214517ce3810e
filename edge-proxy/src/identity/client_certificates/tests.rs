//! Tests of each kind of invalid client certificate, with a valid one as the control.

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SanType,
};
use writ_model::login::CertificateNames;

use crate::identity::client_certificates::*;

const DAY: i64 = 24 * 60 * 60;

pub(crate) type Issuer = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn ca(name: &str) -> Issuer {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA")
}

pub(crate) fn params(uri: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    let uri: Ia5String = uri.try_into().expect("a URI");
    params.subject_alt_names.push(SanType::URI(uri));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

pub(crate) fn issue_cert(params: &CertificateParams, issuer: &Issuer) -> CertificateDer<'static> {
    let key = KeyPair::generate().expect("a key");
    params.signed_by(&key, issuer).expect("a certificate").into()
}

/// Verifies a chain for `user` at Unix time `seconds`. Returns the principal or the error message.
fn verify_at(
    chain: &[CertificateDer<'_>],
    trusted: &Issuer,
    user: &str,
    seconds: i64,
) -> Result<String, String> {
    let rule = CertificateLogin { ca_pem: trusted.pem(), names: CertificateNames::UriOrCommonName };
    let now = Timestamp(seconds * 1_000_000);
    verify_chain_and_principal(chain, &rule, &EdgeConfig::default(), user, now)
        .map(|id| id.to_string())
        .map_err(|refused| {
            assert_eq!(refused.code, sqlstate::AUTHENTICATION);
            assert!(!refused.hint.is_empty(), "the next step");
            refused.reason
        })
}

#[test]
fn certificate_must_be_valid_trusted_and_name_the_user() {
    let ours = ca("ours");
    let theirs = ca("theirs");
    // rcgen's certificates hold from 1975 to 4096 where nothing else is said.
    let now = 1_700_000_000;
    let good = issue_cert(&params("writ://principal/service:batch"), &ours);
    let verify_chain = |chain: &[CertificateDer<'_>], user| verify_at(chain, &ours, user, now);
    for user in ["batch", "service:batch"] {
        assert_eq!(
            verify_chain(std::slice::from_ref(&good), user),
            Ok("service:batch".into()),
            "control"
        );
    }
    let refusal = |chain: &[_], user| verify_chain(chain, user).expect_err("refused");
    assert_eq!(
        refusal(std::slice::from_ref(&good), "dana"),
        "the client certificate belongs to service:batch, not to \"dana\""
    );
    let foreign = issue_cert(&params("writ://principal/service:batch"), &theirs);
    let unknown = "the client certificate is not from a CA that this environment trusts";
    assert_eq!(refusal(std::slice::from_ref(&foreign), "batch"), unknown);
    // To bring its own CA along does not help.
    assert_eq!(refusal(&[foreign, theirs.der().clone()], "batch"), unknown);
    let mut server = params("writ://principal/service:batch");
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    assert_eq!(
        refusal(&[issue_cert(&server, &ours)], "batch"),
        "the client certificate is not valid for client authentication"
    );
    let mut short = params("writ://principal/service:batch");
    short.not_before = rcgen::date_time_ymd(2023, 11, 1);
    short.not_after = rcgen::date_time_ymd(2023, 12, 1);
    let short = issue_cert(&short, &ours);
    assert_eq!(
        verify_chain(std::slice::from_ref(&short), "batch"),
        Ok("service:batch".into()),
        "control"
    );
    let at = |days: i64| verify_at(std::slice::from_ref(&short), &ours, "batch", now + days * DAY);
    assert_eq!(at(60), Err("the client certificate has expired".into()));
    assert_eq!(at(-60), Err("the client certificate is not valid yet".into()));
    assert_eq!(refusal(&[], "batch"), "the client certificate is missing");
    assert!(verify_chain(&[CertificateDer::from(vec![1, 2, 3])], "batch").is_err());
    let nobody = issue_cert(&params("writ://edge/e1"), &ours);
    assert_eq!(refusal(&[nobody], "e1").split(" names").next(), Some("the client certificate"));
}

#[test]
fn chain_with_an_intermediate_ca_is_accepted() {
    let root = ca("root");
    let mut params_of_ca = CertificateParams::default();
    params_of_ca.distinguished_name.push(DnType::CommonName, "between");
    params_of_ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let key = KeyPair::generate().expect("a key");
    let between = CertifiedIssuer::signed_by(params_of_ca, key, &root).expect("a CA");
    let own = issue_cert(&params("writ://principal/user:dana"), &between);
    let verify_chain =
        |chain: &[CertificateDer<'_>]| verify_at(chain, &root, "dana", 1_700_000_000);
    assert_eq!(verify_chain(&[own.clone(), between.der().clone()]), Ok("user:dana".into()));
    assert!(verify_chain(&[own]).is_err(), "negative control");
}

#[test]
fn a_common_name_is_read_from_the_subject() {
    let ours = ca("ours");
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "service:batch");
    let principal = verify_at(&[issue_cert(&params, &ours)], &ours, "batch", 1_700_000_000);
    assert_eq!(principal, Ok("service:batch".into()));
}
