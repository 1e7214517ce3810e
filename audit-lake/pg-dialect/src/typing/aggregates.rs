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
use crate::values::PgType;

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

        let read =
            || arguments.iter().chain(filter.as_deref()).chain(order.iter().map(|key| &key.expr));
        if window.is_none()
            && read().any(Expr::contains_outer)
            && !read().any(Expr::any_column_refs)
        {
            // PostgreSQL would evaluate this aggregate in the outer query.
            return Err(unsupported(format!(
                "{name} over only outer-query columns in a subquery; move it to the outer query"
            )));
        }

        let has_range = window.as_ref().map(|window| &window.window_frame).is_some_and(|frame| {
            let is_near = |bound: &WindowFrameBound| {
                !bound.is_unbounded() && *bound != WindowFrameBound::CurrentRow
            };
            frame.units == WindowFrameUnits::Range
                && (is_near(&frame.start_bound) || is_near(&frame.end_bound))
        });
        for key in window.iter_mut().flat_map(|window| &mut window.order_by) {
            key.expr = self.sort_key_with_jsonb(std::mem::take(&mut key.expr))?;
            if has_range {
                // A day in a frame offset is a day in the session's time zone.
                key.expr = self.cast_to_session_time_zone(std::mem::take(&mut key.expr))?;
            }
        }

        let filter = filter.map(|filter| self.coerce_to_bool(*filter)).transpose()?;
        let typed = |argument| {
            let argument = self.narrow_int_literal(argument);
            if self.type_of(&argument)? == PgType::Unknown
                && ["count", "min", "max", "array_agg"].contains(&name)
            {
                self.coerce(argument, &PgType::Text)
            } else if let Some(filter) = filter.as_ref()
                && may_raise_runtime_error(&argument)
            {
                // DataFusion would also evaluate the argument for rows that the filter excludes.
                self.build_case(
                    vec![self.types.clone_expr_within_budget(filter)?, argument, Expr::default()],
                    false,
                )
            } else {
                Ok(argument)
            }
        };
        let arguments = arguments.into_iter().map(typed).collect::<Result<Vec<_>>>()?;

        let rows = AggregateInput { context: self, is_distinct, filter, order, window };
        match (WINDOW_FUNCTIONS.contains(&name), &rows.window) {
            (true, None) => Err(pg_error(
                INVALID_STATEMENT,
                format!("window function {name} requires an OVER clause"),
            )),
            (true, _) => rows.build_window_call(name, arguments),
            _ => rows.build_aggregate(name, arguments),
        }
    }
}

