//! The Ed25519 keys that sign and verify checkpoints. The caller supplies the key material.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::chain::sha256;

/// The length of a seed and of a public key, in bytes.
pub const KEY_BYTES: usize = 32;

/// The reason that a key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The seed is not [`KEY_BYTES`] bytes long.
    #[error(
        "a checkpoint key must be {KEY_BYTES} bytes; restore the key that the lake generated at its first start"
    )]
    Seed,
    /// The public key is not 64 hexadecimal digits.
    #[error("a public checkpoint key must be 64 hexadecimal digits")]
    Public,
}

/// A key's id: the first 8 bytes of the public key's SHA-256, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub String);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A public key that verifies checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicKey(pub [u8; KEY_BYTES]);

impl PublicKey {
    /// Returns the key's id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        let digest = sha256(&[&self.0]);
        KeyId(hex::encode(digest.get(..8).unwrap_or(&digest)))
    }

    /// Returns true if `signature` is this key's signature of `message`.
    #[must_use]
    pub fn is_valid_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(message, signature).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let mut out = [0; KEY_BYTES];
        hex::decode_to_slice(text.trim(), &mut out).map_err(|_| KeyError::Public)?;
        Ok(Self(out))
    }
}

/// A private key that signs checkpoints. Its `Debug` output shows only the key id.
pub struct SigningKey {
    pair: Ed25519KeyPair,
    public: PublicKey,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public.id())
    }
}

impl SigningKey {
    /// Derives the key from a 32-byte seed.
    pub fn from_seed(seed: &[u8]) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| KeyError::Seed)?;
        let public = pair.public_key().as_ref().try_into().map_err(|_| KeyError::Seed)?;
        Ok(Self { pair, public: PublicKey(public) })
    }

    /// Returns the matching public key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        self.public
    }

    /// Signs `message`. Signatures are deterministic.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(message).as_ref().to_vec()
    }
}
