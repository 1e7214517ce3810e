//! The server side of SCRAM-SHA-256 and SCRAM-SHA-256-PLUS (RFC 5802, 7677, 5929), without I/O.
//!
//! Errors match PostgreSQL's. The user name comes from the startup packet, and the name in the
//! exchange is ignored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use writ_enforcement::DiagnosticMessage;
use writ_enforcement::login::passwords::ScramVerifier;
use writ_model::crypto::constant_time_eq;
use writ_model::password::{ITERATIONS, KEY_BYTES, SALT_BYTES};
use writ_model::sqlstate::{self, SqlState};

pub mod client;
#[cfg(test)]
mod tests;

/// The mechanism without channel binding.
pub const SCRAM: &str = "SCRAM-SHA-256";
/// The mechanism with channel binding.
pub const SCRAM_PLUS: &str = "SCRAM-SHA-256-PLUS";
/// The maximum size of a client message, in bytes. PostgreSQL has the same limit.
pub const MESSAGE_BYTES_MAX: usize = 1_024;
/// The number of random bytes that the edge adds to the nonce.
pub const NONCE_BYTES: usize = 18;
/// The only channel binding type that PostgreSQL supports.
const CHANNEL_BINDING_TYPE: &str = "tls-server-end-point";

/// The channel binding data of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChannelBindingData {
    /// No binding is possible: there is no TLS, or the certificate's signature has no single hash
    /// algorithm.
    Unbound,
    /// The hash of the edge's certificate, as defined by `tls-server-end-point`.
    EndPoint(Vec<u8>),
}

impl ChannelBindingData {
    /// Returns the mechanisms to offer, in order of preference.
    #[must_use]
    pub fn mechanisms(&self) -> &'static [&'static str] {
        match self {
            Self::Unbound => &[SCRAM],
            Self::EndPoint(_) => &[SCRAM_PLUS, SCRAM],
        }
    }
}

/// An exchange that is waiting for the client-first-message.
#[derive(Debug)]
pub struct ExpectClientFirst {
    salt: [u8; SALT_BYTES],
    channel_binding: ChannelBindingData,
    nonce: String,
}

/// An exchange that is waiting for the client-final-message.
///
/// It holds no keys. The client may be slow, and its proof must be checked against the passwords
/// that exist when it answers (C6).
#[derive(Debug)]
pub struct ExpectClientFinal {
    /// The expected value of the `c=` attribute.
    expected_binding: String,
    nonce: String,
    /// The client-first-message without its header, followed by the server-first-message.
    auth_message_prefix: String,
}

/// Proof that a client authenticated. Contains the data for AuthenticationSASLFinal.
#[derive(Debug, PartialEq, Eq)]
pub struct ScramSuccess(String);

impl ScramSuccess {
    /// Returns the server-final-message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0
    }
}

impl ExpectClientFirst {
    /// Starts an exchange with the salt of `verifier`. `nonce` must come from a secure source of
    /// randomness.
    #[must_use]
    pub fn new(
        verifier: &ScramVerifier,
        link: ChannelBindingData,
        nonce: &[u8; NONCE_BYTES],
    ) -> Self {
        Self { salt: verifier.salt(), channel_binding: link, nonce: STANDARD.encode(nonce) }
    }

    /// Handles the first message of SCRAM authentication (RFC 5802), in which the client sends a
    /// nonce. `mechanism` is the variant of SCRAM that the client has selected.
    ///
    /// Returns the state that checks the client's final message, and the server's reply.
    pub fn on_client_first(
        self,
        mechanism: &str,
        message: &[u8],
    ) -> Result<(ExpectClientFinal, String), DiagnosticMessage> {
        let Self { salt, channel_binding, nonce: server_nonce } = self;

        // The PLUS mechanism binds the exchange to the TLS certificate, so it requires one.
        let certificate_hash = match (mechanism, &channel_binding) {
            (SCRAM, _) => None,
            (SCRAM_PLUS, ChannelBindingData::EndPoint(hash)) => Some(hash.as_slice()),
            _ => {
                let reason = "client selected an invalid SASL authentication mechanism";
                return Err(fatal_error(sqlstate::PROTOCOL_VIOLATION, reason, ""));
            }
        };
        let is_plus = certificate_hash.is_some();

        // The message is a header, which says whether the client uses channel binding, followed by
        // the "bare" message with the nonce.
        let text = validate_message_text(message)?;
        let (header, bare_message) = split_gs2_header(text)?;
        check_channel_binding_flag(header, is_plus, &channel_binding)?;

        let client_nonce = parse_client_nonce(bare_message)?;

        // The reply has both nonces, and the salt and iteration count for hashing the password.
        let nonce = format!("{client_nonce}{server_nonce}");
        let encoded_salt = STANDARD.encode(salt);
        let server_first = format!("r={nonce},s={encoded_salt},i={ITERATIONS}");

        // The client's final message must repeat the binding and the nonce, and sign both messages.
        let binding_data = [header.as_bytes(), certificate_hash.unwrap_or_default()].concat();
        let expected_binding = STANDARD.encode(binding_data);
        let auth_message_prefix = format!("{bare_message},{server_first}");
        let next_state = ExpectClientFinal { expected_binding, nonce, auth_message_prefix };
        Ok((next_state, server_first))
    }
}

