//! A list of digests, and its stored form.

use std::fmt::Write;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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
        let digests = match bytes {
            Some(bytes) if rest.is_empty() => Self::from_bytes(&bytes),
            _ => None,
        };
        digests.ok_or_else(|| D::Error::custom("digests have 64 hexadecimal digits each"))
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
