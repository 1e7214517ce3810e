//! The Ed25519 keys that sign and verify checkpoints. The caller supplies the key material.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use writ_model::{Secret, Timestamp};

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
    /// A retired key lacks its number of records.
    #[error("a retired checkpoint key must have the form KEY:RECORDS:TIME")]
    Retired,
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

/// A key that a rotation has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetiredKey {
    /// The public key.
    pub key: PublicKey,
    /// The number of records that the lake had at the rotation. The key cannot vouch for later ones.
    pub records: u64,
    /// The time of the rotation. The key cannot vouch for an evidence pack that ends later.
    pub at: Timestamp,
}

impl fmt::Display for RetiredKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.key, self.records, self.at.0)
    }
}

impl FromStr for RetiredKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let (key, bounds) = text.split_once(':').ok_or(KeyError::Retired)?;
        let (records, micros) = bounds.split_once(':').ok_or(KeyError::Retired)?;
        let records = records.parse().map_err(|_| KeyError::Retired)?;
        let at = Timestamp(micros.parse().map_err(|_| KeyError::Retired)?);
        Ok(Self { key: key.parse()?, records, at })
    }
}

/// A lake's public keys, as in `checkpoint.pub` (ADR 36).
///
/// The text form is one line: the current key, and then each retired key as `KEY:RECORDS:TIME`, newest first.
/// The time is in microseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointKeys {
    /// The key that signs.
    pub current: PublicKey,
    /// The earlier keys, newest first.
    pub retired: Vec<RetiredKey>,
}

impl CheckpointKeys {
    /// Returns the keys that may sign a statement about the first `records` records.
    pub fn valid_for(&self, records: u64) -> impl Iterator<Item = PublicKey> {
        let retired = self.retired.iter().filter(move |retired| records <= retired.records);
        std::iter::once(self.current).chain(retired.map(|retired| retired.key))
    }

    /// Returns the current key and every retired key.
    pub fn all(&self) -> impl Iterator<Item = PublicKey> {
        self.valid_for(0)
    }

    /// Returns the key with this id, even if it is retired.
    #[must_use]
    pub fn find(&self, id: &KeyId) -> Option<PublicKey> {
        self.all().find(|key| key.id() == *id)
    }

    /// Returns true if the first `records` records were all written before the last rotation.
    #[must_use]
    pub fn is_before_last_rotation(&self, records: u64) -> bool {
        self.valid_for(records).count() > 1
    }

    /// Returns true if one or more rotations lead from `earlier` to these keys.
    #[must_use]
    pub fn succeeds(&self, earlier: &Self) -> bool {
        self.retired.iter().any(|retired| retired.key == earlier.current)
    }
}

impl From<PublicKey> for CheckpointKeys {
    fn from(current: PublicKey) -> Self {
        Self { current, retired: Vec::new() }
    }
}

impl fmt::Display for CheckpointKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.current)?;
        self.retired.iter().try_for_each(|retired| write!(f, " {retired}"))
    }
}

impl FromStr for CheckpointKeys {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let mut words = text.split_ascii_whitespace();
        let current = words.next().unwrap_or_default().parse()?;
        let retired = words.map(str::parse).collect::<Result<_, _>>()?;
        Ok(Self { current, retired })
    }
}

/// A private key that signs checkpoints. Its `Debug` output shows only the key id.
pub struct SigningKey {
    seed: Secret<Vec<u8>>,
    pair: Ed25519KeyPair,
    public: CheckpointKeys,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public.current.id())
    }
}

impl SigningKey {
    /// Derives the key from a 32-byte seed.
    pub fn from_seed(seed: &[u8]) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| KeyError::Seed)?;
        let public = pair.public_key().as_ref().try_into().map_err(|_| KeyError::Seed)?;
        Ok(Self { seed: Secret::new(seed.to_vec()), pair, public: PublicKey(public).into() })
    }

    /// Returns the key that replaces this one at the time `at`, when the lake has `records` records.
    pub fn successor(
        &self,
        seed: &[u8; KEY_BYTES],
        records: u64,
        at: Timestamp,
    ) -> Result<Self, KeyError> {
        let mut successor = Self::from_seed(seed)?;
        successor.public.retired.push(RetiredKey { key: self.public.current, records, at });
        successor.public.retired.extend(&self.public.retired);
        Ok(successor)
    }

    /// Returns the contents of the key file: like [`CheckpointKeys`], but with the seed in place of the current key.
    #[must_use]
    pub fn to_text(&self) -> Secret<String> {
        let seed = hex::encode(self.seed.expose());
        let retired: String = self.public.retired.iter().map(|it| format!(" {it}")).collect();
        Secret::new(format!("{seed}{retired}\n"))
    }

    /// Parses the output of [`Self::to_text`].
    pub fn from_text(text: &str) -> Result<Self, KeyError> {
        let mut words = text.split_ascii_whitespace();
        let seed = hex::decode(words.next().unwrap_or_default()).map_err(|_| KeyError::Seed)?;
        let mut key = Self::from_seed(&seed)?;
        key.public.retired = words.map(str::parse).collect::<Result<_, _>>()?;
        Ok(key)
    }

    /// Returns the keys that verify what this key and its predecessors have signed.
    #[must_use]
    pub fn public_keys(&self) -> &CheckpointKeys {
        &self.public
    }

    /// Returns the matching public key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        self.public.current
    }

    /// Signs `message`. Signatures are deterministic.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(message).as_ref().to_vec()
    }
}
