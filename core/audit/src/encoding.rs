//! The canonical encoding of each record kind, field by field.
//!
//! A record is `version | kind | source | seq | time | body`. A record that has SQL or values also
//! has a [detachable section](crate::detachable).

use writ_model::Timestamp;

use crate::bypass_detection::{LoginRole, ServerDatabase, ServerRoles, ServerSessions};
use crate::codec::{
    CanonicalCodec, CanonicalReader, DecodeError, RECORD_BYTES_MAX, put_blob, put_list, put_varint,
    take_list, wire_enum, wire_lists, wire_struct,
};
use crate::detachable::{self, DetachableContent, Salt};
use crate::record::*;

wire_enum!(DecisionKind "decision" { Allow = 1, Mask = 2, Hold = 3, Deny = 4 });
wire_enum!(StatementEffect "effect" { Forwarded = 1, Withheld = 2, DryRun = 3 });
wire_enum!(ProtocolKind "protocol" { Simple = 1, Parse = 2, Execute = 3, FunctionCall = 4 });
wire_struct!(ColumnUse { name, tag, masked });
wire_struct!(RelationUse { schema, relation, columns });
wire_struct!(OpaquePart { reason, detail });
wire_lists!(ColumnUse, RelationUse, OpaquePart, BindValue, LoginRole);
wire_struct!(RecordedDelegation { id, purpose, channel });
wire_struct!(StatementProfile {
    text,
    kinds,
    reads,
    writes,
    functions,
    opaque,
    decision,
    rules,
    reason,
    epoch,
    masked_columns,
    rewritten,
});
wire_struct!(Outcome {
    statement,
    sqlstate,
    rows,
    bytes_out,
    duration_us,
    cancelled,
    command_tag,
    rows_changed,
});
wire_struct!(SessionClosed { session, reason, statements, duration_us });
wire_struct!(ConnectionRefused { client_address, user, database, sqlstate, reason });
wire_struct!(SourceStarted { version, environment, was_clean_shutdown });
wire_struct!(RecordGap { first, last, reason });
wire_struct!(ControlEvent { event_seq, kind, actor, payload, hash });
wire_struct!(RetentionRule { days, legal_hold });
wire_struct!(LakeQuery { principal, on_behalf_of, client_address, application_name, text, binds });
wire_struct!(ServerDatabase { database, environment, server });
wire_struct!(ServerSessions {
    database,
    server_count,
    counted_since,
    process_since,
    opened_count,
    opened_max,
    is_last,
});
wire_struct!(SessionControls {
    idle_timeout_seconds,
    max_session_seconds,
    notice_sent,
    login_methods
});
wire_struct!(LoginRole { name, superuser, valid_until });
wire_struct!(ServerRoles { target, main_login, limited_roles, roles, omitted_count });
wire_struct!(SessionProfile {
    session,
    principal,
    on_behalf_of,
    client_address,
    application_name,
    database,
    environment,
    database_role,
    delegation,
});
wire_struct!(SessionOpened { session, authentication, tls, epoch, controls });

/// The tag of [`TextValue::Clear`].
pub(crate) const CLEAR_TEXT_TAG: u8 = 1;

impl CanonicalCodec for TextValue {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Clear(text) => {
                out.push(CLEAR_TEXT_TAG);
                text.put(out);
            }
            Self::Redacted => out.push(2),
            Self::Sealed(bytes) => {
                out.push(3);
                bytes.put(out);
            }
            Self::Digest { sha256, length } => {
                out.push(4);
                sha256.put(out);
                length.put(out);
            }
        }
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        match reader.read_byte("text value")? {
            CLEAR_TEXT_TAG => CanonicalCodec::take(reader).map(Self::Clear),
            2 => Ok(Self::Redacted),
            3 => CanonicalCodec::take(reader).map(Self::Sealed),
            4 => Ok(Self::Digest {
                sha256: CanonicalCodec::take(reader)?,
                length: CanonicalCodec::take(reader)?,
            }),
            tag => Err(DecodeError::Tag { item: "text value", tag: u64::from(tag) }),
        }
    }
}

impl CanonicalCodec for BindValue {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(1),
            Self::Text(text) => {
                out.push(2);
                text.put(out);
            }
            Self::Binary(bytes) => {
                out.push(3);
                bytes.put(out);
            }
        }
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        match reader.read_byte("bind value")? {
            1 => Ok(Self::Null),
            2 => CanonicalCodec::take(reader).map(Self::Text),
            3 => CanonicalCodec::take(reader).map(Self::Binary),
            tag => Err(DecodeError::Tag { item: "bind value", tag: u64::from(tag) }),
        }
    }
}