impl ExpectClientFinal {
    /// Parses the client-final-message and checks its proof against `verifier`. `user` is used only
    /// in the error message.
    pub fn on_client_final(
        self,
        verifier: &ScramVerifier,
        user: &str,
        message: &[u8],
    ) -> Result<ScramSuccess, DiagnosticMessage> {
        // The message is `c=<binding>,r=<nonce>`, optional extensions, and finally `p=<proof>`.
        let text = validate_message_text(message)?;
        let Some((without_proof, encoded_proof)) = text.rsplit_once(",p=") else {
            return Err(malformed_error("The proof is missing or is not the last attribute."));
        };
        let proof: [u8; KEY_BYTES] = decode_base64(encoded_proof)
            .ok_or_else(|| malformed_error("Malformed proof in client-final-message."))?;

        let mut attributes = without_proof.split(',');
        let binding_attribute = attributes.next().unwrap_or_default();
        let Some(binding) = binding_attribute.strip_prefix("c=") else {
            return Err(malformed_error("The channel binding is missing."));
        };
        let nonce_attribute = attributes.next().unwrap_or_default();
        let Some(nonce) = nonce_attribute.strip_prefix("r=") else {
            return Err(malformed_error("The nonce is missing."));
        };
        if !attributes.all(is_extension_attribute) {
            return Err(malformed_error("Malformed attribute after the nonce."));
        }

        // The binding and the nonce tie the message to this connection and this exchange.
        if !constant_time_eq(binding.as_bytes(), self.expected_binding.as_bytes()) {
            return Err(fatal_error(
                sqlstate::AUTHENTICATION,
                "SCRAM channel binding check failed",
                "The client's channel binding data does not match this connection.",
            ));
        }
        if !constant_time_eq(nonce.as_bytes(), self.nonce.as_bytes()) {
            return Err(fatal_error(
                sqlstate::PROTOCOL_VIOLATION,
                "invalid SCRAM response",
                "Nonce does not match.",
            ));
        }

        // The client's proof and the server's signature both cover all three messages.
        let auth_message = [self.auth_message_prefix.as_bytes(), b",", without_proof.as_bytes()];
        let Some(signature) = verifier.verify_proof(&proof, &auth_message) else {
            let reason = format!("password authentication failed for user \"{user}\"");
            return Err(fatal_error(sqlstate::BAD_PASSWORD, reason, ""));
        };
        let server_signature = STANDARD.encode(signature);
        Ok(ScramSuccess(format!("v={server_signature}")))
    }
}

/// Splits a message into its GS2 header (`n,,`, `y,,` or `p=…,,`) and the rest.
fn split_gs2_header(text: &str) -> Result<(&str, &str), DiagnosticMessage> {
    let flag = text.find(',').ok_or_else(|| malformed_error("Comma expected."))?;
    let (_, rest) = text.split_at_checked(flag + 1).unwrap_or((text, ""));
    if rest.starts_with('a') {
        return Err(fatal_error(
            sqlstate::NOT_SUPPORTED,
            "client uses authorization identity, but it is not supported",
            "",
        ));
    }
    if !rest.starts_with(',') {
        return Err(malformed_error("Unexpected attribute in client-first-message."));
    }
    text.split_at_checked(flag + 2).ok_or_else(|| malformed_error("Comma expected."))
}

