//! The settings that let an outside issuer vouch for a principal or a group, and their validation.
//!
//! These types are stored in events, so their names and fields never change (C1).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::{GroupName, PrincipalId, ProviderName, WorkloadName};

use super::claims::{ClaimConditions, Claims};
use crate::types::databases::login_methods::{CLIENT_CA_BYTES_MAX, ISSUER_BYTES_MAX};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;
use crate::types::text::{check_length, check_text};

/// The hosts that may be reached without TLS.
const LOOPBACK_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];
/// The scopes besides `openid` that are requested if the provider lists them.
pub const DEFAULT_SCOPES: [&str; 4] = ["email", "profile", "offline_access", "groups"];
/// The parameters of an authorization request on which the security of the flow depends.
const RESERVED_PARAMETERS: &str = "client_id code_challenge code_challenge_method nonce redirect_uri request request_uri response_mode response_type scope state";
/// Anyone can create an account at this issuer.
const GOOGLE_ISSUER: &str = "https://accounts.google.com";

/// A setting that lets someone outside Writ act as a principal or hold a group. Adding one needs
/// two administrators (C7).
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Trust {
    /// An identity provider.
    Provider { name: ProviderName, settings: ProviderSettings },
    /// A group mapping of a provider.
    Mapping { provider: ProviderName, mapping: GroupMapping },
    /// A workload rule.
    Workload { name: WorkloadName, rule: WorkloadRule },
    /// A link between an existing user and an account at a provider.
    Link { provider: ProviderName, subject: String, user: PrincipalId },
    /// The SHA-256 of the token with which a provider provisions users. It replaces any other.
    ScimToken { provider: ProviderName, hash: EventHash },
}

/// Names the trust to remove.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum TrustRemoval {
    Provider { name: ProviderName },
    Mapping { provider: ProviderName, mapping: GroupMapping },
    Workload { name: WorkloadName },
    ScimToken { provider: ProviderName },
}

/// An issuer of JWTs that publishes an OpenID Connect discovery document.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenIssuer {
    /// The issuer URL, exactly as in the `iss` claim.
    pub url: String,
    /// The CA certificates to trust instead of the system's, in PEM format.
    pub ca_pem: Option<String>,
}

/// The settings of an identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderSettings {
    /// The issuer.
    pub issuer: TokenIssuer,
    /// Writ's client ID at the provider.
    pub client_id: String,
    /// The client secret, encrypted. `None` for a public client.
    pub sealed_client_secret: Option<String>,
    /// Scopes to request in addition to the standard ones.
    pub scopes: Vec<String>,
    /// Standard scopes not to request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted_scopes: Vec<String>,
    /// Further parameters of the browser's authorization request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub authorization_parameters: BTreeMap<String, String>,
    /// The claim from which a new user's name is taken. `None` selects a verified `email`, or else
    /// `preferred_username`.
    pub name_claim: Option<String>,
    /// True if the `oid` claim identifies users instead of `sub`. Entra ID has a different `sub` for
    /// each application, and SCIM cannot send it.
    pub subject_is_oid: bool,
    /// The claim that lists the user's groups.
    pub groups_claim: String,
    /// The conditions that every user must meet.
    pub required_claims: ClaimConditions,
}

/// A rule that gives the members of a provider's group a group in Writ.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupMapping {
    /// A value of the provider's groups claim.
    pub provider_group: String,
    /// The group in Writ.
    pub group: GroupName,
}

/// A rule that lets the holder of a matching JWT log in as a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadRule {
    /// The platform that issues the JWT.
    pub issuer: TokenIssuer,
    /// The value that the `aud` claim must contain.
    pub audience: String,
    /// The conditions on the other claims. There is at least one.
    pub claims: ClaimConditions,
    /// The service that the workload acts as.
    pub service: PrincipalId,
}

/// Returns true if `url` is an `http://` URL on this machine.
#[must_use]
pub fn is_loopback_url(url: &str) -> bool {
    let authority = url.strip_prefix("http://").and_then(|rest| rest.split('/').next());
    authority.is_some_and(|authority| {
        let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
        LOOPBACK_HOSTS.contains(&host) && port.parse::<u16>().is_ok()
    })
}

