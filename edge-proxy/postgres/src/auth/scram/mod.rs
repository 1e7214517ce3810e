//! The server side of SCRAM-SHA-256 and SCRAM-SHA-256-PLUS (RFC 5802, 7677, 5929), without I/O.
//!
//! Errors match PostgreSQL's. The user name comes from the startup packet, and the name in the
//! exchange is ignored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::digest::CtOutput;
use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use writ_enforcement::DiagnosticMessage;
use writ_model::Secret;
use writ_model::password::{ITERATIONS, KEY_BYTES, PASSWORDS_MAX, PasswordVerifiers, SALT_BYTES};
use writ_model::sqlstate::{self, SqlState};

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
/// The domain separator for deriving mock salts. It must not be used for anything else.
const MOCK_SALT_DOMAIN: &[u8] = b"writ scram mock salt\0";

type ScramKey = [u8; KEY_BYTES];

/// The keys of one password.
#[derive(Clone, Copy)]
struct ScramKeyPair {
    stored_key: ScramKey,
    server_key: ScramKey,
}

/// The salt and keys that verify a principal's passwords without containing them.
#[derive(Clone)]
pub struct ScramVerifier {
    salt: [u8; SALT_BYTES],
    /// `None` is an empty slot, which no proof matches.
    keys: [Option<ScramKeyPair>; PASSWORDS_MAX],
}

impl std::fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier(…)")
    }
}

impl ScramVerifier {
    /// Creates a verifier that accepts any of the principal's passwords.
    #[must_use]
    pub fn from_passwords(passwords: &PasswordVerifiers) -> Self {
        let mut keys = [None; PASSWORDS_MAX];
        keys.iter_mut().zip(&passwords.keys).for_each(|(to, from)| {
            let stored_key = *from.stored_key.expose();
            let server_key = *from.server_key.expose();
            *to = Some(ScramKeyPair { stored_key, server_key });
        });
        Self { salt: passwords.salt, keys }
    }

    /// Creates a verifier for a `user` that does not exist or has no password. Its salt is derived
    /// deterministically from `secret`, and it rejects every proof.
    #[must_use]
    pub fn mock(secret: &Secret<ScramKey>, user: &str) -> Self {
        let derived = hmac(secret.expose(), &[MOCK_SALT_DOMAIN, user.as_bytes()]);
        let mut salt = [0; SALT_BYTES];
        salt.iter_mut().zip(derived).for_each(|(to, from)| *to = from);
        Self { salt, keys: [None; PASSWORDS_MAX] }
    }

    /// Returns true if `password` is one of the principal's. It is not normalized, which changes no ASCII text.
    #[must_use]
    pub fn accepts_password(&self, password: &str) -> bool {
        let mut block = hmac(password.as_bytes(), &[&self.salt, &1_u32.to_be_bytes()]);
        let mut salted = block;
        for _ in 1..ITERATIONS {
            block = hmac(password.as_bytes(), &[&block]);
            salted.iter_mut().zip(block).for_each(|(sum, byte)| *sum ^= byte);
        }
        let stored_key = Sha256::digest(hmac(&salted, &[b"Client Key"]));
        let matches = self.keys.map(|keys| {
            constant_time_eq(&stored_key, &keys.map_or([0; KEY_BYTES], |it| it.stored_key))
        });
        matches.contains(&true)
    }

    /// Returns the server key of the password that `proof` matches. Every slot is checked,
    /// including empty ones, so that timing reveals nothing.
    fn matching_server_key(&self, proof: &ScramKey, auth_message: &[&[u8]]) -> Option<ScramKey> {
        let mut proven = None;
        for keys in &self.keys {
            let stored_key = keys.map_or([0; KEY_BYTES], |keys| keys.stored_key);
            let mut client_key = *proof;
            client_key
                .iter_mut()
                .zip(hmac(&stored_key, auth_message))
                .for_each(|(key, s)| *key ^= s);
            let known = constant_time_eq(&Sha256::digest(client_key), &stored_key);
            if let Some(keys) = keys
                && known
            {
                proven = Some(keys.server_key);
            }
        }
        proven
    }
}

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
        Self { salt: verifier.salt, channel_binding: link, nonce: STANDARD.encode(nonce) }
    }

    /// Parses the client-first-message. Returns the next state and the server-first-message.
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

        let text = validate_message_text(message)?;
        let (header, bare_message) = split_gs2_header(text)?;
        check_channel_binding_flag(header, is_plus, &channel_binding)?;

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
        let proof: ScramKey = decode_base64(encoded_proof)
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
        let Some(server_key) = verifier.matching_server_key(&proof, &auth_message) else {
            let reason = format!("password authentication failed for user \"{user}\"");
            return Err(fatal_error(sqlstate::BAD_PASSWORD, reason, ""));
        };
        let server_signature = STANDARD.encode(hmac(&server_key, &auth_message));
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

fn hmac(key: &[u8], parts: &[&[u8]]) -> ScramKey {
    // HMAC accepts keys of any length, so this cannot fail.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(key) else { return [0; KEY_BYTES] };
    parts.iter().for_each(|part| mac.update(part));
    mac.finalize().into_bytes().into()
}

/// Compares hashes in constant time, so that the lengths do not leak either.
fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    let hashed = |bytes| CtOutput::<Sha256>::new(Sha256::digest(bytes));
    hashed(left) == hashed(right)
}

fn malformed_error(detail: &'static str) -> DiagnosticMessage {
    fatal_error(sqlstate::PROTOCOL_VIOLATION, "malformed SCRAM message", detail)
}

fn fatal_error(code: SqlState, message: impl Into<String>, detail: &str) -> DiagnosticMessage {
    DiagnosticMessage { detail: detail.to_owned(), ..DiagnosticMessage::fatal(code, message, "") }
}