impl CanonicalCodec for BindValues {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::None => out.push(1),
            Self::Clear(values) => {
                out.push(2);
                put_list(values, out);
            }
            Self::Redacted(count) => {
                out.push(3);
                count.put(out);
            }
            Self::Sealed(bytes) => {
                out.push(4);
                bytes.put(out);
            }
        }
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        match reader.read_byte("bind values")? {
            1 => Ok(Self::None),
            2 => take_list(reader).map(Self::Clear),
            3 => CanonicalCodec::take(reader).map(Self::Redacted),
            4 => CanonicalCodec::take(reader).map(Self::Sealed),
            tag => Err(DecodeError::Tag { item: "bind values", tag: u64::from(tag) }),
        }
    }
}

/// Decodes a length-prefixed value, which must use all of its bytes.
pub(crate) fn decode_length_prefixed<T: CanonicalCodec>(
    reader: &mut CanonicalReader<'_>,
    what: &'static str,
) -> Result<T, DecodeError> {
    let mut inner = CanonicalReader::new(reader.read_blob(what)?);
    let value = T::take(&mut inner)?;
    inner.expect_end_of_input()?;
    Ok(value)
}

impl CanonicalCodec for Intent {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { statement, session, profile, protocol, effect, approval, binds, inputs } = self;
        // The two profiles are length-prefixed so that an edge can splice in bytes that it encoded
        // once (`hot_path::encode_intent`).
        statement.put(out);
        let mut blob = Vec::new();
        session.put(&mut blob);
        put_blob(&blob, out);
        blob.clear();
        profile.put(&mut blob);
        put_blob(&blob, out);
        protocol.put(out);
        effect.put(out);
        approval.put(out);
        binds.put(out);
        inputs.put(out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            statement: CanonicalCodec::take(reader)?,
            session: decode_length_prefixed(reader, "session")?,
            profile: decode_length_prefixed(reader, "statement")?,
            protocol: CanonicalCodec::take(reader)?,
            effect: CanonicalCodec::take(reader)?,
            approval: CanonicalCodec::take(reader)?,
            binds: CanonicalCodec::take(reader)?,
            inputs: CanonicalCodec::take(reader)?,
        })
    }
}

/// The tags of record kinds in canonical bytes.
pub(crate) mod tag {
    /// Marks a record that has a detachable section. Its kind follows the length.
    pub(crate) const DETACHABLE: u8 = 0;
    pub(crate) const SOURCE_STARTED: u8 = 1;
    pub(crate) const GAP: u8 = 2;
    pub(crate) const SESSION_OPENED: u8 = 3;
    pub(crate) const SESSION_CLOSED: u8 = 4;
    pub(crate) const CONNECTION_REFUSED: u8 = 5;
    pub(crate) const INTENT: u8 = 6;
    pub(crate) const OUTCOME: u8 = 7;
    pub(crate) const CONTROL_EVENT: u8 = 8;
    pub(crate) const FACTS: u8 = 9;
    pub(crate) const QUESTION: u8 = 10;
    pub(crate) const RETENTION: u8 = 11;
    pub(crate) const SERVER_SESSIONS: u8 = 12;
    pub(crate) const SERVER_ROLES: u8 = 13;
    pub(crate) const DISCLOSURE: u8 = 14;
    pub(crate) const FLOW: u8 = 15;
}

/// Appends the fields that precede every record's body.
pub(crate) fn put_header(kind: u8, source: &str, seq: u64, at: Timestamp, out: &mut Vec<u8>) {
    out.push(kind);
    put_blob(source.as_bytes(), out);
    put_varint(seq, out);
    at.put(out);
}

/// Checks the version of an encoded record. Nothing else about a record of another version can be
/// checked, not even its hash.
pub fn check_record_version(bytes: &[u8]) -> Result<(), DecodeError> {
    match bytes.first() {
        Some(&RECORD_VERSION) => Ok(()),
        Some(&version) => Err(DecodeError::Version(version)),
        None => Err(DecodeError::Truncated("version")),
    }
}

impl Record {
    /// Appends the canonical bytes to `out`. `salt` is used only if the record has SQL or values.
    pub fn encode(&self, salt: Salt, out: &mut Vec<u8>) {
        match DetachableContent::present_in(self) {
            Some(content) => detachable::encode(self, &content, salt, out),
            None => {
                out.push(RECORD_VERSION);
                self.put_fields(out);
            }
        }
    }

