//! Runs the dialect's functions inside DataFusion.
//!
//! Only two UDFs are registered. The first argument of each call names the actual function, its
//! result type and the session's time zone. A plan therefore means the same on a worker, which
//! looks up UDFs by name only.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{ScalarValue, internal_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::patterns::CompiledRegex;
use super::{FunctionImpl, FunctionOverload, RowFunction, overload_by_name, time_parts};
use crate::CancelFlag;
use crate::error::{OUT_OF_MEMORY, pg_error};
use crate::values::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, ValueReader, ValueWriter};

/// The UDF name for functions whose results are no longer than their arguments.
pub const PLAIN_UDF_NAME: &str = "pg";
/// The UDF name for functions whose results can be longer than their arguments. Each statement has
/// a limit for these.
pub const GROWING_UDF_NAME: &str = "pg_growing";

/// The maximum size of a string that a function returns, in bytes. A function that consumes the
/// string may need many times as much memory.
const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The implementation of the [`PLAIN_UDF_NAME`] and [`GROWING_UDF_NAME`] UDFs.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct DispatchUdf(&'static str, Signature);

impl DispatchUdf {
    /// Returns the `PLAIN` and `GROWING` UDFs, in that order.
    pub fn all_udfs() -> [Arc<ScalarUDF>; 2] {
        [false, true].map(dispatch_udf)
    }
}

pub(crate) fn dispatch_udf(grows: bool) -> Arc<ScalarUDF> {
    static BOTH: LazyLock<[Arc<ScalarUDF>; 2]> = LazyLock::new(|| {
        [PLAIN_UDF_NAME, GROWING_UDF_NAME].map(|name| {
            Arc::new(DispatchUdf(name, Signature::variadic_any(Volatility::Immutable)).into())
        })
    });
    Arc::clone(&BOTH[usize::from(grows)])
}

/// The function, result type and time zone that are encoded in the first argument of a call.
pub(crate) struct CallDescriptor {
    pub(crate) function: &'static FunctionOverload,
    pub(crate) return_type: PgType,
    pub(crate) zone: PgTimeZone,
}

impl CallDescriptor {
    pub(crate) fn encode(&self) -> String {
        format!(
            "{} {} {}",
            self.function.name,
            self.return_type.short_name_with_scale(),
            self.zone.datafusion_name()
        )
    }

    /// Decodes only the result type.
    pub(crate) fn decode_return_type(descriptor: &ScalarValue) -> Option<PgType> {
        PgType::from_name(descriptor.try_as_str()??.rsplit(' ').nth(1)?)
    }

    pub(crate) fn decode(descriptor: &ScalarValue) -> Option<Self> {
        let mut parts = descriptor.try_as_str()??.rsplitn(3, ' ');
        Some(Self {
            zone: PgTimeZone::from_datafusion_name(parts.next()?)?,
            return_type: PgType::from_name(parts.next()?)?,
            function: overload_by_name(parts.next()?)?,
        })
    }
}

impl ScalarUDFImpl for DispatchUdf {
    fn name(&self) -> &str {
        self.0
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Err(internal_datafusion_err!("the type of a call is in its first argument"))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let gives = args
            .scalar_arguments
            .first()
            .and_then(|descriptor| CallDescriptor::decode_return_type((*descriptor)?));
        let gives = gives.map_or_else(|| self.return_type(&[]), |kind| Ok(kind.to_arrow()))?;
        Ok(Arc::new(Field::new(self.0, gives, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        evaluate_call_on_batch(&args, usize::MAX)
    }
}

/// Returns true if the first argument of a call names `generate_series`.
pub fn is_generate_series_call(descriptor: &ScalarValue) -> bool {
    descriptor
        .try_as_str()
        .flatten()
        .is_some_and(|descriptor| descriptor.starts_with("generate_series("))
}

/// Evaluates a call of a PostgreSQL function for every row of a batch. Fails if the results exceed
/// `bytes_max` in total.
///
/// DataFusion sees these functions as one user-defined function. The planner adds a constant first
/// argument, the descriptor, that says which function is meant.
pub fn evaluate_call_on_batch(
    call: &ScalarFunctionArgs,
    bytes_max: usize,
) -> Result<ColumnarValue> {
    // Split the descriptor from the actual arguments, and find the code that computes one row.
    let unknown_function =
        || internal_datafusion_err!("the plan calls a function from a different version");
    let Some((ColumnarValue::Scalar(encoded), arguments)) = call.args.split_first() else {
        return Err(unknown_function());
    };
    let descriptor = CallDescriptor::decode(encoded).ok_or_else(unknown_function)?;
    let FunctionImpl::Rows(body) = descriptor.function.entry.body else {
        return Err(unknown_function());
    };

    // Common calls on a timestamp column are computed for the whole column at once.
    if let [ColumnarValue::Scalar(first), ColumnarValue::Array(times)] = arguments
        && let Some(first_text) = first.try_as_str().flatten()
        && let Some(results) = time_parts::try_vectorized_fast_path(&descriptor, first_text, times)
    {
        return Ok(ColumnarValue::Array(results));
    }

    evaluate_call_by_row(call, &descriptor, body, arguments, bytes_max)
}

/// Calls `body` once for each row of `arguments`. Fails if the results exceed `bytes_max` in total.
fn evaluate_call_by_row(
    call: &ScalarFunctionArgs,
    descriptor: &CallDescriptor,
    body: RowFunction,
    arguments: &[ColumnarValue],
    bytes_max: usize,
) -> Result<ColumnarValue> {
    let readers = create_argument_readers(arguments, descriptor.zone)?;
    let kinds: Vec<PgType> =
        arguments.iter().map(|value| PgType::from_arrow(&value.data_type())).collect();

    // If all arguments are constant, one row gives the result for the whole batch.
    let is_constant = |value: &ColumnarValue| matches!(value, ColumnarValue::Scalar(_));
    let is_scalar_call = arguments.iter().all(is_constant);
    let row_count = if is_scalar_call { 1 } else { call.number_rows };

    let mut values = vec![PgValue::Null; arguments.len()];
    let mut writer = ValueWriter::new(&descriptor.return_type, row_count);
    let mut bytes_left = bytes_max;
    let cached_regex = RefCell::default();
    let cancel = CancelFlag::from_options(&call.config_options);

    for row in 0..row_count {
        // Load this row's arguments into `values`. A constant is the same in every row, so it is
        // loaded only for the first.
        for ((value, reader), argument) in values.iter_mut().zip(&readers).zip(arguments) {
            if row == 0 || !is_constant(argument) {
                *value = reader.get(row)?;
            }
        }

        let row_call = CallArgs {
            values: &values,
            kinds: &kinds,
            descriptor,
            bytes_max: bytes_left,
            pattern: &cached_regex,
            cancel: &cancel,
        };
        // This fails if the result exceeds `bytes_left`, so the subtraction cannot underflow.
        let result_bytes = append_row_result(&mut writer, body, &row_call)?;
        bytes_left -= result_bytes;
    }

    let array = writer.finish()?;
    if is_scalar_call {
        let scalar = ScalarValue::try_from_array(&array, 0)?;
        return Ok(ColumnarValue::Scalar(scalar));
    }
    Ok(ColumnarValue::Array(array))
}

/// Creates a reader for each argument. A constant is read as a column with one row.
fn create_argument_readers(
    arguments: &[ColumnarValue],
    zone: PgTimeZone,
) -> Result<Vec<ValueReader>> {
    let create_reader = |argument: &ColumnarValue| match argument {
        ColumnarValue::Scalar(scalar) => ValueReader::from_array(&scalar.to_array()?, zone),
        ColumnarValue::Array(array) => ValueReader::from_array(array, zone),
    };
    arguments.iter().map(create_reader).collect()
}

/// Evaluates `body` for one row, appends the result to `writer`, and returns its size in bytes.
/// Fails if the result exceeds the bytes that `args` has left.
fn append_row_result<'a>(
    writer: &mut ValueWriter,
    body: RowFunction,
    args: &'a CallArgs<'a>,
) -> Result<usize> {
    // A strict function returns NULL if any argument is NULL.
    let skips_body =
        args.descriptor.function.entry.is_strict && args.values.iter().any(PgValue::is_null);
    let result = if skips_body { PgValue::Null } else { body(args)? };
    if result.bytes().len() > VALUE_BYTES_MAX {
        return Err(args.result_too_long_error());
    }

    let bytes = writer.push(&result)?;
    args.check_size_and_cancel(bytes)?;
    Ok(bytes)
}

/// The arguments of a call for one row. A missing argument reads as NULL.
pub(crate) struct CallArgs<'a> {
    pub(super) values: &'a [PgValue<'a>],
    pub(super) kinds: &'a [PgType],
    descriptor: &'a CallDescriptor,
    /// The maximum size of the result, in bytes.
    bytes_max: usize,
    /// The compiled regular expression, cached from the previous row.
    pub(super) pattern: &'a RefCell<Option<CompiledRegex>>,
    /// The cancellation flag, which long loops must check. A result that is returned after
    /// cancellation is discarded.
    pub(super) cancel: &'a CancelFlag,
}

impl<'a> CallArgs<'a> {
    pub(super) fn value(&self, at: usize) -> &'a PgValue<'a> {
        self.values.get(at).unwrap_or(&PgValue::Null)
    }

    /// Returns the argument, or `None` if it is NULL.
    pub(super) fn non_null_value(&self, at: usize) -> Option<&'a PgValue<'a>> {
        self.values.get(at).filter(|value| !value.is_null())
    }

    pub(super) fn arg_type(&self, at: usize) -> &'a PgType {
        self.kinds.get(at).unwrap_or(&PgType::Unknown)
    }

    pub(super) fn int(&self, at: usize) -> i64 {
        self.value(at).int()
    }

    pub(super) fn numeric(&self, at: usize) -> Decimal {
        self.value(at).numeric()
    }

    pub(super) fn float(&self, at: usize) -> f64 {
        self.value(at).float()
    }

    pub(super) fn text(&self, at: usize) -> &'a str {
        self.value(at).text()
    }

    pub(super) fn bytes(&self, at: usize) -> &'a [u8] {
        self.value(at).bytes()
    }

    pub(super) fn interval(&self, at: usize) -> PgInterval {
        self.value(at).interval()
    }

    pub(super) fn items(&self, at: usize) -> &'a [PgValue<'a>] {
        self.value(at).items()
    }

    /// Returns the function name without its argument types.
    pub(super) fn function_name(&self) -> &'a str {
        self.descriptor.function.name.split('(').next().unwrap_or_default()
    }

    pub(super) fn return_type(&self) -> &'a PgType {
        &self.descriptor.return_type
    }

    /// Returns the session's time zone.
    pub(super) fn zone(&self) -> PgTimeZone {
        self.descriptor.zone
    }

    /// Returns the zone in which to interpret an argument: the session's for `timestamptz`, and UTC
    /// for types that already hold local time.
    pub(super) fn zone_for_arg(&self, at: usize) -> PgTimeZone {
        if *self.arg_type(at) == PgType::Timestamptz { self.zone() } else { PgTimeZone::UTC }
    }

    /// Checks that a result of `bytes` fits and that the statement was not cancelled. Call it
    /// before allocating.
    pub(super) fn check_size_and_cancel(&self, bytes: usize) -> Result<()> {
        if bytes <= self.bytes_max {
            self.cancel.check_not_cancelled()
        } else {
            Err(self.result_too_long_error())
        }
    }

    fn result_too_long_error(&self) -> DataFusionError {
        let text = format!(
            "{} produces strings or arrays that exceed the memory limit per batch of rows; use shorter values, or fewer of them in one statement",
            self.function_name()
        );
        pg_error(OUT_OF_MEMORY, text)
    }

    /// Collects `items` into an array. Fails if the array exceeds the size limit.
    pub(super) fn build_array<T: Into<PgValue<'a>>>(
        &self,
        items: impl Iterator<Item = Result<T>>,
    ) -> Result<PgValue<'a>> {
        let mut bytes = 0;
        let item = |item: Result<T>| {
            let item: PgValue<'a> = item?.into();
            bytes += size_of_val(&item) + item.bytes().len();
            self.check_size_and_cancel(bytes).map(|()| item)
        };
        items.map(item).collect()
    }

    /// Joins `parts` with the separator `between`. Fails if the string exceeds the size limit.
    pub(super) fn join_strings<T: AsRef<str>>(
        &self,
        parts: impl Iterator<Item = Result<T>>,
        between: &str,
    ) -> Result<String> {
        let mut text = String::new();
        for (at, part) in parts.enumerate() {
            text.extend([if at > 0 { between } else { "" }, part?.as_ref()]);
            self.check_size_and_cancel(text.len())?;
        }
        Ok(text)
    }
}
