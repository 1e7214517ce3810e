//! How the engine runs the functions of the tables. It knows two: the first argument of a call says which of ours is meant, with the type of
//! its result and the session's zone. So a plan means the same on a worker, which gets functions by their names alone.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{ScalarValue, internal_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::patterns::Compiled;
use super::{Body, Function, known, time_parts};
use crate::dialect::Stop;
use crate::dialect::fault::{OUT_OF_MEMORY, fault};
use crate::dialect::values::{Decimal, Interval, Kind, Reader, Value, Writer, Zone};

/// The engine's name for functions whose results are no longer than their arguments.
pub(crate) const PLAIN: &str = "pg";
/// And for the others, which a statement has a bound for.
pub(crate) const GROWING: &str = "pg_growing";

/// The longest text that a function gives, in bytes: the next one may take many times that for it.
const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One of the two.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Calls(&'static str, Signature);

impl Calls {
    pub(crate) fn both() -> [Arc<ScalarUDF>; 2] {
        [false, true].map(udf)
    }
}

pub(in crate::dialect) fn udf(grows: bool) -> Arc<ScalarUDF> {
    static BOTH: LazyLock<[Arc<ScalarUDF>; 2]> = LazyLock::new(|| {
        [PLAIN, GROWING].map(|name| {
            Arc::new(Calls(name, Signature::variadic_any(Volatility::Immutable)).into())
        })
    });
    Arc::clone(&BOTH[usize::from(grows)])
}

/// What the first argument says.
pub(in crate::dialect) struct Described {
    pub(in crate::dialect) function: &'static Function,
    pub(in crate::dialect) gives: Kind,
    pub(in crate::dialect) zone: Zone,
}

impl Described {
    pub(in crate::dialect) fn write(&self) -> String {
        format!("{} {} {}", self.function.name, self.gives.code(), self.zone.name())
    }

    /// The type of the result alone.
    pub(in crate::dialect) fn gives(said: &ScalarValue) -> Option<Kind> {
        Kind::named(said.try_as_str()??.rsplit(' ').nth(1)?)
    }

    pub(in crate::dialect) fn read(said: &ScalarValue) -> Option<Self> {
        let mut parts = said.try_as_str()??.rsplitn(3, ' ');
        Some(Self {
            zone: Zone::of_name(parts.next()?)?,
            gives: Kind::named(parts.next()?)?,
            function: known(parts.next()?)?,
        })
    }
}

impl ScalarUDFImpl for Calls {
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
        let gives = args.scalar_arguments.first().and_then(|said| Described::gives((*said)?));
        let gives = gives.map_or_else(|| self.return_type(&[]), |kind| Ok(kind.arrow()))?;
        Ok(Arc::new(Field::new(self.0, gives, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke(&args, usize::MAX)
    }
}

/// Whether the first argument of a call says `generate_series`.
pub(crate) fn is_series(said: &ScalarValue) -> bool {
    said.try_as_str().flatten().is_some_and(|said| said.starts_with("generate_series("))
}

/// Answers for all rows, in so many bytes at most.
pub(crate) fn invoke(call: &ScalarFunctionArgs, bytes_max: usize) -> Result<ColumnarValue> {
    let unknown = || internal_datafusion_err!("a function of another version is called");
    let Some((ColumnarValue::Scalar(said), given)) = call.args.split_first() else {
        return Err(unknown());
    };
    let described = Described::read(said).ok_or_else(unknown)?;
    let Body::Rows(body) = described.function.entry.body else { return Err(unknown()) };
    if let [ColumnarValue::Scalar(first), ColumnarValue::Array(times)] = given
        && let Some(all) = first
            .try_as_str()
            .flatten()
            .and_then(|said| time_parts::of_column(&described, said, times))
    {
        return Ok(ColumnarValue::Array(all));
    }
    let is_constant = |value: &ColumnarValue| matches!(value, ColumnarValue::Scalar(_));
    let reader = |value: &ColumnarValue| match value {
        ColumnarValue::Scalar(value) => Reader::of(&value.to_array()?, described.zone),
        ColumnarValue::Array(array) => Reader::of(array, described.zone),
    };
    let readers = given.iter().map(reader).collect::<Result<Vec<_>>>()?;
    let kinds: Vec<Kind> = given.iter().map(|value| Kind::of(&value.data_type())).collect();
    let is_one = given.iter().all(is_constant);
    let rows = if is_one { 1 } else { call.number_rows };
    let (mut values, mut written) =
        (vec![Value::Null; given.len()], Writer::new(&described.gives, rows));
    let (mut room, pattern) = (bytes_max, RefCell::default());
    let stop = Stop::within(&call.config_options);
    for row in 0..rows {
        for ((value, reader), given) in values.iter_mut().zip(&readers).zip(given) {
            if row == 0 || !is_constant(given) {
                *value = reader.get(row)?;
            }
        }
        let call = Call {
            values: &values,
            kinds: &kinds,
            described: &described,
            room,
            pattern: &pattern,
            stop: &stop,
        };
        let is_null = described.function.entry.is_strict && values.iter().any(Value::is_null);
        let value = if is_null { Value::Null } else { body(&call)? };
        if value.bytes().len() > VALUE_BYTES_MAX {
            return Err(call.too_long());
        }
        let bytes = written.push(&value)?;
        call.reserve(bytes)?;
        room -= bytes;
    }
    let array = written.finish()?;
    Ok(if is_one {
        ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?)
    } else {
        ColumnarValue::Array(array)
    })
}

/// The arguments of one row. One that is not there reads as NULL.
pub(in crate::dialect) struct Call<'a> {
    pub(super) values: &'a [Value<'a>],
    pub(super) kinds: &'a [Kind],
    described: &'a Described,
    /// How many bytes the result may have.
    room: usize,
    /// That of the row before.
    pub(super) pattern: &'a RefCell<Option<Compiled>>,
    /// Whoever goes round long asks it. What is given after it was set is not used.
    pub(super) stop: &'a Stop,
}

