//! PostgreSQL's `to_char`. DataFusion's own function uses different patterns, and would output
//! PostgreSQL's patterns literally.

mod numbers;
mod times;

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray, StringBuilder};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::cast::as_string_array;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};

/// Formats a date, timestamp or number with a template pattern.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ToChar {
    signature: Signature,
    aliases: [String; 1],
}

impl Default for ToChar {
    fn default() -> Self {
        Self::new()
    }
}

impl ToChar {
    /// Creates the `to_char` function, with the alias `date_format`.
    pub fn new() -> Self {
        // DataFusion's `to_char` has this alias, and would otherwise remain reachable through it.
        let aliases = ["date_format".to_owned()];
        Self { signature: Signature::any(2, Volatility::Stable), aliases }
    }
}

/// Returns the error for unsupported input. Output that is almost right is worse than an error.
fn unsupported_error(text: String) -> DataFusionError {
    DataFusionError::NotImplemented(text)
}

impl ScalarUDFImpl for ToChar {
    fn name(&self) -> &str {
        "to_char"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_one = arguments.args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_)));
        let arrays = ColumnarValue::values_to_arrays(&arguments.args)?;
        let [values, patterns] = &arrays[..] else {
            return Err(unsupported_error("to_char takes a value and a pattern".to_owned()));
        };
        let patterns = cast(patterns, &DataType::Utf8)?;
        let written: ArrayRef =
            Arc::new(format_column_with_patterns(values, as_string_array(&patterns)?)?);
        if is_one {
            return datafusion::common::ScalarValue::try_from_array(&written, 0)
                .map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(written))
    }
}

fn format_column_with_patterns(values: &ArrayRef, patterns: &StringArray) -> Result<StringArray> {
    match values.data_type() {
        DataType::Null => Ok(StringArray::new_null(values.len())),
        DataType::Timestamp(_, zone) => {
            let micros = DataType::Timestamp(TimeUnit::Microsecond, zone.clone());
            format_timestamp_column(&cast(values, &micros)?, patterns)
        }
        DataType::Date32 | DataType::Date64 => format_timestamp_column(
            &cast(values, &DataType::Timestamp(TimeUnit::Microsecond, None))?,
            patterns,
        ),
        numeric if numeric.is_numeric() => format_rows_with_patterns(
            values,
            patterns,
            numbers::NumberPattern::parse,
            |pattern, at| Ok(pattern.format(&array_value_to_string(values, at)?)),
        ),
        other => Err(unsupported_error(format!(
            "to_char does not support type {other}; it formats only times and numbers"
        ))),
    }
}

fn format_timestamp_column(values: &ArrayRef, patterns: &StringArray) -> Result<StringArray> {
    let local = times::LocalTimeColumn::new(values)?;
    let micros = values.as_primitive::<TimestampMicrosecondType>();
    format_rows_with_patterns(values, patterns, times::DateTimePattern::parse, |pattern, at| {
        pattern.format(&local.local_time_at(micros.value(at), at)?)
    })
}

/// Formats each value with the pattern in the same row. The result is NULL if either is NULL.
/// `format_row` receives the parsed pattern and the index of the row.
fn format_rows_with_patterns<'p, P>(
    values: &ArrayRef,
    patterns: &'p StringArray,
    parse_pattern: impl Fn(&'p str) -> Result<P>,
    format_row: impl Fn(&P, usize) -> Result<String>,
) -> Result<StringArray> {
    let mut results = StringBuilder::new();
    let mut previous = None::<(&str, P)>;
    for row in 0..values.len() {
        if values.is_null(row) || patterns.is_null(row) {
            results.append_null();
            continue;
        }

        // The parsed pattern is reused for as long as its text stays the same.
        let pattern_text = patterns.value(row);
        let pattern = match previous.take() {
            Some((previous_text, pattern)) if previous_text == pattern_text => pattern,
            _ => parse_pattern(pattern_text)?,
        };
        let formatted = format_row(&pattern, row)?;
        results.append_value(formatted);
        previous = Some((pattern_text, pattern));
    }

    Ok(results.finish())
}
