//! Rewrites expressions. Each one becomes a named call, is left unchanged if DataFusion agrees with
//! PostgreSQL, or is refused.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, CastKind, CeilFloorKind, DataType, DateTimeField, Expr, Function,
    FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Interval, ObjectName,
    Subscript, UnaryOperator, Value, ValueWithSpan, WindowFrameBound, WindowSpec, WindowType,
};
use writ_model::sqlstate::UNDEFINED_FUNCTION;

use super::{
    build_function_node, call, column_names, null, number_lit, quoted_ident, relations, string_lit,
    take_expr, unqualified_builtin_name,
};
use crate::error::{INVALID_STATEMENT, pg_error, quote_for_error, unsupported};
use crate::values::PgType;
use crate::{SUFFIX_MARKER, typing};

/// Set-returning functions, each paired with the function that returns the same values as an array.
const SET_RETURNING_FUNCTIONS: [(&str, &str); 12] = [
    ("generate_series", "generate_series"),
    ("generate_subscripts", "generate_subscripts"),
    ("regexp_matches", "regexp_matches"),
    ("regexp_split_to_table", "regexp_split_to_array"),
    ("string_to_table", "string_to_array"),
    ("json_array_elements", "json_array_elements"),
    ("json_array_elements_text", "json_array_elements_text"),
    ("json_object_keys", "json_object_keys"),
    ("jsonb_array_elements", "jsonb_array_elements"),
    ("jsonb_array_elements_text", "jsonb_array_elements_text"),
    ("jsonb_object_keys", "jsonb_object_keys"),
    ("pg_partition_ancestors", "pg_partition_ancestors"),
];

pub(super) fn is_set_returning(name: &str) -> bool {
    SET_RETURNING_FUNCTIONS.iter().any(|(known, _)| *known == name)
}

/// Returns a type name in lower case and without `pg_catalog.`, such as `numeric(5,2)[]`.
fn normalized_type_name(kind: &DataType) -> String {
    kind.to_string()
        .to_lowercase()
        .replace("pg_catalog.", "")
        .replace("\"char\"", "char(1)")
        .replace('"', "")
}

/// Returns the default column name for a cast to this type.
pub(super) fn default_column_name_for_cast(kind: &DataType) -> String {
    let (name, _) = typing::split_type_name_and_modifiers(&normalized_type_name(kind));
    match name.trim_end_matches("[]") {
        "character varying" | "varchar" => "varchar",
        "character" | "char" => "bpchar",
        own if own.starts_with("reg") || ["oid", "name", "bpchar"].contains(&own) => own,
        other => PgType::from_name(other).map_or(other, |kind| kind.catalog_name()),
    }
    .to_owned()
}

fn negate_if(expr: Expr, is_negated: bool) -> Expr {
    if is_negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) } } else { expr }
}

fn cast(expr: Expr, kind: &str) -> Expr {
    call("::", [expr, string_lit(kind)])
}

