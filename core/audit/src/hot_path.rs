//! Record encoding for the edge's hot path.
//!
//! Data that is constant for a session or a cached decision is encoded once. Writing an intent then
//! appends a header, two pre-encoded blobs and a few bytes to a reused buffer.

use std::sync::Arc;

use writ_model::{ApprovalId, Epoch, Timestamp};

use crate::chain::sha256;
use crate::codec::{CanonicalCodec, CanonicalReader, put_blob, put_varint};
use crate::detachable;
use crate::detachable::{DIGEST_BYTES, SALT_BYTES, Salt};
use crate::encoding::{CLEAR_TEXT_TAG, put_header, tag};
use crate::facts::EncodedInputs;
use crate::record::{
    ProtocolKind, RECORD_VERSION, SessionProfile, StatementEffect, StatementProfile, TextValue,
};

/// An encoded, length-prefixed [`SessionProfile`]. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedSession(Arc<[u8]>);

/// An encoded [`StatementProfile`], stored with the cached decision. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedStatement {
    /// The length-prefixed profile without the SQL and opaque details.
    stripped: Arc<[u8]>,
    /// The encoded SQL and opaque details.
    detachable: Arc<[u8]>,
    /// True if the SQL is redacted and all details are empty.
    is_fully_redacted: bool,
}

/// Encodes a value with a length prefix.
fn encode_length_prefixed(value: &impl CanonicalCodec) -> Arc<[u8]> {
    let mut inside = Vec::new();
    let mut out = Vec::new();
    value.put(&mut inside);
    put_blob(&inside, &mut out);
    out.into()
}

impl From<&SessionProfile> for EncodedSession {
    fn from(profile: &SessionProfile) -> Self {
        Self(encode_length_prefixed(profile))
    }
}

impl EncodedSession {
    /// Returns the length-prefixed profile.
    pub(crate) fn profile_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<&StatementProfile> for EncodedStatement {
    fn from(profile: &StatementProfile) -> Self {
        let mut bare = profile.clone();
        let mut quotes = Vec::new();
        let text = std::mem::replace(&mut bare.text, TextValue::Redacted);
        let details = bare.opaque.iter_mut().map(|part| std::mem::take(&mut part.detail));
        let details: Vec<String> = details.collect();
        text.put(&mut quotes);
        details.put(&mut quotes);
        let is_fully_redacted = text == TextValue::Redacted && details.iter().all(String::is_empty);
        Self {
            stripped: encode_length_prefixed(&bare),
            detachable: quotes.into(),
            is_fully_redacted,
        }
    }
}

impl EncodedStatement {
    /// Returns the same profile with different SQL, or `None` if this profile's SQL is not in
    /// plaintext. Does not decode the profile, because it runs for every new SQL string.
    #[must_use]
    pub fn with_text(&self, text: &str) -> Option<Self> {
        let mut reader = CanonicalReader::new(&self.detachable);
        if reader.read_byte("text value").ok()? != CLEAR_TEXT_TAG {
            return None;
        }
        let length = usize::try_from(reader.read_varint().ok()?).ok()?;
        reader.read_bytes(length, "text").ok()?;
        let details = reader.remaining_bytes();
        let mut quotes = Vec::with_capacity(text.len() + details.len() + 16);
        quotes.push(CLEAR_TEXT_TAG);
        put_blob(text.as_bytes(), &mut quotes);
        quotes.extend_from_slice(details);
        Some(Self {
            stripped: Arc::clone(&self.stripped),
            detachable: quotes.into(),
            is_fully_redacted: false,
        })
    }

    /// Returns the same profile with its SQL redacted.
    #[must_use]
    pub fn without_text(&self) -> Option<Self> {
        self.map_profile(|profile| profile.text = TextValue::Redacted)
    }

    /// Returns the profile as `change` leaves it.
    #[must_use]
    pub fn map_profile(&self, change: impl FnOnce(&mut StatementProfile)) -> Option<Self> {
        let mut profile = self.decode_profile()?;
        change(&mut profile);
        Some(Self::from(&profile))
    }

