//! The hash of events, tokens and keys.

use std::fmt;

use serde::{Deserialize, Serialize};
use writ_model::crypto::Sha256;

/// A SHA-256; hexadecimal in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EventHash(pub [u8; 32]);

impl EventHash {
    /// The SHA-256 of `bytes`.
    #[must_use]
    pub fn digest(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes))
    }
}

impl fmt::Debug for EventHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", hex::encode(self.0))
    }
}

impl From<EventHash> for String {
    fn from(hash: EventHash) -> Self {
        hex::encode(hash.0)
    }
}

impl TryFrom<String> for EventHash {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(&text, &mut bytes).map_err(|e| format!("not a SHA-256: {e}"))?;
        Ok(Self(bytes))
    }
}
