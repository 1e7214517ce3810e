//! Signed bucket objects.
//!
//! The lake signs the name and bytes of every object. It seals whatever it finds at startup, so
//! without signatures another writer to the bucket could get forged records signed (L2).

use bytes::Bytes;
use sha2::{Digest, Sha256};
use writ_audit::keys::{PublicKey, SigningKey};

/// The domain-separation prefix of the signed message.
const SIGNING_CONTEXT: &[u8] = b"writ bucket object v1\n";

/// The bytes and signature of an object in the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SignedObject {
    pub(super) bytes: Bytes,
    /// The signature in hexadecimal, or empty if there is none.
    pub(super) signature: String,
}

fn bytes_to_sign(name: &str, bytes: &[u8]) -> Vec<u8> {
    [SIGNING_CONTEXT, &Sha256::digest(bytes), name.as_bytes()].concat()
}

impl SignedObject {
    /// Signs an object. The result is deterministic.
    pub(super) fn sign(name: &str, bytes: Bytes, key: &SigningKey) -> Self {
        Self { signature: hex::encode(key.sign(&bytes_to_sign(name, &bytes))), bytes }
    }

    /// Returns true if `key` signed this object under `name`.
    pub(super) fn is_signed_by(&self, name: &str, key: PublicKey) -> bool {
        let signature = hex::decode(&self.signature).unwrap_or_default();
        key.is_valid_signature(&bytes_to_sign(name, &self.bytes), &signature)
    }
}
