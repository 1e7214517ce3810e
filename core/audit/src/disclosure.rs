//! The record of the sensitive values that a client received, as keyed digests.
//!
//! A digest is the first 8 bytes of the HMAC-SHA-256 of a normalized value. Identifiers such as national IDs can be
//! enumerated, so the lake never has the key.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::hmac;
use writ_model::{ColumnRef, StatementId, Tag};

use crate::chain::sha256;
use crate::codec::{
    CanonicalCodec, CanonicalReader, DecodeError, put_blob, put_list, put_varint, wire_enum,
    wire_lists, wire_struct,
};
use crate::detachable::{self, DIGEST_BYTES, Salt};
use crate::encoding::{put_header, tag};
use crate::hot_path::{EncodedSession, RecordHeader};
use crate::record::SessionProfile;

/// The keyed digest of one value. Its text form has 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueDigest(pub u64);

impl fmt::Display for ValueDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The key of one environment's digests.
pub struct DigestKey(hmac::Key);

impl fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DigestKey(…)")
    }
}

impl DigestKey {
    /// Creates the key from its secret.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns the digest of a value, or `None` if nothing is left of it after normalization. `buffer` is scratch space.
    ///
    /// Case and white space are ignored. Unless the value is an e-mail address, so are punctuation and leading zeros, which
    /// a numeric column loses. Stored digests depend on these rules, so they must not change.
    #[must_use]
    pub fn digest(&self, value: &str, buffer: &mut String) -> Option<ValueDigest> {
        let is_address = value.contains('@');
        let is_kept = |c: &char| if is_address { !c.is_whitespace() } else { c.is_alphanumeric() };
        buffer.clear();
        for c in value.chars().filter(is_kept) {
            match c.is_ascii() {
                true => buffer.push(c.to_ascii_lowercase()),
                false => buffer.extend(c.to_lowercase()),
            }
        }
        let normalized = if is_address { buffer } else { buffer.trim_start_matches('0') };
        let mac = (!normalized.is_empty()).then(|| hmac::sign(&self.0, normalized.as_bytes()))?;
        mac.as_ref().first_chunk().map(|bytes| ValueDigest(u64::from_be_bytes(*bytes)))
    }
}

/// The reason why a client may have received values that have no digest: possibly those of all rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PossibleDisclosure {
    /// The result has a column that may be computed from the values, or that comes from a view or a set operation.
    Expression,
    /// The result is in the format of `COPY`.
    Copy,
    /// The result has more values than the edge indexes, or a row that is too large.
    Limit,
    /// The statement may have stored the values, in a table or a variable.
    Stored,
    /// The server sent an error, a warning or a notice, which can quote a value.
    Message,
    /// A value is a document or a list, or has a type or an encoding that the edge does not read.
    Format,
    /// The edge could not analyze the statement.
    Opaque,
    /// The statement read the planner's samples of the data, or the SQL of other sessions.
    Statistics,
}

impl PossibleDisclosure {
    /// Returns the name used in the lake.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Expression => "expression",
            Self::Copy => "copy",
            Self::Limit => "limit",
            Self::Stored => "stored",
            Self::Message => "message",
            Self::Format => "format",
            Self::Opaque => "opaque",
            Self::Statistics => "statistics",
        }
    }
}

/// The column that values came from, and the access under which they were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisclosureSource {
    /// The column. All its names are empty if it is not known.
    pub column: ColumnRef,
    /// The column's indexed tag.
    pub tag: Tag,
    /// The groups of the principal and of those that it acts for, including temporary ones.
    pub groups: Vec<String>,
}

/// The erasable part of a [`Disclosure`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DisclosedValues {
    /// The digests of the values that the client received.
    pub digests: Vec<ValueDigest>,
    /// Set if the client may have received other values too.
    pub possible: Option<PossibleDisclosure>,
}

/// The record of values from one column that a statement returned unmasked. It is written before the client receives them, so
/// a long result has several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disclosure {
    /// The statement.
    pub statement: StatementId,
    /// The principal and client.
    pub session: SessionProfile,
    /// The column.
    pub source: DisclosureSource,
    /// The number of digests. An erasure keeps it.
    pub value_count: u64,
    /// The values. Empty after an erasure.
    pub values: DisclosedValues,
}

wire_enum!(PossibleDisclosure "possible disclosure" {
    Expression = 1, Copy = 2, Limit = 3, Stored = 4, Message = 5, Format = 6, Opaque = 7, Statistics = 8,
});
wire_struct!(ColumnRef { schema, relation, column });
wire_struct!(DisclosureSource { column, tag, groups });
wire_struct!(DisclosedValues { digests, possible });
wire_lists!(ValueDigest);

impl CanonicalCodec for ValueDigest {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_array("digest").map(|bytes| Self(u64::from_be_bytes(bytes)))
    }
}

