//! Corrects expressions that `sqlparser` parses differently from PostgreSQL.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments,
    UnaryOperator, Value, ValueWithSpan,
};
use writ_model::sqlstate::UNDEFINED_FUNCTION;

use super::expressions::default_column_name_for_cast;
use super::{
    build_function_node, fold_ident, is_and_or, number_lit, relations, string_lit, take_expr,
    unqualified_builtin_name,
};
use crate::error::{DATATYPE_MISMATCH, pg_error};

/// The parameter names of `make_interval`, which is usually called with named arguments.
const MAKE_INTERVAL_PARAMETERS: [&str; 7] =
    ["years", "months", "weeks", "days", "hours", "mins", "secs"];

/// Corrects one expression that `sqlparser` parses differently from PostgreSQL. It runs before the
/// subexpressions are visited.
pub(super) fn fix_parsed_expr(expr: &mut Expr) -> Result<()> {
    fix_is_distinct_from_precedence(expr);
    match expr {
        // Unary minus binds more tightly than `^`, so `-2 ^ 2` is 4.
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner }
            if matches!(**inner, Expr::BinaryOp { op: BinaryOperator::PGExp, .. }) =>
        {
            *expr = take_expr(inner);
            // The parser gave `-(a ^ b)`. `expr` is now `a ^ b`, and the minus moves onto `a`.
            if let Expr::BinaryOp { left, .. } = expr {
                let base = Box::new(take_expr(left));
                **left = Expr::UnaryOp { op: UnaryOperator::Minus, expr: base };
            }
        }
        // Make the sign part of the literal, because the smallest integer has no positive
        // counterpart.
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner }
            if as_number_literal(inner).is_some_and(|digits| !digits.starts_with('-')) =>
        {
            *expr = number_lit(format!("-{inner}"));
        }
        // A float literal may be out of range for `numeric`, so it is cast from a string.
        Expr::Cast { expr: inner, data_type, .. }
            if as_number_literal(inner).is_some()
                && default_column_name_for_cast(data_type).starts_with("float") =>
        {
            **inner = string_lit(inner.to_string());
        }
        // `ARRAY(SELECT …)` becomes a scalar subquery that aggregates the rows.
        Expr::Function(Function { name, args: FunctionArguments::Subquery(query), .. })
            if unqualified_builtin_name(name)? == "array" =>
        {
            let aggregate = relations::array_subquery_to_agg(Clone::clone(query))?;
            *expr = Expr::Subquery(Box::new(aggregate));
        }
        Expr::Function(function)
            if unqualified_builtin_name(&function.name)? == "make_interval" =>
        {
            named_args_to_positional(function)?
        }
        // As an argument, `t.*` stands for the whole row of `t`.
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) => {
            list.args.iter_mut().try_for_each(wildcard_arg_to_whole_row)?
        }
        // These keywords are function calls without parentheses, not column names.
        Expr::Identifier(name)
            if name.quote_style.is_none()
                && ["current_schema", "current_role"].contains(&fold_ident(name).as_str()) =>
        {
            *expr = Expr::Function(build_function_node(&fold_ident(name), []));
        }
        // In `t.c[1]`, the parser takes `.c` for a field access, although it is part of the
        // column's name.
        Expr::CompoundFieldAccess { root, access_chain } => {
            split_column_from_fields(root, access_chain)
        }
        // In `x = ANY (ARRAY(SELECT …))`, the operand is one array. It becomes a subquery, which
        // `ANY` would take for a set of rows, so we wrap it in a `coalesce` that has no effect.
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
            if relations::is_array_subquery(right) =>
        {
            **right = Expr::Function(build_function_node("coalesce", [take_expr(right)]));
        }
        // The parser reads `a ~ b || c` as `a ~ (b || c)`, but PostgreSQL reads `(a ~ b) || c`. We
        // refuse the expression rather than give a different result.
        Expr::BinaryOp { op, right, .. }
            if op.to_string().contains('~')
                && matches!(**right, Expr::BinaryOp { op: BinaryOperator::StringConcat, .. }) =>
        {
            return Err(pg_error(
                DATATYPE_MISMATCH,
                format!("{op} binds as tightly as ||; write the pattern in parentheses"),
            ));
        }
        _ => {}
    }

    Ok(())
}

