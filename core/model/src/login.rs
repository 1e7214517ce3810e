//! The client authentication methods that an environment can enable in addition to tokens and
//! passwords, and the facts that an identity provider reports about a login.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// How and when a user authenticated at an identity provider. The fields are the ID token's claims
/// of the same names (OpenID Connect Core, section 2). An absent claim is 0 or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AuthenticationFacts {
    /// The time of the authentication, in seconds since the Unix epoch.
    pub auth_time: i64,
    /// The authentication context class. Each provider defines its own values.
    pub acr: String,
    /// The authentication methods, such as `pwd` and `mfa` (RFC 8176).
    pub amr: BTreeSet<String>,
}

/// The names in a client certificate that can identify a principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateNames {
    /// The URI `writ://principal/KIND:NAME` among the subject alternative names.
    Uri,
    /// That URI or, if there is none, the subject's common name.
    UriOrCommonName,
}

/// The settings for client certificate authentication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateLogin {
    /// The trusted CA certificates, in PEM format.
    pub ca_pem: String,
    /// The names that identify the principal.
    pub names: CertificateNames,
}

/// The issuer from which a client obtains a bearer token (OAUTHBEARER).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OauthIssuer {
    /// The issuer's `https://` URL. Its discovery document is at
    /// `/.well-known/openid-configuration` under this URL.
    pub url: String,
    /// The space-separated scopes to request.
    pub scope: String,
}

/// The optional authentication methods of an environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginOptions {
    /// Client certificate authentication. If `None`, no certificate is requested.
    pub certificates: Option<CertificateLogin>,
    /// OAUTHBEARER authentication. If `None`, it is not offered.
    pub oauth: Option<OauthIssuer>,
}

/// The ways in which the console gives access to an environment's databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleFeatures {
    /// The console issues tokens for database clients.
    pub connect: bool,
    /// The console runs SQL. The results pass through the control plane.
    pub query: bool,
}

impl Default for ConsoleFeatures {
    fn default() -> Self {
        Self { connect: true, query: false }
    }
}

impl ConsoleFeatures {
    /// Returns true if no setting differs from its default.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