/// Rewrites one expression, whose subexpressions have already been rewritten.
///
/// DataFusion's rules for types differ from PostgreSQL's, and types are not known yet. Most
/// expressions therefore become `call(name, arguments)`, a placeholder that [`typing`] resolves
/// later. Those on which DataFusion agrees with PostgreSQL stay as they are.
pub(super) fn rewrite_expr_after_children(expr: Expr) -> Result<Expr> {
    Ok(match expr {
        Expr::Exists { .. }
        | Expr::Subquery(_)
        | Expr::GroupingSets(_)
        | Expr::Cube(_)
        | Expr::Rollup(_) => expr,
        // `(a, b) IS NULL` tests each field. The row has already become `call("row", fields)`, so
        // we take the fields out of that call.
        Expr::IsNull(ref row) | Expr::IsNotNull(ref row)
            if arguments_if_call_to(row, "row").is_some() =>
        {
            let name = if matches!(expr, Expr::IsNull(_)) { "is null" } else { "is not null" };
            let fields = arguments_if_call_to(row, "row").unwrap_or_default();
            call(name, fields)
        }
        // Other null tests, truth tests, `AND` and `OR` stay as they are.
        Expr::IsNull(_) | Expr::IsNotNull(_) | Expr::IsUnknown(_) | Expr::IsNotUnknown(_) => expr,
        Expr::IsTrue(_) | Expr::IsNotTrue(_) | Expr::IsFalse(_) | Expr::IsNotFalse(_) => expr,
        Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. } => expr,
        Expr::Nested(inner) => *inner,
        Expr::Value(literal) => rewrite_literal(literal)?,
        Expr::Collate { expr, collation } => {
            // A collation that means byte order has no effect, and is dropped.
            let name = unqualified_builtin_name(&collation)?;
            let is_byte_order = ["C", "POSIX", "default", "ucs_basic"].contains(&name.as_str());
            if !is_byte_order {
                return Err(unsupported(format!(
                    "the collation {collation}; strings are sorted by byte order"
                )));
            }
            *expr
        }
        Expr::Cast {
            kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, array, ..
        } => {
            let type_name = normalized_type_name(&data_type);
            let suffix = if array { "[]" } else { "" };
            cast(*expr, &format!("{type_name}{suffix}"))
        }
        Expr::TypedString(typed) => {
            cast(Expr::Value(typed.value), &normalized_type_name(&typed.data_type))
        }
        Expr::Interval(interval) => rewrite_interval(interval)?,
        Expr::Case { operand, conditions, else_result, .. } => {
            // The arguments are the operand, each condition with its result, and the `ELSE` value.
            let name = if operand.is_some() { "case of" } else { "case when" };
            let mut arguments = Vec::new();
            if let Some(operand) = operand {
                arguments.push(*operand);
            }
            for branch in conditions {
                arguments.extend([branch.condition, branch.result]);
            }
            arguments.push(else_result.map_or_else(null, |result| *result));
            call(name, arguments)
        }
        Expr::Array(array) => call("array", array.elem),
        Expr::Tuple(fields) => call("row", fields),
        Expr::CompoundFieldAccess { root, access_chain } => {
            access_chain.into_iter().try_fold(*root, rewrite_subscript)?
        }
        Expr::Function(function) => rewrite_function_call(function)?,
        other => rewrite_operator(other)?,
    })
}

/// Rewrites an operator as a named call. Any other expression is passed on to
/// [`rewrite_special_syntax_function`].
fn rewrite_operator(expr: Expr) -> Result<Expr> {
    // These name the `is_any` argument of `rewrite_any_or_all`.
    const ANY: bool = true;
    const ALL: bool = false;

    Ok(match expr {
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => call("not", [*expr]),
        // Unary plus is written as a double negation.
        Expr::UnaryOp { op: UnaryOperator::Plus, expr } => call("-", [call("-", [*expr])]),
        Expr::UnaryOp { op, expr } => call(&op.to_string(), [*expr]),
        Expr::BinaryOp { left, op, right } => call(&operator_name(&op), [*left, *right]),
        Expr::IsDistinctFrom(left, right) => call("is distinct from", [*left, *right]),
        Expr::IsNotDistinctFrom(left, right) => {
            let is_distinct = call("is distinct from", [*left, *right]);
            Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(is_distinct) }
        }
        Expr::InList { expr, list, negated } => {
            let arguments = [*expr].into_iter().chain(list);
            negate_if(call("in list", arguments), negated)
        }
        Expr::Between { expr, negated, low, high } => {
            negate_if(call("is between", [*expr, *low, *high]), negated)
        }
        Expr::InSubquery { expr, subquery, negated } => {
            let equals_any = rewrite_any_or_all(*expr, "=", Expr::Subquery(subquery), ANY);
            negate_if(equals_any, negated)
        }
        Expr::AnyOp { left, compare_op, right, .. } => {
            rewrite_any_or_all(*left, &operator_name(&compare_op), *right, ANY)
        }
        Expr::AllOp { left, compare_op, right } => {
            rewrite_any_or_all(*left, &operator_name(&compare_op), *right, ALL)
        }
        // `~~` and `~~*` are PostgreSQL's operators for `LIKE` and `ILIKE`.
        Expr::Like { negated, any, expr, pattern, escape_char } => {
            rewrite_like(*expr, "~~", *pattern, escape_char, negated, any)
        }
        Expr::ILike { negated, any, expr, pattern, escape_char } => {
            rewrite_like(*expr, "~~*", *pattern, escape_char, negated, any)
        }
        // The pattern of `SIMILAR TO` is converted to a regular expression.
        Expr::SimilarTo { negated, expr, pattern, escape_char } => {
            let mut arguments = vec![*pattern];
            arguments.extend(escape_char.map(Expr::Value));
            let regex = call("similar_to_escape", arguments);
            negate_if(call("~", [*expr, regex]), negated)
        }
        other => rewrite_special_syntax_function(other)?,
    })
}