    /// Returns the canonical bytes, as [`Record::encode`] writes them.
    #[must_use]
    pub fn to_bytes(&self, salt: Salt) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        self.encode(salt, &mut out);
        out
    }

    /// Decodes canonical bytes. Accepts only what [`Record::encode`] writes, with or without its
    /// detachable section.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > RECORD_BYTES_MAX {
            return Err(DecodeError::TooLarge(bytes.len()));
        }
        check_record_version(bytes)?;

        let fields = bytes.get(1..).unwrap_or_default();
        if fields.first() == Some(&tag::DETACHABLE) {
            return detachable::decode(bytes);
        }
        Self::from_hashed_fields(fields)
    }

    /// Appends the header and the body.
    pub(crate) fn put_fields(&self, out: &mut Vec<u8>) {
        macro_rules! put {
            ($kind:ident, $body:expr) => {{
                put_header(tag::$kind, &self.source, self.seq, self.at, out);
                $body.put(out);
            }};
        }

        match &self.body {
            RecordBody::SourceStarted(body) => put!(SOURCE_STARTED, body),
            RecordBody::Gap(body) => put!(GAP, body),
            RecordBody::SessionOpened(body) => put!(SESSION_OPENED, body),
            RecordBody::SessionClosed(body) => put!(SESSION_CLOSED, body),
            RecordBody::ConnectionRefused(body) => put!(CONNECTION_REFUSED, body),
            RecordBody::Intent(body) => put!(INTENT, body),
            RecordBody::Outcome(body) => put!(OUTCOME, body),
            RecordBody::ControlEvent(body) => put!(CONTROL_EVENT, body),
            RecordBody::Facts(body) => put!(FACTS, body),
            RecordBody::Question(body) => put!(QUESTION, body),
            RecordBody::Retention(body) => put!(RETENTION, body),
            RecordBody::ServerSessions(body) => put!(SERVER_SESSIONS, body),
            RecordBody::ServerRoles(body) => put!(SERVER_ROLES, body),
            RecordBody::Disclosure(body) => put!(DISCLOSURE, body),
            RecordBody::Flow(body) => put!(FLOW, body),
        }
    }

    /// Decodes the header and the body. They must have no SQL or values, because those could never
    /// be erased.
    pub(crate) fn from_hashed_fields(fields: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(fields);
        let kind = reader.read_byte("record kind")?;
        let source = String::take(&mut reader)?;
        let seq = reader.read_varint()?;
        let at = Timestamp::take(&mut reader)?;
        let body = decode_body(kind, &mut reader)?;
        reader.expect_end_of_input()?;

        let record = Self { source, seq, at, body };
        if DetachableContent::present_in(&record).is_some() {
            return Err(DecodeError::Detachable(
                "has SQL or values outside its detachable section",
            ));
        }
        Ok(record)
    }
}

fn decode_body(kind: u8, reader: &mut CanonicalReader<'_>) -> Result<RecordBody, DecodeError> {
    match kind {
        tag::SOURCE_STARTED => CanonicalCodec::take(reader).map(RecordBody::SourceStarted),
        tag::GAP => CanonicalCodec::take(reader).map(RecordBody::Gap),
        tag::SESSION_OPENED => CanonicalCodec::take(reader).map(RecordBody::SessionOpened),
        tag::SESSION_CLOSED => CanonicalCodec::take(reader).map(RecordBody::SessionClosed),
        tag::CONNECTION_REFUSED => CanonicalCodec::take(reader).map(RecordBody::ConnectionRefused),
        tag::INTENT => CanonicalCodec::take(reader).map(RecordBody::Intent),
        tag::OUTCOME => CanonicalCodec::take(reader).map(RecordBody::Outcome),
        tag::CONTROL_EVENT => CanonicalCodec::take(reader).map(RecordBody::ControlEvent),
        tag::FACTS => CanonicalCodec::take(reader).map(RecordBody::Facts),
        tag::QUESTION => CanonicalCodec::take(reader).map(RecordBody::Question),
        tag::RETENTION => CanonicalCodec::take(reader).map(RecordBody::Retention),
        tag::SERVER_SESSIONS => CanonicalCodec::take(reader).map(RecordBody::ServerSessions),
        tag::SERVER_ROLES => CanonicalCodec::take(reader).map(RecordBody::ServerRoles),
        tag::DISCLOSURE => CanonicalCodec::take(reader).map(RecordBody::Disclosure),
        tag::FLOW => CanonicalCodec::take(reader).map(RecordBody::Flow),
        tag => Err(DecodeError::Tag { item: "record kind", tag: u64::from(tag) }),
    }
}
