//! Verifies a service's password, or a proof of it, against the stored SCRAM-SHA-256 keys (RFC 5802).

use writ_model::Secret;
use writ_model::crypto::scram::SaltedPassword;
use writ_model::crypto::{Sha256, constant_time_eq, hmac_sha256};
use writ_model::password::{KEY_BYTES, PASSWORDS_MAX, PasswordVerifiers, SALT_BYTES};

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
        let derived = hmac_sha256(secret.expose(), &[MOCK_SALT_DOMAIN, user.as_bytes()]);
        let mut salt = [0; SALT_BYTES];
        salt.iter_mut().zip(derived).for_each(|(to, from)| *to = from);
        Self { salt, keys: [None; PASSWORDS_MAX] }
    }

    /// Returns true if `password` is one of the principal's.
    #[must_use]
    pub fn accepts_password(&self, password: &str) -> bool {
        let stored_key = SaltedPassword::new(password, &self.salt).keys().stored_key;
        let matches = self.keys.map(|keys| {
            constant_time_eq(stored_key.expose(), &keys.map_or([0; KEY_BYTES], |it| it.stored_key))
        });
        matches.contains(&true)
    }

    /// Returns the salt, which a SCRAM client needs for its proof.
    #[must_use]
    pub fn salt(&self) -> [u8; SALT_BYTES] {
        self.salt
    }

    /// Returns the server's signature of `auth_message` if `proof` matches one of the passwords.
    #[must_use]
    pub fn verify_proof(
        &self,
        proof: &[u8; KEY_BYTES],
        auth_message: &[&[u8]],
    ) -> Option<[u8; KEY_BYTES]> {
        let server_key = self.matching_server_key(proof, auth_message)?;
        Some(hmac_sha256(&server_key, auth_message))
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
                .zip(hmac_sha256(&stored_key, auth_message))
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
