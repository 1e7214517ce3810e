//! Aggregate and window functions. DataFusion's functions do the accumulation, but the types are
//! PostgreSQL's: for example, the sum of `bigint` values is `numeric`.

use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::{
    Expr, SortExpr, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition, cast, lit,
};

use super::ExprContext;
use super::conditions::may_raise_runtime_error;
use crate::error::{INVALID_STATEMENT, INVALID_VALUE, OUT_OF_RANGE, pg_error, unsupported};
use crate::functions::GROWING_UDF_NAME;
use crate::values::{PgType, PgValue};

/// Aggregates of two numbers, for which DataFusion's implementation is used directly.
const BIVARIATE_AGGREGATES: [&str; 12] = [
    "corr",
    "covar_pop",
    "covar_samp",
    "regr_avgx",
    "regr_avgy",
    "regr_count",
    "regr_intercept",
    "regr_r2",
    "regr_slope",
    "regr_sxx",
    "regr_sxy",
    "regr_syy",
];
const VARIANCE_AGGREGATES: [&str; 6] =
    ["stddev", "stddev_pop", "stddev_samp", "var_pop", "var_samp", "variance"];
/// The remaining aggregates. PostgreSQL has `first_value` and `last_value` only as window
/// functions.
const OTHER_AGGREGATES: [&str; 23] = [
    "array_agg",
    "avg",
    "bit_and",
    "bit_or",
    "bit_xor",
    "bool_and",
    "bool_or",
    "count",
    "every",
    "first_value",
    "grouping",
    "json_agg",
    "json_object_agg",
    "jsonb_agg",
    "jsonb_object_agg",
    "last_value",
    "max",
    "min",
    "mode",
    "percentile_cont",
    "percentile_disc",
    "string_agg",
    "sum",
];
const WINDOW_FUNCTIONS: [&str; 9] = [
    "row_number",
    "rank",
    "dense_rank",
    "percent_rank",
    "cume_dist",
    "ntile",
    "lag",
    "lead",
    "nth_value",
];

pub(crate) fn is_aggregate_or_window_function(name: &str) -> bool {
    BIVARIATE_AGGREGATES
        .iter()
        .chain(&VARIANCE_AGGREGATES)
        .chain(&OTHER_AGGREGATES)
        .chain(&WINDOW_FUNCTIONS)
        .any(|known| *known == name)
}

/// The input rows of an aggregate or window call, as its `DISTINCT`, `FILTER`, `ORDER BY` and
/// `OVER` clauses define them.
#[derive(Clone)]
struct AggregateInput<'t> {
    context: ExprContext<'t>,
    is_distinct: bool,
    filter: Option<Expr>,
    order: Vec<SortExpr>,
    window: Option<WindowFunctionParams>,
}

