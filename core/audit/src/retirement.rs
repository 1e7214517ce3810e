//! Signed proof that records were removed by a retention rule, so that the remaining records can
//! still be verified as complete.

use writ_model::Timestamp;

use crate::checkpoint::SourceHead;
use crate::codec::{CanonicalCodec, CanonicalReader, DecodeError, put_list, take_list};
use crate::keys::SigningKey;
use crate::signed::{SignableContent, Signed};

/// The domain separation prefix, which prevents the signature from being valid for anything else.
const SIGNATURE_DOMAIN: &[u8] = b"writ retirement v1\n";

/// A prefix of the lake's records that its retention rule removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retirement {
    /// The lake's name.
    pub lake: String,
    /// The Merkle frontier over the removed records, as written by
    /// [`Frontier::to_bytes`](crate::MerkleFrontier::to_bytes). Later roots are computed from it.
    pub frontier: Vec<u8>,
    /// The head of every source at the end of the removed prefix, sorted by source name.
    pub heads: Vec<SourceHead>,
    /// The time of removal.
    pub at: Timestamp,
    /// The retention rule that applied.
    pub rule: String,
}

impl SignableContent for Retirement {
    fn to_bytes(&self) -> Vec<u8> {
        let Self { lake, frontier, heads, at, rule } = self;
        let mut out = SIGNATURE_DOMAIN.to_vec();
        lake.put(&mut out);
        frontier.put(&mut out);
        put_list(heads, &mut out);
        at.put(&mut out);
        rule.put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        if reader.read_bytes(SIGNATURE_DOMAIN.len(), "retirement")? != SIGNATURE_DOMAIN {
            return Err(DecodeError::Tag { item: "retirement", tag: 0 });
        }
        let retirement = Self {
            lake: CanonicalCodec::take(&mut reader)?,
            frontier: CanonicalCodec::take(&mut reader)?,
            heads: take_list(&mut reader)?,
            at: CanonicalCodec::take(&mut reader)?,
            rule: CanonicalCodec::take(&mut reader)?,
        };
        reader.expect_end_of_input()?;
        Ok(retirement)
    }

    fn covered_records(&self) -> u64 {
        crate::MerkleFrontier::from_bytes(&self.frontier).map_or(u64::MAX, |removed| removed.size())
    }
}

impl Retirement {
    /// Signs the retirement.
    #[must_use]
    pub fn sign(self, key: &SigningKey) -> SignedRetirement {
        Signed::new(self, key)
    }
}

/// A retirement with its signature.
pub type SignedRetirement = Signed<Retirement>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::ChainHash;
    use crate::signed::SignatureError;

    #[test]
    fn signed_retirement_verifies_only_unaltered_and_with_the_signers_key() {
        let retirement = Retirement {
            lake: "lake-1".into(),
            frontier: vec![1, 2, 3],
            heads: vec![SourceHead { source: "edge-1".into(), seq: 3, chain: ChainHash([9; 32]) }],
            at: Timestamp(7),
            rule: "400 days".into(),
        };
        let key = |seed| SigningKey::from_seed(&[seed; 32]).expect("a seed");
        let signed = retirement.clone().sign(&key(1));
        let keys = key(1).public_keys().clone();
        assert_eq!(signed.verify(&keys), Ok(&retirement));
        assert_eq!(SignedRetirement::decode(&signed.to_bytes()), Ok(signed.clone()));
        let other = SignatureError::UnknownKey(key(1).public_key().id());
        assert_eq!(signed.verify(key(2).public_keys()), Err(other));
        let mut altered = signed;
        altered.content.rule = "1 day".into();
        altered.verify(&keys).expect_err("altered");
    }
}
