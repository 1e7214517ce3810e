//! The values of the binary protocol: the parameters of an execution, and the columns of its rows.

use std::collections::BTreeMap;

use writ_audit::BindValueRef;
use writ_enforcement::BindValues;

use super::command;
use super::packet::{FieldReader, put_counted};

/// The encoding of a value, which follows from its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueEncoding {
    /// An integer of this many bytes.
    Integer(usize),
    /// A floating-point number of this many bytes.
    Float(usize),
    DateTime,
    Time,
    /// Text, JSON or bytes.
    Text,
    /// A string that holds no text: a decimal number, bits, a geometry or a vector.
    OtherString,
    Null,
}

impl ValueEncoding {
    /// Returns `None` for a type that the protocol does not use.
    pub(crate) fn of_type(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Integer(1),
            2 | 13 => Self::Integer(2),
            3 | 9 => Self::Integer(4),
            8 => Self::Integer(8),
            4 => Self::Float(4),
            5 => Self::Float(8),
            6 => Self::Null,
            7 | 10 | 12 => Self::DateTime,
            11 => Self::Time,
            15 | 245 | 247..=254 => Self::Text,
            0 | 16 | 242 | 246 | 255 => Self::OtherString,
            _ => return None,
        })
    }

    /// Reads a value, and returns it without its length.
    pub(crate) fn read<'a>(self, fields: &mut FieldReader<'a>) -> Option<&'a [u8]> {
        match self {
            Self::Integer(size) | Self::Float(size) => fields.bytes(size),
            Self::DateTime | Self::Time | Self::Text | Self::OtherString => fields.counted(),
            Self::Null => Some(&[]),
        }
    }

    pub(crate) fn to_text(self, value: &[u8], is_unsigned: bool) -> Option<Vec<u8>> {
        let mut fields = FieldReader(value);
        let mut part = |size| fields.integer(size).unwrap_or(0);
        let text = match self {
            Self::Integer(size) if is_unsigned => part(size).to_string(),
            Self::Integer(size) => {
                ((part(size) << (64 - 8 * size)).cast_signed() >> (64 - 8 * size)).to_string()
            }
            Self::Float(4) => f32::from_le_bytes(value.try_into().ok()?).to_string(),
            Self::Float(_) => f64::from_bits(part(8)).to_string(),
            Self::DateTime => format!(
                "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{:06}",
                part(2),
                part(1),
                part(1),
                part(1),
                part(1),
                part(1),
                part(4)
            ),
            Self::Time => {
                let sign = if part(1) == 0 { "" } else { "-" };
                format!(
                    "{sign}{:02}:{:02}:{:02}.{:06}",
                    part(4) * 24 + part(1),
                    part(1),
                    part(1),
                    part(4)
                )
            }
            Self::Text | Self::OtherString => return Some(value.to_vec()),
            Self::Null => return None,
        };

        Some(text.into_bytes())
    }
}

/// The type codes of DECIMAL, whose values are sent as text.
const DECIMAL_TYPES: [u8; 2] = [0, 246];

/// The parameters of one prepared statement between its executions.
#[derive(Debug, Default)]
pub struct ParameterState {
    /// The number of parameters.
    pub count: u16,
    /// The type and the flags of each. A client sends them only when they change.
    types: Vec<u8>,
    /// The values that were sent ahead of the next execution.
    pub long_data: BTreeMap<u16, Vec<u8>>,
}

/// The values of one execution.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct BoundValues {
    /// The end of an execute packet that has all types and all values. It depends on no earlier packet (E1).
    encoded: Vec<u8>,
    /// Each value as text. `None` is NULL.
    pub(crate) texts: Vec<Option<Vec<u8>>>,
    /// Whether each value has a numeric type. The server compares a number and a string in different ways.
    numeric: Vec<bool>,
}

impl ParameterState {
    /// Creates the state of a statement that was just prepared.
    #[must_use]
    pub fn new(count: u16) -> Self {
        Self { count, ..Self::default() }
    }