impl ExprContext<'_> {
    /// Builds the typed call of the aggregate or window function `name`.
    ///
    /// The syntax pass did not know the argument types, so it had DataFusion plan the call as
    /// `array_agg`. `carrier` is that stand-in. Only its arguments and clauses (`DISTINCT`,
    /// `FILTER`, `ORDER BY` and `OVER`) are used.
    pub(super) fn resolve_aggregate(self, name: &str, carrier: Expr) -> Result<Expr> {
        let (arguments, is_distinct, filter, order, mut window) = match carrier {
            Expr::AggregateFunction(AggregateFunction { params, .. }) => {
                (params.args, params.distinct, params.filter, params.order_by, None)
            }
            Expr::WindowFunction(call) => (
                call.params.args.clone(),
                call.params.distinct,
                call.params.filter.clone(),
                Vec::new(),
                Some(call.params),
            ),
            _ => return Err(self.undefined_function_error(name, &[])),
        };

        // If an aggregate in a subquery reads only columns of the outer query, PostgreSQL computes
        // it over the outer query's rows. We do not implement that, so we refuse it.
        let inputs =
            || arguments.iter().chain(filter.as_deref()).chain(order.iter().map(|key| &key.expr));
        if window.is_none()
            && inputs().any(Expr::contains_outer)
            && !inputs().any(Expr::any_column_refs)
        {
            return Err(unsupported(format!(
                "{name} over only outer-query columns in a subquery; move it to the outer query"
            )));
        }

        // Apply PostgreSQL's type rules to the clauses and the arguments.
        if let Some(window) = &mut window {
            self.resolve_window_order(window)?;
        }
        let filter = filter.map(|filter| self.coerce_to_bool(*filter)).transpose()?;
        let mut typed_arguments = Vec::new();
        for argument in arguments {
            typed_arguments.push(self.resolve_aggregate_argument(
                name,
                argument,
                filter.as_ref(),
            )?);
        }

        // An aggregate may be called with or without `OVER`, but a function such as `rank` needs
        // it.
        let clauses = AggregateInput { context: self, is_distinct, filter, order, window };
        if !WINDOW_FUNCTIONS.contains(&name) {
            return clauses.build_aggregate(name, typed_arguments);
        }
        if clauses.window.is_none() {
            let message = format!("window function {name} requires an OVER clause");
            return Err(pg_error(INVALID_STATEMENT, message));
        }
        clauses.build_window_call(name, typed_arguments)
    }

    /// Converts the `ORDER BY` keys of a window so that DataFusion orders them as PostgreSQL does.
    fn resolve_window_order(self, window: &mut WindowFunctionParams) -> Result<()> {
        let is_offset = |bound: &WindowFrameBound| {
            !bound.is_unbounded() && *bound != WindowFrameBound::CurrentRow
        };
        let frame = &window.window_frame;
        let has_range_offset = frame.units == WindowFrameUnits::Range
            && (is_offset(&frame.start_bound) || is_offset(&frame.end_bound));

        for key in &mut window.order_by {
            key.expr = self.sort_key_with_jsonb(std::mem::take(&mut key.expr))?;
            if has_range_offset {
                // A day in a frame offset is a day in the session's time zone.
                key.expr = self.cast_to_session_time_zone(std::mem::take(&mut key.expr))?;
            }
        }
        Ok(())
    }

    /// Prepares one argument of the aggregate `name`, whose `FILTER` condition is `filter`.
    fn resolve_aggregate_argument(
        self,
        name: &str,
        argument: Expr,
        filter: Option<&Expr>,
    ) -> Result<Expr> {
        let argument = self.narrow_int_literal(argument);
        let is_untyped = self.type_of(&argument)? == PgType::Unknown;
        if is_untyped && ["count", "min", "max", "array_agg"].contains(&name) {
            return self.coerce(argument, &PgType::Text);
        }

        // DataFusion would also evaluate the argument for rows that the filter excludes.
        if let Some(filter) = filter
            && may_raise_runtime_error(&argument)
        {
            let condition = self.types.clone_expr_within_budget(filter)?;
            let has_operand = false;
            return self.build_case(vec![condition, argument, Expr::default()], has_operand);
        }
        Ok(argument)
    }
}

