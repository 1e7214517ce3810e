//! Limits the size of function results.
//!
//! Sorts and joins reserve memory from the pool, but functions allocate directly: `repeat('x',
//! 2000000000)` would kill the process and all its sessions. Each call is therefore checked against
//! a limit before it runs, and concatenated strings are measured afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::Array;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::optimizer::AnalyzerRule;
use serde::{Deserialize, Serialize};
use writ_lake_pg_dialect::functions;

/// The default batch size, in rows.
pub(crate) const DEFAULT_BATCH_ROWS: usize = 2_048;
/// The limit on the results of all calls in a statement, in bytes per batch.
const RESULTS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The limit on a statement's constants, in bytes per batch.
const CONSTANTS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Functions whose result is no longer than their arguments, or that DataFusion rewrites before
/// execution.
const SIZE_LIMIT_EXEMPT_FUNCTIONS: &[&str] = &[
    functions::PLAIN_UDF_NAME,
    "array_element",
    "array_sort",
    "btrim",
    "coalesce",
    "get_field",
    "greatest",
    "least",
    "left",
    "ltrim",
    "md5",
    "reverse",
    "right",
    "rtrim",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "uuid",
];

/// Returns the batch size for a statement whose SQL and parameters total `bytes`. Each constant is
/// repeated for every row of a batch.
pub fn batch_size_for_query_bytes(bytes: usize) -> usize {
    (CONSTANTS_BYTES_MAX / bytes.max(1)).clamp(1, DEFAULT_BATCH_ROWS)
}

/// An analyzer rule that limits the result size of every call in a plan. It must run after type
/// coercion.
#[derive(Debug)]
pub(crate) struct LimitResultSizes;

impl AnalyzerRule for LimitResultSizes {
    fn analyze(&self, plan: LogicalPlan, _config: &ConfigOptions) -> Result<LogicalPlan> {
        let mut calls = 0;
        plan.apply_with_subqueries(|node| {
            let schema = input_schema(node);
            node.apply_expressions(|expr| {
                expr.apply(|expr| {
                    calls += usize::from(may_produce_long_value(expr, &schema));
                    Ok(TreeNodeRecursion::Continue)
                })
            })
        })?;
        if calls == 0 {
            return Ok(plan);
        }

        let bytes_max = RESULTS_BYTES_MAX / calls;
        let bounded = plan.transform_up_with_subqueries(|node| {
            let schema = input_schema(&node);
            node.map_expressions(|expr| {
                expr.transform_up(|expr| Ok(wrap_expr_with_size_limit(expr, &schema, bytes_max)))
            })
        })?;
        Ok(bounded.data)
    }

    fn name(&self) -> &str {
        "bound_results"
    }
}

/// The byte limit of each bounded function in a plan, for a process that receives the plan's
/// functions only by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FunctionSizeLimits(BTreeMap<String, usize>);

impl FunctionSizeLimits {
    pub(crate) fn from_plan(plan: &LogicalPlan) -> Result<Self> {
        let mut bounds = Self::default();
        let mut note = |expr: &Expr| {
            if let Expr::ScalarFunction(call) = expr
                && let Some(bounded) = call.func.inner().downcast_ref::<SizeLimitedUdf>()
            {
                bounds.0.insert(bounded.name().to_owned(), bounded.bytes_max);
            }
            Ok(TreeNodeRecursion::Continue)
        };
        plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut note)))?;
        Ok(bounds)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Wraps `functions` with the limits that they have in the plan.
    pub(crate) fn wrap_udfs_with_size_limits(
        &self,
        functions: impl Iterator<Item = Arc<ScalarUDF>>,
    ) -> impl Iterator<Item = Arc<ScalarUDF>> {
        functions.chain([Arc::new(IdentityUdf::new().into())]).map(|call| {
            match self.0.get(call.name()) {
                Some(&bytes_max) => {
                    Arc::new(SizeLimitedUdf { call, bytes_max, volatile_signature: None }.into())
                }
                None => call,
            }
        })
    }
}

/// Returns the schema against which a node's expressions resolve.
pub(crate) fn input_schema(node: &LogicalPlan) -> DFSchema {
    match &node.inputs()[..] {
        [] => node.schema().as_ref().clone(),
        inputs => merge_schema(inputs),
    }
}

fn may_produce_long_value(expr: &Expr, schema: &DFSchema) -> bool {
    let is_candidate = match expr {
        Expr::ScalarFunction(call) => {
            let is_known = call.func.inner().downcast_ref::<SizeLimitedUdf>().is_some();
            !is_known && !SIZE_LIMIT_EXEMPT_FUNCTIONS.contains(&call.func.name())
        }
        Expr::BinaryExpr(BinaryExpr { op, .. }) => *op == Operator::StringConcat,
        _ => false,
    };
    // An expression whose type is unknown here refers to the outer query.
    is_candidate && expr.get_type(schema).map_or(true, |kind| !is_small_fixed_width(&kind))
}

