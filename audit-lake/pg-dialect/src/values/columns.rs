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

use super::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, text, time};
use crate::error::{OUT_OF_MEMORY, OUT_OF_RANGE, pg_error};

/// The maximum number of elements in an array value that is read.
const ARRAY_ELEMENTS_MAX: usize = 1_000_000;
const NANOS_PER_MICRO: i64 = 1_000;

/// Casts an Arrow array. A value that does not fit is an error.
fn cast_arrow_array(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    Ok(cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })?)
}

/// Reads values from an Arrow array.
pub struct ValueReader {
    nulls: Option<NullBuffer>,
    values: TypedColumn,
}

enum TypedColumn {
    Bool(BooleanArray),
    Int(Int64Array),
    Numeric(Decimal128Array, u8),
    Float(Float64Array),
    Text(StringArray),
    Bytes(BinaryArray),
    Interval(IntervalMonthDayNanoArray),
    List(OffsetBuffer<i32>, Box<ValueReader>),
    Record(Vec<(PgType, ValueReader)>, PgTimeZone),
}

impl ValueReader {
    /// Creates a reader. Records are read as text, and `zone` is the time zone for the timestamps
    /// in them.
    pub fn from_array(array: &ArrayRef, zone: PgTimeZone) -> Result<Self> {
        // Several Arrow types map to one PostgreSQL type, so the array is cast to a single one.
        let kind = PgType::from_arrow(array.data_type());
        let canonical = || cast_arrow_array(array, &kind.to_arrow());

        let values = match &kind {
            PgType::Bool => TypedColumn::Bool(canonical()?.as_boolean().clone()),
            PgType::Numeric(scale) => {
                TypedColumn::Numeric(canonical()?.as_primitive().clone(), *scale)
            }
            PgType::Float4 | PgType::Float8 => {
                let floats = cast_arrow_array(array, &DataType::Float64)?;
                TypedColumn::Float(floats.as_primitive().clone())
            }
            PgType::Unknown | PgType::Text | PgType::Json | PgType::Jsonb => {
                let strings = cast_arrow_array(array, &DataType::Utf8)?;
                TypedColumn::Text(strings.as_string().clone())
            }
            PgType::Bytea => TypedColumn::Bytes(canonical()?.as_binary().clone()),
            PgType::Interval => TypedColumn::Interval(canonical()?.as_primitive().clone()),
            PgType::List(_) => {
                // Every kind of list is read as a plain list, which has 32-bit offsets.
                let plain_list = match array.data_type() {
                    DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                        cast_arrow_array(array, &DataType::List(Arc::clone(item)))?
                    }
                    _ => Arc::clone(array),
                };
                let list = plain_list.as_list::<i32>();
                let item_reader = Self::from_array(list.values(), zone)?;
                TypedColumn::List(list.offsets().clone(), Box::new(item_reader))
            }
            PgType::Record => {
                let mut fields = Vec::new();
                for column in array.as_struct().columns() {
                    let field_type = PgType::from_arrow(column.data_type());
                    fields.push((field_type, Self::from_array(column, zone)?));
                }
                TypedColumn::Record(fields, zone)
            }
            // Integers, dates, times and timestamps are all read as 64-bit integers.
            _ => {
                let integers = cast_arrow_array(&canonical()?, &DataType::Int64)?;
                TypedColumn::Int(integers.as_primitive().clone())
            }
        };

