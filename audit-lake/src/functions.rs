//! Functions by which PostgreSQL's tools find out whom they talk to.

use std::sync::Arc;

use datafusion::arrow::array::{BinaryArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::cast::{as_binary_array, as_int64_array, as_string_array};
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, create_udf,
};
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion_postgres::datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_postgres::datafusion_pg_catalog::pg_catalog::setup_pg_catalog;
use writ_audit::merkle;
use writ_proto::places;

use crate::json::{self, BuildObject};
use crate::sql::DATABASE;
use crate::to_char::ToChar;

/// Which server's catalog and functions there are, as far as there are any.
const VERSION: &str = "PostgreSQL 17.0 (the audit lake of Writ)";
/// Settings that tools ask for.
const SETTINGS: [(&str, &str); 7] = [
    ("server_version", "17.0"),
    ("server_version_num", "170000"),
    ("search_path", "public"),
    ("client_encoding", "UTF8"),
    ("standard_conforming_strings", "on"),
    ("default_transaction_read_only", "on"),
    ("timezone", "UTC"),
];

/// Lists of all numbers or times between two, as PostgreSQL has no function for: `generate_series` stands in FROM. And casts to Arrow's own
/// types, of which one value may have any size.
const NOT_HERE: [&str; 5] =
    ["range", "generate_series", "levenshtein", "arrow_cast", "arrow_try_cast"];

/// Makes them known to a session, with `pg_catalog`.
pub(crate) fn register(context: &SessionContext) -> Result<()> {
    setup_pg_catalog(context, DATABASE, EmptyContextProvider).map_err(|error| *error)?;
    for name in NOT_HERE {
        context.deregister_udf(name);
    }
    let version = |_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(ScalarValue::from(VERSION)));
    context.register_udf(create_udf(
        "version",
        vec![],
        DataType::Utf8,
        Volatility::Stable,
        Arc::new(version),
    ));
    context.register_udf(create_udf(
        "current_setting",
        vec![DataType::Utf8],
        DataType::Utf8,
        Volatility::Stable,
        Arc::new(current_setting),
    ));
    context.register_udf(BuildObject::new().into());
    context.register_udf(ToChar::new().into());
    context.register_udf(SizePretty(Signature::any(1, Volatility::Immutable)).into());
    for kind in ["collation", "function", "operator", "opclass", "opfamily", "conversion", "type"] {
        let name = format!("pg_{kind}_is_visible");
        if context.udf(&name).is_err() {
            let visible = |_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(ScalarValue::from(true)));
            let (oid, truth) = (DataType::Int32, DataType::Boolean);
            let visible = Arc::new(visible);
            context.register_udf(create_udf(&name, vec![oid], truth, Volatility::Stable, visible));
        }
    }
    // Whether there is a type such as hstore, which drivers ask when they connect: no type of users is here.
    let no_type = |_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(ScalarValue::Int32(None)));
    context.register_udf(create_udf(
        "to_regtype",
        vec![DataType::Utf8],
        DataType::Int32,
        Volatility::Stable,
        Arc::new(no_type),
    ));
    for name in NOTHING {
        if context.udf(name).is_err() {
            context.register_udf(Nothing::new(name).into());
        }
    }
    Ok(())
}

/// All that a plan may call: those of sessions, and those that stand in plans alone.
pub(crate) fn all() -> Result<Vec<Arc<ScalarUDF>>> {
    let config = SessionConfig::new().with_default_catalog_and_schema(DATABASE, "public");
    let context = SessionContext::new_with_config(config);
    register(&context)?;
    let of_plans = [leaf(), without_place()].into_iter().chain(json::operators());
    Ok(context.state().scalar_functions().values().cloned().chain(of_plans.map(Arc::new)).collect())
}

/// A function that says the same all through a session.
pub(crate) fn of_session(name: &str, value: Option<&str>) -> ScalarUDF {
    let value = ScalarValue::from(value);
    let said = move |_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(value.clone()));
    create_udf(name, vec![], DataType::Utf8, Volatility::Stable, Arc::new(said))
}

