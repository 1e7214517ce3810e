//! The keys that SCRAM-SHA-256 derives from a password (RFC 5802, section 3).

use std::num::NonZeroU32;

use aws_lc_rs::pbkdf2;

use super::{Sha256, hmac_sha256};
use crate::password::{ITERATIONS, KEY_BYTES, PasswordKeys};
use crate::secret::Secret;

/// A password after salting. It is enough to log in.
#[derive(Debug)]
pub struct SaltedPassword(Secret<[u8; KEY_BYTES]>);

impl SaltedPassword {
    /// Salts `password` with Writ's own iteration count.
    #[must_use]
    pub fn new(password: &str, salt: &[u8]) -> Self {
        let iterations = NonZeroU32::new(ITERATIONS).unwrap_or(NonZeroU32::MIN);
        Self::with_iterations(password, salt, iterations)
    }

    /// Salts `password`. A password that SASLprep (RFC 4013) rejects is used unchanged, as in every
    /// PostgreSQL client.
    #[must_use]
    pub fn with_iterations(password: &str, salt: &[u8], iterations: NonZeroU32) -> Self {
        let prepared = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = [0; KEY_BYTES];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, iterations, salt, prepared.as_bytes(), &mut salted);
        Self(Secret::new(salted))
    }

    /// Returns the keys that a server stores.
    #[must_use]
    pub fn keys(&self) -> PasswordKeys {
        PasswordKeys {
            stored_key: Secret::new(Sha256::digest(self.client_key())),
            server_key: Secret::new(hmac_sha256(self.0.expose(), &[b"Server Key"])),
        }
    }

    /// Returns the client's proof for the exchange `auth_message`.
    #[must_use]
    pub fn client_proof(&self, auth_message: &[u8]) -> [u8; KEY_BYTES] {
        let mut proof = self.client_key();
        let signature = hmac_sha256(&Sha256::digest(proof), &[auth_message]);
        for (byte, mask) in proof.iter_mut().zip(signature) {
            *byte ^= mask;
        }
        proof
    }

    fn client_key(&self) -> [u8; KEY_BYTES] {
        hmac_sha256(self.0.expose(), &[b"Client Key"])
    }
}