/// Returns true for a small fixed-width type.
fn is_small_fixed_width(kind: &DataType) -> bool {
    kind.is_primitive() || matches!(kind, DataType::Boolean | DataType::Null)
}

fn wrap_expr_with_size_limit(expr: Expr, schema: &DFSchema, bytes_max: usize) -> Transformed<Expr> {
    let bound = |call: Arc<ScalarUDF>, args: Vec<Expr>| {
        let is_series = call.name() == functions::GROWING_UDF_NAME
            && args
                .first()
                .and_then(Expr::as_literal)
                .is_some_and(functions::is_generate_series_call);
        let volatile_signature = is_series.then(|| Signature::variadic_any(Volatility::Volatile));
        let func =
            Arc::new(ScalarUDF::from(SizeLimitedUdf { call, bytes_max, volatile_signature }));
        Transformed::yes(Expr::ScalarFunction(ScalarFunction { func, args }))
    };

    let is_long = may_produce_long_value(&expr, schema);
    match expr {
        // `a || b` that was bounded before.
        Expr::ScalarFunction(mut call) if is_nested_identity_call(&call) => {
            Transformed::yes(call.args.swap_remove(0))
        }
        Expr::ScalarFunction(ScalarFunction { func, args }) if is_long => bound(func, args),
        expr if is_long => bound(Arc::new(IdentityUdf::new().into()), vec![expr]),
        expr => Transformed::no(expr),
    }
}

fn is_nested_identity_call(call: &ScalarFunction) -> bool {
    let is_itself = |call: &ScalarFunction| call.func.name() == IdentityUdf::NAME;
    is_itself(call) && matches!(&call.args[..], [Expr::ScalarFunction(inner)] if is_itself(inner))
}

/// An identity function that wraps an operator, because only functions can be bounded.
#[derive(Debug, PartialEq, Eq, Hash)]
struct IdentityUdf(Signature);

impl IdentityUdf {
    const NAME: &str = "itself";

    fn new() -> Self {
        Self(Signature::any(1, Volatility::Immutable))
    }
}

impl ScalarUDFImpl for IdentityUdf {
    fn name(&self) -> &str {
        Self::NAME
    }

    /// Keeps the column name of the wrapped expression.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|arg| arg.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments.first().cloned().unwrap_or(DataType::Null))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let field = args.arg_fields.first().map(Arc::clone);
        field.ok_or_else(|| DataFusionError::Internal("nothing to bound".to_owned()))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let value = args.args.into_iter().next();
        value.ok_or_else(|| DataFusionError::Internal("nothing to bound".to_owned()))
    }
}

/// A function with a limit on the size of its results per batch.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SizeLimitedUdf {
    call: Arc<ScalarUDF>,
    bytes_max: usize,
    /// A volatile signature that prevents constant folding of a series. A constant is charged for a
    /// whole batch, but a series is usually built for one row.
    volatile_signature: Option<Signature>,
}

impl SizeLimitedUdf {
    fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let name = self.call.name();
        let most = self.bytes_max;
        let name = if [IdentityUdf::NAME, functions::GROWING_UDF_NAME].contains(&name) {
            "a function"
        } else {
            name
        };
        let text = format!(
            "{name} would produce {bytes} bytes of strings or arrays per batch of rows, but the limit is {most}; use shorter values or fewer calls in one statement"
        );
        Err(DataFusionError::ResourcesExhausted(text))
    }
}

impl ScalarUDFImpl for SizeLimitedUdf {
    fn name(&self) -> &str {
        self.call.name()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.call.schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.volatile_signature.as_ref().unwrap_or(self.call.signature())
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.call.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.call.return_field_from_args(args)
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.call.coerce_types(arguments)
    }

    /// Calls the wrapped function, and fails if its result exceeds the size limit. Functions
    /// allocate outside the memory pool, so a call such as `repeat('x', 2000000000)` could
    /// otherwise kill the process.
    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // A growing function can return far more bytes than it receives.
        let is_growing = self.call.name() == functions::GROWING_UDF_NAME;

        // A constant can later be copied into every row, so its size is multiplied by the rows of a
        // full batch. A series is the exception, because it is usually built for a single row.
        let charged_rows = if is_growing
            && let Some(ColumnarValue::Scalar(descriptor)) = args.args.first()
            && functions::is_generate_series_call(descriptor)
        {
            args.number_rows
        } else {
            // Some scans return batches that are larger than the configured size.
            args.config_options.execution.batch_size.get().max(args.number_rows)
        };

