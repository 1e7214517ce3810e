//! Chooses a client's authentication method and builds the messages for it.
//!
//! The choice depends only on the form of the user name and on the connection. It does not reveal
//! which principals exist or have a password.

use bytes::{BufMut, BytesMut};
use writ_enforcement::DiagnosticMessage;
use writ_enforcement::login::LoginMethod;
use writ_model::{PrincipalKind, sqlstate};

use crate::auth::oauthbearer::OAUTHBEARER;
use crate::auth::scram::{ChannelBindingData, SCRAM, SCRAM_PLUS};
use crate::wire::frame::{take_array, take_cstr};
use crate::wire::write::framed;

/// AuthenticationCleartextPassword.
const CLEARTEXT_PASSWORD: i32 = 3;
/// AuthenticationSASL.
const SASL: i32 = 10;
/// AuthenticationSASLContinue.
const SASL_CONTINUE: i32 = 11;
/// AuthenticationSASLFinal.
const SASL_FINAL: i32 = 12;
/// The length that marks an absent response.
const NO_RESPONSE_LENGTH: i32 = -1;

/// The authentication request to send to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthenticationRequest {
    /// Requests a token as a cleartext password.
    Token,
    /// Offers these SASL mechanisms, in order of preference.
    Sasl(Vec<&'static str>),
}

impl AuthenticationRequest {
    /// Chooses the request for a client that logs in as `user`.
    ///
    /// A bare name is asked for a token. A name with a kind prefix is offered SASL if a mechanism
    /// applies: SCRAM for a service, and OAUTHBEARER for any kind if the environment has an issuer
    /// (`oauth`).
    #[must_use]
    pub fn for_user(user: &str, link: &ChannelBindingData, oauth: bool) -> Self {
        let kind = user.split_once(':').map(|(kind, _)| kind);
        let is = |wanted: PrincipalKind| kind == Some(wanted.as_str());
        let mut mechanisms: Vec<&'static str> = match kind {
            _ if is(PrincipalKind::Service) => link.mechanisms().to_vec(),
            _ if is(PrincipalKind::User) || is(PrincipalKind::Agent) => Vec::new(),
            _ => return Self::Token,
        };
        mechanisms.extend(oauth.then_some(OAUTHBEARER));
        if mechanisms.is_empty() { Self::Token } else { Self::Sasl(mechanisms) }
    }

    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> BytesMut {
        match self {
            Self::Token => authentication_frame(CLEARTEXT_PASSWORD, b""),
            Self::Sasl(mechanisms) => {
                let names = mechanisms.iter().flat_map(|name| name.bytes().chain([0]));
                authentication_frame(SASL, &names.chain([0]).collect::<Vec<u8>>())
            }
        }
    }
}

fn authentication_frame(code: i32, data: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    framed(b'R', &mut out, |out| {
        out.put_i32(code);
        out.put_slice(data);
    });
    out
}

/// Encodes an AuthenticationSASLContinue message.
#[must_use]
pub fn sasl_continue(text: &str) -> BytesMut {
    authentication_frame(SASL_CONTINUE, text.as_bytes())
}

/// Encodes an AuthenticationSASLFinal message.
#[must_use]
pub fn sasl_final(text: &str) -> BytesMut {
    authentication_frame(SASL_FINAL, text.as_bytes())
}

/// A SASLInitialResponse message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaslInitial<'a> {
    /// The mechanism that the client chose.
    pub mechanism: &'a str,
    /// The mechanism-specific initial response.
    pub response: &'a [u8],
}

impl<'a> SaslInitial<'a> {
    /// Reads the body of a SASLInitialResponse.
    pub fn parse(body: &'a [u8]) -> Result<Self, DiagnosticMessage> {
        Self::parse_fields(body).ok_or_else(|| {
            DiagnosticMessage::fatal(
                sqlstate::PROTOCOL_VIOLATION,
                "malformed SASLInitialResponse",
                "the driver violated the protocol; try another version or another driver",
            )
        })
    }

    fn parse_fields(mut rest: &'a [u8]) -> Option<Self> {
        let mechanism = std::str::from_utf8(take_cstr(&mut rest)?).ok()?;
        let length = i32::from_be_bytes(take_array(&mut rest)?);
        let whole = match length {
            NO_RESPONSE_LENGTH => rest.is_empty(),
            length => usize::try_from(length) == Ok(rest.len()),
        };
        whole.then_some(Self { mechanism, response: rest })
    }
}

