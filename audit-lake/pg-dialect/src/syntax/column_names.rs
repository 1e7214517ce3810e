//! Derives result column names as PostgreSQL does. DataFusion would name columns after their
//! expressions.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, SelectItem, SetExpr, TrimWhereField, Value,
};

use super::{expressions, fold_ident, unqualified_builtin_name};

/// Returns the name that PostgreSQL gives a select list item without an alias.
///
/// The flag is true if an enclosing cast or `CASE` keeps that name, and false if the name is only a
/// fallback. For example, `price::text` is named `price`, but `1::text` is named `text`.
fn default_column_name(expr: &Expr) -> (String, bool) {
    // A column or function name survives a cast. A fallback, such as a type name, does not.
    let kept = |name: &str| (name.to_owned(), true);
    let fallback = |name: String| (name, false);
    let kept_name_or = |inner: &Expr, fallback_name: String| match default_column_name(inner) {
        (name, true) => (name, true),
        (_, false) => fallback(fallback_name),
    };

    match expr {
        Expr::Identifier(name) => kept(&fold_ident(name)),
        Expr::CompoundIdentifier(parts) => kept(&parts.last().map(fold_ident).unwrap_or_default()),
        Expr::CompoundFieldAccess { root, access_chain } => {
            // The last field gives the name. Subscripts do not count.
            let field = access_chain.iter().rev().find_map(|access| {
                if let AccessExpr::Dot(field) = access { Some(field) } else { None }
            });
            default_column_name(field.unwrap_or(root))
        }
        Expr::Function(function) => {
            kept(&unqualified_builtin_name(&function.name).unwrap_or_default())
        }
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => default_column_name(inner),
        Expr::Cast { expr, data_type, .. } => {
            kept_name_or(expr, expressions::default_column_name_for_cast(data_type))
        }
        Expr::TypedString(typed) => {
            fallback(expressions::default_column_name_for_cast(&typed.data_type))
        }
        Expr::Interval(_) => fallback("interval".to_owned()),
        Expr::Case { else_result: Some(result), .. } => kept_name_or(result, "case".to_owned()),
        Expr::Case { else_result: None, .. } => fallback("case".to_owned()),
        Expr::Subquery(query) => kept(&first_column_name(&query.body)),
        Expr::Array(_) => kept("array"),
        Expr::Tuple(_) => kept("row"),
        Expr::Exists { negated: false, .. } => kept("exists"),
        Expr::Extract { .. } => kept("extract"),
        Expr::AtTimeZone { .. } => kept("timezone"),
        Expr::Ceil { .. } => kept("ceil"),
        Expr::Floor { .. } => kept("floor"),
        Expr::Position { .. } => kept("position"),
        Expr::Overlay { .. } => kept("overlay"),
        Expr::Substring { shorthand, .. } => kept(if *shorthand { "substr" } else { "substring" }),
        Expr::Trim { trim_where, .. } => kept(function_name_for_trim_side(trim_where.as_ref())),
        _ => fallback("?column?".to_owned()),
    }
}

pub(super) fn function_name_for_trim_side(side: Option<&TrimWhereField>) -> &'static str {
    match side {
        Some(TrimWhereField::Leading) => "ltrim",
        Some(TrimWhereField::Trailing) => "rtrim",
        Some(TrimWhereField::Both) | None => "btrim",
    }
}

fn first_column_name(body: &SetExpr) -> String {
    match body {
        SetExpr::Select(select) => select
            .projection
            .first()
            .and_then(item_name_and_expr)
            .map_or_else(|| "?column?".to_owned(), |(name, _)| name),
        SetExpr::Query(query) => first_column_name(&query.body),
        SetExpr::SetOperation { left, .. } => first_column_name(left),
        _ => "column1".to_owned(),
    }
}

/// Returns the name and expression of a select list item, or `None` for `*`.
pub(super) fn item_name_and_expr(item: &SelectItem) -> Option<(String, &Expr)> {
    match item {
        SelectItem::UnnamedExpr(expr) => Some((default_column_name(expr).0, expr)),
        SelectItem::ExprWithAlias { expr, alias } => Some((fold_ident(alias), expr)),
        _ => None,
    }
}

/// Returns the 0-based select list position that a numeric key refers to.
pub(super) fn ordinal_key_to_select_index(key: &Expr) -> Option<usize> {
    let Expr::Value(literal) = key else { return None };
    let Value::Number(number, _) = &literal.value else { return None };
    number.parse::<usize>().ok()?.checked_sub(1)
}
