//! Internal functions that the lake adds to DataFusion. Auditors cannot call them by these names.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{Array, BinaryArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::cast::{as_binary_array, as_string_array};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use datafusion::prelude::{Expr, SessionContext, cast, ident, left, lit, octet_length};
use writ_audit::{merkle, ocsf};
use writ_lake_pg_dialect::functions::DispatchUdf;
use writ_lake_pg_dialect::to_char::ToChar;
use writ_proto::redaction;

/// Registers the functions that are resolved by name.
pub(crate) fn register_named_udfs(context: &SessionContext) {
    context.register_udf(ToChar::new().into());
}

/// Returns every function that a plan may call: those registered in sessions, and those that appear
/// only in plans.
pub fn all_udfs() -> Vec<Arc<ScalarUDF>> {
    let context = SessionContext::new();
    register_named_udfs(&context);
    let of_plans = [leaf_hash_udf(), redact_database_location_udf(), ocsf_event_udf()]
        .map(Arc::new)
        .into_iter()
        .chain(DispatchUdf::all_udfs());
    context.state().scalar_functions().values().cloned().chain(of_plans).collect()
}

/// Returns a function that computes a record's leaf hash in the lake's Merkle tree.
pub(crate) fn leaf_hash_udf() -> ScalarUDF {
    let leaves = |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let [records] = &arrays[..] else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Binary(None)));
        };
        let records = as_binary_array(records)?.iter();
        let leaves: BinaryArray = records.map(|bytes| Some(merkle::leaf_hash(bytes?).0)).collect();
        Ok(ColumnarValue::Array(Arc::new(leaves)))
    };
    let bytes = DataType::Binary;
    create_udf("leaf", vec![bytes.clone()], bytes, Volatility::Immutable, Arc::new(leaves))
}

/// Returns a function that redacts a database's location from an event payload.
pub(crate) fn redact_database_location_udf() -> ScalarUDF {
    let shown = |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let [payloads] = &arrays[..] else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)));
        };
        let payloads = as_string_array(payloads)?.iter();
        let shown: StringArray =
            payloads.map(|payload| payload.map(redaction::redact_connection_details)).collect();
        Ok(ColumnarValue::Array(Arc::new(shown)))
    };
    let text = DataType::Utf8;
    create_udf("without_place", vec![text.clone()], text, Volatility::Immutable, Arc::new(shown))
}

/// Returns an expression that renders a row of `ocsf_datastore_activity` as the OCSF event that
/// streams send.
pub(crate) fn ocsf_event_expr() -> Expr {
    let texts = ocsf_event_inputs().map(|(_, value)| cast(value, DataType::Utf8));
    ocsf_event_udf().call(texts.collect())
}

/// Returns the named inputs of an OCSF event.
fn ocsf_event_inputs() -> impl Iterator<Item = (&'static str, Expr)> {
    let millis = cast(ident("time"), DataType::Int64) / lit(1_000_i64);
    let cut = |name| {
        (
            name,
            left(
                ident(name),
                lit(writ_lake_store::records::row::to_bigint(ocsf::TEXT_CHARS_MAX as u64)),
            ),
        )
    };
    [(ocsf::TIME_COLUMN, millis), (ocsf::SQL_LENGTH_COLUMN, octet_length(ident(ocsf::SQL_COLUMN)))]
        .into_iter()
        .chain(ocsf::untruncated_columns().map(|name| (name, ident(name))))
        .chain(ocsf::truncated_columns().map(cut))
}

fn ocsf_event_udf() -> ScalarUDF {
    let names: Vec<_> = ocsf_event_inputs().map(|(name, _)| name).collect();
    let texts = vec![DataType::Utf8; names.len()];
    let events = move |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let columns = names.iter().zip(&arrays).map(|(name, it)| Ok((*name, as_string_array(it)?)));
        let columns = columns.collect::<Result<BTreeMap<_, _>>>()?;
        let event = |row| {
            let text =
                |name: &str| Some(columns.get(name).filter(|it| it.is_valid(row))?.value(row));
            Some(ocsf::event_from_row(text).to_string())
        };
        let events: StringArray = (0..arrays.first().map_or(0, Array::len)).map(event).collect();
        Ok(ColumnarValue::Array(Arc::new(events)))
    };
    create_udf("ocsf_event", texts, DataType::Utf8, Volatility::Immutable, Arc::new(events))
}
