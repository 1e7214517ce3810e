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

    /// Converts a value of the binary protocol to text. Returns `None` for NULL.
    pub(crate) fn to_text(self, value: &[u8], is_unsigned: bool) -> Option<Vec<u8>> {
        // Dates and times omit their trailing fields if those are zero.
        let mut fields = FieldReader(value);
        let mut read_integer = |byte_count| fields.integer(byte_count).unwrap_or(0);

        let text = match self {
            Self::Integer(size) if is_unsigned => read_integer(size).to_string(),
            Self::Integer(size) => {
                // Shifting up and back down extends the sign.
                let unused_bits = 64 - 8 * size;
                let shifted = read_integer(size) << unused_bits;
                (shifted.cast_signed() >> unused_bits).to_string()
            }
            Self::Float(4) => {
                let bytes = value.try_into().ok()?;
                f32::from_le_bytes(bytes).to_string()
            }
            Self::Float(_) => f64::from_bits(read_integer(8)).to_string(),
            Self::DateTime => {
                let year = read_integer(2);
                let month = read_integer(1);
                let day = read_integer(1);
                let hour = read_integer(1);
                let minute = read_integer(1);
                let second = read_integer(1);
                let micros = read_integer(4);
                format!(
                    "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{micros:06}"
                )
            }
            Self::Time => {
                let is_negative = read_integer(1) != 0;
                let days = read_integer(4);
                let hours = days * 24 + read_integer(1);
                let minutes = read_integer(1);
                let seconds = read_integer(1);
                let micros = read_integer(4);
                let sign = if is_negative { "-" } else { "" };
                format!("{sign}{hours:02}:{minutes:02}:{seconds:02}.{micros:06}")
            }
            Self::Text | Self::OtherString => return Some(value.to_vec()),
            Self::Null => return None,
        };

        Some(text.into_bytes())
    }
}

/// The type codes of DECIMAL, whose values are sent as text.
const DECIMAL_TYPES: [u8; 2] = [0, 246];
/// The type code of MEDIUMINT.
const MEDIUMINT_TYPE: u8 = 9;
/// The type code of YEAR.
const YEAR_TYPE: u8 = 13;
/// The flag of a parameter that is an unsigned integer.
const UNSIGNED_FLAG: u8 = 0x80;
/// The size of the flags and the iteration count in an execute packet.
const EXECUTE_OPTIONS_BYTES: usize = 5;
/// The byte which announces that the parameter types follow.
const TYPES_FOLLOW: u8 = 1;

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

    /// Reads the parameter values from an execute packet, after its statement id. Returns `None` if
    /// the packet is malformed.
    ///
    /// Returns the values in two forms: encoded again for the server, and as text for the edge's
    /// checks. A client can send a long value ahead in separate packets. Those values are taken
    /// from `self.long_data`, and included in the result like any other.
    pub fn read_values(&mut self, payload: &[u8]) -> Option<BoundValues> {
        let mut fields = FieldReader(payload);
        let count = usize::from(self.count);
        let long_data = std::mem::take(&mut self.long_data);

        // The flags ask for a cursor, and the number of iterations is always 1. Both are ignored.
        fields.bytes(EXECUTE_OPTIONS_BYTES)?;
        if count == 0 {
            return Some(BoundValues::default());
        }

        // Each parameter has a NULL bit and two type bytes. The types are sent only if they change.
        let mut null_bitmap = fields.bytes(count.div_ceil(8))?.to_vec();
        let has_new_types = fields.byte()? != 0;
        if has_new_types {
            self.types = fields.bytes(2 * count)?.to_vec();
        }

        let mut encoded_values = Vec::new();
        let mut texts = Vec::with_capacity(count);
        let mut numeric = Vec::with_capacity(count);
        for parameter_id in 0..self.count {
            let index = usize::from(parameter_id);
            let parameter_type = ParameterType::at(&self.types, index)?;
            numeric.push(parameter_type.is_numeric());

            // The server gets an updated bitmap, in which a bit is set exactly if no value follows.
            // A value that was sent ahead overrides the client's NULL bit.
            let sent_ahead = long_data.get(&parameter_id).map(Vec::as_slice);
            let null_byte = null_bitmap.get_mut(index / 8)?;
            let null_bit = 1 << (index % 8);
            let is_null =
                *null_byte & null_bit != 0 || parameter_type.encoding == ValueEncoding::Null;
            if is_null && sent_ahead.is_none() {
                *null_byte |= null_bit;
                texts.push(None);
                continue;
            }
            *null_byte &= !null_bit;

            // The value is encoded again for the server, and converted to text for the edge.
            let value = parameter_type.read_value(sent_ahead, &mut fields)?;
            parameter_type.put_value(&mut encoded_values, value);
            texts.push(parameter_type.encoding.to_text(value, parameter_type.is_unsigned));
        }

        // The types are always included, so that the server cannot read the values with other types
        // than the edge did (E1).
        let encoded = [&null_bitmap[..], &[TYPES_FOLLOW], &self.types, &encoded_values].concat();
        Some(BoundValues { encoded, texts, numeric })
    }
}

/// The type that a client declares for one parameter.
struct ParameterType {
    code: u8,
    encoding: ValueEncoding,
    is_unsigned: bool,
}

impl ParameterType {
    /// Reads the type of parameter `index` from `types`, which has two bytes for each parameter.
    fn at(types: &[u8], index: usize) -> Option<Self> {
        let code = *types.get(2 * index)?;
        let flags = *types.get(2 * index + 1)?;
        let encoding = ValueEncoding::of_type(code)?;
        Some(Self { code, encoding, is_unsigned: flags & UNSIGNED_FLAG != 0 })
    }

    fn is_binary_number(&self) -> bool {
        matches!(self.encoding, ValueEncoding::Integer(_) | ValueEncoding::Float(_))
    }

    fn is_numeric(&self) -> bool {
        self.is_binary_number() || DECIMAL_TYPES.contains(&self.code)
    }

    /// Returns the value that was sent ahead, or else the next one in `fields`. Returns `None` if
    /// the value is malformed or its type is not supported.
    fn read_value<'v, 'f: 'v>(
        &self,
        sent_ahead: Option<&'v [u8]>,
        fields: &mut FieldReader<'f>,
    ) -> Option<&'v [u8]> {
        match sent_ahead {
            // A value that was sent ahead must be text.
            Some(_) if self.encoding != ValueEncoding::Text => None,
            Some(data) => Some(data),
            // The servers read these types as strings in parameters, but as integers in rows.
            None if matches!(self.code, MEDIUMINT_TYPE | YEAR_TYPE) => None,
            None => self.encoding.read(fields),
        }
    }

    /// Appends `value` to the values of an execute packet.
    fn put_value(&self, values: &mut Vec<u8>, value: &[u8]) {
        if self.is_binary_number() {
            values.extend_from_slice(value);
        } else {
            put_counted(values, value);
        }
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
