//! A line for an auditor's own working papers: where the lake was on a day. A later pack must have grown out of it, whoever holds the keys by then.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};
use writ_audit::{Checkpoint, MerkleHash, KeyId};

use crate::line::parse_hash;

/// What the line begins with.
const BEGINS: &str = "writ-anchor";
/// So many digits at its end tell that it was copied right.
const CHECK_DIGITS: usize = 8;

/// Where a lake was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    /// Which lake.
    pub lake: String,
    /// Which checkpoint.
    pub checkpoint: u64,
    /// How many records it is over.
    pub records: u64,
    /// The root over them.
    pub root: MerkleHash,
    /// The key that signed it.
    pub key: KeyId,
}

/// Why a line is no anchor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AnchorError {
    /// Something else.
    #[error("this is no line of `writ evidence anchor`; it begins with `{BEGINS}`")]
    Other,
    /// A slip in copying.
    #[error("the anchor was not copied right: its last word does not fit the others")]
    Copied,
}

impl Anchor {
    /// Where the lake was at a checkpoint that this key signed.
    #[must_use]
    pub fn of(checkpoint: &Checkpoint, key: &KeyId) -> Self {
        Self {
            lake: checkpoint.lake.clone(),
            checkpoint: checkpoint.number,
            records: checkpoint.tree_size,
            root: checkpoint.root,
            key: key.clone(),
        }
    }

    fn words(&self) -> String {
        let Self { lake, checkpoint, records, root, key } = self;
        format!(
            "{BEGINS} lake={lake} checkpoint={checkpoint} records={records} root={root} key={key}"
        )
    }
}

fn check(words: &str) -> String {
    let mut digits = hex::encode(Sha256::digest(words));
    digits.truncate(CHECK_DIGITS);
    digits
}

impl fmt::Display for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.words();
        write!(f, "{words} check={}", check(&words))
    }
}

impl FromStr for Anchor {
    type Err = AnchorError;
    fn from_str(text: &str) -> Result<Self, AnchorError> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if !text.starts_with(BEGINS) {
            return Err(AnchorError::Other);
        }
        let (words, its) = text.rsplit_once(" check=").ok_or(AnchorError::Copied)?;
        let part = |name: &str| {
            let mut parts = words.split(' ').filter_map(|word| word.split_once('='));
            parts.find(|(known, _)| *known == name).map(|(_, value)| value)
        };
        let anchor = (check(words) == its).then(|| {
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
    fn a_line_that_was_copied_wrong_is_told() {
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
