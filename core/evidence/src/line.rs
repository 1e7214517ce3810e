//! The lines of `records.jsonl.gz`: every record that a pack shows, and in the place of all others the roots of the subtrees over them. Together they
//! are the whole Merkle tree of the lake, so none can be missing.

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use writ_audit::MerkleHash;

/// One line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// A record, byte for byte.
    Whole {
        /// Its place in the lake.
        index: u64,
        /// Its canonical bytes.
        record: Vec<u8>,
    },
    /// A record without what does not travel.
    Partial {
        /// Its place in the lake.
        index: u64,
        /// The leaf of the whole record.
        leaf: MerkleHash,
        /// The canonical bytes of what is left of it.
        record: Vec<u8>,
    },
    /// Records that are not here.
    Elsewhere {
        /// The place of the first.
        index: u64,
        /// There are 2 to the power of this.
        level: u32,
        /// The root of the subtree over them.
        hash: MerkleHash,
    },
}

/// Why a line is none.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// Not the JSON that it should be.
    #[error("it cannot be read: {0}")]
    Json(String),
    /// Its parts do not fit together.
    #[error("it is neither a record nor a subtree")]
    Shape,
}

/// A line as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    index: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record: Option<String>,
}

/// A line with what stands for it in the lake's tree.
#[derive(Debug)]
pub(crate) struct Hashed(Line, MerkleHash);

impl From<Line> for Hashed {
    fn from(line: Line) -> Self {
        let hash = match &line {
            Line::Whole { record, .. } => writ_audit::merkle::leaf(record),
            Line::Partial { leaf: hash, .. } | Line::Elsewhere { hash, .. } => *hash,
        };
        Self(line, hash)
    }
}

impl Hashed {
    pub(crate) fn into_parts(self) -> (Line, MerkleHash) {
        (self.0, self.1)
    }
}

impl Line {
    /// What it has of a record.
    pub(crate) fn record(&self) -> &[u8] {
        match self {
            Self::Whole { record, .. } | Self::Partial { record, .. } => record,
            Self::Elsewhere { .. } => &[],
        }
    }

    /// The place of its first record.
    #[must_use]
    pub fn index(&self) -> u64 {
        match self {
            Self::Whole { index, .. }
            | Self::Partial { index, .. }
            | Self::Elsewhere { index, .. } => *index,
        }
    }

    /// Writes it with its end.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let written = match self {
            Self::Whole { index, record } => Written {
                index: *index,
                count: None,
                hash: None,
                record: Some(STANDARD.encode(record)),
            },
            Self::Partial { index, leaf, record } => Written {
                index: *index,
                count: None,
                hash: Some(leaf.to_string()),
                record: Some(STANDARD.encode(record)),
            },
            Self::Elsewhere { index, level, hash } => Written {
                index: *index,
                count: 1_u64.checked_shl(*level),
                hash: Some(hash.to_string()),
                record: None,
            },
        };
        let text = serde_json::to_string(&written)?;
        writeln!(out, "{text}")
    }

    /// Reads a line without its end.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let json = |error: &dyn ToString| LineError::Json(error.to_string());
        let Written { index, count, hash, record } =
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

/// Reads 64 hexadecimal digits.
pub(crate) fn parse_hash(text: &str) -> Result<MerkleHash, LineError> {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).map_err(|error| LineError::Json(error.to_string()))?;
    Ok(MerkleHash(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_they_are_written() {
        let hash = MerkleHash([7; 32]);
        for line in [
            Line::Whole { index: 5, record: vec![1, 2] },
            Line::Partial { index: 6, leaf: hash, record: vec![] },
            Line::Elsewhere { index: 8, level: 3, hash },
        ] {
            let mut text = Vec::new();
            line.write(&mut text).expect("written");
            let text = String::from_utf8(text).expect("a text");
            assert_eq!(Line::parse(text.trim_end()), Ok(line), "{text}");
        }
        for text in ["", "{}", r#"{"index":1}"#, r#"{"index":1,"count":3,"hash":"00"}"#, "[]"] {
            assert!(Line::parse(text).is_err(), "{text}");
        }
    }
}
