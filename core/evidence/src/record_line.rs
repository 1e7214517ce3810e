//! The line format of `records.jsonl.gz`. Each line is a record, or a subtree root that replaces omitted records.
//! Together the lines rebuild the lake's Merkle tree.

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use writ_audit::MerkleHash;

/// One line of `records.jsonl.gz`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordLine {
    /// A record that matches its leaf hash.
    Whole {
        /// The record's index in the lake.
        index: u64,
        /// The record's canonical bytes.
        record: Vec<u8>,
    },
    /// A redacted record.
    Partial {
        /// The record's index in the lake.
        index: u64,
        /// The leaf hash of the original record.
        leaf: MerkleHash,
        /// The canonical bytes after redaction.
        record: Vec<u8>,
    },
    /// A subtree of omitted records.
    Elsewhere {
        /// The index of the first record.
        index: u64,
        /// The subtree's height: it covers 2^`level` records.
        level: u32,
        /// The subtree's root.
        hash: MerkleHash,
    },
}

/// An error parsing a line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The JSON is malformed.
    #[error("invalid JSON: {0}")]
    Json(String),
    /// The fields describe neither a record nor a subtree.
    #[error("line is neither a record nor a subtree")]
    Shape,
}

/// The JSON form of a line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonLine {
    index: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record: Option<String>,
}

/// A line and its hash in the Merkle tree.
#[derive(Debug)]
pub(crate) struct HashedLine(RecordLine, MerkleHash);

impl From<RecordLine> for HashedLine {
    fn from(line: RecordLine) -> Self {
        let hash = match &line {
            RecordLine::Whole { record, .. } => writ_audit::merkle::leaf_hash(record),
            RecordLine::Partial { leaf: hash, .. } | RecordLine::Elsewhere { hash, .. } => *hash,
        };
        Self(line, hash)
    }
}

impl HashedLine {
    pub(crate) fn into_parts(self) -> (RecordLine, MerkleHash) {
        (self.0, self.1)
    }
}

impl RecordLine {
    /// Returns the record's bytes, which are empty for a subtree.
    pub(crate) fn record_bytes(&self) -> &[u8] {
        match self {
            Self::Whole { record, .. } | Self::Partial { record, .. } => record,
            Self::Elsewhere { .. } => &[],
        }
    }

    /// Returns the index of the line's first record.
    #[must_use]
    pub fn first_record_index(&self) -> u64 {
        match self {
            Self::Whole { index, .. }
            | Self::Partial { index, .. }
            | Self::Elsewhere { index, .. } => *index,
        }
    }

    /// Writes the line as JSON, including the newline.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let json_line = match self {
            // A reader computes the leaf hash from the record.
            Self::Whole { index, record } => JsonLine {
                index: *index,
                count: None,
                hash: None,
                record: Some(STANDARD.encode(record)),
            },
            // A redacted record no longer matches its leaf hash, so the line states the hash.
            Self::Partial { index, leaf, record } => JsonLine {
                index: *index,
                count: None,
                hash: Some(leaf.to_string()),
                record: Some(STANDARD.encode(record)),
            },
            // The root of a subtree replaces 2^level omitted records.
            Self::Elsewhere { index, level, hash } => JsonLine {
                index: *index,
                count: 1_u64.checked_shl(*level),
                hash: Some(hash.to_string()),
                record: None,
            },
        };

        let text = serde_json::to_string(&json_line)?;
        writeln!(out, "{text}")
    }

    /// Parses a line without its newline.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let json = |error: &dyn ToString| LineError::Json(error.to_string());
        let JsonLine { index, count, hash, record } =
            serde_json::from_str(text).map_err(|error| json(&error))?;
        let hash = hash.as_deref().map(parse_hash).transpose()?;
        let record = record
            .map(|record| STANDARD.decode(record))
            .transpose()
            .map_err(|error| json(&error))?;
        match (count, hash, record) {
            (None, None, Some(record)) => Ok(Self::Whole { index, record }),
            (None, Some(leaf), Some(record)) => Ok(Self::Partial { index, leaf, record }),
            (Some(count), Some(hash), None) if count.is_power_of_two() => {
                Ok(Self::Elsewhere { index, level: count.trailing_zeros(), hash })
            }
            _ => Err(LineError::Shape),
        }
    }
}

/// Parses 64 hexadecimal digits.
pub(crate) fn parse_hash(text: &str) -> Result<MerkleHash, LineError> {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).map_err(|error| LineError::Json(error.to_string()))?;
    Ok(MerkleHash(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_lines_round_trip_and_malformed_lines_are_rejected() {
        let hash = MerkleHash([7; 32]);
        for line in [
            RecordLine::Whole { index: 5, record: vec![1, 2] },
            RecordLine::Partial { index: 6, leaf: hash, record: vec![] },
            RecordLine::Elsewhere { index: 8, level: 3, hash },
        ] {
            let mut text = Vec::new();
            line.write(&mut text).expect("written");
            let text = String::from_utf8(text).expect("a text");
            assert_eq!(RecordLine::parse(text.trim_end()), Ok(line), "{text}");
        }
        for text in ["", "{}", r#"{"index":1}"#, r#"{"index":1,"count":3,"hash":"00"}"#, "[]"] {
            assert!(RecordLine::parse(text).is_err(), "{text}");
        }
    }
}
