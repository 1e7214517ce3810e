//! Reads values from Arrow arrays and writes values to them.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, BooleanArray, BooleanBuilder,
    Decimal128Array, Decimal128Builder, Float64Array, Float64Builder, Int64Array, Int64Builder,
    IntervalMonthDayNanoArray, IntervalMonthDayNanoBuilder, ListArray, NullArray, StringArray,
    StringBuilder,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Field, IntervalMonthDayNano};
use datafusion::error::Result;

use super::{Decimal, Interval, Kind, Value, Zone, text, time};
use crate::dialect::fault::{OUT_OF_MEMORY, OUT_OF_RANGE, fault};

/// The maximum number of elements in an array value that is read.
const ITEMS_MAX: usize = 1_000_000;
const NANOS_PER_MICRO: i64 = 1_000;

/// Casts an Arrow array. A value that does not fit is an error.
fn cast(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    Ok(cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })?)
}

/// Reads values from an Arrow array.
pub(crate) struct Reader {
    nulls: Option<NullBuffer>,
    values: Values,
}

enum Values {
    Bool(BooleanArray),
    Int(Int64Array),
    Numeric(Decimal128Array, u8),
    Float(Float64Array),
    Text(StringArray),
    Bytes(BinaryArray),
    Interval(IntervalMonthDayNanoArray),
    List(OffsetBuffer<i32>, Box<Reader>),
    Record(Vec<(Kind, Reader)>, Zone),
}

impl Reader {
    /// Creates a reader. Records are read as text, and `zone` is the time zone for the timestamps
    /// in them.
    pub(crate) fn of(array: &ArrayRef, zone: Zone) -> Result<Self> {
        let kind = Kind::of(array.data_type());
        let own = || cast(array, &kind.arrow());
        let values = match &kind {
            Kind::Bool => Values::Bool(own()?.as_boolean().clone()),
            Kind::Numeric(scale) => Values::Numeric(own()?.as_primitive().clone(), *scale),
            Kind::Float4 | Kind::Float8 => {
                Values::Float(cast(array, &DataType::Float64)?.as_primitive().clone())
            }
            Kind::Unknown | Kind::Text | Kind::Json | Kind::Jsonb => {
                Values::Text(cast(array, &DataType::Utf8)?.as_string().clone())
            }
            Kind::Bytea => Values::Bytes(own()?.as_binary().clone()),
            Kind::Interval => Values::Interval(own()?.as_primitive().clone()),
            Kind::List(_) => {
                let list = match array.data_type() {
                    DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                        cast(array, &DataType::List(Arc::clone(item)))?
                    }
                    _ => Arc::clone(array),
                };
                let list = list.as_list::<i32>();
                Values::List(list.offsets().clone(), Box::new(Self::of(list.values(), zone)?))
            }
            Kind::Record => {
                let field =
                    |field: &ArrayRef| Ok((Kind::of(field.data_type()), Self::of(field, zone)?));
                Values::Record(
                    array.as_struct().columns().iter().map(field).collect::<Result<_>>()?,
                    zone,
                )
            }
            _ => Values::Int(cast(&own()?, &DataType::Int64)?.as_primitive().clone()),
        };
        Ok(Self { nulls: array.logical_nulls(), values })
    }

    pub(crate) fn get(&self, row: usize) -> Result<Value<'_>> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return Ok(Value::Null);
        }
        Ok(match &self.values {
            Values::Bool(all) => all.value(row).into(),
            Values::Int(all) => all.value(row).into(),
            Values::Numeric(all, scale) => Decimal { digits: all.value(row), scale: *scale }.into(),
            Values::Float(all) => all.value(row).into(),
            Values::Text(all) => all.value(row).into(),
            Values::Bytes(all) => all.value(row).into(),
            Values::Interval(all) => {
                let IntervalMonthDayNano { months, days, nanoseconds } = all.value(row);
                Interval { months, days, micros: nanoseconds / NANOS_PER_MICRO }.into()
            }
            Values::List(offsets, items) => {
                let rows = offsets[row] as usize..offsets[row + 1] as usize;
                if rows.len() > ITEMS_MAX {
                    let text = format!(
                        "an array has {} elements, but the maximum is {ITEMS_MAX}; return them as rows instead",
                        rows.len()
                    );
                    return Err(fault(OUT_OF_MEMORY, text));
                }
                rows.map(|row| items.get(row)).collect::<Result<_>>()?
            }
            Values::Record(fields, zone) => {
                let fields = fields.iter().map(|(kind, field)| Ok((kind, field.get(row)?)));
                text::record(&fields.collect::<Result<Vec<_>>>()?, *zone)?.into()
            }
        })
    }
}

/// Builds an Arrow array from values.
pub(crate) struct Writer {
    kind: Kind,
    values: Written,
}

enum Written {
    Null(usize),
    Bool(BooleanBuilder),
    Int(Int64Builder),
    Numeric(Decimal128Builder),
    Float(Float64Builder),
    Text(StringBuilder),
    Bytes(BinaryBuilder),
    Interval(IntervalMonthDayNanoBuilder),
    /// The length of each array value, and the writer for the elements.
    List(Vec<Option<usize>>, Box<Writer>),
}

