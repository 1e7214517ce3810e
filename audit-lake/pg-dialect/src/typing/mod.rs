//! Resolves each call in a statement by its argument types, while DataFusion plans the statement.

mod aggregates;
mod coercion;
mod conditions;
mod session;
mod set_operations;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

pub(super) use aggregates::is_aggregate_or_window_function;
pub(super) use coercion::split_type_name_and_modifiers;
pub(super) use conditions::row_constructor_fields;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, ScalarValue, internal_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::expr::{Case, Unnest};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, LogicalPlan, ScalarUDF, Volatility, cast, create_udf, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use parking_lot::Mutex;
use writ_model::sqlstate::{SqlState, TOO_LARGE, UNDEFINED_FUNCTION};

use super::error::{pg_error, unsupported};
use super::functions::{self, CallDescriptor, FunctionImpl, FunctionOverload, SignatureType};
use super::values::decimal::{DIGITS_MAX, QUOTIENT_SCALE};
use super::values::interval::DateTimeUnit;
use super::values::{PgTimeZone, PgType};
use super::{CancelFlag, PlannedQuery, QueryParameter, SettingChange, StatementContext};

/// The placeholder function that holds a call's arguments until the call is resolved.
pub(super) const ARGUMENTS_PLACEHOLDER: &str = "arguments";
/// The placeholder call that holds a table's whole row as JSON, until a JSON function unwraps it.
pub(super) const WHOLE_ROW_PLACEHOLDER: &str = "whole row";
/// The maximum number of expression and plan nodes that one statement may duplicate. Copies can be
/// copied again, so they multiply.
const COPIED_NODES_MAX: usize = 200_000;
/// Catalog columns whose arrays start at index 0 and are printed with spaces between the elements.
const CATALOG_VECTOR_COLUMNS: [&str; 5] =
    ["indkey", "indclass", "indoption", "indcollation", "proargtypes"];

pub(super) fn unresolved_call_udf() -> Arc<ScalarUDF> {
    static IT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let never = Arc::new(|_: &[_]| internal_err!("a call was not resolved during planning"));
        Arc::new(create_udf(
            ARGUMENTS_PLACEHOLDER,
            Vec::new(),
            DataType::Null,
            Volatility::Volatile,
            never,
        ))
    });
    Arc::clone(&IT)
}

/// The type resolution state of one statement.
#[derive(Debug)]
pub(super) struct TypeResolver {
    /// Provides DataFusion's functions.
    engine: SessionState,
    statement: StatementContext,
    parameters: Mutex<Vec<QueryParameter>>,
    changes: Mutex<Vec<SettingChange>>,
    /// The settings that the statement has read.
    settings: Mutex<BTreeMap<String, String>>,
    copied_nodes: AtomicUsize,
}

/// The context in which an expression is resolved.
#[derive(Clone, Copy)]
pub(super) struct ExprContext<'t> {
    types: &'t TypeResolver,
    /// The columns that the expression may reference.
    schema: &'t DFSchema,
}

impl TypeResolver {
    pub(super) fn new(
        engine: SessionState,
        statement: StatementContext,
        parameters: Vec<QueryParameter>,
    ) -> Self {
        Self {
            engine,
            statement,
            parameters: Mutex::new(parameters),
            changes: Mutex::default(),
            settings: Mutex::default(),
            copied_nodes: AtomicUsize::new(0),
        }
    }

    pub(super) fn expr_context_for<'t>(&'t self, schema: &'t DFSchema) -> ExprContext<'t> {
        ExprContext { types: self, schema }
    }

    /// Combines the plan with the parameter types and settings that were collected during planning.
    pub(super) fn build_planned_query(&self, plan: LogicalPlan) -> PlannedQuery {
        let parameters =
            self.parameters.lock().iter().map(|parameter| parameter.kind.clone()).collect();
        PlannedQuery {
            plan,
            parameters,
            changes: self.changes.lock().clone(),
            settings: self.settings.lock().clone().into_iter().collect(),
        }
    }

    fn charge_node_to_copy_budget(&self) -> Result<TreeNodeRecursion> {
        if self.copied_nodes.fetch_add(1, Ordering::Relaxed) > COPIED_NODES_MAX {
            return Err(pg_error(
                TOO_LARGE,
                "the statement is too complex to plan; split it into smaller statements",
            ));
        }
        Ok(TreeNodeRecursion::Continue)
    }