impl TokenIssuer {
    /// Checks the form of the URL and the size of the certificates.
    pub fn validate(&self) -> Result<(), Refusal> {
        let Self { url, ca_pem } = self;
        let has_tls = url.strip_prefix("https://").is_some_and(|host| !host.is_empty());
        let is_plain = url.bytes().all(|b| b.is_ascii_graphic() && !b"?#@\"\\<>".contains(&b));
        if !(has_tls || is_loopback_url(url)) || !is_plain || url.len() > ISSUER_BYTES_MAX {
            return Err(Refusal::Invalid(format!(
                "invalid issuer URL {url:?}; use https://HOST and an optional path, without a query"
            )));
        }
        if ca_pem.as_ref().is_some_and(|pem| pem.len() > CLIENT_CA_BYTES_MAX) {
            return Err(Refusal::Invalid(format!(
                "the CA certificates exceed {CLIENT_CA_BYTES_MAX} bytes; remove some"
            )));
        }
        Ok(())
    }
}

impl ProviderSettings {
    /// Returns the default settings for a public client.
    #[must_use]
    pub fn new(issuer: String, client_id: String) -> Self {
        Self {
            issuer: TokenIssuer { url: issuer, ca_pem: None },
            client_id,
            sealed_client_secret: None,
            scopes: Vec::new(),
            omitted_scopes: Vec::new(),
            authorization_parameters: BTreeMap::new(),
            name_claim: None,
            subject_is_oid: false,
            groups_claim: "groups".to_owned(),
            required_claims: ClaimConditions::default(),
        }
    }

    /// Checks the settings without contacting the provider.
    pub fn validate(&self) -> Result<(), Refusal> {
        self.issuer.validate()?;
        check_text("the client ID", &self.client_id)?;
        check_text("the groups claim", &self.groups_claim)?;

        let client_secret = self.sealed_client_secret.as_deref().unwrap_or_default();
        check_length("the client secret", client_secret)?;
        check_length("the list of scopes", &self.scopes.join(" "))?;
        let parameters = format!("{:?}", self.authorization_parameters);
        check_length("the authorization parameters", &parameters)?;

        // The settings may customize the authorization request only within limits.
        for name in RESERVED_PARAMETERS.split(' ') {
            if self.authorization_parameters.contains_key(name) {
                return Err(Refusal::Invalid(format!(
                    "Writ controls the parameter {name}; remove it"
                )));
            }
        }
        for scope in &self.omitted_scopes {
            if !DEFAULT_SCOPES.contains(&scope.as_str()) {
                return Err(Refusal::Invalid(format!(
                    "the scope {scope:?} cannot be omitted; only these can: {}",
                    DEFAULT_SCOPES.join(", ")
                )));
            }
        }

        if let Some(claim) = &self.name_claim {
            check_text("the name claim", claim)?;
        }

        // All Google accounts have the same issuer, so a required claim must restrict the logins.
        if self.issuer.url == GOOGLE_ISSUER && self.required_claims.0.is_empty() {
            return Err(Refusal::Invalid(
                "anyone with a Google account could log in; add --require-claim hd=YOUR_DOMAIN"
                    .to_owned(),
            ));
        }

        self.required_claims.validate()
    }
}

impl WorkloadRule {
    /// Checks the rule without contacting the issuer.
    pub fn validate(&self) -> Result<(), Refusal> {
        self.issuer.validate()?;
        check_text("the audience", &self.audience)?;
        // On a shared platform, any customer can get a token with this issuer and audience.
        if self.claims.0.keys().all(|claim| claim == "iss" || claim == "aud") {
            return Err(Refusal::Invalid(
                "the rule would accept every workload of the issuer; add a condition such as --claim sub=VALUE"
                    .to_owned(),
            ));
        }
        self.claims.validate()
    }

    pub(crate) fn matches(&self, claims: &Claims) -> bool {
        claims.string_claim("iss") == Some(&self.issuer.url)
            && claims.claim_as_strings("aud").contains(&self.audience)
            && self.claims.first_unmet(claims).is_none()
    }
}

/// Returns the ID that a mapping refers to: a UUID, or the text after `id:`. Any other value is a group's name.
pub(super) fn group_id_from_mapping(value: &str) -> Option<&str> {
    value.strip_prefix("id:").or(is_uuid(value).then_some(value))
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
