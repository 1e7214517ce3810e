//! Encrypts password verifiers. The log, backups and the lake store them, but only edges use them.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::error::Unspecified;
use writ_control_core::identity::password::{Salt, SealedKeys, ServicePasswords};
use writ_model::crypto::hmac_sha256;
use writ_model::password::{KEY_BYTES, PasswordKeys, PasswordVerifiers};
use writ_model::{EnvironmentName, PrincipalId, Secret};

/// The key derivation label of the encryption key. It must not be used for anything else.
const PASSWORD_KDF_LABEL: &[u8] = b"writ vault: password keys";
/// The key derivation label of the secret for mock salts.
const MOCK_SALT_KDF_LABEL: &[u8] = b"writ vault: mock salts";
/// The key derivation label of the secret from which the keys of the disclosure index are derived.
const DISCLOSURE_KDF_LABEL: &[u8] = b"writ vault: disclosure index";

/// Encrypts and decrypts password verifiers with keys derived from the encryption seeds.
pub(crate) struct PasswordSealer {
    keys: SealingKeys,
    mock_salts: Secret<[u8; KEY_BYTES]>,
}

fn derive_key(seed: &[u8], purpose: &[u8]) -> [u8; KEY_BYTES] {
    hmac_sha256(seed, &[purpose])
}

/// Derives the key of an environment's disclosure index. The edges of another environment cannot compute it.
pub(super) fn disclosure_key(
    seed: &[u8],
    environment: &EnvironmentName,
) -> Secret<[u8; KEY_BYTES]> {
    let secret = derive_key(seed, DISCLOSURE_KDF_LABEL);
    Secret::new(derive_key(&secret, environment.as_str().as_bytes()))
}

/// AES-256-GCM keys for one purpose. The first key encrypts, and any of them decrypts.
pub(super) struct SealingKeys(Vec<RandomizedNonceKey>);

impl SealingKeys {
    /// Derives one key from each seed.
    pub(super) fn new(seeds: &[&[u8]], purpose: &[u8]) -> Result<Self, Unspecified> {
        let keys = seeds
            .iter()
            .map(|seed| RandomizedNonceKey::new(&AES_256_GCM, &derive_key(seed, purpose)));
        keys.collect::<Result<_, _>>().map(Self)
    }

    /// Returns a random nonce followed by the ciphertext.
    pub(super) fn seal(
        &self,
        associated: &[u8],
        mut bytes: Vec<u8>,
    ) -> Result<Vec<u8>, Unspecified> {
        let key = self.0.first().ok_or(Unspecified)?;
        let nonce = key.seal_in_place_append_tag(Aad::from(associated), &mut bytes)?;
        Ok([&nonce.as_ref()[..], &bytes].concat())
    }

    /// Returns the plaintext, or `None` if no key authenticates `sealed` with `associated`.
    pub(super) fn open(&self, associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_LEN>()?;
        self.0.iter().find_map(|key| {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut bytes = sealed.to_vec();
            Some(key.open_in_place(nonce, Aad::from(associated), &mut bytes).ok()?.to_vec())
        })
    }
}

/// Returns the associated data that binds a ciphertext to one principal and salt, so that it does
/// not decrypt for any other.
fn associated_data(principal: &PrincipalId, salt: Salt) -> Vec<u8> {
    [principal.to_string().as_bytes(), &[0], &salt.0].concat()
}

impl PasswordSealer {
    /// The first of `seeds` encrypts, and all of them decrypt. The last one must never change.
    pub(crate) fn new(seeds: &[&[u8]]) -> Result<Self, Unspecified> {
        let first_seed = seeds.last().ok_or(Unspecified)?;
        let mock_salts = Secret::new(derive_key(first_seed, MOCK_SALT_KDF_LABEL));
        Ok(Self { keys: SealingKeys::new(seeds, PASSWORD_KDF_LABEL)?, mock_salts })
    }

    /// Returns the secret from which mock salts are derived. A key rotation does not change it,
    /// because that would reveal which salts are real.
    pub(crate) fn mock_salt_secret(&self) -> Secret<[u8; KEY_BYTES]> {
        self.mock_salts.clone()
    }