    /// Clones an expression, counting its nodes against [`COPIED_NODES_MAX`].
    fn clone_expr_within_budget(&self, expr: &Expr) -> Result<Expr> {
        expr.apply(|part| {
            if let Some(subquery) = super::subqueries::as_subquery(part) {
                self.clone_plan_within_budget(&subquery.subquery)?;
            }
            self.charge_node_to_copy_budget()
        })?;
        Ok(expr.clone())
    }

    /// Clones a plan, counting its nodes against [`COPIED_NODES_MAX`].
    pub(super) fn clone_plan_within_budget(&self, plan: &LogicalPlan) -> Result<LogicalPlan> {
        plan.apply_with_subqueries(|node| {
            self.charge_node_to_copy_budget().and_then(|_| {
                node.apply_expressions(|expr| expr.apply(|_| self.charge_node_to_copy_budget()))
            })
        })?;
        Ok(plan.clone())
    }
}

impl ExprPlanner for TypeResolver {
    fn plan_binary_op(
        &self,
        binary: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        CancelFlag::from_options(self.engine.config_options()).check_not_cancelled()?;
        let place = self.expr_context_for(schema);
        Ok(PlannerResult::Planned(match (binary.op, binary.left) {
            (BinaryOperator::Custom(name), Expr::ScalarFunction(all)) => place.resolve_call(
                &name,
                all.args.into_iter().map(|argument| place.narrow_int_literal(argument)).collect(),
            )?,
            (operator, left) => place.short_circuit_and_or(
                place.narrow_int_literal(left),
                operator == BinaryOperator::And,
                place.narrow_int_literal(binary.right),
            )?,
        }))
    }
}

/// Returns true if this module resolves the function itself, without the function tables.
pub(super) fn is_special_cased_function(name: &str) -> bool {
    let others = [
        "now",
        "transaction_timestamp",
        "statement_timestamp",
        "current_setting",
        "set_config",
        "current_database",
        "unnest",
        "pg_typeof",
        "session_scope",
    ];
    is_aggregate_or_window_function(name) || others.contains(&name)
}

/// Returns the value of a string constant that [`super::syntax`] has inserted.
fn literal_text(expr: &Expr) -> &str {
    expr.as_literal().and_then(|value| value.try_as_str().flatten()).unwrap_or_default()
}

fn is_int2vector_or_oidvector(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(column) | Expr::OuterReferenceColumn(_, column) if CATALOG_VECTOR_COLUMNS.contains(&column.name.as_str()))
}

