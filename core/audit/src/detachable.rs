//! The detachable section, in which a record stores SQL, bind values and the digests of disclosed values.
//!
//! Hashes cover a salted digest of that section instead of its content. The section can therefore
//! be omitted from an export, or erased, and every proof still holds for the rest of the record.
//! Without the salt, the digest reveals nothing about the content.
//!
//! ```text
//! version | 0 | length | record without SQL and values | digest || salt | SQL, values
//!                      |<--------------- length -------------->||
//!   the hashed part ends here ---------------------------------'
//! ```

use crate::chain::sha256;
use crate::codec::{CanonicalCodec, CanonicalReader, DecodeError};
use crate::disclosure::DisclosedValues;
use crate::encoding::tag;
use crate::record::{BindValues, RECORD_VERSION, Record, RecordBody, TextValue};

/// The length of a salt, in bytes.
pub const SALT_BYTES: usize = 16;

/// The length of the header: the version, the tag, and four bytes for the length.
const DETACHABLE_HEADER_BYTES: usize = 6;
pub(crate) const DIGEST_BYTES: usize = 32;

/// A salt that prevents guessing the detachable section from its digest. Each record needs a new
/// one from a secure random source.
pub type Salt = [u8; SALT_BYTES];

/// The salt for a record that has no SQL or values, and so no detachable section.
pub const NO_SALT: Salt = [0; SALT_BYTES];

/// Returns the offset at which the hashed part ends, or `None` if the record was written without a
/// detachable section or is malformed.
fn hashed_part_end(bytes: &[u8]) -> Option<usize> {
    let [RECORD_VERSION, tag::DETACHABLE, rest @ ..] = bytes else { return None };
    let length = usize::try_from(u32::from_be_bytes(*rest.first_chunk()?)).ok()?;
    let end = length.checked_add(DETACHABLE_HEADER_BYTES)?;
    (length > DIGEST_BYTES && end <= bytes.len()).then_some(end)
}

/// Returns the part of a record that the hash chain and the Merkle tree cover: everything except
/// the detachable section.
#[must_use]
pub fn hashed_part(bytes: &[u8]) -> &[u8] {
    hashed_part_end(bytes).and_then(|end| bytes.get(..end)).unwrap_or(bytes)
}

/// Returns the record without its detachable section, or `None` if it has none. The result has the
/// same chain hash and Merkle leaf.
#[must_use]
pub fn strip_detachable_section(bytes: &[u8]) -> Option<&[u8]> {
    let hashed = hashed_part(bytes);
    (hashed.len() < bytes.len()).then_some(hashed)
}

/// Returns true if the record's detachable section was removed.
#[must_use]
pub fn is_detachable_stripped(bytes: &[u8]) -> bool {
    hashed_part_end(bytes) == Some(bytes.len())
}

/// Returns true if the detachable section is absent or matches the digest in the record.
pub(crate) fn is_detachable_digest_valid(bytes: &[u8]) -> bool {
    let Some(beside) = hashed_part_end(bytes).and_then(|end| bytes.get(end..)) else { return true };
    beside.is_empty() || hashed_part(bytes).last_chunk() == Some(&sha256(&[beside]))
}

/// Appends `record`, with its `content` in the detachable section.
pub(crate) fn encode(record: &Record, content: &DetachableContent, salt: Salt, out: &mut Vec<u8>) {
    let mut section = salt.to_vec();
    content.encode_content(&mut section);

    let start = begin_detachable_record(out);
    record.without_detachable().put_fields(out);
    patch_hashed_length(start, out);

    out.extend_from_slice(&sha256(&[&section]));
    out.extend_from_slice(&section);
}

