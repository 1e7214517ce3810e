//! What columns are called, and which of them `ORDER BY` means. The engine would call them by their expressions, and takes no name twice.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Distinct, Expr, GroupByExpr, OrderBy, OrderByKind, Query, Select, SelectItem,
    SetExpr, TrimWhereField, Value,
};

use super::sizes::{ITEMS_MAX, Sizes, within};
use super::{builtin, exact, expressions, folded, take};
use crate::dialect::MARK;
use crate::dialect::fault::{AMBIGUOUS_COLUMN, fault, quoted};

/// An item of a select list.
pub(super) struct Item {
    /// As PostgreSQL calls it.
    name: String,
    /// As the engine does; `None`: it is a column that keeps its name.
    alias: Option<String>,
    expr: Expr,
}

/// The name of an expression, and whether a cast or `CASE` around it keeps that.
fn name_of(expr: &Expr) -> (String, bool) {
    let kept = |name: &str| (name.to_owned(), true);
    let or = |inner: Option<&Expr>, own: String| {
        inner.map(name_of).filter(|(_, is_kept)| *is_kept).unwrap_or((own, false))
    };
    match expr {
        Expr::Identifier(name) => kept(&folded(name)),
        Expr::CompoundIdentifier(parts) => kept(&parts.last().map(folded).unwrap_or_default()),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field = access_chain.iter().rev().find_map(|access| {
                if let AccessExpr::Dot(field) = access { Some(field) } else { None }
            });
            name_of(field.unwrap_or(root))
        }
        Expr::Function(function) => kept(&builtin(&function.name).unwrap_or_default()),
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => name_of(inner),
        Expr::Cast { expr, data_type, .. } => or(Some(expr), expressions::name_of_type(data_type)),
        Expr::TypedString(typed) => or(None, expressions::name_of_type(&typed.data_type)),
        Expr::Interval(_) => or(None, "interval".to_owned()),
        Expr::Case { else_result, .. } => or(else_result.as_deref(), "case".to_owned()),
        Expr::Subquery(query) => kept(&first_name(&query.body)),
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
        Expr::Trim { trim_where, .. } => kept(trim(trim_where.as_ref())),
        _ => or(None, "?column?".to_owned()),
    }
}

pub(super) fn trim(side: Option<&TrimWhereField>) -> &'static str {
    match side {
        Some(TrimWhereField::Leading) => "ltrim",
        Some(TrimWhereField::Trailing) => "rtrim",
        Some(TrimWhereField::Both) | None => "btrim",
    }
}

fn first_name(body: &SetExpr) -> String {
    match body {
        SetExpr::Select(select) => select
            .projection
            .first()
            .and_then(said)
            .map_or_else(|| "?column?".to_owned(), |(name, _)| name),
        SetExpr::Query(query) => first_name(&query.body),
        SetExpr::SetOperation { left, .. } => first_name(left),
        _ => "column1".to_owned(),
    }
}

/// The name of an item, and its expression; `None`: it is `*`.
pub(super) fn said(item: &SelectItem) -> Option<(String, &Expr)> {
    match item {
        SelectItem::UnnamedExpr(expr) => Some((name_of(expr).0, expr)),
        SelectItem::ExprWithAlias { expr, alias } => Some((folded(alias), expr)),
        _ => None,
    }
}

/// Gives each item a name of its own. `is_free`: whether nothing but the client, and what is changed here, knows an item by this name.
pub(super) fn select(select: &mut Select, is_free: impl Fn(&str) -> bool) -> Result<Vec<Item>> {
    let has_all = select.projection.iter().any(|item| said(item).is_none());
    let (mut items, mut names) = (Vec::new(), std::collections::HashSet::new());
    for (at, item) in select.projection.iter_mut().enumerate() {
        let Some((name, _)) = said(item) else { continue };
        let is_column = matches!(
            item,
            SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_))
        ) && name != "current_schema";
        let is_marked = !names.insert(name.clone()) || is_free(&name) && (has_all || !is_column);
        let alias = if is_marked {
            Some(format!("{name}{MARK}{at}"))
        } else {
            (!is_column).then(|| name.clone())
        };
        let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
            continue;
        };
        items.push(Item { name, alias: alias.clone(), expr: expr.clone() });
        if let Some(alias) = alias {
            *item = SelectItem::ExprWithAlias { expr: take(expr), alias: exact(alias) };
        }
    }
    Ok(items)
}

/// The item that a key names, or repeats.
fn meant<'i>(key: &Expr, items: &'i [Item]) -> Result<Option<&'i Item>> {
    let Expr::Identifier(name) = key else {
        return Ok(items.iter().find(|item| item.expr == *key && !matches!(key, Expr::Value(_))));
    };
    let mut named = items.iter().filter(|item| item.name == folded(name));
    match named.next() {
        Some(first) if named.any(|other| other.expr != first.expr) => {
            Err(fault(AMBIGUOUS_COLUMN, format!("ORDER BY {} is ambiguous", quoted(&first.name))))
        }
        first => Ok(first),
    }
}

/// A name alone in `ORDER BY` is that of a column of the answer; inside an expression it is that of a column that is read.
pub(super) fn query(query: &mut Query, is_outermost: bool, sizes: &mut Sizes) -> Result<()> {
    let SetExpr::Select(body) = query.body.as_mut() else { return Ok(()) };
    super::sizes::select(body)?;
    let grouped = match &body.group_by {
        GroupByExpr::Expressions(keys, _) => keys.iter().flat_map(names_in).collect(),
        GroupByExpr::All(_) => Vec::new(),
    };
    let items =
        select(body, |name| is_outermost && !grouped.iter().any(|key: &String| key == name))?;
    if let Some(Distinct::On(keys)) = &mut body.distinct {
        within(keys.len(), ITEMS_MAX, "keys in DISTINCT ON")?;
        for key in keys.iter_mut() {
            let item = place(key)
                .and_then(|at| body.projection.get(at))
                .and_then(said)
                .map(|(_, expr)| expr);
            if let Some(expr) = item.or(meant(key, &items)?.map(|item| &item.expr)) {
                *key = sizes.copy(expr)?;
            }
        }
        let mut known = std::collections::HashSet::new();
        keys.retain(|key| known.insert(key.clone()));
    }
    if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = &mut query.order_by {
        within(keys.len(), ITEMS_MAX, "keys in ORDER BY")?;
        for key in keys {
            if let Some(item) = meant(&key.expr, &items)? {
                key.expr = item
                    .alias
                    .as_ref()
                    .map_or_else(|| item.expr.clone(), |alias| Expr::Identifier(exact(alias)));
            }
        }
    }
    Ok(())
}

/// The names that stand alone in a key of `GROUP BY`.
fn names_in(key: &Expr) -> Vec<String> {
    match key {
        Expr::Identifier(name) => vec![folded(name)],
        Expr::Nested(key) => names_in(key),
        Expr::Tuple(keys) => keys.iter().flat_map(names_in).collect(),
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => {
            sets.iter().flatten().flat_map(names_in).collect()
        }
        _ => Vec::new(),
    }
}

/// Which item a number means, from 0.
pub(super) fn place(key: &Expr) -> Option<usize> {
    let Expr::Value(said) = key else { return None };
    let Value::Number(number, _) = &said.value else { return None };
    number.parse::<usize>().ok()?.checked_sub(1)
}