impl Writer {
    pub(crate) fn new(kind: &Kind, rows: usize) -> Self {
        let values = match kind {
            Kind::Unknown => Written::Null(0),
            Kind::Bool => Written::Bool(BooleanBuilder::with_capacity(rows)),
            Kind::Numeric(_) => Written::Numeric(
                Decimal128Builder::with_capacity(rows).with_data_type(kind.arrow()),
            ),
            Kind::Float4 | Kind::Float8 => Written::Float(Float64Builder::with_capacity(rows)),
            Kind::Text | Kind::Record => Written::Text(StringBuilder::with_capacity(rows, 0)),
            Kind::Bytea | Kind::Json | Kind::Jsonb => {
                Written::Bytes(BinaryBuilder::with_capacity(rows, 0))
            }
            Kind::Interval => Written::Interval(IntervalMonthDayNanoBuilder::with_capacity(rows)),
            Kind::List(item) => {
                Written::List(Vec::with_capacity(rows), Box::new(Self::new(item, rows)))
            }
            _ => Written::Int(Int64Builder::with_capacity(rows)),
        };
        Self { kind: kind.clone(), values }
    }

    /// Appends a value and returns its approximate size in bytes. Fails if it is out of range for
    /// the column's type.
    pub(crate) fn push(&mut self, value: &Value<'_>) -> Result<usize> {
        let (kind, given) = (&self.kind, Some(value).filter(|value| !value.is_null()));
        match &mut self.values {
            Written::Null(rows) => *rows += 1,
            Written::Bool(all) => all.append_option(given.map(|value| value.int() != 0)),
            Written::Int(all) => {
                all.append_option(given.map(|value| whole(value.int(), kind)).transpose()?)
            }
            Written::Numeric(all) => {
                let scaled = given.map(|value| value.numeric().scaled(kind.scale())).transpose()?;
                all.append_option(scaled.map(|number| number.digits));
            }
            Written::Float(all) => {
                all.append_option(given.map(|value| float(value.float(), kind)).transpose()?)
            }
            Written::Text(all) => all.append_option(given.map(Value::text)),
            Written::Bytes(all) => all.append_option(given.map(Value::bytes)),
            Written::Interval(all) => {
                let Interval { months, days, micros } = value.interval();
                let nanoseconds =
                    micros.checked_mul(NANOS_PER_MICRO).ok_or_else(Interval::out_of_range)?;
                all.append_option(given.map(|_| IntervalMonthDayNano {
                    months,
                    days,
                    nanoseconds,
                }));
            }
            Written::List(lengths, items) => {
                lengths.push(given.map(|list| list.items().len()));
                return value.items().iter().map(|item| items.push(item)).sum();
            }
        }
        Ok(size_of::<i64>() + value.bytes().len())
    }

    pub(crate) fn finish(self) -> Result<ArrayRef> {
        let array: ArrayRef = match self.values {
            Written::Null(rows) => Arc::new(NullArray::new(rows)),
            Written::Bool(mut all) => Arc::new(all.finish()),
            Written::Int(mut all) => Arc::new(all.finish()),
            Written::Numeric(mut all) => Arc::new(all.finish()),
            Written::Float(mut all) => Arc::new(all.finish()),
            Written::Text(mut all) => Arc::new(all.finish()),
            Written::Bytes(mut all) => Arc::new(all.finish()),
            Written::Interval(mut all) => Arc::new(all.finish()),
            Written::List(lengths, items) => {
                let items = items.finish()?;
                let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
                let offsets =
                    OffsetBuffer::from_lengths(lengths.iter().map(|length| length.unwrap_or(0)));
                let nulls = lengths.iter().map(Option::is_some).collect();
                Arc::new(ListArray::try_new(field, offsets, items, Some(nulls))?)
            }
        };
        cast(&array, &self.kind.arrow())
    }
}

fn whole(number: i64, kind: &Kind) -> Result<i64> {
    let fits = match kind {
        Kind::Int2 => i16::try_from(number).is_ok(),
        Kind::Int4 => i32::try_from(number).is_ok(),
        Kind::Oid => u32::try_from(number).is_ok(),
        Kind::Date => return time::checked(number.saturating_mul(time::DAY)).map(|_| number),
        Kind::Timestamp | Kind::Timestamptz => return time::checked(number),
        _ => true,
    };
    if fits { Ok(number) } else { Err(fault(OUT_OF_RANGE, format!("{kind} out of range"))) }
}

fn float(number: f64, kind: &Kind) -> Result<f64> {
    let short = number as f32;
    let is_lost = short.is_infinite() != number.is_infinite() || (short == 0.0) != (number == 0.0);
    if *kind == Kind::Float4 && is_lost {
        return Err(fault(OUT_OF_RANGE, "value out of range for type real"));
    }
    Ok(number)
}