    /// Decodes the complete profile.
    #[must_use]
    pub fn decode_profile(&self) -> Option<StatementProfile> {
        let bare = CanonicalReader::new(&self.stripped).read_blob("statement").ok()?;
        let mut profile = StatementProfile::take(&mut CanonicalReader::new(bare)).ok()?;
        let mut quotes = CanonicalReader::new(&self.detachable);
        profile.text = TextValue::take(&mut quotes).ok()?;
        let details = Vec::<String>::take(&mut quotes).ok()?;
        profile.opaque.iter_mut().zip(details).for_each(|(part, detail)| part.detail = detail);
        Some(profile)
    }

    /// Returns true if the record keeps the SQL, or would keep it if it were not too large. SQL
    /// that the record omits must not be shown anywhere else.
    #[must_use]
    pub fn is_sql_recorded(&self) -> bool {
        matches!(
            TextValue::take(&mut CanonicalReader::new(&self.detachable)),
            Ok(TextValue::Clear(_) | TextValue::Digest { .. })
        )
    }

    /// Returns the SQL, or `None` if the record does not keep it in plaintext.
    #[must_use]
    pub fn plaintext_sql(&self) -> Option<&str> {
        let mut reader = CanonicalReader::new(&self.detachable);
        (reader.read_byte("text value").ok()? == CLEAR_TEXT_TAG)
            .then(|| reader.read_str("text").ok())?
    }

    /// Returns the size in bytes, for cache accounting.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.stripped.len() + self.detachable.len()
    }
}

/// The fields that every record starts with.
#[derive(Debug, Clone, Copy)]
pub struct RecordHeader<'a> {
    /// The source's name.
    pub source: &'a str,
    /// The record's sequence number at that source.
    pub seq: u64,
    /// The time at which the record is written.
    pub at: Timestamp,
}

/// The values of a Bind message, borrowed.
#[derive(Debug, Clone, Copy)]
pub enum BindValuesRef<'a> {
    /// No values.
    None,
    /// Plaintext values: the count, and each value as encoded by [`BindValueRef::encode`].
    Clear(u32, &'a [u8]),
    /// Only the number of values is kept.
    Redacted(u32),
    /// The encrypted values.
    Sealed(&'a [u8]),
}

/// One value of a Bind message, borrowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindValueRef<'a> {
    /// NULL.
    Null,
    /// A value in text format.
    Text(&'a str),
    /// A value in binary format, or a text value that is not valid UTF-8.
    Binary(&'a [u8]),
}

impl BindValueRef<'_> {
    /// Appends the value, encoded in the same way as a [`BindValue`](crate::record::BindValue).
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(1),
            Self::Text(text) => {
                out.push(2);
                put_blob(text.as_bytes(), out);
            }
            Self::Binary(bytes) => {
                out.push(3);
                put_blob(bytes, out);
            }
        }
    }
}

/// An intent, borrowed.
#[derive(Debug, Clone, Copy)]
pub struct IntentRef<'a> {
    /// The statement's id; must be a valid `StatementId`.
    pub statement: &'a str,
    /// The principal and client.
    pub session: &'a EncodedSession,
    /// The statement and its decision.
    pub profile: &'a EncodedStatement,
    /// The protocol message that carried the statement.
    pub protocol: ProtocolKind,
    /// The effect: forwarded to the database, or withheld.
    pub effect: StatementEffect,
    /// The decision, for metrics: `allow`, `mask`, `hold` or `deny`. The record takes it from
    /// `profile`.
    pub decision_label: &'static str,
    /// The decision's epoch, for traces. The record takes it from `profile`.
    pub epoch: Epoch,
    /// The SQL as the client sent it, used to find its trace context. The record takes the SQL from
    /// `profile`.
    pub text: &'a [u8],
    /// The approval that was requested or used.
    pub approval: Option<&'a ApprovalId>,
    /// The Bind message's values.
    pub binds: BindValuesRef<'a>,
    /// The decision's inputs. The facts that they refer to must be written first.
    pub inputs: Option<&'a EncodedInputs>,
}

