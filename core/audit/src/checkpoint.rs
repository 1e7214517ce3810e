//! Checkpoints: signed statements that the lake holds exactly these records, in this order.

use std::fmt;

use writ_model::Timestamp;

use crate::chain::{ChainHash, sha256};
use crate::codec::{
    CanonicalCodec, CanonicalReader, DecodeError, put_list, take_list, wire_struct,
};
use crate::keys::SigningKey;
use crate::merkle::MerkleHash;
use crate::signed::{SignableContent, Signed};

/// The domain separation prefix, which prevents a checkpoint's signature from being valid for
/// anything else.
const SIGNATURE_DOMAIN: &[u8] = b"writ checkpoint v1\n";

/// SHA-256 over a checkpoint's canonical bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CheckpointHash(pub [u8; 32]);

impl fmt::Debug for CheckpointHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CheckpointHash({self})")
    }
}

impl fmt::Display for CheckpointHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The head of one source's hash chain at a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceHead {
    /// The source's name.
    pub source: String,
    /// The sequence number of the source's last record.
    pub seq: u64,
    /// The chain hash after that record.
    pub chain: ChainHash,
}

/// A summary of the lake's records at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The lake's name.
    pub lake: String,
    /// The checkpoint's number. Numbers start at 1 and have no gaps.
    pub number: u64,
    /// The number of records covered.
    pub tree_size: u64,
    /// The Merkle root over those records.
    pub root: MerkleHash,
    /// The head of every source, sorted by source name.
    pub heads: Vec<SourceHead>,
    /// The time at which the lake received the last of those records.
    pub at: Timestamp,
    /// The hash of the previous checkpoint, or `None` for the first.
    pub previous: Option<CheckpointHash>,
}

impl CanonicalCodec for ChainHash {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        CanonicalCodec::take(reader).map(Self)
    }
}

impl CanonicalCodec for CheckpointHash {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        CanonicalCodec::take(reader).map(Self)
    }
}

wire_struct!(SourceHead { source, seq, chain });

impl SignableContent for Checkpoint {
    fn to_bytes(&self) -> Vec<u8> {
        let Self { lake, number, tree_size, root, heads, at, previous } = self;
        let mut out = SIGNATURE_DOMAIN.to_vec();
        lake.put(&mut out);
        number.put(&mut out);
        tree_size.put(&mut out);
        root.0.put(&mut out);
        put_list(heads, &mut out);
        at.put(&mut out);
        previous.put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        if reader.read_bytes(SIGNATURE_DOMAIN.len(), "checkpoint")? != SIGNATURE_DOMAIN {
            return Err(DecodeError::Tag { item: "checkpoint", tag: 0 });
        }
        let checkpoint = Self {
            lake: CanonicalCodec::take(&mut reader)?,
            number: CanonicalCodec::take(&mut reader)?,
            tree_size: CanonicalCodec::take(&mut reader)?,
            root: MerkleHash(CanonicalCodec::take(&mut reader)?),
            heads: take_list(&mut reader)?,
            at: CanonicalCodec::take(&mut reader)?,
            previous: CanonicalCodec::take(&mut reader)?,
        };
        reader.expect_end_of_input()?;
        Ok(checkpoint)
    }

    fn covered_records(&self) -> u64 {
        self.tree_size
    }
}

impl Checkpoint {
    /// Returns the checkpoint's hash. The next checkpoint refers to it, and it is the value to
    /// store outside the lake.
    #[must_use]
    pub fn hash(&self) -> CheckpointHash {
        CheckpointHash(sha256(&[&self.to_bytes()]))
    }

    /// Signs the checkpoint.
    #[must_use]
    pub fn sign(self, key: &SigningKey) -> SignedCheckpoint {
        Signed::new(self, key)
    }
}

/// A checkpoint with its signature.
pub type SignedCheckpoint = Signed<Checkpoint>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signed::SignatureError;

    fn checkpoint() -> Checkpoint {
        Checkpoint {
            lake: "lake-1".into(),
            number: 2,
            tree_size: 3,
            root: MerkleHash([7; 32]),
            heads: vec![SourceHead { source: "edge-1".into(), seq: 3, chain: ChainHash([9; 32]) }],
            at: Timestamp(1),
            previous: Some(CheckpointHash([1; 32])),
        }
    }

    #[test]
    fn a_signature_covers_every_byte() {
        let key = SigningKey::from_seed(&[5; 32]).expect("seed");
        let signed = checkpoint().sign(&key);
        assert_eq!(signed.verify(key.public_keys()), Ok(&checkpoint()));
        let bytes = signed.to_bytes();
        assert_eq!(SignedCheckpoint::decode(&bytes).as_ref(), Ok(&signed));
        for index in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[index] ^= 1;
            let accepted = SignedCheckpoint::decode(&flipped)
                .is_ok_and(|decoded| decoded.verify(key.public_keys()).is_ok());
            assert!(!accepted, "byte {index} is not covered");
        }
    }

    #[test]
    fn a_retired_key_vouches_only_for_the_records_before_its_rotation() {
        let old = SigningKey::from_seed(&[5; 32]).expect("seed");
        let new = SigningKey::from_seed(&[6; 32]).expect("seed");
        let text = format!("{} {}:3:1", new.public_key(), old.public_key());
        let keys: crate::CheckpointKeys = text.parse().expect("keys");
        assert_eq!(keys.to_string(), text);

        let later = Checkpoint { tree_size: 4, ..checkpoint() };
        assert!(checkpoint().sign(&old).verify(&keys).is_ok());
        assert!(later.clone().sign(&new).verify(&keys).is_ok());
        let retired = SignatureError::RetiredKey(old.public_key().id());
        assert_eq!(later.sign(&old).verify(&keys), Err(retired));
    }

    #[test]
    fn checkpoint_verification_fails_with_another_key() {
        let key = SigningKey::from_seed(&[5; 32]).expect("seed");
        let other = SigningKey::from_seed(&[6; 32]).expect("seed");
        let mut signed = checkpoint().sign(&key);
        let unknown = signed.verify(other.public_keys()).expect_err("unknown");
        assert_eq!(unknown, SignatureError::UnknownKey(key.public_key().id()));
        signed.key = other.public_key().id();
        let forged = signed.verify(other.public_keys()).expect_err("forged");
        assert_eq!(forged, SignatureError::Altered(other.public_key().id()));
    }
}
