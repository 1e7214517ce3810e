//! The server side of OAUTHBEARER (RFC 7628), as implemented by PostgreSQL 18.
//!
//! The client sends a token in its first message. If the token is missing or invalid, the server
//! replies with the issuer's address, the client acknowledges it, and the exchange fails.

use serde_json::json;
use writ_enforcement::DiagnosticMessage;
use writ_model::login::OauthIssuer;
use writ_model::{Secret, sqlstate};

/// The mechanism's name.
pub const OAUTHBEARER: &str = "OAUTHBEARER";
/// The client's acknowledgement of a failure response.
const FAILURE_ACK: &[u8] = b"\x01";
/// Separates the fields of a message and terminates it.
const SEPARATOR: char = '\x01';
/// The authentication scheme, matched case-insensitively.
const BEARER: &str = "bearer";
/// The path of the discovery document, relative to the issuer's URL (OpenID Connect Discovery,
/// section 4).
const OIDC_DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// Parses the client's first message and returns its token. `None` means that the client has no
/// token and asks for the issuer.
pub fn parse_client_first(message: &[u8]) -> Result<Option<Secret<String>>, DiagnosticMessage> {
    let text = std::str::from_utf8(message)
        .map_err(|_| malformed_error("The message is not valid UTF-8."))?;
    let mut parts = text.split(SEPARATOR);
    let header = parts.next().unwrap_or_default();
    check_gs2_header(header)?;

    // The message ends with two separators, so the last two parts are empty.
    let parts_after_header: Vec<&str> = parts.collect();
    let [pairs @ .., "", ""] = parts_after_header.as_slice() else {
        return Err(malformed_error("Message did not contain a final terminator."));
    };

    // Every `key=value` pair must be well formed, but only `auth` is used.
    let mut auth_value = None;
    for pair in pairs {
        let Some((key, value)) = pair.split_once('=') else {
            return Err(malformed_error("A key has no value."));
        };
        if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(malformed_error("A key has characters other than letters."));
        }
        if key == "auth" {
            if auth_value.is_some() {
                return Err(malformed_error("Message contains multiple auth values."));
            }
            auth_value = Some(value);
        }
    }

    match auth_value {
        None => Err(malformed_error("Message does not contain an auth value.")),
        Some("") => Ok(None),
        Some(value) => parse_bearer_token(value).map(Some),
    }
}

fn check_gs2_header(text: &str) -> Result<(), DiagnosticMessage> {
    match text {
        "n,," | "y,," => Ok(()),
        _ if text.starts_with("p=") => Err(malformed_error(
            "The server does not support channel binding for OAuth, but the client message includes channel binding \
             data.",
        )),
        _ if text.starts_with("n,a=") || text.starts_with("y,a=") => Err(DiagnosticMessage::fatal(
            sqlstate::NOT_SUPPORTED,
            "client uses authorization identity, but it is not supported",
            "",
        )),
        _ => Err(malformed_error("Unexpected channel-binding flag or attribute.")),
    }
}

fn parse_bearer_token(value: &str) -> Result<Secret<String>, DiagnosticMessage> {
    let (scheme, token) = value.split_once(' ').unwrap_or((value, ""));
    let token = token.trim_start_matches(' ');
    let body = token.trim_end_matches('=');
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/".contains(&byte);
    if !scheme.eq_ignore_ascii_case(BEARER) || body.is_empty() || !body.bytes().all(is_token) {
        return Err(malformed_error("Bearer token is not in the correct format."));
    }
    Ok(Secret::new(token.to_owned()))
}

/// Returns the JSON failure response for a missing or invalid token (RFC 7628, section 3.2.2).
#[must_use]
pub fn failure_response(issuer: &OauthIssuer) -> String {
    let OauthIssuer { url, scope } = issuer;
    json!({
        "status": "invalid_token",
        "openid-configuration": format!("{}{OIDC_DISCOVERY_PATH}", url.trim_end_matches('/')),
        "scope": scope,
    })
    .to_string()
}

