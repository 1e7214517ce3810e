//! JSON in auditors' SQL as PostgreSQL has it: `::json`, `->` and `->>`. Values stay texts.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, ArrayRef, Int64Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::cast::{as_int64_array, as_string_array};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr, TypePlanner};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{BinaryOperator, DataType as SqlType};
use serde_json::Value;

static FIELD: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(Get::new(false).into()));
static FIELD_TEXT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(Get::new(true).into()));

/// Reads the operators.
#[derive(Debug)]
pub(crate) struct Json;

impl ExprPlanner for Json {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        _schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let function = match expr.op {
            BinaryOperator::Arrow => &FIELD,
            BinaryOperator::LongArrow => &FIELD_TEXT,
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(PlannerResult::Planned(function.call(vec![expr.left, expr.right])))
    }
}

/// Reads the types, and leaves all others to who did it before.
#[derive(Debug)]
pub(crate) struct JsonTypes(pub(crate) Option<Arc<dyn TypePlanner>>);

impl TypePlanner for JsonTypes {
    fn plan_type_field(&self, sql_type: &SqlType) -> Result<Option<FieldRef>> {
        match (sql_type, &self.0) {
            (SqlType::JSON | SqlType::JSONB, _) => {
                Ok(Some(Arc::new(Field::new("json", DataType::Utf8, true))))
            }
            (other, Some(before)) => before.plan_type_field(other),
            (_, None) => Ok(None),
        }
    }
}

/// A field of an object by its name, or an element of an array by its place from 0, or from -1 at the end.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Get {
    signature: Signature,
    /// A text without its quotes, as `->>` gives it.
    as_text: bool,
}

impl Get {
    fn new(as_text: bool) -> Self {
        Self { signature: Signature::any(2, Volatility::Immutable), as_text }
    }

    fn of(&self, document: &str, found: impl FnOnce(&Value) -> Option<&Value>) -> Option<String> {
        let document: Value = serde_json::from_str(document).ok()?;
        match found(&document)? {
            Value::Null if self.as_text => None,
            Value::String(text) if self.as_text => Some(text.clone()),
            other => Some(other.to_string()),
        }
    }
}

/// The functions that stand for `->` and `->>` in plans.
pub(crate) fn operators() -> [ScalarUDF; 2] {
    [false, true].map(|as_text| Get::new(as_text).into())
}

fn element(document: &Value, place: i64) -> Option<&Value> {
    let elements = document.as_array()?;
    let place =
        if place < 0 { place.checked_add(i64::try_from(elements.len()).ok()?)? } else { place };
    elements.get(usize::try_from(place).ok()?)
}

impl ScalarUDFImpl for Get {
    fn name(&self) -> &str {
        if self.as_text { "json_object_field_text" } else { "json_object_field" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&arguments.args)?;
        let [documents, keys] = &arrays[..] else {
            return datafusion::common::exec_err!("-> takes a document and a key");
        };
        let documents = cast(documents, &DataType::Utf8)?;
        let documents = as_string_array(&documents)?;
        let found: StringArray = if keys.data_type().is_integer() {
            let places = cast(keys, &DataType::Int64)?;
            let places: &Int64Array = as_int64_array(&places)?;
            let each = documents.iter().zip(places.iter());
            each.map(|(document, place)| {
                let place = place?;
                self.of(document?, |document| element(document, place))
            })
            .collect()
        } else {
            let names: ArrayRef = cast(keys, &DataType::Utf8)?;
            let names = as_string_array(&names)?;
            let each = documents.iter().zip(names.iter());
            each.map(|(document, name)| {
                let name = name?;
                self.of(document?, |document| document.as_object()?.get(name))
            })
            .collect()
        };
        Ok(ColumnarValue::Array(Arc::new(found)))
    }
}

/// `json_build_object(name, value, …)`, which SQLAlchemy describes columns with.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct BuildObject(Signature);

impl BuildObject {
    pub(crate) fn new() -> Self {
        Self(Signature::variadic_any(Volatility::Stable))
    }
}

fn json_of(value: &ScalarValue) -> Value {
    match value {
        value if value.is_null() => Value::Null,
        ScalarValue::Boolean(Some(truth)) => Value::Bool(*truth),
        value if value.data_type().is_numeric() => {
            let text = value.to_string();
            serde_json::from_str(&text).unwrap_or(Value::String(text))
        }
        value => Value::String(value.to_string()),
    }
}

impl ScalarUDFImpl for BuildObject {
    fn name(&self) -> &str {
        "json_build_object"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&arguments.args)?;
        if arrays.len() % 2 != 0 {
            return datafusion::common::exec_err!("json_build_object takes names with values");
        }
        let rows = arrays.first().map_or(0, |array| array.len());
        let mut objects = Vec::with_capacity(rows);
        for row in 0..rows {
            let mut object = serde_json::Map::new();
            for pair in arrays.chunks_exact(2) {
                let name = ScalarValue::try_from_array(&pair[0], row)?.to_string();
                object.insert(name, json_of(&ScalarValue::try_from_array(&pair[1], row)?));
            }
            objects.push(Value::Object(object).to_string());
        }
        Ok(ColumnarValue::Array(Arc::new(StringArray::from(objects))))
    }
}
