//! The envelope for values that a lake signs: canonical bytes, key id and signature.

use crate::codec::{CanonicalCodec, CanonicalReader, DecodeError, put_blob};
use crate::keys::{CheckpointKeys, KeyId, SigningKey};

/// A signable value with a canonical encoding. The encoding starts with a prefix unique to the
/// type, so that a signature is not valid for any other type.
pub trait SignableContent: Sized {
    /// Returns the canonical bytes, which the signature covers.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes canonical bytes, and rejects any other input.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;

    /// Returns the number of records that the value makes a statement about, from the first one on.
    fn covered_records(&self) -> u64;
}

/// A value with its signature. Do not trust the content until [`Signed::verify`] succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signed<T> {
    /// The signed value.
    pub content: T,
    /// The id of the signing key.
    pub key: KeyId,
    /// The Ed25519 signature over the canonical bytes.
    pub signature: Vec<u8>,
}

/// The reason that signature verification failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The signing key is not one of the trusted keys.
    #[error(
        "it is signed with key {0}, which is not among the trusted keys; after a key rotation, get the new checkpoint.pub"
    )]
    UnknownKey(KeyId),
    /// The signing key was retired before the records that the value covers.
    #[error("it is signed with key {0}, which was retired before these records were written")]
    RetiredKey(KeyId),
    /// The signature does not match the content and key.
    #[error("its signature is not by key {0}; it was altered")]
    Altered(KeyId),
}

impl<T: SignableContent> Signed<T> {
    /// Signs `content`.
    #[must_use]
    pub fn new(content: T, key: &SigningKey) -> Self {
        let signature = key.sign(&content.to_bytes());
        Self { content, key: key.public_key().id(), signature }
    }

    /// Verifies the signature against the trusted `keys`, and returns the content.
    pub fn verify(&self, keys: &CheckpointKeys) -> Result<&T, SignatureError> {
        let key =
            keys.find(&self.key).ok_or_else(|| SignatureError::UnknownKey(self.key.clone()))?;
        if !keys.valid_for(self.content.covered_records()).any(|valid| valid == key) {
            return Err(SignatureError::RetiredKey(self.key.clone()));
        }

        if key.is_valid_signature(&self.content.to_bytes(), &self.signature) {
            Ok(&self.content)
        } else {
            Err(SignatureError::Altered(self.key.clone()))
        }
    }

    /// Serializes the content, key id and signature, for a file or a message.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_blob(&self.content.to_bytes(), &mut out);
        self.key.0.put(&mut out);
        self.signature.put(&mut out);
        out
    }

    /// Parses the output of [`Signed::to_bytes`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let content = T::decode(reader.read_blob("signed content")?)?;
        let signed = Self {
            content,
            key: KeyId(CanonicalCodec::take(&mut reader)?),
            signature: CanonicalCodec::take(&mut reader)?,
        };
        reader.expect_end_of_input()?;
        Ok(signed)
    }
}