/// Rewrites a function that has special SQL syntax, such as `EXTRACT(field FROM x)`, as an ordinary
/// call. Refuses any other expression.
fn rewrite_special_syntax_function(expr: Expr) -> Result<Expr> {
    // The parser also accepts forms such as `CEIL(x TO DAY)`, which PostgreSQL does not have.
    let plain = CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);

    Ok(match expr {
        Expr::AtTimeZone { timestamp, time_zone } => call("timezone", [*time_zone, *timestamp]),
        Expr::Extract { field, expr, .. } => {
            let field_name = string_lit(field.to_string().trim_matches(['\'', '"']));
            call("extract", [field_name, *expr])
        }
        Expr::Ceil { expr, field } if field == plain => call("ceil", [*expr]),
        Expr::Floor { expr, field } if field == plain => call("floor", [*expr]),
        Expr::Position { expr, r#in } => call("position", [*r#in, *expr]),
        Expr::Substring { expr, substring_from, substring_for, shorthand, .. } => {
            // Without `FROM`, the substring starts at the first character.
            let start = substring_from.map_or_else(|| number_lit(1), |start| *start);
            let mut arguments = vec![*expr, start];
            arguments.extend(substring_for.map(|length| *length));
            let name = if shorthand { "substr" } else { "substring" };
            call(name, arguments)
        }
        Expr::Trim { trim_where, trim_what, expr, trim_characters } => {
            // The characters to remove can be written before `FROM` or after a comma.
            let mut arguments = vec![*expr];
            arguments.extend(trim_what.map(|characters| *characters));
            arguments.extend(trim_characters.unwrap_or_default());
            let name = column_names::function_name_for_trim_side(trim_where.as_ref());
            call(name, arguments)
        }
        Expr::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
            let mut arguments = vec![*expr, *overlay_what, *overlay_from];
            arguments.extend(overlay_for.map(|length| *length));
            call("overlay", arguments)
        }
        _ => return Err(unsupported("one of the expressions of this statement")),
    })
}

fn rewrite_literal(literal: ValueWithSpan) -> Result<Expr> {
    Ok(match &literal.value {
        Value::Number(digits, _) if digits.parse::<i64>().is_err() => {
            cast(string_lit(digits.replace('_', "")), "numeric")
        }
        Value::Placeholder(name) => call("parameter of", [string_lit(name)]),
        Value::Number(..) | Value::SingleQuotedString(_) | Value::Boolean(_) | Value::Null => {
            Expr::Value(literal)
        }
        _ => {
            return Err(unsupported(format!(
                "the constant {}",
                quote_for_error(&literal.to_string())
            )));
        }
    })
}

fn operator_name(operator: &BinaryOperator) -> String {
    match operator {
        BinaryOperator::PGCustomBinaryOperator(parts) => {
            parts.join(".").trim_start_matches("pg_catalog.").replace("!=", "<>")
        }
        other => other.to_string(),
    }
}

fn rewrite_any_or_all(left: Expr, operator: &str, right: Expr, is_any: bool) -> Expr {
    match right {
        // DataFusion would refuse a scalar subquery that returns several rows.
        Expr::Subquery(subquery) => call(
            if is_any { "any row" } else { "all rows" },
            [string_lit(operator), left, Expr::Exists { subquery, negated: false }],
        ),
        list => {
            call(if is_any { "any item" } else { "all items" }, [string_lit(operator), left, list])
        }
    }
}

fn rewrite_like(
    left: Expr,
    operator: &str,
    pattern: Expr,
    escape: Option<ValueWithSpan>,
    is_negated: bool,
    is_any: bool,
) -> Expr {
    let operator = format!("{}{operator}", if is_negated { "!" } else { "" });
    // The parser treats `ALL (…)` as a function call.
    match arguments_if_call_to(&pattern, "all").and_then(|mut all| all.pop()) {
        Some(list) => rewrite_any_or_all(left, &operator, list, false),
        None if is_any => rewrite_any_or_all(left, &operator, pattern, true),
        None => call(
            &operator,
            [
                left,
                escape.into_iter().fold(pattern, |pattern, escape| {
                    call("like_escape", [pattern, Expr::Value(escape)])
                }),
            ],
        ),
    }
}

/// Returns the arguments of `expr` if it is a [`call`] with this name.
fn arguments_if_call_to(expr: &Expr, name: &str) -> Option<Vec<Expr>> {
    let Expr::BinaryOp { left, op: BinaryOperator::Custom(its), .. } = expr else { return None };
    match left.as_ref() {
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) if its == name => {
            list.args.iter().map(|it| relations::argument_expr(it).ok()).collect()
        }
        _ => None,
    }
}

