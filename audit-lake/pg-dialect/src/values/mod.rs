//! PostgreSQL values: their types, their text and binary wire formats, and their conversion to and
//! from Arrow arrays.

pub mod binary;
pub(crate) mod casts;
mod columns;
pub(crate) mod decimal;
pub(crate) mod interval;
pub(crate) mod json;
mod pg_type;
pub mod text;
pub mod time;
mod zone;

use std::borrow::Cow;
use std::cmp::Ordering;

pub use columns::ValueReader;
pub(crate) use columns::ValueWriter;
pub(crate) use decimal::Decimal;
pub(crate) use interval::PgInterval;
pub use pg_type::PgType;
pub use zone::PgTimeZone;

/// A single value. Its [`PgType`] determines how to interpret it.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum PgValue<'a> {
    /// SQL NULL.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer. Also holds a date (days since 1970), a time of day (microseconds) or a timestamp
    /// (microseconds since 1970).
    Int(i64),
    /// An exact decimal number.
    Numeric(Decimal),
    /// A floating-point number of either precision.
    Float(f64),
    /// A string. Also holds JSON, or a record in its text format.
    Text(Cow<'a, str>),
    /// A binary string.
    Bytes(Cow<'a, [u8]>),
    /// A time interval.
    Interval(PgInterval),
    /// The elements of an array.
    List(Vec<PgValue<'a>>),
}

/// The accessors return zero or an empty value if the type is wrong. Callers already know the type
/// from planning.
impl<'a> PgValue<'a> {
    /// Returns true if the value is NULL.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(crate) fn int(&self) -> i64 {
        match self {
            Self::Int(whole) => *whole,
            Self::Bool(truth) => i64::from(*truth),
            _ => 0,
        }
    }

    pub(crate) fn numeric(&self) -> Decimal {
        match self {
            Self::Numeric(number) => *number,
            other => other.int().into(),
        }
    }

    pub(crate) fn float(&self) -> f64 {
        match self {
            Self::Float(number) => *number,
            other => other.numeric().to_f64(),
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            _ => "",
        }
    }

    /// Returns the bytes of a binary string, or the UTF-8 bytes of a string.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            other => other.text().as_bytes(),
        }
    }

    pub(crate) fn interval(&self) -> PgInterval {
        match self {
            Self::Interval(interval) => *interval,
            _ => PgInterval::default(),
        }
    }

    /// Returns the elements of an array.
    pub fn items(&self) -> &[PgValue<'a>] {
        match self {
            Self::List(items) => items,
            _ => &[],
        }
    }

    /// Compares with a value of the same type. Returns `None` if either is NULL.
    pub(crate) fn compare(&self, other: &PgValue<'_>) -> Option<Ordering> {
        Some(match (self, other) {
            (Self::Null, _) | (_, PgValue::Null) => return None,
            (Self::Bool(_) | Self::Int(_), _) => self.int().cmp(&other.int()),
            (Self::Numeric(one), _) => one.compare(other.numeric()),
            // Adding zero turns -0.0 into 0.0.
            (Self::Float(one), _) => (one + 0.0).total_cmp(&(other.float() + 0.0)),
            (Self::Interval(one), _) => one.total_micros().cmp(&other.interval().total_micros()),
            (Self::Text(_) | Self::Bytes(_) | Self::List(_), _) => self.bytes().cmp(other.bytes()),
        })
    }

    /// Converts to a value that owns its data.
    pub fn into_owned(self) -> PgValue<'static> {
        match self {
            Self::Null => PgValue::Null,
            Self::Bool(truth) => PgValue::Bool(truth),
            Self::Int(whole) => PgValue::Int(whole),
            Self::Numeric(number) => PgValue::Numeric(number),
            Self::Float(number) => PgValue::Float(number),
            Self::Text(text) => text.into_owned().into(),
            Self::Bytes(bytes) => bytes.into_owned().into(),
            Self::Interval(interval) => PgValue::Interval(interval),
            Self::List(items) => items.into_iter().map(Self::into_owned).collect(),
        }
    }
}

macro_rules! values {
    ($($from:ty => $variant:ident),*) => {$(
        impl<'a> From<$from> for PgValue<'a> {
            fn from(value: $from) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

values!(bool => Bool, i64 => Int, i32 => Int, u32 => Int, Decimal => Numeric, f64 => Float, PgInterval => Interval);
values!(String => Text, &'a str => Text, Cow<'a, str> => Text, Vec<u8> => Bytes, &'a [u8] => Bytes);

impl From<usize> for PgValue<'_> {
    fn from(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl<T: Into<Self>> From<Option<T>> for PgValue<'_> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Self>> FromIterator<T> for PgValue<'_> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}
