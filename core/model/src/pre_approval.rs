//! Pre-approval of a change (C4): its statements in order, and the objects on which they depend.

use std::fmt::Write;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::DurationMs;

/// The maximum number of statements in one request.
pub const STATEMENTS_MAX: usize = 10_000;
/// The maximum number of objects on which one request may depend.
pub const DEPENDENCIES_MAX: usize = 20_000;

/// The time after the last vote during which an approved change may run.
pub const VALIDITY_PERIOD: DurationMs = DurationMs::from_seconds(8 * 60 * 60);

/// The start of the Query that asks an edge for a pre-approval. The SQL to approve follows with its
/// quotes doubled, and then [`REQUEST_SQL_SUFFIX`].
pub const REQUEST_SQL_PREFIX: &str = "CALL writ.request_approval('";
/// See [`REQUEST_SQL_PREFIX`].
pub const REQUEST_SQL_SUFFIX: &str = "')";

/// The subject of an approval request that is made before its statements run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreApproval {
    /// The SHA-256 digest of each statement's normalized SQL.
    pub statements: DigestList,
    /// One digest for each object on which the statements depend: half of a SHA-256 of its name,
    /// then half of a SHA-256 of its definition.
    #[serde(rename = "footing")]
    pub dependencies: DigestList,
}

/// An ordered list of digests. The event log stores it as one hexadecimal string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DigestList(pub Vec<[u8; 32]>);

impl DigestList {
    /// Splits `bytes` into digests. Returns `None` if the length is not a multiple of 32.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (all, rest) = bytes.as_chunks::<32>();
        rest.is_empty().then(|| Self(all.to_vec()))
    }

    /// Returns the concatenated digests.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.concat()
    }
}

impl Serialize for DigestList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut text = String::with_capacity(self.0.len() * 64);
        for byte in self.0.iter().flatten() {
            // Writing to a string cannot fail.
            let _ = write!(text, "{byte:02x}");
        }
        serializer.serialize_str(&text)
    }
}

impl<'de> Deserialize<'de> for DigestList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digit = |b: u8| char::from(b).to_digit(16).and_then(|d| u8::try_from(d).ok());
        let (pairs, rest) = text.as_bytes().as_chunks::<2>();
        let bytes = pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?));
        let bytes: Option<Vec<u8>> = bytes.collect();
        bytes
            .filter(|_| rest.is_empty())
            .and_then(|bytes| Self::from_bytes(&bytes))
            .ok_or_else(|| D::Error::custom("digests have 64 hexadecimal digits each"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_list_round_trips_as_one_hex_string() {
        let digests = DigestList(vec![[0xa7; 32], [1; 32]]);
        let text = serde_json::to_string(&digests).expect("a text");
        assert_eq!(text.len(), 2 * 64 + 2);
        assert_eq!(serde_json::from_str::<DigestList>(&text).expect("read"), digests);
        assert_eq!(DigestList::from_bytes(&digests.to_bytes()), Some(digests));
        for damaged in ["\"a\"", "\"a7\"", "\"zz\"", "7"] {
            assert!(serde_json::from_str::<DigestList>(damaged).is_err(), "{damaged}");
        }
    }
}