fn rewrite_interval(interval: Interval) -> Result<Expr> {
    let has_qualifier = interval.leading_field.is_some()
        || interval.fractional_seconds_precision.is_some()
        || interval.leading_precision.is_some();
    if !has_qualifier {
        return Ok(cast(*interval.value, "interval"));
    }

    // `interval '3' day` becomes `interval '3 day'`.
    if let Some(unit) = &interval.leading_field
        && interval.last_field.is_none()
        && let Expr::Value(literal) = interval.value.as_ref()
        && let Some(count) = literal.clone().into_string()
        && count.trim().parse::<i64>().is_ok()
    {
        return Ok(cast(string_lit(format!("{count} {unit}")), "interval"));
    }

    Err(unsupported(
        "field qualifiers after an interval literal; write the units inside the literal, as in interval '1 hour 30 minutes'",
    ))
}

/// Restores interval literals in frame bounds, because DataFusion parses those bounds itself.
fn restore_window_frame_literals(window: &mut WindowSpec) {
    let bounds = window
        .window_frame
        .iter_mut()
        .flat_map(|frame| [Some(&mut frame.start_bound), frame.end_bound.as_mut()])
        .flatten();
    for bound in bounds {
        if let WindowFrameBound::Preceding(Some(bound)) | WindowFrameBound::Following(Some(bound)) =
            bound
            && let Some(value) =
                arguments_if_call_to(bound, "::").and_then(|cast| cast.into_iter().next())
        {
            **bound = Expr::Interval(Interval {
                value: Box::new(value),
                leading_field: None,
                leading_precision: None,
                last_field: None,
                fractional_seconds_precision: None,
            });
        }
    }
}

fn rewrite_subscript(root: Expr, access: AccessExpr) -> Result<Expr> {
    Ok(match (root, access) {
        (record, AccessExpr::Dot(field @ Expr::Value(_))) => call("[]", [record, field]),
        (list, AccessExpr::Subscript(Subscript::Index { index })) => call("[]", [list, index]),
        (
            list,
            AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, stride: None }),
        ) => call(
            "[:]",
            [
                list,
                lower_bound.unwrap_or_else(|| number_lit(1)),
                upper_bound.unwrap_or_else(|| number_lit(i32::MAX)),
            ],
        ),
        _ => return Err(unsupported("this form of subscript or field access")),
    })
}

/// Replaces whole-row arguments of a JSON-building function with their JSON form. Returns true if
/// there were any.
fn row_args_to_json(function: &mut Function) -> bool {
    let FunctionArguments::List(list) = &mut function.args else { return false };
    let mut has_any = false;
    for argument in &mut list.args {
        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(row)) = argument
            && let Some(json) = arguments_if_call_to(row, typing::WHOLE_ROW_PLACEHOLDER)
                .and_then(|mut all| all.pop())
        {
            *row = json;
            has_any = true;
        }
    }
    has_any
}

/// Rewrites a function call as `call(name, arguments)`, a placeholder that [`typing`] resolves once
/// the argument types are known.
fn rewrite_function_call(mut function: Function) -> Result<Expr> {
    let mut name = unqualified_builtin_name(&function.name)?;

    // Only the functions that build JSON accept a whole row, as in `to_json(t)`. Such an argument
    // is converted to JSON here, so `row_to_json` has no row left and becomes `to_json`.
    if is_json_building_function(&name) {
        let has_converted_row = row_args_to_json(&mut function);
        if has_converted_row && name == "row_to_json" {
            name = "to_json".to_owned();
        }
    }

    if function.over.is_some() || typing::is_aggregate_or_window_function(&name) {
        return rewrite_aggregate_as_placeholder(function, &name);
    }

    let arguments = take_plain_arguments(&mut function, &name)?;

    // A set-returning function is computed by a counterpart that returns its rows as one array. For
    // a call in `FROM`, an earlier rewrite has prefixed the name with the marker and added its own
    // `unnest`, so only the array is needed.
    if let Some(unmarked) = name.strip_prefix(SUFFIX_MARKER) {
        return Ok(call(array_function_for(unmarked).unwrap_or(unmarked), arguments));
    }
    // Anywhere else, we turn the array into rows here.
    if let Some(array_function) = array_function_for(&name) {
        let rows = call("unnest", [call(array_function, arguments)]);
        // Arrays cannot be nested, so `regexp_matches` returns each match as an array literal.
        return Ok(if name == "regexp_matches" { cast(rows, "text[]") } else { rows });
    }

    check_callable_by_client(&name)?;
    Ok(call(&name, arguments))
}