    /// Reads an execute packet after its statement id. Returns `None` if it is malformed.
    pub fn read_values(&mut self, payload: &[u8]) -> Option<BoundValues> {
        let mut fields = FieldReader(payload);
        let count = usize::from(self.count);
        let long_data = std::mem::take(&mut self.long_data);

        // The flags ask for a cursor, and the number of iterations is always 1.
        fields.bytes(5)?;
        if count == 0 {
            return Some(BoundValues::default());
        }

        let mut nulls = fields.bytes(count.div_ceil(8))?.to_vec();
        if fields.byte()? != 0 {
            self.types = fields.bytes(2 * count)?.to_vec();
        }

        let mut values = Vec::new();
        let mut texts = Vec::with_capacity(count);
        let mut numeric = Vec::with_capacity(count);
        for index in 0..self.count {
            let at = usize::from(index);
            let code = *self.types.get(2 * at)?;
            let flags = *self.types.get(2 * at + 1)?;
            let encoding = ValueEncoding::of_type(code)?;

            let null_byte = nulls.get_mut(at / 8)?;
            let null_bit = 1 << (at % 8);
            let value = match long_data.get(&index) {
                Some(_) if encoding != ValueEncoding::Text => return None,
                Some(data) => Some(data.as_slice()),
                None if *null_byte & null_bit != 0 || encoding == ValueEncoding::Null => None,
                // The servers read these types as strings in parameters, but as integers in rows.
                None if matches!(code, 9 | 13) => return None,
                None => Some(encoding.read(&mut fields)?),
            };

            *null_byte =
                if value.is_none() { *null_byte | null_bit } else { *null_byte & !null_bit };
            match (value, encoding) {
                (None, _) => {}
                (Some(value), ValueEncoding::Integer(_) | ValueEncoding::Float(_)) => {
                    values.extend_from_slice(value)
                }
                (Some(value), _) => put_counted(&mut values, value),
            }

            numeric.push(
                matches!(encoding, ValueEncoding::Integer(_) | ValueEncoding::Float(_))
                    || DECIMAL_TYPES.contains(&code),
            );
            texts.push(value.and_then(|it| encoding.to_text(it, flags & 0x80 != 0)));
        }

        Some(BoundValues {
            encoded: [&nulls[..], &[1], &self.types, &values].concat(),
            texts,
            numeric,
        })
    }
}

impl BoundValues {
    /// Returns the execute packet. It opens no cursor, so the server sends all rows under one decision.
    #[must_use]
    pub fn execute_packet(&self, id: u32) -> Vec<u8> {
        [&[command::STMT_EXECUTE][..], &id.to_le_bytes(), &[0, 1, 0, 0, 0], &self.encoded].concat()
    }

    /// Returns each value as an SQL literal. `quote` writes a string.
    pub(crate) fn literals(&self, quote: fn(&[u8]) -> String) -> Vec<String> {
        let is_numeral = |text: &[u8]| {
            !text.is_empty()
                && text
                    .strip_prefix(b"-")
                    .unwrap_or(text)
                    .iter()
                    .all(|it| it.is_ascii_digit() || *it == b'.')
        };
        let literal = |(text, is_numeric): (&Option<Vec<u8>>, &bool)| match text {
            None => "NULL".to_owned(),
            Some(text) if *is_numeric && is_numeral(text) => {
                String::from_utf8_lossy(text).into_owned()
            }
            Some(text) => quote(text),
        };
        self.texts.iter().zip(&self.numeric).map(literal).collect()
    }

    /// Returns the values for an approver.
    pub fn describe(&self) -> String {
        let literals = self.literals(|bytes| match std::str::from_utf8(bytes) {
            Ok(text) => format!("'{}'", text.replace('\'', "''")),
            Err(_) => {
                format!("x'{}'", bytes.iter().map(|it| format!("{it:02x}")).collect::<String>())
            }
        });

        let numbered = literals
            .iter()
            .zip(1..)
            .map(|(literal, number): (_, usize)| format!("?{number} = {literal}"));
        numbered.collect::<Vec<_>>().join(", ")
    }
}

impl BindValues for &BoundValues {
    fn as_bytes(&self) -> &[u8] {
        &self.encoded
    }

    fn count(&self) -> u32 {
        self.texts.len() as u32
    }

    fn for_each(&self, mut visit: impl FnMut(BindValueRef<'_>)) {
        for text in &self.texts {
            visit(match text {
                None => BindValueRef::Null,
                Some(bytes) => std::str::from_utf8(bytes)
                    .map_or(BindValueRef::Binary(bytes), BindValueRef::Text),
            });
        }
    }
}