        Ok(Self { nulls: array.logical_nulls(), values })
    }

    /// Returns the value at the zero-based index `row`.
    pub fn get(&self, row: usize) -> Result<PgValue<'_>> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return Ok(PgValue::Null);
        }

        Ok(match &self.values {
            TypedColumn::Bool(array) => array.value(row).into(),
            TypedColumn::Int(array) => array.value(row).into(),
            TypedColumn::Numeric(array, scale) => {
                Decimal { digits: array.value(row), scale: *scale }.into()
            }
            TypedColumn::Float(array) => array.value(row).into(),
            TypedColumn::Text(array) => array.value(row).into(),
            TypedColumn::Bytes(array) => array.value(row).into(),
            TypedColumn::Interval(array) => {
                let IntervalMonthDayNano { months, days, nanoseconds } = array.value(row);
                PgInterval { months, days, micros: nanoseconds / NANOS_PER_MICRO }.into()
            }
            TypedColumn::List(offsets, items) => {
                // `items` holds the elements of all rows. The offsets delimit those of each row.
                let item_indexes = offsets[row] as usize..offsets[row + 1] as usize;
                if item_indexes.len() > ARRAY_ELEMENTS_MAX {
                    let message = format!(
                        "an array has {} elements, but the maximum is {ARRAY_ELEMENTS_MAX}; return them as rows instead",
                        item_indexes.len()
                    );
                    return Err(pg_error(OUT_OF_MEMORY, message));
                }
                item_indexes.map(|index| items.get(index)).collect::<Result<_>>()?
            }
            TypedColumn::Record(fields, zone) => {
                // A record is returned in its text format.
                let mut field_values = Vec::new();
                for (kind, reader) in fields {
                    field_values.push((kind, reader.get(row)?));
                }
                text::format_record(&field_values, *zone)?.into()
            }
        })
    }
}

/// Builds an Arrow array from values.
pub(crate) struct ValueWriter {
    kind: PgType,
    values: TypedBuilder,
}

enum TypedBuilder {
    Null(usize),
    Bool(BooleanBuilder),
    Int(Int64Builder),
    Numeric(Decimal128Builder),
    Float(Float64Builder),
    Text(StringBuilder),
    Bytes(BinaryBuilder),
    Interval(IntervalMonthDayNanoBuilder),
    /// The length of each array value, and the writer for the elements.
    List(Vec<Option<usize>>, Box<ValueWriter>),
}

impl ValueWriter {
    /// Creates a writer for a column of type `kind`, with capacity for `rows` values.
    pub(crate) fn new(kind: &PgType, rows: usize) -> Self {
        // The total size of variable-length values is not known in advance.
        let data_capacity = 0;

        let values = match kind {
            PgType::Unknown => TypedBuilder::Null(0),
            PgType::Bool => TypedBuilder::Bool(BooleanBuilder::with_capacity(rows)),
            PgType::Numeric(_) => {
                let builder = Decimal128Builder::with_capacity(rows);
                TypedBuilder::Numeric(builder.with_data_type(kind.to_arrow()))
            }
            PgType::Float4 | PgType::Float8 => {
                TypedBuilder::Float(Float64Builder::with_capacity(rows))
            }
            PgType::Text | PgType::Record => {
                TypedBuilder::Text(StringBuilder::with_capacity(rows, data_capacity))
            }
            PgType::Bytea | PgType::Json | PgType::Jsonb => {
                TypedBuilder::Bytes(BinaryBuilder::with_capacity(rows, data_capacity))
            }
            PgType::Interval => {
                TypedBuilder::Interval(IntervalMonthDayNanoBuilder::with_capacity(rows))
            }
            PgType::List(item_type) => {
                let item_writer = Self::new(item_type, rows);
                TypedBuilder::List(Vec::with_capacity(rows), Box::new(item_writer))
            }
            // Integers, dates, times and timestamps are all collected as 64-bit integers.
            _ => TypedBuilder::Int(Int64Builder::with_capacity(rows)),
        };

        Self { kind: kind.clone(), values }
    }

