//! The parts of a login that no protocol affects.

pub mod certificate;
pub mod passwords;
pub mod throttle;

/// The method by which a client authenticated, as named in audit records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginMethod {
    /// A token sent as the password.
    Token,
    /// SCRAM-SHA-256.
    Scram,
    /// SCRAM-SHA-256 with channel binding.
    ScramPlus,
    /// A service's password, sent as it is over TLS. Only MySQL clients do that.
    ClearPassword,
    /// An OAuth bearer token.
    OauthBearer,
    /// A client certificate in the TLS handshake.
    Certificate,
}

impl LoginMethod {
    /// The name in records and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Scram => "scram-sha-256",
            Self::ScramPlus => "scram-sha-256-plus",
            Self::ClearPassword => "password",
            Self::OauthBearer => "oauthbearer",
            Self::Certificate => "certificate",
        }
    }
}
