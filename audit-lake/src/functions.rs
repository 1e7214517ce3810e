//! The functions that the engine is given beside its own. Auditors call none of them by these names.

use std::sync::Arc;

use datafusion::arrow::array::{BinaryArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::cast::{as_binary_array, as_string_array};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use datafusion::prelude::SessionContext;
use writ_audit::merkle;
use writ_proto::places;

use crate::dialect::functions::Calls;
use crate::to_char::ToChar;

/// Makes those known to a session that are looked up by their names.
pub(crate) fn register(context: &SessionContext) {
    context.register_udf(ToChar::new().into());
}

/// All that a plan may call: those of sessions, and those that stand in plans alone.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let context = SessionContext::new();
    register(&context);
    let of_plans = [leaf(), without_place()].map(Arc::new).into_iter().chain(Calls::both());
    context.state().scalar_functions().values().cloned().chain(of_plans).collect()
}

/// The leaf of a record in the lake's Merkle tree.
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

/// What an event says of a database without where it is.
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
