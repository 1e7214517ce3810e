//! The client side of SCRAM-SHA-256, with which the edge logs in to a database.
//!
//! The usual libraries bring their own cryptography, which a FIPS build must not use.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use writ_model::Secret;
use writ_model::crypto::scram::SaltedPassword;
use writ_model::crypto::{constant_time_eq, hmac_sha256};
use writ_model::password::{ITERATIONS, KEY_BYTES, SALT_BYTES};

use super::{CHANNEL_BINDING_TYPE, NONCE_BYTES};

/// The highest iteration count that a server may demand. It takes about a second.
const SERVER_ITERATIONS_MAX: u32 = 2_000_000;

/// What the client tells the server about channel binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientBinding {
    /// The connection allows no binding.
    Impossible,
    /// The server offered no binding. A server that did can then detect the downgrade.
    NotOffered,
    /// The exchange is bound to this hash of the server's certificate.
    EndPoint(Vec<u8>),
}

/// The error for a server whose message is malformed, or does not prove that it has the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnprovenServer;

/// An exchange that is waiting for the server-first-message.
#[derive(Debug)]
pub struct ExpectServerFirst {
    binding: ClientBinding,
    nonce: String,
}

/// An exchange that is waiting for the server-final-message.
#[derive(Debug)]
pub struct ExpectServerFinal {
    server_signature: Secret<[u8; KEY_BYTES]>,
}

impl ClientBinding {
    fn gs2_header(&self) -> String {
        match self {
            Self::Impossible => "n,,".to_owned(),
            Self::NotOffered => "y,,".to_owned(),
            Self::EndPoint(_) => format!("p={CHANNEL_BINDING_TYPE},,"),
        }
    }

    /// Returns the value of the attribute `c`.
    fn attribute(&self) -> String {
        let mut bytes = self.gs2_header().into_bytes();
        if let Self::EndPoint(hash) = self {
            bytes.extend(hash);
        }
        STANDARD.encode(bytes)
    }
}

impl ExpectServerFirst {
    /// Starts an exchange. `nonce` must be random.
    #[must_use]
    pub fn new(binding: ClientBinding, nonce: [u8; NONCE_BYTES]) -> Self {
        Self { binding, nonce: STANDARD.encode(nonce) }
    }

    /// Returns the client-first-message. PostgreSQL takes the user name from the startup packet.
    #[must_use]
    pub fn client_first(&self) -> String {
        format!("{}n=,r={}", self.binding.gs2_header(), self.nonce)
    }

    /// Answers the server's challenge. Returns the next state and the client-final-message.
    pub fn answer(
        self,
        server_first: &[u8],
        password: &str,
    ) -> Result<(ExpectServerFinal, String), UnprovenServer> {
        let server_first = str::from_utf8(server_first).map_err(|_| UnprovenServer)?;
        let (nonce, salt, iterations) = parse_server_first(server_first).ok_or(UnprovenServer)?;
        if !nonce.starts_with(&self.nonce) || iterations.get() > SERVER_ITERATIONS_MAX {
            return Err(UnprovenServer);
        }

        let without_proof = format!("c={},r={nonce}", self.binding.attribute());
        let auth_message = format!("n=,r={},{server_first},{without_proof}", self.nonce);
        let salted = SaltedPassword::with_iterations(password, &salt, iterations);
        let proof = STANDARD.encode(salted.client_proof(auth_message.as_bytes()));

        let signature = hmac_sha256(salted.keys().server_key.expose(), &[auth_message.as_bytes()]);
        let next = ExpectServerFinal { server_signature: Secret::new(signature) };
        Ok((next, format!("{without_proof},p={proof}")))
    }
}

impl ExpectServerFinal {
    /// Checks that the server has signed the exchange.
    pub fn verify(self, server_final: &[u8]) -> Result<(), UnprovenServer> {
        let expected = format!("v={}", STANDARD.encode(self.server_signature.expose()));
        if constant_time_eq(server_final, expected.as_bytes()) {
            Ok(())
        } else {
            Err(UnprovenServer)
        }
    }
}

/// Returns the nonce, the salt and the iteration count.
fn parse_server_first(message: &str) -> Option<(&str, Vec<u8>, NonZeroU32)> {
    let mut attributes = message.split(',');
    let nonce = attributes.next()?.strip_prefix("r=")?;
    let salt = STANDARD.decode(attributes.next()?.strip_prefix("s=")?).ok()?;
    let iterations = attributes.next()?.strip_prefix("i=")?.parse().ok()?;
    Some((nonce, salt, iterations))
}

/// Returns the verifier of `password` in the form that `ALTER ROLE ... PASSWORD` takes. `salt` must be random.
#[must_use]
pub fn postgres_verifier(password: &str, salt: [u8; SALT_BYTES]) -> String {
    let keys = SaltedPassword::new(password, &salt).keys();
    let stored_key = STANDARD.encode(keys.stored_key.expose());
    let server_key = STANDARD.encode(keys.server_key.expose());
    format!("SCRAM-SHA-256${ITERATIONS}:{}${stored_key}:{server_key}", STANDARD.encode(salt))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logins to real servers test the successful exchange.
    #[test]
    fn a_server_without_the_password_is_refused() {
        let start = || ExpectServerFirst::new(ClientBinding::Impossible, [0; NONCE_BYTES]);
        let nonce = start().nonce;
        for challenge in [
            "r=other,s=AAAA,i=4096".to_owned(),
            format!("r={nonce}x,s=AAAA,i=0"),
            format!("r={nonce}x,s=AAAA,i=4000000000"),
            format!("m=required,r={nonce}x,s=AAAA,i=4096"),
        ] {
            assert!(start().answer(challenge.as_bytes(), "secret").is_err(), "{challenge}");
        }

        let challenge = format!("r={nonce}x,s=AAAA,i=1");
        let answer = |password| start().answer(challenge.as_bytes(), password).expect("valid").0;
        let signed_with =
            |password| format!("v={}", STANDARD.encode(answer(password).server_signature.expose()));
        assert_eq!(answer("secret").verify(signed_with("secret").as_bytes()), Ok(()));
        assert_eq!(answer("secret").verify(signed_with("other").as_bytes()), Err(UnprovenServer));
        assert_eq!(answer("secret").verify(b"e=other-error"), Err(UnprovenServer));
    }
}
