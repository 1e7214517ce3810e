//! The canonical encoding: compact, length-prefixed, with exactly one byte string for each value.
//!
//! Decoding is strict. Any accepted input encodes back to the same bytes, so a hash of the bytes
//! identifies the value.

use std::str::FromStr;

use writ_model::{
    ApprovalId, DatabaseName, DelegationId, EdgeId, EnvironmentName, Epoch, PrincipalId, RuleId,
    SessionId, StatementId, StatementKind, Tag, Timestamp,
};

use crate::record::RECORD_VERSION;

/// The maximum size of a record, in bytes. If a record would be larger, the source must record a
/// digest of the SQL instead.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The reason that bytes are not a canonical encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends in the middle of a value.
    #[error("the record is truncated inside `{0}`")]
    Truncated(&'static str),
    /// Extra bytes follow the value.
    #[error("{0} unexpected bytes follow the end of the record")]
    Trailing(usize),
    /// The format version is unknown.
    #[error(
        "the record has format version {0}, but this `writ` reads only version {RECORD_VERSION}; use the `writ` that wrote it"
    )]
    Version(u8),
    /// A tag is unknown.
    #[error("{tag} is not a known `{item}`; the bytes are damaged or from a newer `writ`")]
    Tag {
        /// The name of the item being decoded.
        item: &'static str,
        /// The tag found.
        tag: u64,
    },
    /// A number is not in its shortest form, or is out of range.
    #[error("a number in the record is not in its shortest form; the bytes are damaged")]
    Number,
    /// A string is not valid UTF-8.
    #[error("a string in the record is not valid UTF-8; the bytes are damaged")]
    Text,
    /// An identifier contains invalid characters.
    #[error("`{0}` in the record is not an identifier; the bytes are damaged")]
    Identifier(String),
    /// A record and its detachable section do not match. The string describes the mismatch.
    #[error("the record {0}; its bytes were altered")]
    Detachable(&'static str),
    /// The record is larger than [`RECORD_BYTES_MAX`].
    #[error("the record is too large: {0} bytes, and the limit is {RECORD_BYTES_MAX}")]
    TooLarge(usize),
}

/// Reads values off the front of a byte slice.
#[derive(Debug)]
pub struct CanonicalReader<'a> {
    rest: &'a [u8],
}

impl<'a> CanonicalReader<'a> {
    /// Creates a reader over `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Reads exactly `count` bytes.
    pub fn read_bytes(
        &mut self,
        count: usize,
        what: &'static str,
    ) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.rest.split_at_checked(count).ok_or(DecodeError::Truncated(what))?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads one byte.
    pub fn read_byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let (first, rest) = self.rest.split_first().ok_or(DecodeError::Truncated(what))?;
        self.rest = rest;
        Ok(*first)
    }

    /// Reads a fixed-size array.
    pub fn read_array<const N: usize>(
        &mut self,
        what: &'static str,
    ) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Truncated(what))?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads a varint: seven bits per byte, least significant first. Only the shortest form is
    /// accepted.
    pub fn read_varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.read_byte("number")?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(DecodeError::Number);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                let padded = byte == 0 && shift > 0;
                return if padded { Err(DecodeError::Number) } else { Ok(value) };
            }
        }
        Err(DecodeError::Number)
    }

    /// Reads a length-prefixed byte string.
    pub fn read_blob(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.read_varint()?).map_err(|_| DecodeError::Number)?;
        self.read_bytes(length, what)
    }

    /// Reads a length-prefixed UTF-8 string.
    pub fn read_str(&mut self, what: &'static str) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.read_blob(what)?).map_err(|_| DecodeError::Text)
    }

    /// Returns the unread bytes.
    #[must_use]
    pub fn remaining_bytes(&self) -> &'a [u8] {
        self.rest
    }

    /// Finishes reading. Fails if any bytes remain.
    pub fn expect_end_of_input(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.rest.len())) }
    }
}

/// A value with exactly one encoding.
pub trait CanonicalCodec: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes a value. Accepts only bytes that [`CanonicalCodec::put`] could have written.
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError>;
}

/// Appends a varint in its shortest form.
pub fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push((value & 0x7f) as u8);
}

/// Appends a length-prefixed byte string.
pub fn put_blob(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

impl CanonicalCodec for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(*self, out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_varint()
    }
}

impl CanonicalCodec for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(u64::from(*self), out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        u32::try_from(reader.read_varint()?).map_err(|_| DecodeError::Number)
    }
}

impl CanonicalCodec for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        match reader.read_byte("flag")? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(DecodeError::Tag { item: "flag", tag: u64::from(tag) }),
        }
    }
}