/// Checks the client's acknowledgement of the failure response, and returns the error that ends the
/// connection.
#[must_use]
pub fn error_after_failure_ack(user: &str, message: &[u8]) -> DiagnosticMessage {
    if message != FAILURE_ACK {
        return malformed_error("Client did not send a kvsep response.");
    }
    DiagnosticMessage::fatal(
        sqlstate::AUTHENTICATION,
        format!("OAuth bearer authentication failed for user \"{user}\""),
        "get a new token, and connect as the principal that it names",
    )
}

fn malformed_error(detail: &'static str) -> DiagnosticMessage {
    let message = DiagnosticMessage::fatal(
        sqlstate::PROTOCOL_VIOLATION,
        "malformed OAUTHBEARER message",
        "the driver violated the protocol; try another version or another driver",
    );
    DiagnosticMessage { detail: detail.to_owned(), ..message }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issuer() -> OauthIssuer {
        OauthIssuer { url: "https://id.example/".into(), scope: "openid postgres".into() }
    }

    #[test]
    fn rfc_7628_example_yields_its_token() {
        let message = b"n,,\x01host=server.example.com\x01port=143\x01auth=Bearer vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==\x01\x01";
        let token = parse_client_first(message).expect("read").expect("a token");
        assert_eq!(token.expose(), "vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==");
    }

    #[test]
    fn empty_token_gets_the_issuer_discovery_response_and_then_fails() {
        assert_eq!(parse_client_first(b"n,,\x01auth=\x01\x01"), Ok(None));
        let response: serde_json::Value =
            serde_json::from_str(&failure_response(&issuer())).expect("JSON");
        let configuration = "https://id.example/.well-known/openid-configuration";
        let expected = json!({
            "status": "invalid_token",
            "openid-configuration": configuration,
            "scope": "openid postgres",
        });
        assert_eq!(response, expected);
        let refused = error_after_failure_ack("user:dana", b"\x01");
        assert_eq!(refused.code, sqlstate::AUTHENTICATION);
        assert_eq!(refused.message, "OAuth bearer authentication failed for user \"user:dana\"");
        for other in [&b""[..], b"\x01\x01", b"n,,"] {
            assert_eq!(
                error_after_failure_ack("user:dana", other).code,
                sqlstate::PROTOCOL_VIOLATION
            );
        }
    }

    #[test]
    fn malformed_oauthbearer_messages_are_rejected() {
        let table: [(&[u8], &str); 20] = [
            (b"", "08P01"),
            (b"n,,", "08P01"),
            (b"n,,\x01", "08P01"),
            (b"n,,\x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer x\x01", "08P01"),
            (b"n,,\x01auth=Bearer x\x01\x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer x\x01\x01more", "08P01"),
            (b"n,,\x01auth=Bearer x\x01auth=Bearer y\x01\x01", "08P01"),
            (b"n,,\x01auth\x01\x01", "08P01"),
            (b"n,,\x01=Bearer x\x01\x01", "08P01"),
            (b"n,,\x01a1=x\x01auth=Bearer x\x01\x01", "08P01"),
            (b"n,,\x01host=x\x01\x01", "08P01"),
            (b"n,,\x01auth=Basic x\x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer\x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer \x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer x=y\x01\x01", "08P01"),
            (b"n,,\x01auth=Bearer x\xff\x01\x01", "08P01"),
            (b"p=tls-server-end-point,,\x01auth=Bearer x\x01\x01", "08P01"),
            (b"n,a=root,\x01auth=Bearer x\x01\x01", "0A000"),
            (b"x,,\x01auth=Bearer x\x01\x01", "08P01"),
        ];
        for (message, code) in table {
            let refused = parse_client_first(message).expect_err("refused");
            assert_eq!(refused.code.0, code, "{}", message.escape_ascii());
        }
        for good in [&b"y,,\x01auth=bearer  x\x01\x01"[..], b"n,,\x01auth=BEARER x==\x01\x01"] {
            assert!(parse_client_first(good).expect("control").is_some());
        }
    }
}