/// Returns true for the functions that build JSON, such as `to_json` and `json_build_object`.
fn is_json_building_function(name: &str) -> bool {
    let is_constructor_or_aggregate =
        name.starts_with("json") && (name.contains("_build_") || name.ends_with("_agg"));
    name.contains("to_json") || is_constructor_or_aggregate
}

/// Returns the function that gives the rows of the set-returning function `name` as an array.
fn array_function_for(name: &str) -> Option<&'static str> {
    let entry = SET_RETURNING_FUNCTIONS.iter().find(|(set_name, _)| *set_name == name);
    entry.map(|(_, array_name)| *array_name)
}

/// Refuses internal names, and `*_each`, which returns an array here but records in PostgreSQL.
fn check_callable_by_client(name: &str) -> Result<()> {
    let is_internal = name.contains(' ')
        || !name.starts_with(|first: char| first.is_alphabetic() || first == '_');
    if is_internal || name.contains("_each") {
        let message = format!("function {} does not exist here", quote_for_error(name));
        return Err(pg_error(UNDEFINED_FUNCTION, message));
    }
    Ok(())
}

/// Takes the arguments out of a call to the ordinary function `name`. Fails if the call has a
/// clause that only an aggregate may have, such as `DISTINCT` or `FILTER`.
fn take_plain_arguments(function: &mut Function, name: &str) -> Result<Vec<Expr>> {
    let mut arguments = Vec::new();
    match &mut function.args {
        FunctionArguments::None => {}
        FunctionArguments::List(list)
            if list.duplicate_treatment.is_none()
                && list.clauses.is_empty()
                && function.filter.is_none()
                && function.within_group.is_empty() =>
        {
            for argument in list.args.drain(..) {
                match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => arguments.push(expr),
                    other => arguments.push(relations::argument_expr(&other)?),
                }
            }
        }
        _ => {
            let message = format!("{name} is not an aggregate function that the lake supports");
            return Err(pg_error(INVALID_STATEMENT, message));
        }
    }
    Ok(arguments)
}

/// Rewrites a call of the aggregate or window function `name` as the placeholder
/// `"aggregate of"(name, array_agg(…))`.
///
/// The real function depends on the argument types, so [`typing`] chooses it later. Until then,
/// `array_agg` carries the arguments and clauses, because DataFusion accepts every clause for it.
fn rewrite_aggregate_as_placeholder(mut function: Function, name: &str) -> Result<Expr> {
    if function.null_treatment.is_some() {
        return Err(unsupported("IGNORE NULLS"));
    }

    if let FunctionArguments::List(list) = &mut function.args {
        // `count(*)` becomes a call without arguments. All others must be plain expressions.
        list.args.retain(|argument| {
            !matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::Wildcard))
        });
        for argument in &list.args {
            if !matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::Expr(_))) {
                return Err(unsupported(format!("{argument} as an argument; write a column")));
            }
        }

        // The keys of `WITHIN GROUP` are passed on as an ordinary `ORDER BY` clause.
        let is_ordered_set = ["mode", "percentile_cont", "percentile_disc"].contains(&name);
        let has_within_group = !function.within_group.is_empty();
        if is_ordered_set != has_within_group {
            let message = format!(
                "invalid call of {name}: WITHIN GROUP is required for mode, percentile_cont and percentile_disc, and not allowed for other functions"
            );
            return Err(pg_error(INVALID_STATEMENT, message));
        }
        if is_ordered_set {
            let keys = std::mem::take(&mut function.within_group);
            list.clauses.push(FunctionArgumentClause::OrderBy(keys));
        }

        // In an aggregate, `ORDER BY 1` sorts by a constant, but DataFusion would read a column
        // position. We prevent that by wrapping each key in the identity function `itself`.
        for clause in &mut list.clauses {
            let FunctionArgumentClause::OrderBy(keys) = clause else { continue };
            for key in keys {
                key.expr = call("itself", [take_expr(&mut key.expr)]);
            }
        }
    } else {
        // A call without an argument list gets an empty one.
        function.args = build_function_node(name, []).args;
    }

    if let Some(WindowType::WindowSpec(window)) = &mut function.over {
        restore_window_frame_literals(window);
    }

    // The real name travels as the first argument of the enclosing call.
    function.name = ObjectName::from(vec![quoted_ident("array_agg")]);
    Ok(call("aggregate of", [string_lit(name), Expr::Function(function)]))
}
