//! The PostgreSQL types that the lake supports, and their Arrow equivalents.

use std::fmt;

use datafusion::arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use pgwire::api::Type;
use serde::{Deserialize, Serialize};

use super::decimal::{DIGITS_MAX, QUOTIENT_SCALE};

/// The time zone of every `timestamptz` inside DataFusion. The session's zone applies when values
/// are parsed, formatted or split into fields.
const UTC: &str = "UTC";

/// A PostgreSQL type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PgType {
    /// The type of NULL, a quoted literal or a parameter, until its context determines the type.
    Unknown,
    /// `boolean`.
    Bool,
    /// `smallint`, a 16-bit integer.
    Int2,
    /// `integer`, a 32-bit integer.
    Int4,
    /// The identifier of a catalog object.
    Oid,
    /// `bigint`, a 64-bit integer.
    Int8,
    /// `numeric` with this scale. PostgreSQL keeps a scale per value, DataFusion per column.
    Numeric(u8),
    /// `real`, a 32-bit floating-point number.
    Float4,
    /// `double precision`, a 64-bit floating-point number.
    Float8,
    /// `text`, a string.
    Text,
    /// `json`.
    Json,
    /// `jsonb`.
    Jsonb,
    /// `bytea`, a binary string.
    Bytea,
    /// `date`.
    Date,
    /// `time without time zone`.
    Time,
    /// `timestamp without time zone`.
    Timestamp,
    /// `timestamp with time zone`.
    Timestamptz,
    /// `interval`.
    Interval,
    /// `record`, an anonymous row type.
    Record,
    /// A one-dimensional array.
    List(Box<PgType>),
}

/// Each type with its catalog name, its SQL name, its wire type and the wire type of its arrays.
const TYPE_TABLE: [(PgType, &str, &str, Type, Type); 19] = [
    (PgType::Text, "text", "text", Type::TEXT, Type::TEXT_ARRAY),
    (PgType::Unknown, "unknown", "unknown", Type::TEXT, Type::TEXT_ARRAY),
    (PgType::Bool, "bool", "boolean", Type::BOOL, Type::BOOL_ARRAY),
    (PgType::Int2, "int2", "smallint", Type::INT2, Type::INT2_ARRAY),
    (PgType::Int4, "int4", "integer", Type::INT4, Type::INT4_ARRAY),
    (PgType::Oid, "oid", "oid", Type::OID, Type::OID_ARRAY),
    (PgType::Int8, "int8", "bigint", Type::INT8, Type::INT8_ARRAY),
    (PgType::NUMERIC, "numeric", "numeric", Type::NUMERIC, Type::NUMERIC_ARRAY),
    (PgType::Float4, "float4", "real", Type::FLOAT4, Type::FLOAT4_ARRAY),
    (PgType::Float8, "float8", "double precision", Type::FLOAT8, Type::FLOAT8_ARRAY),
    (PgType::Json, "json", "json", Type::JSON, Type::JSON_ARRAY),
    (PgType::Jsonb, "jsonb", "jsonb", Type::JSONB, Type::JSONB_ARRAY),
    (PgType::Bytea, "bytea", "bytea", Type::BYTEA, Type::BYTEA_ARRAY),
    (PgType::Date, "date", "date", Type::DATE, Type::DATE_ARRAY),
    (PgType::Time, "time", "time without time zone", Type::TIME, Type::TIME_ARRAY),
    (
        PgType::Timestamp,
        "timestamp",
        "timestamp without time zone",
        Type::TIMESTAMP,
        Type::TIMESTAMP_ARRAY,
    ),
    (
        PgType::Timestamptz,
        "timestamptz",
        "timestamp with time zone",
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ_ARRAY,
    ),
    (PgType::Interval, "interval", "interval", Type::INTERVAL, Type::INTERVAL_ARRAY),
    (PgType::Record, "record", "record", Type::RECORD, Type::TEXT_ARRAY),
];
/// Aliases, and types that are treated as one of the supported types.
const TYPE_ALIASES: [(&str, PgType); 17] = [
    ("int", PgType::Int4),
    ("regclass", PgType::Oid),
    ("regtype", PgType::Oid),
    ("regproc", PgType::Oid),
    ("regprocedure", PgType::Oid),
    ("regoper", PgType::Oid),
    ("regoperator", PgType::Oid),
    ("regnamespace", PgType::Oid),
    ("regrole", PgType::Oid),
    ("decimal", PgType::NUMERIC),
    ("dec", PgType::NUMERIC),
    ("float", PgType::Float8),
    ("varchar", PgType::Text),
    ("character varying", PgType::Text),
    ("bpchar", PgType::Text),
    ("name", PgType::Text),
    ("char", PgType::Text),
];