    /// Appends a value and returns its approximate size in bytes. Fails if it is out of range for
    /// the column's type.
    pub(crate) fn push(&mut self, value: &PgValue<'_>) -> Result<usize> {
        let kind = &self.kind;
        let non_null = if value.is_null() { None } else { Some(value) };

        match &mut self.values {
            TypedBuilder::Null(row_count) => *row_count += 1,
            TypedBuilder::Bool(builder) => {
                builder.append_option(non_null.map(|value| value.int() != 0))
            }
            TypedBuilder::Int(builder) => match non_null {
                Some(value) => builder.append_value(check_int_range(value.int(), kind)?),
                None => builder.append_null(),
            },
            TypedBuilder::Numeric(builder) => match non_null {
                // Arrow stores only the digits, so every value must have the column's scale.
                Some(value) => builder.append_value(value.numeric().rescale(kind.scale())?.digits),
                None => builder.append_null(),
            },
            TypedBuilder::Float(builder) => match non_null {
                Some(value) => builder.append_value(check_float_range(value.float(), kind)?),
                None => builder.append_null(),
            },
            TypedBuilder::Text(builder) => builder.append_option(non_null.map(PgValue::text)),
            TypedBuilder::Bytes(builder) => builder.append_option(non_null.map(PgValue::bytes)),
            TypedBuilder::Interval(builder) => match non_null {
                Some(value) => {
                    let PgInterval { months, days, micros } = value.interval();
                    let nanoseconds = micros
                        .checked_mul(NANOS_PER_MICRO)
                        .ok_or_else(PgInterval::out_of_range_error)?;
                    builder.append_value(IntervalMonthDayNano { months, days, nanoseconds });
                }
                None => builder.append_null(),
            },
            TypedBuilder::List(lengths, item_writer) => {
                // One writer holds the elements of all rows, and `lengths` delimits the rows.
                lengths.push(non_null.map(|list| list.items().len()));
                let mut total_size = 0;
                for item in value.items() {
                    total_size += item_writer.push(item)?;
                }
                return Ok(total_size);
            }
        }

        // A scalar counts as one 64-bit word plus any variable-length data.
        Ok(size_of::<i64>() + value.bytes().len())
    }

    pub(crate) fn finish(self) -> Result<ArrayRef> {
        let array: ArrayRef = match self.values {
            TypedBuilder::Null(rows) => Arc::new(NullArray::new(rows)),
            TypedBuilder::Bool(mut all) => Arc::new(all.finish()),
            TypedBuilder::Int(mut all) => Arc::new(all.finish()),
            TypedBuilder::Numeric(mut all) => Arc::new(all.finish()),
            TypedBuilder::Float(mut all) => Arc::new(all.finish()),
            TypedBuilder::Text(mut all) => Arc::new(all.finish()),
            TypedBuilder::Bytes(mut all) => Arc::new(all.finish()),
            TypedBuilder::Interval(mut all) => Arc::new(all.finish()),
            TypedBuilder::List(lengths, items) => {
                let items = items.finish()?;
                let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
                let offsets =
                    OffsetBuffer::from_lengths(lengths.iter().map(|length| length.unwrap_or(0)));
                let nulls = lengths.iter().map(Option::is_some).collect();
                Arc::new(ListArray::try_new(field, offsets, items, Some(nulls))?)
            }
        };
        cast_arrow_array(&array, &self.kind.to_arrow())
    }
}

fn check_int_range(number: i64, kind: &PgType) -> Result<i64> {
    let fits = match kind {
        PgType::Int2 => i16::try_from(number).is_ok(),
        PgType::Int4 => i32::try_from(number).is_ok(),
        PgType::Oid => u32::try_from(number).is_ok(),
        PgType::Date => {
            return time::check_timestamp_range(number.saturating_mul(time::DAY)).map(|_| number);
        }
        PgType::Timestamp | PgType::Timestamptz => return time::check_timestamp_range(number),
        _ => true,
    };
    if fits { Ok(number) } else { Err(pg_error(OUT_OF_RANGE, format!("{kind} out of range"))) }
}

fn check_float_range(number: f64, kind: &PgType) -> Result<f64> {
    let short = number as f32;
    let is_lost = short.is_infinite() != number.is_infinite() || (short == 0.0) != (number == 0.0);
    if *kind == PgType::Float4 && is_lost {
        return Err(pg_error(OUT_OF_RANGE, "value out of range for type real"));
    }
    Ok(number)
}
