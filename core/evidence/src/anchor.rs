//! Anchors: one-line summaries of a checkpoint that an auditor keeps. A later pack must extend the anchored log, even if
//! the signing key was stolen.

use std::fmt;
use std::str::FromStr;

use writ_audit::{Checkpoint, KeyId, MerkleHash};
use writ_model::crypto::Sha256;

use crate::record_line::parse_hash;

/// The prefix of an anchor line.
const ANCHOR_PREFIX: &str = "writ-anchor";
/// Length of the checksum that detects copying errors, in hexadecimal digits.
const CHECKSUM_DIGITS: usize = 8;

/// The state of a lake at one checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    /// The lake's identifier.
    pub lake: String,
    /// The checkpoint number.
    pub checkpoint: u64,
    /// The number of records that the checkpoint covers.
    pub records: u64,
    /// The Merkle root of those records.
    pub root: MerkleHash,
    /// The signing key.
    pub key: KeyId,
}

/// An error parsing an anchor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AnchorError {
    /// The line is not an anchor.
    #[error("invalid anchor: the output of `writ evidence anchor` starts with `{ANCHOR_PREFIX}`")]
    Other,
    /// The checksum does not match.
    #[error("anchor checksum does not match; check for a copying error")]
    Copied,
}

impl Anchor {
    /// Creates the anchor for a checkpoint signed with `key`.
    #[must_use]
    pub fn from_checkpoint(checkpoint: &Checkpoint, key: &KeyId) -> Self {
        Self {
            lake: checkpoint.lake.clone(),
            checkpoint: checkpoint.number,
            records: checkpoint.tree_size,
            root: checkpoint.root,
            key: key.clone(),
        }
    }

    fn format_without_checksum(&self) -> String {
        let Self { lake, checkpoint, records, root, key } = self;
        format!(
            "{ANCHOR_PREFIX} lake={lake} checkpoint={checkpoint} records={records} root={root} key={key}"
        )
    }
}

fn checksum(words: &str) -> String {
    let mut digits = hex::encode(Sha256::digest(words));
    digits.truncate(CHECKSUM_DIGITS);
    digits
}

impl fmt::Display for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.format_without_checksum();
        write!(f, "{words} check={}", checksum(&words))
    }
}

impl FromStr for Anchor {
    type Err = AnchorError;
    fn from_str(text: &str) -> Result<Self, AnchorError> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if !text.starts_with(ANCHOR_PREFIX) {
            return Err(AnchorError::Other);
        }
        let (words, its) = text.rsplit_once(" check=").ok_or(AnchorError::Copied)?;
        let part = |name: &str| {
            let mut parts = words.split(' ').filter_map(|word| word.split_once('='));
            parts.find(|(known, _)| *known == name).map(|(_, value)| value)
        };
        let anchor = (checksum(words) == its).then(|| {
            Some(Self {
                lake: part("lake")?.to_owned(),
                checkpoint: part("checkpoint")?.parse().ok()?,
                records: part("records")?.parse().ok()?,
                root: parse_hash(part("root")?).ok()?,
                key: KeyId(part("key")?.to_owned()),
            })
        });
        anchor.flatten().ok_or(AnchorError::Copied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchor_line_round_trips_and_its_checksum_detects_copy_errors() {
        let anchor = Anchor {
            lake: "writ-01".to_owned(),
            checkpoint: 42,
            records: 1_201,
            root: MerkleHash([0x5f; 32]),
            key: KeyId("728a9c71e3c929b3".to_owned()),
        };
        let line = anchor.to_string();
        assert_eq!(line.parse(), Ok(anchor.clone()));
        assert_eq!(
            format!("  {}\n", line.replace(' ', "\n ")).parse(),
            Ok(anchor),
            "over two lines"
        );
        assert_eq!(line.replace("1201", "1210").parse::<Anchor>(), Err(AnchorError::Copied));
        assert_eq!(line.replace(" check", "").parse::<Anchor>(), Err(AnchorError::Copied));
        assert_eq!("root=5f".parse::<Anchor>(), Err(AnchorError::Other));
    }
}