        let result = if is_growing {
            // Growing functions enforce the limit while they build the result.
            functions::evaluate_call_on_batch(&args, self.bytes_max)?
        } else {
            // The DataFusion functions that auditors can call return about as many bytes as they
            // receive, so the arguments are checked before the call.
            let argument_sizes =
                args.args.iter().map(|arg| columnar_value_size_bytes(arg, charged_rows));
            let input_bytes = argument_sizes.fold(0, usize::saturating_add);
            self.check_size(input_bytes)?;
            self.call.invoke_with_args(args)?
        };

        self.check_size(columnar_value_size_bytes(&result, charged_rows))?;
        Ok(result)
    }
}

/// Returns the size of a value in a batch of `rows` rows. A constant counts once per row.
fn columnar_value_size_bytes(value: &ColumnarValue, rows: usize) -> usize {
    match value {
        ColumnarValue::Array(array) => array_bytes(array),
        ColumnarValue::Scalar(value) => scalar_bytes(value).saturating_mul(rows),
    }
}

/// Returns the size in bytes of an array's values. The array may be a slice of a larger one.
pub(crate) fn array_bytes(array: &dyn Array) -> usize {
    array.to_data().get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size())
}

fn scalar_bytes(value: &ScalarValue) -> usize {
    value.try_as_str().flatten().map_or_else(|| value.size(), str::len).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::tests::empty_engine;

    /// A size far above any real need, but small enough to survive if nothing refuses it.
    const MANY: &str = "20000000";

    #[tokio::test]
    async fn slow_no_function_result_exceeds_the_size_limit() {
        let engine = empty_engine();
        let functions = functions::callable_function_names();
        let patterns = ["'ab', #", "'ab', #, 'c'", "1, #", "7, 1, #", "'%#s', 1", "#"];
        let mut answered = 0;
        let mut refused = Vec::new();
        for name in functions {
            for pattern in patterns {
                let sql = format!("SELECT {name}({})", pattern.replace('#', MANY));
                match engine.query(&sql).await {
                    Ok(rows) => {
                        let bytes: usize =
                            rows.iter().map(|batch| batch.get_array_memory_size()).sum();
                        assert!(bytes < 1024 * 1024, "{sql}: {bytes} bytes");
                        answered += 1;
                    }
                    Err(error) if error.to_string().contains("per batch of rows") => {
                        refused.push(name)
                    }
                    Err(_) => {}
                }
            }
        }
        assert!(answered > 50, "the control: {answered}");
        for name in ["repeat", "lpad", "rpad", "format", "generate_series"] {
            assert!(refused.contains(&name), "{name}: {refused:?}");
        }
    }

    #[tokio::test]
    async fn generate_series_is_charged_once_per_input_row() {
        let engine = empty_engine();
        let series = |rows| {
            format!(
                "SELECT count(*) FROM (SELECT generate_series(1, 100 * 1000) FROM generate_series(1, {rows})) s"
            )
        };
        engine.query(&series(3)).await.expect("three lists");
        let error = engine.query(&series(2_000)).await.expect_err("two thousand");
        assert!(error.to_string().contains("per batch of rows"), "{error}");
    }

    #[tokio::test]
    async fn repeated_string_doubling_is_refused_but_ordinary_strings_pass() {
        let engine = empty_engine();
        let run = async |sql: String| engine.query(&sql).await;
        for twice in
            ["x || x", "concat(x, x)", "replace(x, 'a', 'aa')", "regexp_replace(x, 'a', 'aa', 'g')"]
        {
            let next = |n| format!(", s{n} AS (SELECT {twice} AS x FROM s{})", n - 1);
            let steps: String = (1..=24).map(next).collect();
            let first = "s0 AS (SELECT 'a' AS x FROM generate_series(1, 3))";
            let sql = format!("WITH {first}{steps} SELECT sum(length(x)) FROM s24");
            let error = run(sql).await.expect_err(twice);
            assert!(error.to_string().contains("per batch of rows"), "{twice}: {error}");
        }
        let rows = "FROM generate_series(1, 5000) AS t(n)";
        for sql in [
            format!(
                "SELECT sum(length(repeat('=', n / 10) || rpad(n::text, 100) || lpad('x', 60, '.'))) {rows}"
            ),
            format!(
                "SELECT max(replace(repeat('a', 500), 'a', 'bc')) || array_to_string(array_agg(n), ', ') {rows}"
            ),
        ] {
            run(sql.clone()).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        }
        assert_eq!(
            (batch_size_for_query_bytes(700), batch_size_for_query_bytes(1024 * 1024)),
            (DEFAULT_BATCH_ROWS, 64)
        );
    }
}
