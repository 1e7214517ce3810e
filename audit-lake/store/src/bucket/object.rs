//! Signed bucket objects.
//!
//! The lake signs the name and bytes of every object. It seals whatever it finds at startup, so
//! without signatures another writer to the bucket could get forged records signed (L2).

use bytes::Bytes;
use writ_audit::keys::{CheckpointKeys, SigningKey};
use writ_model::crypto::Sha256;

/// The domain-separation prefix of the signed message.
const SIGNING_CONTEXT: &[u8] = b"writ bucket object v1\n";

/// The bytes and signature of an object in the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SignedObject {
    pub(super) bytes: Bytes,
    /// The signature in hexadecimal, or empty if there is none.
    pub(super) signature: String,
}

fn bytes_to_sign(name: &str, sha256: &[u8]) -> Vec<u8> {
    [SIGNING_CONTEXT, sha256, name.as_bytes()].concat()
}

/// Returns true if `signature` is that of a current or retired key for an object with this name and SHA-256.
pub(super) fn is_valid_signature(
    name: &str,
    sha256: &[u8; 32],
    signature: &str,
    key: &CheckpointKeys,
) -> bool {
    let message = bytes_to_sign(name, sha256);
    let signature = hex::decode(signature).unwrap_or_default();
    key.all().any(|key| key.is_valid_signature(&message, &signature))
}

impl SignedObject {
    /// Signs an object. The result is deterministic.
    pub(super) fn sign(name: &str, bytes: Bytes, key: &SigningKey) -> Self {
        Self {
            signature: hex::encode(key.sign(&bytes_to_sign(name, &Sha256::digest(&bytes)))),
            bytes,
        }
    }

    /// Returns true if `key` signed this object under `name`.
    pub(super) fn is_signed_by(&self, name: &str, key: &CheckpointKeys) -> bool {
        is_valid_signature(name, &Sha256::digest(&self.bytes), &self.signature, key)
    }
}