impl CanonicalCodec for Disclosure {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { statement, session, source, value_count, values } = self;
        statement.put(out);
        out.extend_from_slice(EncodedSession::from(session).profile_bytes());
        source.put(out);
        value_count.put(out);
        values.put(out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            statement: CanonicalCodec::take(reader)?,
            session: crate::encoding::decode_length_prefixed(reader, "session")?,
            source: CanonicalCodec::take(reader)?,
            value_count: CanonicalCodec::take(reader)?,
            values: CanonicalCodec::take(reader)?,
        })
    }
}

/// An encoded [`DisclosureSource`], stored with the cached decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedSource(Arc<[u8]>);

impl From<&DisclosureSource> for EncodedSource {
    fn from(source: &DisclosureSource) -> Self {
        let mut out = Vec::new();
        source.put(&mut out);
        Self(out.into())
    }
}

/// A disclosure, borrowed. It has digests, or the reason for a possible disclosure, or both.
#[derive(Debug, Clone, Copy)]
pub struct DisclosureRef<'a> {
    /// The statement's id; must be a valid `StatementId`.
    pub statement: &'a str,
    /// The principal and client.
    pub session: &'a EncodedSession,
    /// The column.
    pub source: &'a EncodedSource,
    /// See [`DisclosedValues::digests`].
    pub digests: &'a [ValueDigest],
    /// See [`DisclosedValues::possible`].
    pub possible: Option<PossibleDisclosure>,
}

/// Appends to `out` the audit record that tells which sensitive values a statement returned, with
/// the same bytes as [`crate::Record::encode`].
///
/// The layout is: hashed fields, digest of the detachable section, detachable section. That section
/// holds `salt` and the values' digests, and can be erased without changing any hash.
pub fn encode_disclosure(
    header: RecordHeader<'_>,
    disclosure: &DisclosureRef<'_>,
    salt: Salt,
    out: &mut Vec<u8>,
) {
    let DisclosureRef { statement, session, source, digests, possible } = *disclosure;

    // The hashed part has the number of disclosed values, and only a placeholder for the values.
    let record_start = detachable::begin_detachable_record(out);
    put_header(tag::DISCLOSURE, header.source, header.seq, header.at, out);
    put_blob(statement.as_bytes(), out);
    out.extend_from_slice(session.profile_bytes());
    out.extend_from_slice(&source.0);
    put_varint(digests.len() as u64, out);
    DisclosedValues::default().put(out);
    detachable::patch_hashed_length(record_start, out);

    // The digest of the detachable section precedes that section, so reserve its space.
    let digest_start = out.len();
    out.extend_from_slice(&[0; DIGEST_BYTES]);

    // Write the detachable section.
    out.extend_from_slice(&salt);
    put_list(digests, out);
    possible.put(out);

    // Fill in the reserved digest.
    if let Some(tail) = out.get_mut(digest_start..)
        && let Some((digest, section)) = tail.split_first_chunk_mut::<DIGEST_BYTES>()
    {
        *digest = sha256(&[section]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use writ_model::Timestamp;

    use super::*;
    use crate::fixtures::arb_disclosure;
    use crate::{Record, RecordBody};

    fn digest(secret: u8, value: &str) -> Option<ValueDigest> {
        DigestKey::new(&[secret; 32]).digest(value, &mut String::new())
    }

    #[test]
    fn formatting_does_not_change_a_digest() {
        for (one, other) in [
            ("012-34-5678", "12345678"),
            ("4111 1111 1111 1111", "4111111111111111"),
            (" JosÉ@Example.com ", "josé@example.com"),
        ] {
            assert_eq!(digest(1, one), digest(1, other), "{one}");
            assert_ne!(digest(1, one), digest(2, one), "the key matters");
        }
        assert_ne!(digest(1, "a.b@example.com"), digest(1, "ab@example.com"));
        assert_eq!(digest(1, " - "), None);
    }

    /// The expected value is from Python's `hmac` module.
    #[test]
    fn a_digest_is_the_start_of_the_hmac() {
        assert_eq!(
            digest(1, "123-45-6789").map(|it| it.to_string()).as_deref(),
            Some("2e62fade5782f7df")
        );
    }

    proptest! {
        #[test]
        fn the_hot_path_writes_the_canonical_bytes(disclosure in arb_disclosure(), salt in any::<Salt>()) {
            let header = RecordHeader { source: "edge-1", seq: 7, at: Timestamp(9) };
            let borrowed = DisclosureRef {
                statement: disclosure.statement.as_str(),
                session: &EncodedSession::from(&disclosure.session),
                source: &EncodedSource::from(&disclosure.source),
                digests: &disclosure.values.digests,
                possible: disclosure.values.possible,
            };
            let mut bytes = vec![0xff];
            encode_disclosure(header, &borrowed, salt, &mut bytes);
            let body = RecordBody::Disclosure(disclosure.clone());
            let record = Record { source: "edge-1".to_owned(), seq: 7, at: Timestamp(9), body };
            prop_assert_eq!(&bytes[1..], record.to_bytes(salt));
        }
    }
}