/// Turns the argument `t.*` into an expression for the whole row of `t`.
fn wildcard_arg_to_whole_row(argument: &mut FunctionArg) -> Result<()> {
    let FunctionArg::Unnamed(unnamed) = argument else {
        return relations::argument_expr(argument).map(drop);
    };
    if let FunctionArgExpr::QualifiedWildcard(table) = unnamed {
        *unnamed =
            FunctionArgExpr::Expr(Expr::QualifiedWildcard(table.clone(), AttachedToken::empty()));
    }
    Ok(())
}

/// Separates column names from field names. In `t.x[1].y`, the leading names identify a column.
/// Later names are fields and must not be resolved as columns.
fn split_column_from_fields(root: &mut Expr, chain: &mut Vec<AccessExpr>) {
    if let Expr::Identifier(first) = root {
        let mut path = vec![first.clone()];
        while let Some(AccessExpr::Dot(Expr::Identifier(next))) = chain.first() {
            path.push(next.clone());
            chain.remove(0);
        }
        *root = Expr::CompoundIdentifier(path);
    }
    for access in chain {
        if let AccessExpr::Dot(Expr::Identifier(field)) = access {
            *access = AccessExpr::Dot(string_lit(fold_ident(field)));
        }
    }
}

/// Returns the precedence and right operand of `OR`, `AND`, `NOT` or `IS DISTINCT FROM`.
fn precedence_and_right_operand(expr: &mut Expr) -> Option<(u8, &mut Expr)> {
    match expr {
        Expr::BinaryOp { op: BinaryOperator::Or, right, .. } => Some((0, right)),
        Expr::BinaryOp { op: BinaryOperator::And, right, .. } => Some((1, right)),
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => Some((2, expr)),
        Expr::IsDistinctFrom(_, right) | Expr::IsNotDistinctFrom(_, right) => Some((3, right)),
        _ => None,
    }
}

/// Fixes precedence. In `a IS DISTINCT FROM b AND c`, the parser compares `a` with `b AND c`.
fn fix_is_distinct_from_precedence(expr: &mut Expr) {
    let Some((own, right)) = precedence_and_right_operand(expr) else { return };
    fix_is_distinct_from_precedence(right);
    let is_looser = |part: &mut Expr| {
        is_and_or(part) && precedence_and_right_operand(part).is_some_and(|(its, _)| its < own)
    };
    if !is_looser(right) {
        return;
    }
    let mut all = take_expr(right);
    let mut first = &mut all;
    while is_looser(first) {
        let Expr::BinaryOp { left, .. } = first else { return };
        first = left;
    }
    *right = take_expr(first);
    *first = take_expr(expr);
    *expr = all;
}

fn as_number_literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) => Some(digits),
        _ => None,
    }
}

/// Rewrites the arguments of a `make_interval` call as a complete positional list.
fn named_args_to_positional(call: &mut Function) -> Result<()> {
    let FunctionArguments::List(list) = &mut call.args else { return Ok(()) };

    // A parameter that the call omits defaults to zero.
    let mut values = MAKE_INTERVAL_PARAMETERS.map(|_| FunctionArgExpr::Expr(number_lit(0)));
    for (position, argument) in list.args.drain(..).enumerate() {
        // Find the parameter that the argument is for. `None` means that there is none.
        let (index, value) = match argument {
            FunctionArg::Named { name, arg, .. }
            | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                let name = fold_ident(&name);
                let index =
                    MAKE_INTERVAL_PARAMETERS.iter().position(|parameter| *parameter == name);
                (index, arg)
            }
            FunctionArg::Unnamed(arg) => (Some(position), arg),
            FunctionArg::ExprNamed { arg, .. } => (None, arg),
        };

        let Some(slot) = index.and_then(|index| values.get_mut(index)) else {
            let message = format!("make_interval takes {}", MAKE_INTERVAL_PARAMETERS.join(", "));
            return Err(pg_error(UNDEFINED_FUNCTION, message));
        };
        *slot = value;
    }

    list.args = values.map(FunctionArg::Unnamed).into();
    Ok(())
}
