//! Maps a client certificate to a principal. The caller has already verified the certificate.

use writ_model::PrincipalId;
use writ_model::config::EdgeConfig;
use writ_model::ids::PrincipalKind;
use writ_model::login::CertificateNames;

/// The prefix of a certificate URI that contains a principal id.
pub const PRINCIPAL_URI_PREFIX: &str = "writ://principal/";

/// The names in a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateSubjectNames {
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The common names of its subject.
    pub common_names: Vec<String>,
}

/// An error mapping a certificate to a principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateNameError {
    /// The certificate has no name of a type that this environment accepts.
    #[error("the client certificate names no principal")]
    Nobody,
    /// The certificate has more than one candidate name.
    #[error("the client certificate names more than one principal")]
    Several,
    /// The URI does not contain a valid principal id.
    #[error("the client certificate names {0:?}, which is not a valid principal id")]
    NoId(String),
    /// The common name matches no principal, or more than one.
    #[error("the client certificate names {0:?}, which does not match exactly one principal")]
    NotOne(String),
}

impl CertificateSubjectNames {
    /// Returns true if a URI names a principal. Common names are then ignored.
    #[must_use]
    pub fn has_principal_uri(&self) -> bool {
        self.uris.iter().any(|uri| uri.starts_with(PRINCIPAL_URI_PREFIX))
    }

    /// Returns the principal that the certificate identifies.
    ///
    /// A URI takes precedence. Without one, the common name is used if `rule` allows it. It must be
    /// a principal id or the name of exactly one principal.
    pub fn principal(
        &self,
        rule: CertificateNames,
        config: &EdgeConfig,
    ) -> Result<PrincipalId, CertificateNameError> {
        let mut ids = self.uris.iter().filter_map(|uri| uri.strip_prefix(PRINCIPAL_URI_PREFIX));
        match (ids.next(), ids.next()) {
            (Some(id), None) => id.parse().map_err(|_| CertificateNameError::NoId(id.to_owned())),
            (Some(_), Some(_)) => Err(CertificateNameError::Several),
            _ => match (rule, self.common_names.as_slice()) {
                (CertificateNames::Uri, _) | (_, []) => Err(CertificateNameError::Nobody),
                (CertificateNames::UriOrCommonName, [name]) => principal_by_name(name, config),
                (CertificateNames::UriOrCommonName, _) => Err(CertificateNameError::Several),
            },
        }
    }
}

fn principal_by_name(name: &str, config: &EdgeConfig) -> Result<PrincipalId, CertificateNameError> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let kinds = [PrincipalKind::User, PrincipalKind::Service, PrincipalKind::Agent];
    let ids = kinds.iter().filter_map(|kind| format!("{}:{name}", kind.as_str()).parse().ok());
    let mut known = ids.filter(|id| config.principals.contains_key(id));
    match (known.next(), known.next()) {
        (Some(id), None) => Ok(id),
        _ => Err(CertificateNameError::NotOne(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use writ_model::Principal;

    use super::*;

    fn config() -> EdgeConfig {
        let principals = ["user:dana", "service:batch", "user:both", "service:both"].map(|id| {
            let id: PrincipalId = id.parse().expect("an id");
            let principal = Principal {
                id: id.clone(),
                display_name: String::new(),
                groups: [].into(),
                on_behalf_of: None,
                disabled: false,
                token_generation: 0,
                temporary: Vec::new(),
            };
            (id, principal)
        });
        EdgeConfig { principals: principals.into(), ..EdgeConfig::default() }
    }

    fn subject_names(uris: &[&str], common_names: &[&str]) -> CertificateSubjectNames {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        CertificateSubjectNames { uris: owned(uris), common_names: owned(common_names) }
    }

    #[test]
    fn principal_uri_takes_precedence_over_the_common_name() {
        for rule in [CertificateNames::Uri, CertificateNames::UriOrCommonName] {
            let who = |uris: &[&str]| subject_names(uris, &["dana"]).principal(rule, &config());
            let batch = "service:batch".parse().expect("an id");
            assert_eq!(who(&["https://x", "writ://principal/service:batch"]), Ok(batch));
            let two = ["writ://principal/service:batch", "writ://principal/user:dana"];
            assert_eq!(who(&two), Err(CertificateNameError::Several));
            assert_eq!(
                who(&["writ://principal/batch"]),
                Err(CertificateNameError::NoId("batch".into()))
            );
            assert_eq!(who(&["writ://principal/"]), Err(CertificateNameError::NoId(String::new())));
        }
    }

    #[test]
    fn common_name_identifies_a_principal_only_if_enabled_and_unambiguous() {
        let who = |rule, names: &[&str]| {
            subject_names(&["writ://edge/e1"], names)
                .principal(rule, &config())
                .map(|id| id.to_string())
        };
        let uri = CertificateNames::Uri;
        let both = CertificateNames::UriOrCommonName;
        assert_eq!(who(uri, &["dana"]), Err(CertificateNameError::Nobody));
        assert_eq!(who(both, &[]), Err(CertificateNameError::Nobody));
        assert_eq!(who(both, &["dana"]), Ok("user:dana".into()));
        assert_eq!(who(both, &["service:both"]), Ok("service:both".into()));
        assert_eq!(who(both, &["both"]), Err(CertificateNameError::NotOne("both".into())));
        assert_eq!(who(both, &["nobody"]), Err(CertificateNameError::NotOne("nobody".into())));
        assert_eq!(who(both, &["dana", "batch"]), Err(CertificateNameError::Several));
    }
}