impl PgType {
    /// `numeric` with the scale of a quotient.
    pub(crate) const NUMERIC: Self = Self::Numeric(QUOTIENT_SCALE);

    pub(crate) fn array_type(self) -> Self {
        Self::List(Box::new(self))
    }

    /// Looks up a type by any of its names, or by its [`Self::short_name_with_scale`].
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        if let Some(item) = name.strip_suffix("[]") {
            return Self::from_name(item)
                .filter(|item| item.element_type().is_none())
                .map(Self::array_type);
        }
        if let Some(scale) = name.strip_prefix("numeric.") {
            return scale.parse().ok().filter(|scale| *scale <= DIGITS_MAX).map(Self::Numeric);
        }
        let own =
            TYPE_TABLE.into_iter().find(|(_, short, long, ..)| [*short, *long].contains(&name));
        let other =
            || TYPE_ALIASES.into_iter().find(|(other, _)| *other == name).map(|(_, kind)| kind);
        own.map(|(kind, ..)| kind).or_else(other)
    }

    /// Returns a short name that identifies the type exactly, including its scale.
    pub(crate) fn short_name_with_scale(&self) -> String {
        match self {
            Self::Numeric(scale) => format!("numeric.{scale}"),
            Self::List(item) => format!("{}[]", item.short_name_with_scale()),
            other => other.catalog_name().to_owned(),
        }
    }

    /// Returns the catalog name of the type or, for an array, of its element type.
    pub(crate) fn catalog_name(&self) -> &'static str {
        self.type_table_entry().1
    }

    fn type_table_entry(&self) -> (Self, &'static str, &'static str, Type, Type) {
        let own = self.element_type().unwrap_or(self);
        let [first, ..] = TYPE_TABLE;
        TYPE_TABLE.into_iter().find(|(kind, ..)| kind.eq_ignoring_scale(own)).unwrap_or(first)
    }

    /// Returns true if both are the same type in PostgreSQL, that is, ignoring scale.
    pub(crate) fn eq_ignoring_scale(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Numeric(_), Self::Numeric(_)) => true,
            (Self::List(one), Self::List(other)) => one.eq_ignoring_scale(other),
            _ => self == other,
        }
    }

    /// Returns the element type of an array.
    pub(crate) fn element_type(&self) -> Option<&Self> {
        match self {
            Self::List(item) => Some(item),
            _ => None,
        }
    }

    pub(crate) fn is_integer(&self) -> bool {
        matches!(self, Self::Int2 | Self::Int4 | Self::Oid | Self::Int8)
    }

    pub(crate) fn is_number(&self) -> bool {
        self.is_integer() || matches!(self, Self::Numeric(_) | Self::Float4 | Self::Float8)
    }

    /// Returns the number of decimal places.
    pub(crate) fn scale(&self) -> u8 {
        match self {
            Self::Numeric(scale) => *scale,
            Self::List(item) => item.scale(),
            _ => 0,
        }
    }

    /// Returns true if this type converts implicitly to `to`.
    pub(crate) fn can_implicitly_cast_to(&self, to: &Self) -> bool {
        // Within each family, a type converts to every type that is listed after it.
        let numbers = [
            Self::Int2,
            Self::Int4,
            Self::Oid,
            Self::Int8,
            Self::NUMERIC,
            Self::Float4,
            Self::Float8,
        ];
        let dates = [Self::Date, Self::Timestamp, Self::Timestamptz];
        let times = [Self::Time, Self::Interval];

        match (self, to) {
            (Self::List(from_item), Self::List(to_item)) => {
                from_item.can_implicitly_cast_to(to_item)
            }
            // `Unknown` is the type of a literal such as `'1'`, which takes whichever type is
            // needed.
            (Self::Unknown, _) => true,
            // The lake's tables store JSON as text.
            (Self::Text, Self::Json | Self::Jsonb) => true,
            _ => {
                self.eq_ignoring_scale(to)
                    || self.is_listed_before(to, &numbers)
                    || self.is_listed_before(to, &dates)
                    || self.is_listed_before(to, &times)
            }
        }
    }

    /// Returns true if `family` contains both types, and this one comes before `other`.
    fn is_listed_before(&self, other: &Self, family: &[Self]) -> bool {
        let rank = |kind: &Self| family.iter().position(|member| member.eq_ignoring_scale(kind));
        match (rank(self), rank(other)) {
            (Some(self_rank), Some(other_rank)) => self_rank < other_rank,
            _ => false,
        }
    }

    /// Returns the wire protocol type.
    pub fn to_wire(&self) -> Type {
        let (.., own, list) = self.type_table_entry();
        if self.element_type().is_some() { list } else { own }
    }

    /// Converts a wire protocol type. Returns `None` if the lake does not support it.
    pub fn from_wire(wire: &Type) -> Option<Self> {
        match wire.name().strip_prefix('_') {
            Some(item) => Self::from_name(item).map(Self::array_type),
            None => Self::from_name(wire.name()),
        }
    }

    /// Returns the Arrow type. `json` and `jsonb` use Arrow types that nothing else here uses, so
    /// they are recognizable anywhere in a plan.
    pub(crate) fn to_arrow(&self) -> DataType {
        match self {
            Self::Unknown => DataType::Null,
            Self::Bool => DataType::Boolean,
            Self::Int2 => DataType::Int16,
            Self::Int4 => DataType::Int32,
            Self::Oid => DataType::UInt32,
            Self::Int8 => DataType::Int64,
            Self::Numeric(scale) => DataType::Decimal128(DIGITS_MAX, scale.cast_signed()),
            Self::Float4 => DataType::Float32,
            Self::Float8 => DataType::Float64,
            Self::Text | Self::Record => DataType::Utf8,
            Self::Json => DataType::LargeBinary,
            Self::Jsonb => DataType::BinaryView,
            Self::Bytea => DataType::Binary,
            Self::Date => DataType::Date32,
            Self::Time => DataType::Time64(TimeUnit::Microsecond),
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
            Self::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            Self::List(item) => DataType::new_list(item.to_arrow(), true),
        }
    }

    /// Returns the type that an Arrow type is presented as.
    pub(crate) fn from_arrow(arrow: &DataType) -> Self {
        use DataType as Arrow;
        match arrow {
            Arrow::Null => Self::Unknown,
            Arrow::Boolean => Self::Bool,
            Arrow::Int8 | Arrow::UInt8 | Arrow::Int16 => Self::Int2,
            Arrow::UInt16 | Arrow::Int32 => Self::Int4,
            Arrow::UInt32 => Self::Oid,
            Arrow::Int64 | Arrow::UInt64 => Self::Int8,
            // Arrow allows a negative scale, which is presented as a scale of zero.
            Arrow::Decimal128(_, scale) | Arrow::Decimal256(_, scale) => {
                Self::Numeric((*scale).max(0).unsigned_abs())
            }
            Arrow::Float16 | Arrow::Float32 => Self::Float4,
            Arrow::Float64 => Self::Float8,

            // Arrow has no JSON types, so two of its binary types are reserved for them.
            Arrow::LargeBinary => Self::Json,
            Arrow::BinaryView => Self::Jsonb,
            Arrow::Binary | Arrow::FixedSizeBinary(_) => Self::Bytea,

            Arrow::Date32 | Arrow::Date64 => Self::Date,
            Arrow::Time32(_) | Arrow::Time64(_) => Self::Time,
            Arrow::Timestamp(_, None) => Self::Timestamp,
            Arrow::Timestamp(_, Some(_)) => Self::Timestamptz,
            Arrow::Interval(_) | Arrow::Duration(_) => Self::Interval,

            Arrow::Struct(_) => Self::Record,
            Arrow::List(item) | Arrow::LargeList(item) | Arrow::FixedSizeList(item, _) => {
                Self::from_arrow(item.data_type()).array_type()
            }
            Arrow::Dictionary(_, values) => Self::from_arrow(values),
            _ => Self::Text,
        }
    }
}

impl fmt::Display for PgType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            self.type_table_entry().2,
            if self.element_type().is_some() { "[]" } else { "" }
        )
    }
}