impl ExprContext<'_> {
    /// Types an integer literal as `integer` if it fits.
    fn narrow_int_literal(self, expr: Expr) -> Expr {
        match &expr {
            Expr::Literal(ScalarValue::Int64(Some(number)), _) => {
                i32::try_from(*number).map_or(expr, lit)
            }
            _ => expr,
        }
    }

    /// Builds the typed expression for the call `name(arguments)`, by PostgreSQL's rules.
    ///
    /// The [`super::syntax`] pass writes nearly every construct as a call, so `name` is a function,
    /// an operator, or an internal name such as `case when`. This handles the special cases, and
    /// passes all others on. `mem::take` only moves an argument out of the slice.
    pub(super) fn resolve_call(self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        const INVALID_ROW_COUNT: SqlState = SqlState("2201W");

        if let Some(answer) = self.resolve_session_function(name, &arguments)? {
            return Ok(answer);
        }

        match (name, &mut arguments[..]) {
            // The identity function, which the syntax pass uses to hide an expression from
            // DataFusion.
            ("itself", [expr]) => Ok(std::mem::take(expr)),
            // A column of the result that is sent to the client.
            ("shown", [expr]) => self.format_result_column(std::mem::take(expr)),
            ("::", [expr, kind]) => {
                self.build_explicit_cast(std::mem::take(expr), literal_text(kind))
            }
            // The value of `LIMIT` or `OFFSET`.
            ("count of rows", [count]) => match self.constant_value(count)? {
                Some(count) if count.float() < 0.0 => {
                    Err(pg_error(INVALID_ROW_COUNT, "LIMIT and OFFSET must not be negative"))
                }
                _ => self.coerce(std::mem::take(count), &PgType::Int8),
            },
            // A call to a type's name is a cast.
            ("date" | "text" | "timestamptz" | "int4" | "int8" | "float8", [value]) => {
                self.build_explicit_cast(std::mem::take(value), name)
            }
            (WHOLE_ROW_PLACEHOLDER, _) => {
                Err(unsupported("a whole row here; name its columns, or write to_json(t)"))
            }
            // The column that `JOIN … USING` merges from the two sides.
            ("left of" | "right of" | "either of", [_, _]) => {
                self.build_join_using_column(name, arguments)
            }
            // An aggregate or window function. `carrier` holds its arguments and clauses.
            ("aggregate of", [name, carrier]) => {
                self.resolve_aggregate(literal_text(name), std::mem::take(carrier))
            }
            // `case of` is the form with an operand, `CASE x WHEN …`.
            ("case when" | "case of", _) => self.build_case(arguments, name == "case of"),
            ("coalesce" | "greatest" | "least", [_, ..]) => {
                self.resolve_coalesce_like(name, arguments)
            }
            // `nullif(a, b)` is `CASE WHEN a = b THEN NULL ELSE a END`.
            ("nullif", [value, other]) => {
                let compared = self.types.clone_expr_within_budget(value)?;
                let is_same = self.build_comparison("=", compared, std::mem::take(other))?;
                let branches = vec![is_same, lit(ScalarValue::Null), std::mem::take(value)];
                let has_operand = false;
                self.build_case(branches, has_operand)
            }
            // These work like a cast to the OID alias type, but give NULL for an unknown name.
            ("to_regclass" | "to_regtype" | "to_regnamespace", [object_name]) => {
                let alias_type = lit(name.trim_start_matches("to_"));
                let may_be_missing = lit(true);
                let operands = vec![alias_type, std::mem::take(object_name), may_be_missing];
                self.build_call("number as", operands)
            }
            ("row", fields)
                if fields.iter().any(|field| row_constructor_fields(field).is_some()) =>
            {
                Err(unsupported("a row inside a row"))
            }
            ("row", _) => self.datafusion_call("struct", arguments),
            // These functions expect the name of the field in lower case.
            ("extract" | "date_part" | "date_trunc", [field, ..])
                if self.type_of(field)?.can_implicitly_cast_to(&PgType::Text) =>
            {
                *field = match self.as_string_constant(field)? {
                    Some(field_name) => lit(field_name.to_lowercase()),
                    None => self.build_call("lower", vec![std::mem::take(field)])?,
                };
                self.build_call(name, arguments)
            }
            _ => self.resolve_array_call(name, arguments),
        }
    }

    /// Converts a result column to the form in which the client sees it. A catalog vector is
    /// printed with spaces between its elements, and an OID alias as the object's name.
    fn format_result_column(self, expr: Expr) -> Result<Expr> {
        if is_int2vector_or_oidvector(&expr) && self.type_of(&expr)?.element_type().is_some() {
            let (_, column_name) = expr.qualified_name();
            let text = self.resolve_call("array_to_string", vec![expr, lit(" ")])?;
            return Ok(text.alias(column_name));
        }
        self.oid_alias_to_name(expr)
    }

    /// Resolves the array functions and subscripts that need special handling. Any other call is
    /// passed on to [`Self::resolve_predicate_call`].
    fn resolve_array_call(self, name: &str, mut arguments: Vec<Expr>) -> Result<Expr> {
        let is_array =
            |expr: &Expr| self.type_of(expr).is_ok_and(|kind| kind.element_type().is_some());

        match (name, &mut arguments[..]) {
            ("unnest", [list]) if self.type_of(list)?.element_type().is_some() => {
                Ok(Expr::Unnest(Unnest::new(std::mem::take(list))))
            }
            // This function returns each element as `x`, together with its subscript as `n`.
            ("_pg_expandarray", [list]) => {
                let list_copy = self.types.clone_expr_within_budget(list)?;
                let dimension = lit(1);
                let subscripts =
                    self.resolve_call("generate_subscripts", vec![list_copy, dimension])?;
                let item = self.resolve_call("unnest", vec![std::mem::take(list)])?;
                let subscript = self.resolve_call("unnest", vec![subscripts])?;
                self.datafusion_call("named_struct", vec![lit("x"), item, lit("n"), subscript])
            }
            // A subscript selects a record's field, a JSON member or an array's element.
            ("[]", [record, _]) if self.type_of(record)? == PgType::Record => {
                self.datafusion_call("get_field", arguments)
            }
            ("[]", [json, _]) if self.type_of(json)? == PgType::Jsonb => {
                self.build_call("->", arguments)
            }
            ("[]", [list, subscript]) => {
                let mut index = self.coerce(std::mem::take(subscript), &PgType::Int4)?;
                // Catalog vectors start at index 0, but other arrays start at 1.
                if is_int2vector_or_oidvector(list) {
                    index = self.resolve_call("+", vec![index, lit(1)])?;
                }
                self.build_call(name, vec![std::mem::take(list), index])
            }
            ("array", items) if items.iter().any(is_array) => {
                Err(unsupported("arrays of several dimensions"))
            }
            _ => self.resolve_predicate_call(name, arguments),
        }
    }

    /// Builds a column that `USING` merges, in the common type of both sides. If either side will
    /// do, it picks one that needs no cast.
    fn build_join_using_column(self, choice: &str, mut pair: Vec<Expr>) -> Result<Expr> {
        let kinds = self.types_of(&pair)?;
        let kind = coercion::common_type(kinds.iter().cloned())?;
        let is_right =
            choice == "right of" || choice == "either of" && !kinds[0].eq_ignoring_scale(&kind);
        self.coerce(pair.remove(is_right.into()), &kind)
    }

    fn datafusion_call(self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        Ok(self.types.engine.udf(name)?.call(arguments))
    }

    fn types_of(self, all: &[Expr]) -> Result<Vec<PgType>> {
        all.iter().map(|expr| self.type_of(expr)).collect()
    }

    fn undefined_function_error(self, name: &str, arguments: &[Expr]) -> DataFusionError {
        let kinds: Vec<String> =
            self.types_of(arguments).unwrap_or_default().iter().map(PgType::to_string).collect();
        let text = match &kinds[..] {
            [left, right] if !name.starts_with(char::is_alphabetic) => {
                format!("operator does not exist: {left} {name} {right}; a cast may be missing")
            }
            _ => format!(
                "function {name}({}) does not exist; a cast may be missing, or the lake does not have it (check with \\df {name})",
                kinds.join(", ")
            ),
        };
        pg_error(UNDEFINED_FUNCTION, text)
    }

    /// Builds a call of an ordinary function from the [`functions`] tables. Chooses the overload of
    /// `name` that fits the argument types, and converts the arguments to its parameter types.
    fn build_call(self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let argument_types = self.types_of(&arguments)?;
        let function = functions::resolve_overload(name, &argument_types)
            .ok_or_else(|| self.undefined_function_error(name, &arguments))?;
        // A function such as `array_append` works for any element type, on which its `List` and
        // `Item` parameters must agree.
        let item_type = Self::shared_element_type(function, &argument_types)
            .ok_or_else(|| self.undefined_function_error(name, &arguments))?;

        // Convert each argument to the type of its parameter.
        let mut coerced = Vec::new();
        for (index, (argument, argument_type)) in
            arguments.into_iter().zip(argument_types).enumerate()
        {
            let argument = match function.param_type(index) {
                Some(SignatureType::Kind(wanted)) => self.coerce(argument, wanted)?,
                Some(SignatureType::List) => {
                    self.coerce(argument, &item_type.clone().array_type())?
                }
                Some(SignatureType::Item) => self.coerce(argument, &item_type)?,
                // The remaining parameters accept any type. They receive an untyped literal as
                // text, and a value such as `x::regclass` as the object's name. The privilege
                // functions (`has_…`) take the OID itself.
                _ if argument_type == PgType::Unknown => self.coerce(argument, &PgType::Text)?,
                _ if name.starts_with("has_") => argument,
                _ => self.oid_alias_to_name(argument)?,
            };
            coerced.push(argument);
        }

        let result_type = self.infer_function_result_type(function, &coerced, item_type)?;
        // A `Rows` function is implemented in this crate, and an `Engine` function by DataFusion.
        match function.entry.body {
            FunctionImpl::Rows(_) => {
                Ok(self.build_dispatch_udf_call(function, result_type, coerced))
            }
            // `to_char` takes the time zone from the Arrow type of its argument.
            FunctionImpl::Engine(name @ "to_char") => {
                let localized = coerced
                    .into_iter()
                    .map(|argument| self.cast_to_session_time_zone(argument))
                    .collect::<Result<_>>()?;
                self.datafusion_call(name, localized)
            }
            FunctionImpl::Engine(name) => self.datafusion_call(name, coerced),
        }
    }

    /// Returns the element type that all array and element parameters of `function` share, given
    /// arguments of the types `kinds`. Returns `None` if they have no common type.
    fn shared_element_type(function: &FunctionOverload, kinds: &[PgType]) -> Option<PgType> {
        let mut item_types = Vec::new();
        for (index, kind) in kinds.iter().enumerate() {
            match function.param_type(index) {
                Some(SignatureType::List) => item_types.extend(kind.element_type().cloned()),
                Some(SignatureType::Item) => item_types.push(kind.clone()),
                _ => {}
            }
        }
        coercion::common_type(item_types).ok()
    }

    /// Casts a `timestamptz` to the session's time zone. DataFusion and `to_char` take the zone
    /// from the value's Arrow type.
    fn cast_to_session_time_zone(self, time: Expr) -> Result<Expr> {
        Ok(match self.type_of(&time)?.to_arrow() {
            DataType::Timestamp(unit, Some(_)) => cast(
                time,
                DataType::Timestamp(unit, Some(self.session_time_zone().datafusion_name().into())),
            ),
            _ => time,
        })
    }

    fn session_time_zone(self) -> PgTimeZone {
        self.types.statement.zone
    }

    fn build_dispatch_udf_call(
        self,
        function: &'static FunctionOverload,
        return_type: PgType,
        arguments: Vec<Expr>,
    ) -> Expr {
        let described = CallDescriptor { function, return_type, zone: self.session_time_zone() };
        functions::dispatch_udf(function.entry.may_grow)
            .call([lit(described.encode())].into_iter().chain(arguments).collect())
    }

    /// Returns a function's result type for these arguments. `item` is the element type that its
    /// array and element parameters share.
    ///
    /// In PostgreSQL, each `numeric` value has its own scale (number of decimal places). Here a
    /// column has one scale for all rows, so most cases below choose that scale during planning.
    /// `PgType::NUMERIC` has `QUOTIENT_SCALE`, the scale used for inexact results such as a
    /// division.
    fn infer_function_result_type(
        self,
        function: &FunctionOverload,
        arguments: &[Expr],
        item: PgType,
    ) -> Result<PgType> {
        // The number of digits that a long product keeps free before the decimal point.
        const PRODUCT_INTEGER_DIGITS: u8 = 8;

        let argument_types = self.types_of(arguments)?;
        let widest_scale = argument_types.iter().map(PgType::scale).max().unwrap_or(0);
        let quotient_scale = widest_scale.max(QUOTIENT_SCALE);
        let item =
            if matches!(item, PgType::Numeric(_)) { PgType::Numeric(widest_scale) } else { item };

        Ok(match &function.return_type {
            SignatureType::Kind(kind) if *kind == PgType::NUMERIC => {
                PgType::Numeric(quotient_scale)
            }
            SignatureType::Kind(kind) if *kind == PgType::NUMERIC.array_type() => {
                PgType::Numeric(widest_scale).array_type()
            }
            SignatureType::Kind(kind) => kind.clone(),
            SignatureType::Any | SignatureType::Same => {
                argument_types.first().cloned().unwrap_or(PgType::Unknown)
            }
            SignatureType::Item => item,
            SignatureType::List => item.array_type(),
            // An exact product needs the sum of its factors' scales. A large sum is capped, so that
            // digits remain before the decimal point. If a factor already has the scale of a
            // quotient, the next arm applies instead.
            SignatureType::Product if !argument_types.contains(&PgType::NUMERIC) => {
                let mut scale: u8 = argument_types.iter().map(PgType::scale).sum();
                if scale > QUOTIENT_SCALE {
                    let capped_scale = scale.min(DIGITS_MAX - PRODUCT_INTEGER_DIGITS);
                    scale = capped_scale.max(quotient_scale);
                }
                PgType::Numeric(scale)
            }
            SignatureType::Widest | SignatureType::Product => PgType::Numeric(widest_scale),
            // Rounding to a constant number of decimals gives exactly that scale.
            SignatureType::Rounded => {
                if let Some(argument) = arguments.get(1)
                    && let Some(decimals) = self.constant_value(argument)?
                {
                    PgType::Numeric(decimals.int().clamp(0, DIGITS_MAX.into()) as u8)
                } else {
                    PgType::Numeric(quotient_scale)
                }
            }
            // The scale of an extracted field depends on which field it is.
            SignatureType::Field => {
                if let Some(argument) = arguments.first()
                    && let Some(field) = self.as_string_constant(argument)?
                {
                    PgType::Numeric(extracted_field_scale(&field, argument_types.get(1)))
                } else {
                    PgType::Numeric(QUOTIENT_SCALE)
                }
            }
        })
    }

    /// Builds `CASE`. The arguments are the operand, if there is one, then pairs of condition and
    /// result, and finally the `ELSE` value.
    fn build_case(self, mut arguments: Vec<Expr>, has_operand: bool) -> Result<Expr> {
        // Separate the `WHEN` expressions from the results. The `ELSE` value is the last result.
        let operand = has_operand.then(|| arguments.remove(0));
        let mut whens = Vec::new();
        let mut results = Vec::new();
        for [when, result] in arguments.as_chunks().0 {
            whens.push(when.clone());
            results.push(result.clone());
        }
        results.extend(arguments.pop());
        results = self.coerce_to_common_type(results)?;

        // In `CASE x WHEN …`, the operand `x` is compared with each `WHEN` value, so all need one
        // type. It becomes the first element of `whens` for the conversion, and is taken out again
        // below. Without an operand, each `WHEN` is a boolean condition.
        whens = match operand {
            Some(operand) => {
                whens.insert(0, operand);
                self.coerce_to_comparable_type(whens)?
            }
            None => {
                whens.into_iter().map(|when| self.coerce_to_bool(when)).collect::<Result<_>>()?
            }
        };

        // DataFusion rewrites a boolean CASE with AND and OR, and would then evaluate all its
        // branches. If one of them can fail, the CASE is computed on integers instead.
        let uses_integers = self.types_of(&results)?.contains(&PgType::Bool)
            && results.iter().chain(&whens).any(conditions::may_raise_runtime_error);
        if uses_integers {
            results = results.into_iter().map(|truth| cast(truth, DataType::Int8)).collect();
        }

        // Take the operand and the `ELSE` value out again, and pair up what remains.
        let typed_operand = has_operand.then(|| Box::new(whens.remove(0)));
        let otherwise = results.pop().map(Box::new);
        let mut branches = Vec::new();
        for (when, result) in whens.into_iter().zip(results) {
            branches.push((Box::new(when), Box::new(result)));
        }
        let case = Expr::Case(Case::new(typed_operand, branches, otherwise));
        Ok(if uses_integers { cast(case, DataType::Boolean) } else { case })
    }

    fn resolve_coalesce_like(self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let arguments = self.coerce_to_common_type(arguments)?;
        if name != "coalesce" && self.types_of(&arguments)?.contains(&PgType::Interval) {
            return self.build_call(&format!("{name} of"), arguments);
        }
        // Flatten nested calls. DataFusion duplicates every argument but the last, so 40 nested
        // `FULL JOIN … USING` would copy the first one 10^12 times.
        let flat = |argument| match argument {
            Expr::ScalarFunction(inner) if inner.name() == name => inner.args,
            other => vec![other],
        };
        let arguments: Vec<Expr> = arguments.into_iter().flat_map(flat).collect();
        arguments
            .iter()
            .rev()
            .skip(1)
            .try_for_each(|argument| self.types.clone_expr_within_budget(argument).map(drop))?;
        self.datafusion_call(name, arguments)
    }
}

/// Returns the number of decimals of `field` when it is extracted from a value of type `source`.
fn extracted_field_scale(field: &str, source: Option<&PgType>) -> u8 {
    if field == "epoch" && source != Some(&PgType::Date) {
        return 6;
    }
    match DateTimeUnit::from_name(field) {
        Some(DateTimeUnit::Second) => 6,
        Some(DateTimeUnit::Millisecond) => 3,
        _ => 0,
    }
}