impl AggregateInput<'_> {
    /// Builds a call to DataFusion's function `name` over these rows.
    fn datafusion_call(&self, name: &str, arguments: &[Expr]) -> Result<Expr> {
        let types = self.context.types;
        let engine = &types.engine;

        // One SQL aggregate can need several calls, so each copy counts against the budget.
        let filter = match &self.filter {
            Some(filter) => Some(Box::new(types.clone_expr_within_budget(filter)?)),
            None => None,
        };
        let mut args = Vec::new();
        for argument in arguments {
            args.push(types.clone_expr_within_budget(argument)?);
        }

        // With `OVER`, the name can be a window function or an aggregate.
        if let Some(window) = &self.window {
            let fun = match engine.udwf(name) {
                Ok(function) => WindowFunctionDefinition::WindowUDF(function),
                Err(_) => WindowFunctionDefinition::AggregateUDF(engine.udaf(name)?),
            };
            let params = WindowFunctionParams { args, filter, ..window.clone() };
            return Ok(Expr::WindowFunction(Box::new(WindowFunction { fun, params })));
        }

        // `ORDER BY` is passed on only to aggregates whose result depends on it.
        let depends_on_order = name.ends_with("_agg") || name.ends_with("_value");
        let order = if depends_on_order { self.build_sort_keys()? } else { Vec::new() };

        let function = engine.udaf(name)?;
        let null_treatment = None;
        let call = AggregateFunction::new_udf(
            function,
            args,
            self.is_distinct,
            filter,
            order,
            null_treatment,
        );
        Ok(Expr::AggregateFunction(call))
    }

    /// Builds the keys by which DataFusion sorts for the aggregate's `ORDER BY`.
    fn build_sort_keys(&self) -> Result<Vec<SortExpr>> {
        let mut keys = Vec::new();
        for key in &self.order {
            let expr = self.context.types.clone_expr_within_budget(&key.expr)?;
            // The key for `jsonb` is valid only for ordering, but `DISTINCT` also compares keys.
            let sortable = if self.is_distinct {
                self.context.sort_key(expr)?
            } else {
                self.context.sort_key_with_jsonb(expr)?
            };
            keys.push(key.with_expr(sortable));
        }
        Ok(keys)
    }

    /// Builds a call to a function that exists only as a window function, such as `rank` or `lag`.
    fn build_window_call(&self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let context = self.context;
        // A bucket count or an offset must be a constant. Only `lag` and `lead` allow one that is
        // zero or negative.
        let constant_count = |argument: &Expr| -> Result<Expr> {
            let as_int = context.coerce(argument.clone(), &PgType::Int4)?;
            let count = match context.constant_value(&as_int)? {
                Some(value) if !value.is_null() => value.int(),
                _ => return Err(unsupported(format!("{name} with a non-constant count"))),
            };
            if count <= 0 && !matches!(name, "lag" | "lead") {
                let message = format!("argument of {name} must be greater than zero");
                return Err(pg_error(INVALID_VALUE, message));
            }
            Ok(lit(count))
        };

        match (name, &mut arguments[..]) {
            ("row_number" | "rank" | "dense_rank", []) => {
                let rank = self.datafusion_call(name, &[])?;
                Ok(cast(rank, PgType::Int8.to_arrow()))
            }
            ("percent_rank" | "cume_dist", []) | ("lag" | "lead", [_]) => {
                self.datafusion_call(name, &arguments)
            }
            ("ntile", [buckets]) => {
                let buckets = constant_count(buckets)?;
                let bucket = self.datafusion_call(name, &[buckets])?;
                Ok(cast(bucket, PgType::Int4.to_arrow()))
            }
            ("lag" | "lead" | "nth_value", [value, offset]) => {
                let offset = constant_count(offset)?;
                self.datafusion_call(name, &[value.clone(), offset])
            }
            ("lag" | "lead", [value, offset, default]) => {
                // DataFusion accepts only a constant as the default value, so we build
                // `CASE WHEN has_row THEN shifted ELSE default END`. Shifting the constant true
                // gives NULL exactly if there is no row at that offset.
                let has_row = self.datafusion_call(name, &[lit(true), constant_count(offset)?])?;
                let shifted =
                    self.datafusion_call(name, &[value.clone(), constant_count(offset)?])?;
                let has_operand = false;
                context.build_case(vec![has_row, shifted, default.clone()], has_operand)
            }
            _ => Err(context.undefined_function_error(name, &arguments)),
        }
    }

    /// Returns the rows where `value` is not NULL, ordered by `value`.
    fn non_null_rows_sorted_by(&self, value: &Expr, ascending: bool) -> Self {
        let filter = self.filter.iter().cloned().fold(value.clone().is_not_null(), Expr::and);
        Self {
            filter: Some(filter),
            order: vec![value.clone().sort(ascending, false)],
            ..self.clone()
        }
    }

    /// Builds a call to a collecting aggregate. With `DISTINCT` the values are sorted, because
    /// PostgreSQL removes duplicates by sorting.
    fn build_call_sorted_if_distinct(&self, name: &str, arguments: &[Expr]) -> Result<Expr> {
        let order = match arguments.first() {
            Some(value) if self.is_distinct && self.order.is_empty() => {
                vec![value.clone().sort(true, false)]
            }
            _ => self.order.clone(),
        };
        Self { order, ..self.clone() }.datafusion_call(name, arguments)
    }

    /// Builds the aggregate `name` from DataFusion's aggregates, with PostgreSQL's result type. The
    /// case is chosen by the name, the arguments and their types.
    ///
    /// `kinds` holds the argument types. `datafusion_call` builds one of DataFusion's aggregates
    /// with this call's `DISTINCT`, `FILTER` and `OVER` clauses.
    fn build_aggregate(&self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let context = self.context;
        let kinds = self.context.types_of(&arguments)?;
        let arguments_as_floats = || {
            arguments
                .iter()
                .map(|number| context.coerce(number.clone(), &PgType::Float8))
                .collect::<Result<Vec<_>>>()
        };
        let are_numbers = kinds.iter().all(PgType::is_number);

        match (name, &arguments[..], &kinds[..]) {
            ("count", [], _) => self.datafusion_call(name, &[lit(1_i64)]),
            ("count" | "first_value" | "last_value", [_], _) | ("grouping", [_, ..], _) => {
                self.datafusion_call(name, &arguments)
            }
            ("sum", [value], [kind]) if are_numbers || *kind == PgType::Interval => {
                self.build_sum(value, kind)
            }
            ("avg", _, [PgType::Float4 | PgType::Float8]) => {
                self.datafusion_call(name, &arguments_as_floats()?)
            }
            // An exact average is the sum divided by the count.
            ("avg", [value], [kind]) if are_numbers || *kind == PgType::Interval => {
                let sum = self.build_sum(value, kind)?;
                let sum = if are_numbers { context.coerce(sum, &PgType::NUMERIC)? } else { sum };
                let count = self.datafusion_call("count", &arguments)?;
                context.resolve_call("/", vec![sum, count])
            }
            ("min" | "max", [value], [PgType::Interval]) => {
                self.build_interval_min_or_max(name, value)
            }
            ("min" | "max", _, [kind])
                if !matches!(kind, PgType::Json | PgType::Jsonb | PgType::Record) =>
            {
                self.datafusion_call(name, &arguments)
            }
            ("bool_and" | "every" | "bool_or", _, [PgType::Bool]) => {
                // In a window, DataFusion's versions cannot remove rows that leave the frame. False
                // sorts before true, so `max` and `min` give the same results.
                let function = match (name, &self.window) {
                    ("bool_or", Some(_)) => "max",
                    ("bool_or", None) => "bool_or",
                    (_, Some(_)) => "min",
                    (_, None) => "bool_and",
                };
                self.datafusion_call(function, &arguments)
            }
            ("bit_and" | "bit_or" | "bit_xor", _, [kind]) if kind.is_integer() => {
                self.datafusion_call(name, &arguments)
            }
            _ if name.ends_with("_agg") => self.build_array_agg_like(name, &arguments, &kinds),
            (_, [_, _], _) if BIVARIATE_AGGREGATES.contains(&name) && are_numbers => {
                let answer = self.datafusion_call(name, &arguments_as_floats()?)?;
                let is_count = name == "regr_count";
                Ok(if is_count { cast(answer, PgType::Int8.to_arrow()) } else { answer })
            }
            (_, [_], [kind]) if VARIANCE_AGGREGATES.contains(&name) && are_numbers => {
                let function = name.replace("variance", "var_samp");
                let answer = self.datafusion_call(&function, &arguments_as_floats()?)?;
                // PostgreSQL returns `numeric` unless the input is floating-point.
                if kind.can_implicitly_cast_to(&PgType::NUMERIC) {
                    context.coerce(answer, &PgType::NUMERIC)
                } else {
                    Ok(answer)
                }
            }
            ("mode", [], _) | ("percentile_cont" | "percentile_disc", [_], _)
                if self.window.is_none() =>
            {
                self.build_ordered_set_agg(name, arguments)
            }
            _ => Err(context.undefined_function_error(name, &arguments)),
        }
    }

    /// Builds `min` or `max` of intervals, which PostgreSQL compares by their length.
    fn build_interval_min_or_max(&self, name: &str, value: &Expr) -> Result<Expr> {
        if self.window.is_some() {
            let length = self.context.sort_key(value.clone())?;
            let extreme_length = self.datafusion_call(name, &[length])?;
            return self.context.resolve_call("interval of", vec![extreme_length]);
        }

        // Taking the first value in sorted order preserves its months and days.
        let ascending = name == "min";
        let rows = Self { is_distinct: false, ..self.non_null_rows_sorted_by(value, ascending) };
        rows.datafusion_call("first_value", std::slice::from_ref(value))
    }

    /// Builds the aggregates that collect every value, such as `array_agg`. `kinds` holds the types
    /// of `arguments`.
    fn build_array_agg_like(
        &self,
        name: &str,
        arguments: &[Expr],
        kinds: &[PgType],
    ) -> Result<Expr> {
        let context = self.context;
        match (name, arguments, kinds) {
            ("array_agg", _, [PgType::List(_)]) => Err(unsupported("arrays of several dimensions")),
            ("array_agg", [_], _) => self.build_call_sorted_if_distinct(name, arguments),
            ("string_agg", [value, delimiter], _)
                if kinds.iter().all(|kind| kind.can_implicitly_cast_to(&PgType::Text)) =>
            {
                let delimiter_expr = context.coerce(delimiter.clone(), &PgType::Text)?;
                let Some(constant_delimiter) = context.constant_value(&delimiter_expr)? else {
                    return Err(unsupported("string_agg with a non-constant delimiter"));
                };

                let is_value_untyped = kinds[0] == PgType::Unknown;
                let value = if is_value_untyped {
                    context.coerce(value.clone(), &PgType::Text)?
                } else {
                    value.clone()
                };
                self.build_call_sorted_if_distinct(name, &[value, lit(constant_delimiter.text())])
            }
            ("json_agg" | "jsonb_agg", [_], _)
            | ("json_object_agg" | "jsonb_object_agg", [_, _], _) => {
                // Collect each argument into an array, and convert the arrays to JSON afterwards.
                let mut lists = Vec::new();
                for argument in arguments {
                    let single_argument = std::slice::from_ref(argument);
                    lists.push(self.build_call_sorted_if_distinct("array_agg", single_argument)?);
                }
                context.build_call(&format!("{name} of"), lists)
            }
            _ => Err(context.undefined_function_error(name, arguments)),
        }
    }

    /// Builds `sum(value)` with PostgreSQL's result type. `kind` is the type of `value`, which is a
    /// number or an interval.
    fn build_sum(&self, value: &Expr, kind: &PgType) -> Result<Expr> {
        let context = self.context;
        let sum_of = |addend: Expr| self.datafusion_call("sum", &[addend]);

        match kind {
            // DataFusion's sum would wrap around on overflow, so a second, floating-point sum is
            // computed to detect that.
            PgType::Numeric(_) => {
                let as_float = context.coerce(value.clone(), &PgType::Float8)?;
                let exact_sum = sum_of(value.clone())?;
                let float_sum = sum_of(as_float)?;
                context.build_call("sum of", vec![exact_sum, float_sum])
            }
            PgType::Int2 | PgType::Int4 | PgType::Float8 => sum_of(value.clone()),
            // The sum of `bigint` values is `numeric`.
            PgType::Int8 => sum_of(cast(value.clone(), PgType::Numeric(0).to_arrow())),
            // The sum of `real` values stays `real`.
            PgType::Float4 => {
                let sum = sum_of(value.clone())?;
                context.coerce(sum, kind)
            }
            _ if self.is_distinct => Err(unsupported("DISTINCT in a sum of intervals")),
            // An interval is summed field by field.
            _ => {
                let mut field_sums = Vec::new();
                for accessor in ["months of", "days of", "microseconds of"] {
                    let field = context.build_call(accessor, vec![value.clone()])?;
                    let sum = sum_of(field)?;
                    field_sums.push(context.coerce(sum, &PgType::Int8)?);
                }
                context.build_call("interval of", field_sums)
            }
        }
    }

    /// Builds an array with one percentile for each element of an array of fractions.
    fn build_percentile_array(&self, name: &str, fraction: Expr) -> Result<Expr> {
        let place = self.context;
        let fractions = place.coerce(fraction, &PgType::Float8.array_type())?;
        let fractions = match (
            place.constant_value(&fractions)?,
            super::coercion::as_dispatch_udf_call(&fractions),
        ) {
            (Some(all), _) => all.items().iter().map(|fraction| lit(fraction.float())).collect(),
            (_, Some((_, [Expr::ScalarFunction(array)]))) if array.name() == GROWING_UDF_NAME => {
                array.args[1..].to_vec()
            }
            _ => {
                return Err(unsupported(format!("{name} with non-constant fractions")));
            }
        };

        place.resolve_call(
            "array",
            fractions
                .into_iter()
                .map(|fraction| self.build_ordered_set_agg(name, vec![fraction]))
                .collect::<Result<_>>()?,
        )
    }

    /// Builds an ordered-set aggregate: `mode`, `percentile_disc` or `percentile_cont`. The values
    /// are collected into a sorted array, from which the result is picked.
    ///
    /// The call is `name(fraction) WITHIN GROUP (ORDER BY value)`. `arguments` holds the fraction,
    /// and `self.order` holds the value to aggregate.
    fn build_ordered_set_agg(&self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let context = self.context;
        let [written_key] = &self.order[..] else {
            return Err(context.undefined_function_error(name, &arguments));
        };

        // An interval is ordered by its length, so its sort key differs from its value. We
        // aggregate the keys of the non-NULL values, and `sort_key_to_value` converts the result
        // back.
        let value_type = context.type_of(&written_key.expr)?;
        let key = written_key.with_expr(context.sort_key(written_key.expr.clone())?);
        let ascending = true;
        let non_null_rows =
            Self { order: Vec::new(), ..self.non_null_rows_sorted_by(&key.expr, ascending) };

        // Only `mode` has no argument.
        let Some(fraction) = arguments.pop() else {
            let mode =
                context.build_call("mode of", vec![non_null_rows.build_sorted_array(&key)?])?;
            return self.sort_key_to_value(mode, &value_type);
        };
        // An array of fractions gives an array of percentiles.
        if context.type_of(&fraction)?.element_type().is_some() {
            return self.build_percentile_array(name, fraction);
        }

        let fraction = self.require_constant_fraction(name, fraction)?;
        let count = non_null_rows.datafusion_call("count", std::slice::from_ref(&key.expr))?;
        let count = cast(count, PgType::Float8.to_arrow());
        let percentile = if name == "percentile_disc" {
            non_null_rows.build_discrete_percentile(&key, count, fraction.float())?
        } else if value_type.is_number() || value_type == PgType::Interval {
            non_null_rows.build_continuous_percentile(&key, count, fraction.float())?
        } else {
            return Err(
                context.undefined_function_error(name, std::slice::from_ref(&written_key.expr))
            );
        };

        // A NULL fraction gives NULL, so the result is
        // `CASE WHEN has_fraction THEN answer ELSE NULL END`.
        let answer = self.sort_key_to_value(percentile, &value_type)?;
        let has_fraction = lit(!fraction.is_null());
        let has_operand = false;
        context.build_case(vec![has_fraction, answer, Expr::default()], has_operand)
    }

    /// Returns the value of a percentile's `fraction`, which must be a constant between 0 and 1.
    fn require_constant_fraction(&self, name: &str, fraction: Expr) -> Result<PgValue<'static>> {
        let as_float = self.context.coerce(fraction, &PgType::Float8)?;
        let Some(fraction) = self.context.constant_value(&as_float)? else {
            return Err(unsupported(format!("{name} with a non-constant fraction")));
        };
        if !(0.0..=1.0).contains(&fraction.float()) {
            let message = format!("percentile value {} is not between 0 and 1", fraction.float());
            return Err(pg_error(OUT_OF_RANGE, message));
        }
        Ok(fraction)
    }

    /// Picks the first of `count` sorted values whose 1-based position reaches `fraction`.
    fn build_discrete_percentile(
        &self,
        key: &SortExpr,
        count: Expr,
        fraction: f64,
    ) -> Result<Expr> {
        let position = self.context.datafusion_call("ceil", vec![count * lit(fraction)])?;
        let position = self.context.datafusion_call("greatest", vec![position, lit(1.0)])?;
        self.build_sorted_value_at(key, position)
    }

    /// Interpolates between the two of `count` sorted values that are nearest to `fraction`.
    /// DataFusion's own function does so to only six digits.
    fn build_continuous_percentile(
        &self,
        key: &SortExpr,
        count: Expr,
        fraction: f64,
    ) -> Result<Expr> {
        let context = self.context;
        let float_at = |index: Expr| {
            let value = self.build_sorted_value_at(key, index + lit(1.0))?;
            context.coerce(value, &PgType::Float8)
        };

        let index = lit(fraction) * (count - lit(1.0));
        let below = context.datafusion_call("floor", vec![index.clone()])?;
        let above = context.datafusion_call("ceil", vec![index.clone()])?;
        let low = float_at(below.clone())?;
        let high = float_at(above)?;
        Ok(low.clone() + (index - below) * (high - low))
    }

    /// Picks the value at the 1-based `position` among the sorted values of `key`.
    fn build_sorted_value_at(&self, key: &SortExpr, position: Expr) -> Result<Expr> {
        let position = cast(position, PgType::Int8.to_arrow());
        self.context.datafusion_call("array_element", vec![self.build_sorted_array(key)?, position])
    }

    /// Collects the values of `key` into an array that is sorted in the key's direction.
    fn build_sorted_array(&self, key: &SortExpr) -> Result<Expr> {
        let values = self.datafusion_call("array_agg", std::slice::from_ref(&key.expr))?;
        let direction = lit(if key.asc { "ASC" } else { "DESC" });
        self.context.datafusion_call("array_sort", vec![values, direction])
    }

    /// Converts a sort key back to a value of type `kind`. An interval's key is its length.
    fn sort_key_to_value(&self, key: Expr, kind: &PgType) -> Result<Expr> {
        match kind {
            PgType::Interval => self.context.build_call("interval of", vec![key]),
            _ => Ok(key),
        }
    }
}
