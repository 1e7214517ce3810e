//! The hash chain of one source. Each record's hash covers all earlier records.

use std::fmt;

use writ_model::crypto::Sha256;

use crate::detachable;

/// The SHA-256 of the previous hash and the record's canonical bytes, excluding the detachable
/// section.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChainHash(pub [u8; 32]);

impl ChainHash {
    /// The hash that precedes a source's first record.
    pub const START: Self = Self([0; 32]);

    /// Returns the hash after appending `bytes` to the chain.
    #[must_use]
    pub fn next_hash_after(&self, bytes: &[u8]) -> Self {
        Self(sha256(&[&self.0, bytes]))
    }

    /// Reads a hash from exactly 32 bytes.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

impl fmt::Debug for ChainHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChainHash({self})")
    }
}

impl fmt::Display for ChainHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Returns the SHA-256 of the concatenated parts.
pub(crate) fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

/// An encoded record with its position in the hash chain, as it is spooled and shipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChainedRecord {
    /// The record's sequence number at its source.
    pub seq: u64,
    /// The record's canonical bytes.
    pub bytes: Vec<u8>,
    /// The chain hash after this record.
    pub chain: ChainHash,
}

/// A borrowed [`ChainedRecord`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainedRecordRef<'a> {
    /// The record's sequence number at its source.
    pub seq: u64,
    /// The record's canonical bytes.
    pub bytes: &'a [u8],
    /// The chain hash after this record.
    pub chain: ChainHash,
}

impl ChainedRecord {
    /// Returns a borrowed view of the record.
    #[must_use]
    pub fn as_ref(&self) -> ChainedRecordRef<'_> {
        ChainedRecordRef { seq: self.seq, bytes: &self.bytes, chain: self.chain }
    }
}

/// The reason that a record does not extend the chain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The sequence number is not the next one (L1).
    #[error(
        "received record {found} but expected record {expected}; resume shipping from {expected}"
    )]
    Hole {
        /// The expected sequence number.
        expected: u64,
        /// The received sequence number.
        found: u64,
    },
    /// The hash does not match the previous hash and the record's bytes.
    #[error(
        "record {seq} breaks the hash chain: its chain hash is {found}, \
         not {expected}; this record or an earlier one was altered"
    )]
    Broken {
        /// The record's sequence number.
        seq: u64,
        /// The computed hash.
        expected: ChainHash,
        /// The received hash.
        found: ChainHash,
    },
}

/// The head of one source's hash chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainState {
    /// The last record's sequence number, or 0 if there is no record yet.
    pub seq: u64,
    /// The chain hash after that record.
    pub chain: ChainHash,
}

impl Default for ChainState {
    fn default() -> Self {
        Self { seq: 0, chain: ChainHash::START }
    }
}

impl ChainState {
    /// Appends `bytes` as the next record. Returns its sequence number and chain hash.
    pub fn append(&mut self, bytes: &[u8]) -> (u64, ChainHash) {
        self.seq = self.seq.saturating_add(1);
        self.chain = self.chain.next_hash_after(detachable::hashed_part(bytes));
        (self.seq, self.chain)
    }

    /// Verifies that `record` extends the chain, and advances the head to it.
    pub fn verify_and_advance(&mut self, record: ChainedRecordRef<'_>) -> Result<(), ChainError> {
        let expected = self.seq.saturating_add(1);
        if record.seq != expected {
            return Err(ChainError::Hole { expected, found: record.seq });
        }
        let chain = self.chain.next_hash_after(detachable::hashed_part(record.bytes));
        if chain != record.chain || !detachable::is_detachable_digest_valid(record.bytes) {
            return Err(ChainError::Broken {
                seq: record.seq,
                expected: chain,
                found: record.chain,
            });
        }
        *self = Self { seq: record.seq, chain };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_accepts_appended_records_and_rejects_gaps_and_tampering() {
        let mut source = ChainState::default();
        let mut lake = ChainState::default();
        for bytes in [b"one".as_slice(), b"two", b"three"] {
            let (seq, chain) = source.append(bytes);
            lake.verify_and_advance(ChainedRecordRef { seq, bytes, chain }).expect("next");
        }
        assert_eq!(source, lake);
        let mut ahead = source;
        let (seq, chain) = ahead.append(b"four");
        let hole = ChainedRecordRef { seq: seq + 1, bytes: b"four", chain };
        assert_eq!(lake.verify_and_advance(hole), Err(ChainError::Hole { expected: 4, found: 5 }));
        let altered = ChainedRecordRef { seq, bytes: b"f0ur", chain };
        assert!(matches!(lake.verify_and_advance(altered), Err(ChainError::Broken { seq: 4, .. })));
        assert_eq!(source, lake, "a refused record moves nothing");
    }
}
