//! Encrypts values that are stored outside the control plane's key directory: client secrets in the
//! log, and the login state that clients hold.

use aws_lc_rs::error::Unspecified;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::pki::sealing::SealingKeys;

/// The key derivation label. It must not be used for anything else.
const KDF_LABEL: &[u8] = b"writ vault: sealed values";

/// Encrypts and authenticates values. A value opens only for the purpose that it was sealed for.
pub(crate) struct ValueSealer {
    keys: SealingKeys,
}

impl ValueSealer {
    /// The first of `seeds` encrypts, and all of them decrypt.
    pub(crate) fn new(seeds: &[&[u8]]) -> Result<Self, Unspecified> {
        Ok(Self { keys: SealingKeys::new(seeds, KDF_LABEL)? })
    }

    /// Returns `value` as opaque URL-safe text.
    pub(crate) fn seal(
        &self,
        purpose: &str,
        value: &impl Serialize,
    ) -> Result<String, Unspecified> {
        let bytes = serde_json::to_vec(value).map_err(|_| Unspecified)?;
        Ok(URL_SAFE_NO_PAD.encode(self.keys.seal(purpose.as_bytes(), bytes)?))
    }

    /// Like [`Self::seal`], but returns one of `known` if it holds the same value.
    /// Repeating a setting then changes nothing.
    pub(crate) fn seal_or_reuse<'a>(
        &self,
        purpose: &str,
        value: &impl Serialize,
        known: impl IntoIterator<Item = &'a String>,
    ) -> Result<String, Unspecified> {
        let plain = serde_json::to_value(value).map_err(|_| Unspecified)?;
        let is_same = |text: &&String| self.open(purpose, text).as_ref() == Some(&plain);
        known.into_iter().find(is_same).cloned().map_or_else(|| self.seal(purpose, value), Ok)
    }

    /// Returns the value, or `None` if `text` was altered, or sealed for another purpose or cluster.
    pub(crate) fn open<T: DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        let sealed = URL_SAFE_NO_PAD.decode(text).ok()?;
        serde_json::from_slice(&self.keys.open(purpose.as_bytes(), &sealed)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_value_decrypts_only_with_the_same_purpose_and_key() {
        let sealer = |seed: u8| ValueSealer::new(&[&[seed; 32]]).expect("key");
        let sealed = sealer(1).seal("login", &"secret").expect("sealed");
        assert_eq!(sealer(1).open("login", &sealed), Some("secret".to_owned()));
        assert_eq!(sealer(1).open::<String>("refresh", &sealed), None);
        assert_eq!(sealer(2).open::<String>("login", &sealed), None);
        let other_start = if sealed.starts_with('A') { "B" } else { "A" };
        let altered = format!("{other_start}{}", &sealed[1..]);
        assert_eq!(sealer(1).open::<String>("login", &altered), None);
    }
}