/// An outcome, borrowed.
#[derive(Debug, Clone, Copy)]
pub struct OutcomeRef<'a> {
    /// The statement's id; must be a valid `StatementId`.
    pub statement: &'a str,
    /// The error's SQLSTATE, or `None` on success.
    pub sqlstate: Option<&'a str>,
    /// Rows sent to the client or affected.
    pub rows: u64,
    /// Bytes sent to the client for the statement.
    pub bytes_out: u64,
    /// From the decision to the last byte, in microseconds.
    pub duration_us: u64,
    /// True if the client cancelled the statement or disconnected.
    pub cancelled: bool,
    /// The server's command tag.
    pub command_tag: &'a str,
    /// See [`crate::record::Outcome::rows_changed`].
    pub rows_changed: &'a str,
}

/// The salted digest that binds an intent's detachable section to the rest of its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaltedDigest {
    /// The digest, which ends the hashed part, followed by the salt, which starts the detachable
    /// section.
    digest_and_salt: [u8; DIGEST_BYTES + SALT_BYTES],
}

impl SaltedDigest {
    /// Computes the digest for `intent`. Returns `None` if the intent has no SQL or values to
    /// detach.
    #[must_use]
    pub fn for_intent(intent: &IntentRef<'_>, salt: Salt) -> Option<Self> {
        let (head, values) = match intent.binds {
            BindValuesRef::None | BindValuesRef::Redacted(_)
                if intent.profile.is_fully_redacted =>
            {
                return None;
            }
            BindValuesRef::None => (BindValuesPrefix::new(1, None), &[][..]),
            BindValuesRef::Clear(count, values) => (BindValuesPrefix::new(2, Some(count)), values),
            BindValuesRef::Redacted(count) => (BindValuesPrefix::new(3, Some(count)), &[][..]),
            BindValuesRef::Sealed(bytes) => {
                (BindValuesPrefix::new(4, u32::try_from(bytes.len()).ok()), bytes)
            }
        };
        let digest = sha256(&[&salt, &intent.profile.detachable, head.bytes(), values]);
        let mut digest_and_salt = [0; DIGEST_BYTES + SALT_BYTES];
        let both = digest.iter().chain(&salt);
        digest_and_salt.iter_mut().zip(both).for_each(|(to, from)| *to = *from);
        Some(Self { digest_and_salt })
    }
}

/// The prefix of encoded bind values, as [`put_binds`] writes it: a tag and an optional varint.
struct BindValuesPrefix {
    bytes: [u8; 6],
    length: usize,
}

impl BindValuesPrefix {
    fn new(form: u8, number: Option<u32>) -> Self {
        let mut bytes = [form, 0, 0, 0, 0, 0];
        let mut length = 1;
        let mut rest = number;
        while let Some(number) = rest {
            rest = (number >= 0x80).then_some(number >> 7);
            let more = if rest.is_some() { 0x80 } else { 0 };
            if let Some(byte) = bytes.get_mut(length) {
                *byte = (number & 0x7f) as u8 | more;
            }
            length += 1;
        }
        Self { bytes, length }
    }

    fn bytes(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }
}