/// Functions that write out definitions, descriptions and sizes, of which the lake has none for tools.
const NOTHING: [&str; 18] = [
    "col_description",
    "obj_description",
    "pg_database_size",
    "pg_get_constraintdef",
    "pg_get_function_arguments",
    "pg_get_function_identity_arguments",
    "pg_get_function_result",
    "pg_get_functiondef",
    "pg_get_indexdef",
    "pg_get_partkeydef",
    "pg_get_ruledef",
    "pg_get_serial_sequence",
    "pg_get_statisticsobjdef_columns",
    "pg_get_triggerdef",
    "pg_relation_size",
    "pg_table_size",
    "pg_total_relation_size",
    "shobj_description",
];

/// `pg_size_pretty`. It takes any type: the sizes that tools give it are NULL of none.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SizePretty(Signature);

/// In the smallest unit of which it has less than 10,240, rounded away from zero.
fn size_pretty(bytes: i64) -> String {
    if bytes.unsigned_abs() < 10_240 {
        return format!("{bytes} bytes");
    }
    let (mut halves, mut units) = (bytes / 512, &["kB", "MB", "GB", "TB", "PB"][..]);
    while let [_, larger @ ..] = units
        && !larger.is_empty()
        && halves.unsigned_abs() >= 2 * 10_240 - 1
    {
        (halves, units) = (halves / 1_024, larger);
    }
    format!("{} {}", (halves + halves.signum()) / 2, units.first().unwrap_or(&""))
}

impl ScalarUDFImpl for SizePretty {
    fn name(&self) -> &str {
        "pg_size_pretty"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let sizes =
            args.args.into_iter().next().unwrap_or(ColumnarValue::Scalar(ScalarValue::Null));
        let sizes = sizes.cast_to(&DataType::Int64, None)?.into_array(args.number_rows)?;
        let texts: StringArray =
            as_int64_array(&sizes)?.iter().map(|size| size.map(size_pretty)).collect();
        Ok(ColumnarValue::Array(Arc::new(texts)))
    }
}

/// Answers NULL, whatever it is asked.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Nothing {
    name: &'static str,
    signature: Signature,
}

impl Nothing {
    fn new(name: &'static str) -> Self {
        Self { name, signature: Signature::variadic_any(Volatility::Stable) }
    }
}

impl ScalarUDFImpl for Nothing {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, _arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)))
    }
}

/// The leaf of a record in the lake's Merkle tree. Sessions do not know it by a name.
pub(crate) fn leaf() -> ScalarUDF {
    let leaves = |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let [records] = &arrays[..] else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Binary(None)));
        };
        let records = as_binary_array(records)?.iter();
        let leaves: BinaryArray = records.map(|bytes| Some(merkle::leaf(bytes?).0)).collect();
        Ok(ColumnarValue::Array(Arc::new(leaves)))
    };
    let bytes = DataType::Binary;
    create_udf("leaf", vec![bytes.clone()], bytes, Volatility::Immutable, Arc::new(leaves))
}

/// What an event says of a database without where it is. Sessions do not know it by a name.
pub(crate) fn without_place() -> ScalarUDF {
    let shown = |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let [payloads] = &arrays[..] else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)));
        };
        let payloads = as_string_array(payloads)?.iter();
        let shown: StringArray =
            payloads.map(|payload| payload.map(places::without_place)).collect();
        Ok(ColumnarValue::Array(Arc::new(shown)))
    };
    let text = DataType::Utf8;
    create_udf("without_place", vec![text.clone()], text, Volatility::Immutable, Arc::new(shown))
}

fn setting(name: &str) -> Option<&'static str> {
    SETTINGS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
}

fn current_setting(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    match arguments {
        [ColumnarValue::Scalar(name)] => {
            let value = name.try_as_str().flatten().and_then(setting);
            Ok(ColumnarValue::Scalar(ScalarValue::Utf8(value.map(str::to_owned))))
        }
        [ColumnarValue::Array(names)] => {
            let names = as_string_array(names)?;
            let values: StringArray = names.iter().map(|name| name.and_then(setting)).collect();
            Ok(ColumnarValue::Array(Arc::new(values)))
        }
        _ => Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None))),
    }
}