/// Decodes an audit record that has a detachable section.
///
/// The record's SQL and values are kept in that section, so that they can be erased without
/// changing the record's hash. The hashed fields hold only placeholders for them, and a digest of
/// the section. If the section is present, its content replaces the placeholders.
pub(crate) fn decode(bytes: &[u8]) -> Result<Record, DecodeError> {
    // The layout is: header, fields, digest of the section, section.
    let section_start = hashed_part_end(bytes).ok_or(DecodeError::Truncated("record"))?;
    let digest_start = section_start - DIGEST_BYTES;
    let fields = bytes.get(DETACHABLE_HEADER_BYTES..digest_start).unwrap_or_default();
    let section = bytes.get(section_start..).unwrap_or_default();

    let mut record = Record::from_hashed_fields(fields)?;
    let placeholders = DetachableContent::from_record(&record)
        .ok_or(DecodeError::Detachable("is of a kind that cannot have a detachable section"))?;

    // If the section was erased or left out of an export, the record keeps its placeholders.
    if section.is_empty() {
        return Ok(record);
    }
    if !is_detachable_digest_valid(bytes) {
        return Err(DecodeError::Detachable("does not match the digest of its SQL and values"));
    }

    // The salt only keeps the digest from revealing erased content, so it is skipped.
    let mut reader = CanonicalReader::new(section);
    reader.read_array::<SALT_BYTES>("salt")?;
    let content = placeholders.decode_same_kind(&mut reader)?;
    reader.expect_end_of_input()?;

    // Each record has exactly one encoding. The section must therefore have content, and that
    // content must match the record's placeholders.
    let mismatch = DecodeError::Detachable("has the SQL and values of another record");
    if content.is_empty() {
        return Err(mismatch);
    }
    let is_restored = content.restore_into(&mut record);
    if is_restored { Ok(record) } else { Err(mismatch) }
}

/// The content of the detachable section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DetachableContent {
    /// The SQL and values that a client sent.
    Statement {
        text: TextValue,
        /// The details of the statement's opaque parts, which may quote the SQL.
        details: Vec<String>,
        binds: BindValues,
    },
    Disclosure(DisclosedValues),
}

impl DetachableContent {
    /// Returns the content of `record`, or `None` if it has nothing to detach.
    pub(crate) fn present_in(record: &Record) -> Option<Self> {
        Self::from_record(record).filter(|content| !content.is_empty())
    }

    /// Copies the detachable content from `record`. Returns `None` for record kinds that have none.
    fn from_record(record: &Record) -> Option<Self> {
        match &record.body {
            RecordBody::Intent(intent) => Some(Self::Statement {
                text: intent.profile.text.clone(),
                details: intent.profile.opaque.iter().map(|part| part.detail.clone()).collect(),
                binds: intent.binds.clone(),
            }),
            RecordBody::Question(question) => Some(Self::Statement {
                text: question.text.clone(),
                details: vec![],
                binds: question.binds.clone(),
            }),
            RecordBody::Disclosure(disclosure) => Some(Self::Disclosure(disclosure.values.clone())),
            _ => None,
        }
    }

    fn is_empty(&self) -> bool {
        *self == self.to_redacted_placeholders()
    }

    /// Returns the placeholders that replace this content in the hashed part.
    fn to_redacted_placeholders(&self) -> Self {
        match self {
            Self::Statement { text: _, details, binds } => Self::Statement {
                text: TextValue::Redacted,
                details: vec![String::new(); details.len()],
                binds: redact_binds(binds),
            },
            Self::Disclosure(_) => Self::Disclosure(DisclosedValues::default()),
        }
    }

    /// Restores this content into a record that has only placeholders. Returns false if it does not
    /// belong to that record.
    fn restore_into(self, record: &mut Record) -> bool {
        if Self::from_record(record) != Some(self.to_redacted_placeholders()) {
            return false;
        }
        self.overwrite_record_fields(record);
        true
    }

    fn overwrite_record_fields(self, record: &mut Record) {
        match (self, &mut record.body) {
            (Self::Statement { text, details, binds }, RecordBody::Intent(intent)) => {
                intent.profile.text = text;
                intent.binds = binds;
                let parts = intent.profile.opaque.iter_mut();
                parts.zip(details).for_each(|(part, detail)| part.detail = detail);
            }
            (Self::Statement { text, binds, .. }, RecordBody::Question(question)) => {
                question.text = text;
                question.binds = binds;
            }
            (Self::Disclosure(values), RecordBody::Disclosure(it)) => it.values = values,
            _ => {}
        }
    }

    fn encode_content(&self, out: &mut Vec<u8>) {
        match self {
            Self::Statement { text, details, binds } => {
                text.put(out);
                details.put(out);
                binds.put(out);
            }
            Self::Disclosure(values) => values.put(out),
        }
    }

    fn decode_same_kind(&self, reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        Ok(match self {
            Self::Statement { .. } => Self::Statement {
                text: CanonicalCodec::take(reader)?,
                details: CanonicalCodec::take(reader)?,
                binds: CanonicalCodec::take(reader)?,
            },
            Self::Disclosure(_) => Self::Disclosure(CanonicalCodec::take(reader)?),
        })
    }
}