/// Returns the method for the mechanism that a client chose, or `None` if that mechanism was not
/// offered.
#[must_use]
pub fn chosen_login_method(offered: &[&str], mechanism: &str) -> Option<LoginMethod> {
    match mechanism {
        _ if !offered.contains(&mechanism) => None,
        SCRAM => Some(LoginMethod::Scram),
        SCRAM_PLUS => Some(LoginMethod::ScramPlus),
        OAUTHBEARER => Some(LoginMethod::OauthBearer),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authentication_request_depends_on_the_user_name_prefix() {
        let bound = ChannelBindingData::EndPoint(vec![1]);
        let sasl = |mechanisms: &[&'static str]| AuthenticationRequest::Sasl(mechanisms.to_vec());
        for (user, link, ask, with_issuer) in [
            ("dana", &bound, AuthenticationRequest::Token, AuthenticationRequest::Token),
            ("other:dana", &bound, AuthenticationRequest::Token, AuthenticationRequest::Token),
            ("servicebatch", &bound, AuthenticationRequest::Token, AuthenticationRequest::Token),
            ("user:dana", &bound, AuthenticationRequest::Token, sasl(&[OAUTHBEARER])),
            (
                "agent:copilot",
                &ChannelBindingData::Unbound,
                AuthenticationRequest::Token,
                sasl(&[OAUTHBEARER]),
            ),
            (
                "service:batch",
                &bound,
                sasl(&[SCRAM_PLUS, SCRAM]),
                sasl(&[SCRAM_PLUS, SCRAM, OAUTHBEARER]),
            ),
            (
                "service:batch",
                &ChannelBindingData::Unbound,
                sasl(&[SCRAM]),
                sasl(&[SCRAM, OAUTHBEARER]),
            ),
            (
                "service:no such one",
                &bound,
                sasl(&[SCRAM_PLUS, SCRAM]),
                sasl(&[SCRAM_PLUS, SCRAM, OAUTHBEARER]),
            ),
        ] {
            assert_eq!(AuthenticationRequest::for_user(user, link, false), ask, "{user}");
            assert_eq!(AuthenticationRequest::for_user(user, link, true), with_issuer, "{user}");
        }
    }

    #[test]
    fn authentication_requests_match_the_wire_format() {
        assert_eq!(AuthenticationRequest::Token.encode(), &b"R\0\0\0\x08\0\0\0\x03"[..]);
        let sasl = AuthenticationRequest::Sasl(vec![SCRAM]).encode();
        assert_eq!(sasl, &b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0"[..]);
        assert_eq!(sasl_continue("r=1"), &b"R\0\0\0\x0b\0\0\0\x0br=1"[..]);
        assert_eq!(sasl_final("v="), &b"R\0\0\0\x0a\0\0\0\x0cv="[..]);
    }

    #[test]
    fn sasl_initial_response_must_match_its_declared_length() {
        let good = SaslInitial::parse(b"SCRAM-SHA-256\0\0\0\0\x03n,,").expect("read");
        assert_eq!(good, SaslInitial { mechanism: SCRAM, response: b"n,," });
        let empty = SaslInitial::parse(b"X\0\xff\xff\xff\xff").expect("read");
        assert_eq!(empty, SaslInitial { mechanism: "X", response: b"" });
        for bad in [
            &b""[..],
            b"SCRAM-SHA-256",
            b"X\0\0\0\0",
            b"X\0\0\0\0\x04n,,",
            b"X\0\0\0\0\x02n,,",
            b"X\0\xff\xff\xff\xffn",
            b"X\0\xff\xff\xff\xfe",
            b"\xff\0\0\0\0\0",
        ] {
            assert_eq!(SaslInitial::parse(bad).expect_err("refused").code.0, "08P01", "{bad:?}");
        }
    }

    #[test]
    fn only_an_offered_sasl_mechanism_is_accepted() {
        assert_eq!(chosen_login_method(&[SCRAM_PLUS, SCRAM], SCRAM), Some(LoginMethod::Scram));
        assert_eq!(
            chosen_login_method(&[SCRAM_PLUS, SCRAM], SCRAM_PLUS),
            Some(LoginMethod::ScramPlus)
        );
        assert_eq!(chosen_login_method(&[SCRAM], SCRAM_PLUS), None);
        assert_eq!(chosen_login_method(&[SCRAM], "PLAIN"), None);
        assert_eq!(chosen_login_method(&[SCRAM], OAUTHBEARER), None);
        assert_eq!(
            chosen_login_method(&[SCRAM, OAUTHBEARER], OAUTHBEARER),
            Some(LoginMethod::OauthBearer)
        );
    }
}