/// Appends to `out` the audit record that announces a statement before it runs (its "intent"), with
/// the same bytes as [`crate::Record::encode`].
///
/// The SQL and the bind values go into a detachable section after the hashed fields, so that they
/// can be erased later. `seal` is that section's digest and salt, and must come from
/// [`SaltedDigest::for_intent`].
pub fn encode_intent(
    header: RecordHeader<'_>,
    intent: &IntentRef<'_>,
    seal: Option<&SaltedDigest>,
    out: &mut Vec<u8>,
) {
    // An intent without SQL or values has no seal, and needs no detachable section.
    let Some(SaltedDigest { digest_and_salt }) = seal else {
        out.push(RECORD_VERSION);
        put_intent_fields(header, intent, intent.binds, out);
        return;
    };

    // The hashed part has only a placeholder for the bind values: their number if they are in the
    // clear, and 0 if they are encrypted (`Sealed`).
    let redacted_binds = match intent.binds {
        BindValuesRef::Clear(count, _) => BindValuesRef::Redacted(count),
        BindValuesRef::Sealed(_) => BindValuesRef::Redacted(0),
        BindValuesRef::None | BindValuesRef::Redacted(_) => intent.binds,
    };
    let record_start = detachable::begin_detachable_record(out);
    put_intent_fields(header, intent, redacted_binds, out);
    detachable::patch_hashed_length(record_start, out);

    // The SQL and the values follow in a section that can be erased without changing any hash.
    out.extend_from_slice(digest_and_salt);
    out.extend_from_slice(&intent.profile.detachable);
    put_binds(intent.binds, out);
}

/// Appends the header and the hashed fields of an intent, with `binds` in place of its own values.
fn put_intent_fields(
    header: RecordHeader<'_>,
    intent: &IntentRef<'_>,
    binds: BindValuesRef<'_>,
    out: &mut Vec<u8>,
) {
    put_header(tag::INTENT, header.source, header.seq, header.at, out);

    // The profiles of the session and of the statement are already encoded.
    put_blob(intent.statement.as_bytes(), out);
    out.extend_from_slice(intent.session.profile_bytes());
    out.extend_from_slice(&intent.profile.stripped);
    intent.protocol.put(out);
    intent.effect.put(out);

    // An optional field is encoded as a presence flag, followed by its value if there is one.
    intent.approval.is_some().put(out);
    if let Some(approval) = intent.approval {
        put_blob(approval.as_str().as_bytes(), out);
    }

    put_binds(binds, out);

    intent.inputs.is_some().put(out);
    if let Some(encoded) = intent.inputs {
        out.extend_from_slice(&encoded.inputs);
    }
}

/// Appends the record that contains the facts that `inputs` refers to.
pub fn encode_facts(header: RecordHeader<'_>, inputs: &EncodedInputs, out: &mut Vec<u8>) {
    out.push(RECORD_VERSION);
    put_header(tag::FACTS, header.source, header.seq, header.at, out);
    out.extend_from_slice(&inputs.facts);
}

fn put_binds(binds: BindValuesRef<'_>, out: &mut Vec<u8>) {
    match binds {
        BindValuesRef::None => out.push(1),
        BindValuesRef::Clear(count, encoded) => {
            out.push(2);
            put_varint(u64::from(count), out);
            out.extend_from_slice(encoded);
        }
        BindValuesRef::Redacted(count) => {
            out.push(3);
            count.put(out);
        }
        BindValuesRef::Sealed(bytes) => {
            out.push(4);
            put_blob(bytes, out);
        }
    }
}

/// Appends an outcome record, with the same bytes as [`crate::Record::encode`].
pub fn encode_outcome(header: RecordHeader<'_>, outcome: &OutcomeRef<'_>, out: &mut Vec<u8>) {
    out.push(RECORD_VERSION);
    put_header(tag::OUTCOME, header.source, header.seq, header.at, out);
    put_blob(outcome.statement.as_bytes(), out);
    outcome.sqlstate.is_some().put(out);
    if let Some(sqlstate) = outcome.sqlstate {
        put_blob(sqlstate.as_bytes(), out);
    }
    put_varint(outcome.rows, out);
    put_varint(outcome.bytes_out, out);
    put_varint(outcome.duration_us, out);
    outcome.cancelled.put(out);
    put_blob(outcome.command_tag.as_bytes(), out);
    put_blob(outcome.rows_changed.as_bytes(), out);
}