impl<'a> Call<'a> {
    pub(super) fn value(&self, at: usize) -> &'a Value<'a> {
        self.values.get(at).unwrap_or(&Value::Null)
    }

    /// `None`: it is NULL.
    pub(super) fn given(&self, at: usize) -> Option<&'a Value<'a>> {
        self.values.get(at).filter(|value| !value.is_null())
    }

    pub(super) fn kind(&self, at: usize) -> &'a Kind {
        self.kinds.get(at).unwrap_or(&Kind::Unknown)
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

    pub(super) fn interval(&self, at: usize) -> Interval {
        self.value(at).interval()
    }

    pub(super) fn items(&self, at: usize) -> &'a [Value<'a>] {
        self.value(at).items()
    }

    /// Without its types.
    pub(super) fn name(&self) -> &'a str {
        self.described.function.name.split('(').next().unwrap_or_default()
    }

    pub(super) fn gives(&self) -> &'a Kind {
        &self.described.gives
    }

    /// The session's.
    pub(super) fn zone(&self) -> Zone {
        self.described.zone
    }

    /// The clocks that an argument is read by: a time without a zone is what they show already.
    pub(super) fn clocks(&self, at: usize) -> Zone {
        if *self.kind(at) == Kind::Timestamptz { self.zone() } else { Zone::UTC }
    }

    /// Is asked before so many bytes are made.
    pub(super) fn reserve(&self, bytes: usize) -> Result<()> {
        if bytes <= self.room { self.stop.check() } else { Err(self.too_long()) }
    }

    fn too_long(&self) -> DataFusionError {
        let text = format!(
            "{} makes longer texts or lists than there is room for in the rows that are worked on at once; ask for shorter ones, or for \
             fewer in one statement",
            self.name()
        );
        fault(OUT_OF_MEMORY, text)
    }

    /// A list of these, as long as there is room for it.
    pub(super) fn list<T: Into<Value<'a>>>(
        &self,
        items: impl Iterator<Item = Result<T>>,
    ) -> Result<Value<'a>> {
        let mut bytes = 0;
        let item = |item: Result<T>| {
            let item: Value<'a> = item?.into();
            bytes += size_of_val(&item) + item.bytes().len();
            self.reserve(bytes).map(|()| item)
        };
        items.map(item).collect()
    }

    /// A text of these with `between` them, as long as there is room for it.
    pub(super) fn joined<T: AsRef<str>>(
        &self,
        parts: impl Iterator<Item = Result<T>>,
        between: &str,
    ) -> Result<String> {
        let mut text = String::new();
        for (at, part) in parts.enumerate() {
            text.extend([if at > 0 { between } else { "" }, part?.as_ref()]);
            self.reserve(text.len())?;
        }
        Ok(text)
    }
}
