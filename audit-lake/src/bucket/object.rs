//! What a lake puts into a bucket is signed, name and bytes. A lake seals whatever it starts with, and others than it may write to a bucket:
//! without this, they could have it sign records that they made up (L2).

use bytes::Bytes;
use sha2::{Digest, Sha256};
use writ_audit::{PublicKey, SigningKey};

/// What is signed begins so; keeps the signature from standing for anything else.
const CONTEXT: &[u8] = b"writ bucket object v1\n";

/// What a bucket has under a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) bytes: Bytes,
    /// In hexadecimal; empty: it has none.
    pub(super) signature: String,
}

fn message(name: &str, bytes: &[u8]) -> Vec<u8> {
    [CONTEXT, &Sha256::digest(bytes), name.as_bytes()].concat()
}

impl Object {
    /// The same bytes under the same name give the same object.
    pub(super) fn signed(name: &str, bytes: Bytes, key: &SigningKey) -> Self {
        Self { signature: hex::encode(key.sign(&message(name, &bytes))), bytes }
    }

    /// Whether the lake with this key has written it under this name.
    pub(super) fn is_by(&self, name: &str, key: PublicKey) -> bool {
        let signature = hex::decode(&self.signature).unwrap_or_default();
        key.verifies(&message(name, &self.bytes), &signature)
    }
}