/// Checks the channel binding flag in `header` against the mechanism. `is_plus` is true if the
/// client selected SCRAM-SHA-256-PLUS.
fn check_channel_binding_flag(
    header: &str,
    is_plus: bool,
    channel_binding: &ChannelBindingData,
) -> Result<(), DiagnosticMessage> {
    let flag = header.trim_end_matches(',');

    // With `p=<type>`, the client uses channel binding, which requires the PLUS mechanism.
    if let Some(binding_type) = flag.strip_prefix("p=") {
        if !is_plus {
            return Err(malformed_error(
                "The client selected SCRAM-SHA-256 without channel binding, but the SCRAM message includes channel binding \
                 data.",
            ));
        }
        if binding_type != CHANNEL_BINDING_TYPE {
            let reason = "unsupported SCRAM channel-binding type";
            return Err(fatal_error(sqlstate::PROTOCOL_VIOLATION, reason, ""));
        }
        return Ok(());
    }

    // With `n` or `y`, the client does not use channel binding.
    if !matches!(flag, "n" | "y") {
        return Err(malformed_error("Unexpected channel-binding flag."));
    }
    if is_plus {
        return Err(malformed_error(
            "The client selected SCRAM-SHA-256-PLUS, but the SCRAM message does not include channel binding data.",
        ));
    }

    // With `y`, the client saw no offer of channel binding. If the edge made one, a downgrade
    // attack has stripped it.
    if flag == "y" && *channel_binding != ChannelBindingData::Unbound {
        return Err(fatal_error(
            sqlstate::AUTHENTICATION,
            "SCRAM channel binding negotiation error",
            "The client supports SCRAM channel binding but thinks the server does not. However, this server does \
             support channel binding.",
        ));
    }
    Ok(())
}

fn validate_message_text(message: &[u8]) -> Result<&str, DiagnosticMessage> {
    if message.is_empty() {
        return Err(malformed_error("The message is empty."));
    }
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(malformed_error("The message is too long."));
    }
    let text = std::str::from_utf8(message).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| malformed_error("The message is not valid UTF-8 or contains a zero byte."))
}

/// Returns true if the nonce consists of printable characters other than a comma (RFC 5802).
fn is_printable_nonce(nonce: &str) -> bool {
    !nonce.is_empty() && nonce.bytes().all(|byte| (0x21..=0x7e).contains(&byte) && byte != b',')
}

/// Returns true for a well-formed extension attribute, which is ignored: a letter, `=` and a value.
fn is_extension_attribute(attribute: &str) -> bool {
    matches!(attribute.as_bytes(), [letter, b'=', _, ..] if letter.is_ascii_alphabetic())
}

fn decode_base64<const N: usize>(text: &str) -> Option<[u8; N]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

fn malformed_error(detail: &'static str) -> DiagnosticMessage {
    fatal_error(sqlstate::PROTOCOL_VIOLATION, "malformed SCRAM message", detail)
}

fn fatal_error(code: SqlState, message: impl Into<String>, detail: &str) -> DiagnosticMessage {
    DiagnosticMessage { detail: detail.to_owned(), ..DiagnosticMessage::fatal(code, message, "") }
}

/// Checks the attributes of a client-first-message without its header, and returns its nonce.
fn parse_client_nonce(bare_message: &str) -> Result<&str, DiagnosticMessage> {
    // The attributes are `n=<user>,r=<nonce>`, followed by optional extensions. A leading `m=`
    // is a mandatory extension.
    let mut attributes = bare_message.split(',');
    let first_attribute = attributes.next().unwrap_or_default();
    if first_attribute.starts_with("m=") {
        let reason = "client requires an unsupported SCRAM extension";
        return Err(fatal_error(sqlstate::NOT_SUPPORTED, reason, ""));
    }
    if !first_attribute.starts_with("n=") {
        return Err(malformed_error("Attribute expected, but another one was found."));
    }

    let nonce_attribute = attributes.next().unwrap_or_default();
    let client_nonce = match nonce_attribute.strip_prefix("r=") {
        Some(nonce) if is_printable_nonce(nonce) => nonce,
        _ => return Err(malformed_error("The nonce is missing or not printable.")),
    };
    if !attributes.all(is_extension_attribute) {
        return Err(malformed_error("Malformed attribute after the nonce."));
    }
    Ok(client_nonce)
}