impl AggregateInput<'_> {
    /// Builds a call to DataFusion's function `name` over these rows.
    fn datafusion_call(&self, name: &str, arguments: &[Expr]) -> Result<Expr> {
        let types = self.context.types;
        let engine = &types.engine;
        let filter = match &self.filter {
            Some(filter) => Some(Box::new(types.clone_expr_within_budget(filter)?)),
            None => None,
        };
        let mut args = Vec::new();
        for argument in arguments {
            args.push(types.clone_expr_within_budget(argument)?);
        }

        if let Some(window) = &self.window {
            let fun = match engine.udwf(name) {
                Ok(function) => WindowFunctionDefinition::WindowUDF(function),
                Err(_) => WindowFunctionDefinition::AggregateUDF(engine.udaf(name)?),
            };
            let params = WindowFunctionParams { args, filter, ..window.clone() };
            return Ok(Expr::WindowFunction(Box::new(WindowFunction { fun, params })));
        }

        let mut order = Vec::new();
        let depends_on_order = name.ends_with("_agg") || name.ends_with("_value");
        if depends_on_order {
            for key in &self.order {
                let expr = types.clone_expr_within_budget(&key.expr)?;
                let sortable = if self.is_distinct {
                    self.context.sort_key(expr)?
                } else {
                    self.context.sort_key_with_jsonb(expr)?
                };
                order.push(key.with_expr(sortable));
            }
        }

        let function = engine.udaf(name)?;
        let call =
            AggregateFunction::new_udf(function, args, self.is_distinct, filter, order, None);
        Ok(Expr::AggregateFunction(call))
    }

    fn build_window_call(&self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let context = self.context;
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
                // DataFusion accepts only a constant as the default value.
                let has_row = self.datafusion_call(name, &[lit(true), constant_count(offset)?])?;
                let shifted =
                    self.datafusion_call(name, &[value.clone(), constant_count(offset)?])?;
                context.build_case(vec![has_row, shifted, default.clone()], false)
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

    fn build_aggregate(&self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let place = self.context;
        let kinds = self.context.types_of(&arguments)?;
        let floats = || {
            arguments
                .iter()
                .map(|number| place.coerce(number.clone(), &PgType::Float8))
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
            ("avg", _, [PgType::Float4 | PgType::Float8]) => self.datafusion_call(name, &floats()?),
            ("avg", [value], [kind]) if are_numbers || *kind == PgType::Interval => {
                let sum = self.build_sum(value, kind)?;
                let sum = if are_numbers { place.coerce(sum, &PgType::NUMERIC)? } else { sum };
                place.resolve_call("/", vec![sum, self.datafusion_call("count", &arguments)?])
            }
            ("min" | "max", [value], [PgType::Interval]) if self.window.is_none() => {
                Self { is_distinct: false, ..self.non_null_rows_sorted_by(value, name == "min") }
                    .datafusion_call("first_value", &arguments)
            }
            ("min" | "max", _, [PgType::Interval]) => {
                let span = self.datafusion_call(name, &[place.sort_key(arguments[0].clone())?])?;
                place.resolve_call("interval of", vec![span])
            }
            ("min" | "max", _, [kind])
                if !matches!(kind, PgType::Json | PgType::Jsonb | PgType::Record) =>
            {
                self.datafusion_call(name, &arguments)
            }
            // DataFusion's versions cannot retract rows that leave the frame.
            ("bool_and" | "every" | "bool_or", _, [PgType::Bool]) if self.window.is_some() => {
                self.datafusion_call(if name == "bool_or" { "max" } else { "min" }, &arguments)
            }
            ("bool_and" | "every" | "bool_or", _, [PgType::Bool]) => {
                self.datafusion_call(&name.replace("every", "bool_and"), &arguments)
            }
            ("bit_and" | "bit_or" | "bit_xor", _, [kind]) if kind.is_integer() => {
                self.datafusion_call(name, &arguments)
            }
            _ if name.ends_with("_agg") => self.build_array_agg_like(name, &arguments, &kinds),
            (_, [_, _], _) if BIVARIATE_AGGREGATES.contains(&name) && are_numbers => {
                let answer = self.datafusion_call(name, &floats()?)?;
                let is_count = name == "regr_count";
                Ok(if is_count { cast(answer, PgType::Int8.to_arrow()) } else { answer })
            }
            (_, [_], [kind]) if VARIANCE_AGGREGATES.contains(&name) && are_numbers => {
                let answer =
                    self.datafusion_call(&name.replace("variance", "var_samp"), &floats()?)?;
                if kind.can_implicitly_cast_to(&PgType::NUMERIC) {
                    place.coerce(answer, &PgType::NUMERIC)
                } else {
                    Ok(answer)
                }
            }
            ("mode", [], _) | ("percentile_cont" | "percentile_disc", [_], _)
                if self.window.is_none() =>
            {
                self.build_ordered_set_agg(name, arguments)
            }
            _ => Err(place.undefined_function_error(name, &arguments)),
        }
    }

    /// Builds the aggregates that collect every value, such as `array_agg`.
    fn build_array_agg_like(
        &self,
        name: &str,
        arguments: &[Expr],
        kinds: &[PgType],
    ) -> Result<Expr> {
        let place = self.context;
        match (name, arguments, kinds) {
            ("array_agg", _, [PgType::List(_)]) => Err(unsupported("arrays of several dimensions")),
            ("array_agg", [_], _) => self.build_call_sorted_if_distinct(name, arguments),
            ("string_agg", [value, between], _)
                if kinds.iter().all(|kind| kind.can_implicitly_cast_to(&PgType::Text)) =>
            {
                let between = place.coerce(between.clone(), &PgType::Text)?;
                let between = place
                    .constant_value(&between)?
                    .ok_or_else(|| unsupported("string_agg with a non-constant delimiter"))?;

                let value = if kinds[0] == PgType::Unknown {
                    place.coerce(value.clone(), &PgType::Text)?
                } else {
                    value.clone()
                };
                self.build_call_sorted_if_distinct(name, &[value, lit(between.text())])
            }
            ("json_agg" | "jsonb_agg", [_], _)
            | ("json_object_agg" | "jsonb_object_agg", [_, _], _) => {
                let lists = arguments.iter().map(|value| {
                    self.build_call_sorted_if_distinct("array_agg", std::slice::from_ref(value))
                });
                place.build_call(&format!("{name} of"), lists.collect::<Result<_>>()?)
            }
            _ => Err(place.undefined_function_error(name, arguments)),
        }
    }

    fn build_sum(&self, value: &Expr, kind: &PgType) -> Result<Expr> {
        let context = self.context;
        let sum_of = |addend: Expr| self.datafusion_call("sum", &[addend]);

        match kind {
            // DataFusion's sum would wrap around on overflow.
            PgType::Numeric(_) => {
                let as_float = context.coerce(value.clone(), &PgType::Float8)?;
                let exact_sum = sum_of(value.clone())?;
                let float_sum = sum_of(as_float)?;
                context.build_call("sum of", vec![exact_sum, float_sum])
            }
            PgType::Int2 | PgType::Int4 | PgType::Float8 => sum_of(value.clone()),
            PgType::Int8 => sum_of(cast(value.clone(), PgType::Numeric(0).to_arrow())),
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

    /// Builds an ordered-set aggregate (`WITHIN GROUP`).
    fn build_ordered_set_agg(&self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let context = self.context;
        let [key] = &self.order[..] else {
            return Err(context.undefined_function_error(name, &arguments));
        };

        let kind = context.type_of(&key.expr)?;
        let value = context.sort_key(key.expr.clone())?;
        let rows = Self { order: Vec::new(), ..self.non_null_rows_sorted_by(&value, true) };
        let sorted_values = || {
            let values = rows.datafusion_call("array_agg", std::slice::from_ref(&value))?;
            let direction = lit(if key.asc { "ASC" } else { "DESC" });
            context.datafusion_call("array_sort", vec![values, direction])
        };
        let restore_type = |answer: Expr| match kind {
            PgType::Interval => context.build_call("interval of", vec![answer]),
            _ => Ok(answer),
        };

        let Some(fraction) = arguments.pop() else {
            let mode = context.build_call("mode of", vec![sorted_values()?])?;
            return restore_type(mode);
        };
        if context.type_of(&fraction)?.element_type().is_some() {
            return self.build_percentile_array(name, fraction);
        }

        let as_float = context.coerce(fraction, &PgType::Float8)?;
        let Some(fraction) = context.constant_value(&as_float)? else {
            return Err(unsupported(format!("{name} with a non-constant fraction")));
        };
        if !(0.0..=1.0).contains(&fraction.float()) {
            let message = format!("percentile value {} is not between 0 and 1", fraction.float());
            return Err(pg_error(OUT_OF_RANGE, message));
        }

        let count = rows.datafusion_call("count", std::slice::from_ref(&value))?;
        let count = cast(count, PgType::Float8.to_arrow());
        let value_at = |position: Expr| {
            let position = cast(position, PgType::Int8.to_arrow());
            context.datafusion_call("array_element", vec![sorted_values()?, position])
        };

        let answer = if name == "percentile_disc" {
            let position = context.datafusion_call("ceil", vec![count * lit(fraction.float())])?;
            let position = context.datafusion_call("greatest", vec![position, lit(1.0)])?;
            value_at(position)?
        } else if kind.is_number() || kind == PgType::Interval {
            // DataFusion's own function interpolates to only six digits.
            let index = lit(fraction.float()) * (count - lit(1.0));
            let below = context.datafusion_call("floor", vec![index.clone()])?;
            let above = context.datafusion_call("ceil", vec![index.clone()])?;
            let low = context.coerce(value_at(below.clone() + lit(1.0))?, &PgType::Float8)?;
            let high = context.coerce(value_at(above + lit(1.0))?, &PgType::Float8)?;
            low.clone() + (index - below) * (high - low)
        } else {
            return Err(context.undefined_function_error(name, std::slice::from_ref(&key.expr)));
        };

        let answer = restore_type(answer)?;
        context.build_case(vec![lit(!fraction.is_null()), answer, Expr::default()], false)
    }
}