    pub(crate) fn seal(
        &self,
        principal: &PrincipalId,
        salt: Salt,
        keys: &PasswordKeys,
    ) -> Result<SealedKeys, Unspecified> {
        let PasswordKeys { stored_key, server_key } = keys;
        let sealed = [&stored_key.expose()[..], server_key.expose()].concat();
        let aad = associated_data(principal, salt);
        self.keys.seal(&aad, sealed).map(SealedKeys)
    }

    fn open(
        &self,
        principal: &PrincipalId,
        salt: Salt,
        sealed: &SealedKeys,
    ) -> Option<PasswordKeys> {
        let opened = self.keys.open(&associated_data(principal, salt), &sealed.0)?;
        let (stored_key, rest) = opened.split_first_chunk::<KEY_BYTES>()?;
        let server_key: &[u8; KEY_BYTES] = rest.try_into().ok()?;
        Some(PasswordKeys {
            stored_key: Secret::new(*stored_key),
            server_key: Secret::new(*server_key),
        })
    }

    /// Decrypts a service's password verifiers for the edges of `environment`. A verifier that
    /// fails to decrypt is omitted, so its password cannot be used.
    pub(crate) fn decrypt_verifiers(
        &self,
        principal: &PrincipalId,
        all: &ServicePasswords,
        environment: &EnvironmentName,
    ) -> PasswordVerifiers {
        let open = |password: &writ_control_core::identity::password::ServicePassword| {
            let keys = self.open(principal, all.salt, &password.keys);
            if keys.is_none() {
                tracing::error!(
                    %principal, number = password.number,
                    "could not decrypt a password; check that the key directory belongs to this cluster, or set the password again"
                );
            }
            keys
        };
        let here = all.list.iter().filter(|password| password.is_for_environment(environment));
        PasswordVerifiers { salt: all.salt.0, keys: here.filter_map(open).collect() }
    }
}

#[cfg(test)]
mod tests {
    use writ_control_core::identity::password::ServicePassword;
    use writ_model::Timestamp;

    use super::*;

    #[test]
    fn sealed_password_decrypts_only_with_the_same_key_principal_and_salt() {
        let vault = PasswordSealer::new(&[&[1; 32]]).expect("a vault");
        let keys = PasswordKeys {
            stored_key: Secret::new([8; KEY_BYTES]),
            server_key: Secret::new([9; KEY_BYTES]),
        };
        let batch: PrincipalId = "service:batch".parse().expect("an id");
        let salt = Salt([3; 16]);
        let sealed = vault.seal(&batch, salt, &keys).expect("sealed");
        assert!(!sealed.0.windows(8).any(|bytes| bytes == [8; 8] || bytes == [9; 8]));
        let passwords = |vault: &PasswordSealer, principal: &str, salt, keys: &SealedKeys| {
            let set_at = Timestamp(1);
            let keys = keys.clone();
            let environments = ["prod".parse().expect("an id")].into();
            let password = ServicePassword { number: 1, set_at, keys, environments };
            let all = ServicePasswords { salt, last: 1, list: vec![password] };
            let prod = "prod".parse().expect("an id");
            vault.decrypt_verifiers(&principal.parse().expect("an id"), &all, &prod).keys
        };
        assert_eq!(passwords(&vault, "service:batch", salt, &sealed), [keys]);
        let mut altered = sealed.clone();
        *altered.0.last_mut().expect("a byte") ^= 1;
        let other = PasswordSealer::new(&[&[2; 32]]).expect("a vault");
        for (vault, principal, salt, keys) in [
            (&vault, "service:other", salt, &sealed),
            (&vault, "service:batch", Salt([4; 16]), &sealed),
            (&vault, "service:batch", salt, &altered),
            (&vault, "service:batch", salt, &SealedKeys(Vec::new())),
            (&other, "service:batch", salt, &sealed),
        ] {
            assert!(passwords(vault, principal, salt, keys).is_empty());
        }
        assert_ne!(vault.mock_salt_secret(), other.mock_salt_secret());
    }
}