impl CanonicalCodec for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_blob(self.as_bytes(), out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_str("text").map(str::to_owned)
    }
}

impl CanonicalCodec for Vec<u8> {
    fn put(&self, out: &mut Vec<u8>) {
        put_blob(self, out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_blob("bytes").map(<[u8]>::to_vec)
    }
}

impl CanonicalCodec for [u8; 32] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_array("hash")
    }
}

impl CanonicalCodec for Timestamp {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_array("time").map(|bytes| Self(i64::from_be_bytes(bytes)))
    }
}

impl CanonicalCodec for Epoch {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.0, out);
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        reader.read_varint().map(Self)
    }
}

impl<T: CanonicalCodec> CanonicalCodec for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }
    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        if bool::take(reader)? { T::take(reader).map(Some) } else { Ok(None) }
    }
}

/// Appends a count and every item.
pub fn put_list<T: CanonicalCodec>(items: &[T], out: &mut Vec<u8>) {
    put_varint(items.len() as u64, out);
    items.iter().for_each(|item| item.put(out));
}

/// Decodes a list written by [`put_list`].
pub fn take_list<T: CanonicalCodec>(
    reader: &mut CanonicalReader<'_>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.read_varint()?;
    // Every item takes at least one byte. Reject a count larger than the remaining input before
    // allocating for it.
    let left = reader.rest.len() as u64;
    if count > left {
        return Err(DecodeError::Truncated("list"));
    }
    (0..count).map(|_| T::take(reader)).collect()
}

macro_rules! wire_text {
    ($($name:ty),*) => { $(
        impl CanonicalCodec for $name {
            fn put(&self, out: &mut Vec<u8>) {
                put_blob(self.to_string().as_bytes(), out);
            }
            fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
                let text = reader.read_str("identifier")?;
                <$name>::from_str(text).map_err(|_| DecodeError::Identifier(text.to_owned()))
            }
        }
    )* };
}
wire_text!(
    ApprovalId,
    DatabaseName,
    DelegationId,
    EdgeId,
    EnvironmentName,
    PrincipalId,
    RuleId,
    SessionId,
    StatementId,
    Tag
);

macro_rules! wire_lists {
    ($($name:ty),* $(,)?) => { $(
        impl $crate::codec::CanonicalCodec for Vec<$name> {
            fn put(&self, out: &mut Vec<u8>) {
                $crate::codec::put_list(self, out);
            }
            fn take(
                reader: &mut $crate::codec::CanonicalReader<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $crate::codec::take_list(reader)
            }
        }
    )* };
}
wire_lists!(String, PrincipalId, RuleId, StatementKind);

/// Encodes a struct's fields in the listed order. Adding a field requires a new record version.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::codec::CanonicalCodec for $name {
            fn put(&self, out: &mut Vec<u8>) {
                // Destructured so that a new field breaks the build here.
                let Self { $($field),* } = self;
                $( $crate::codec::CanonicalCodec::put($field, out); )*
            }
            fn take(
                reader: &mut $crate::codec::CanonicalReader<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $( let $field = $crate::codec::CanonicalCodec::take(reader)?; )*
                Ok(Self { $($field),* })
            }
        }
    };
}

/// Encodes a fieldless enum as one byte.
macro_rules! wire_enum {
    ($name:ident $what:literal { $($variant:ident = $tag:literal),* $(,)? }) => {
        impl $crate::codec::CanonicalCodec for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.push(match self { $( Self::$variant => $tag ),* });
            }
            fn take(
                reader: &mut $crate::codec::CanonicalReader<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                match reader.read_byte($what)? {
                    $( $tag => Ok(Self::$variant), )*
                    tag => Err($crate::codec::DecodeError::Tag { item: $what, tag: u64::from(tag) }),
                }
            }
        }
    };
}

pub(crate) use wire_enum;
pub(crate) use wire_lists;
pub(crate) use wire_struct;

wire_enum!(StatementKind "statement kind" {
    Select = 1, Insert = 2, Update = 3, Delete = 4, Merge = 5, Truncate = 6, CopyIn = 7, CopyOut = 8,
    CopyServerFile = 9, CopyProgram = 10, Create = 11, Alter = 12, Drop = 13, Grant = 14, Role = 15,
    SetRole = 16, Set = 17, Transaction = 18, Cursor = 19, Prepare = 20, Explain = 21, Notify = 22,
    Lock = 23, Maintenance = 24, Do = 25, Call = 26, Discard = 27, Server = 28, Empty = 29, Unknown = 30,
    AlterNew = 31,
});