fn redact_binds(binds: &BindValues) -> BindValues {
    match binds {
        BindValues::None => BindValues::None,
        BindValues::Clear(values) => {
            BindValues::Redacted(u32::try_from(values.len()).unwrap_or(u32::MAX))
        }
        BindValues::Redacted(count) => BindValues::Redacted(*count),
        BindValues::Sealed(_) => BindValues::Redacted(0),
    }
}

impl Record {
    /// Returns a copy of the record without its SQL, bind values, opaque details and digests.
    #[must_use]
    pub fn without_detachable(&self) -> Self {
        let mut record = self.clone();
        let left =
            DetachableContent::from_record(self).map(|quotes| quotes.to_redacted_placeholders());
        left.into_iter().for_each(|left| left.overwrite_record_fields(&mut record));
        record
    }
}

/// Starts a record with a detachable section in `out`, and returns its offset. Call
/// [`patch_hashed_length`] just before appending the digest.
pub(crate) fn begin_detachable_record(out: &mut Vec<u8>) -> usize {
    let at = out.len();
    out.extend_from_slice(&[RECORD_VERSION, tag::DETACHABLE, 0, 0, 0, 0]);
    at
}

pub(crate) fn patch_hashed_length(begun: usize, out: &mut [u8]) {
    let length = u32::try_from(out.len() - begun - DETACHABLE_HEADER_BYTES + DIGEST_BYTES)
        .unwrap_or(u32::MAX);
    if let Some(place) = out.get_mut(begun + 2..begun + DETACHABLE_HEADER_BYTES) {
        place.copy_from_slice(&length.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use writ_model::Timestamp;

    use super::*;
    use crate::chain::{ChainState, ChainedRecordRef};
    use crate::fixtures::{arb_record, intent};
    use crate::merkle;

    proptest! {
        #[test]
        fn stripping_the_detachable_section_keeps_chain_hash_and_merkle_leaf(record in arb_record(), salt in any::<Salt>()) {
            let bytes = record.to_bytes(salt);
            prop_assert_eq!(Record::decode(&bytes), Ok(record.clone()));
            let left = record.without_detachable();
            let Some(bare) = strip_detachable_section(&bytes) else {
                prop_assert_eq!(left, record, "only a record with nothing to erase has no section");
                return Ok(());
            };
            prop_assert!(is_detachable_stripped(bare) && !is_detachable_stripped(&bytes));
            prop_assert_eq!(Record::decode(bare), Ok(left));
            prop_assert_eq!(merkle::leaf_hash(bare), merkle::leaf_hash(&bytes));
            let (seq, chain) = ChainState::default().append(&bytes);
            for bytes in [bare, &bytes] {
                let framed = ChainedRecordRef { seq, bytes, chain };
                prop_assert!(ChainState::default().verify_and_advance(framed).is_ok());
            }
            let again = record.to_bytes(salt.map(|byte| byte ^ 1));
            prop_assert_ne!(merkle::leaf_hash(&again), merkle::leaf_hash(&bytes), "the digest has the salt in it");
        }

        #[test]
        fn a_flipped_bit_or_trailing_byte_in_a_detachable_record_is_rejected(
            record in arb_record(), salt in any::<Salt>(), place in any::<prop::sample::Index>(), bit in 0_u32..8,
        ) {
            let bytes = record.to_bytes(salt);
            let (seq, chain) = ChainState::default().append(&bytes);
            let mut flipped = bytes.clone();
            let at = place.index(bytes.len());
            flipped[at] ^= 1 << bit;
            let altered = ChainedRecordRef { seq, bytes: &flipped, chain };
            prop_assert!(ChainState::default().verify_and_advance(altered).is_err(), "byte {}", at);
            if hashed_part_end(&bytes).is_some() && hashed_part_end(&flipped).is_some() {
                prop_assert!(Record::decode(&flipped).is_err() || at < hashed_part(&bytes).len());
            }
            let mut longer = bytes.clone();
            longer.push(0);
            prop_assert!(Record::decode(&longer).is_err());
        }
    }

    #[test]
    fn sql_outside_the_detachable_section_is_rejected() {
        let body =
            RecordBody::Intent(intent(TextValue::Clear("SELECT 1".into()), BindValues::None));
        let record = Record { source: "edge-1".into(), seq: 1, at: Timestamp(2), body };

        let mut bytes = vec![RECORD_VERSION];
        record.put_fields(&mut bytes);

        assert!(matches!(Record::decode(&bytes), Err(DecodeError::Detachable(_))));
    }
}
