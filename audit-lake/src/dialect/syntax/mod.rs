//! A query's tree as [`super::typing`] needs it. Nothing here knows a type.

mod expressions;
mod joins;
mod names;
mod relations;
mod sizes;
mod windows;
mod with;

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, GroupByExpr, Ident, LimitClause, ObjectName, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, Statement, TableFactor, Value, VisitMut, VisitorMut,
    visit_expressions, visit_expressions_mut,
};
use writ_model::sqlstate::REFUSED;

pub(super) use joins::{LEFT_IS_TOLD, merging};
pub(super) use relations::{derived, of_body};

use sizes::Sizes;

use super::fault::{fault, unsupported};
use super::{tokens, typing};

/// What is said of a statement that writes.
pub(crate) fn read_only() -> DataFusionError {
    fault(
        REFUSED,
        "the lake is read-only: use SELECT, EXPLAIN, SHOW, SET, COPY … TO STDOUT or a cursor",
    )
}

/// Returns the names of the tables that an outer join may find no row in.
pub(super) fn rewrite(query: &mut Query) -> Result<HashSet<String>> {
    let (sizes, optional) = Default::default();
    let mut rewriter =
        Rewriter { mentions: Mentions::of(query), queries: 0, sizes, optional, named: 0 };
    query.visit(&mut rewriter).break_value().map_or(Ok(()), Err)?;
    with::qualify(query);
    Ok(rewriter.optional)
}

struct Rewriter {
    mentions: Mentions,
    /// How many are around what is looked at.
    queries: usize,
    sizes: Sizes,
    optional: HashSet<String>,
    /// How many queries `WITH` has named.
    named: usize,
}

fn flow(result: Result<()>) -> ControlFlow<DataFusionError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

fn joins_conditions(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. })
}

impl VisitorMut for Rewriter {
    type Break = DataFusionError;

    fn pre_visit_statement(&mut self, _: &mut Statement) -> ControlFlow<Self::Break> {
        ControlFlow::Break(read_only())
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        self.queries += 1;
        flow(relations::query(query))?;
        flow(names::query(query, self.queries == 1, &mut self.sizes))?;
        let SetExpr::Select(select) = query.body.as_mut() else { return ControlFlow::Continue(()) };
        flow(windows::write_out(&select.named_window, &mut query.order_by, &mut self.sizes))?;
        flow(joins::select(select, &mut query.order_by, &self.mentions))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        self.queries -= 1;
        flow(with::rename(query, &mut self.named))?;
        if let Some(LimitClause::LimitOffset { limit, offset, .. }) = &mut query.limit_clause {
            let counts = limit.iter_mut().chain(offset.iter_mut().map(|offset| &mut offset.value));
            counts.for_each(|count| *count = call("count of rows", [take(count)]));
        }
        if let SetExpr::Select(select) = query.body.as_mut()
            && self.queries == 0
        {
            items(select).for_each(|item| *item = call("shown", [take(item)]));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        if select.into.is_some() {
            return ControlFlow::Break(read_only());
        }
        flow(sizes::select(select))?;
        for item in &mut select.projection {
            // A table's schema adds nothing.
            if let SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(name),
                _,
            ) = item
            {
                name.0.drain(..name.0.len().saturating_sub(1));
            }
        }
        let named = std::mem::take(&mut select.named_window);
        flow(windows::write_out(&named, &mut select.projection, &mut self.sizes))?;
        flow(windows::write_out(&named, &mut select.distinct, &mut self.sizes))?;
        select.from.iter().for_each(|from| joins::optional(from, &mut self.optional));
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            let flat = |key| if let Expr::Tuple(keys) = key { keys } else { vec![key] };
            *keys = std::mem::take(keys).into_iter().flat_map(flat).collect();
            // The engine reads numbers as places only outside of these.
            for key in keys {
                let (Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets)) = key else {
                    continue;
                };
                for key in sets.iter_mut().flatten() {
                    if let Some((_, expr)) =
                        names::place(key).and_then(|at| names::said(select.projection.get(at)?))
                    {
                        flow(self.sizes.copy(expr).map(|copy| *key = copy))?;
                    }
                }
            }
        }
        flow(joins::select(select, &mut None, &self.mentions))?;
        flow(names::select(select, |_| false).map(drop))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        // The engine would take a number that stands alone for a `bigint`.
        items(select)
            .filter(|item| matches!(item, Expr::Value(_)))
            .for_each(|item| *item = call("itself", [take(item)]));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Self::Break> {
        flow(relations::table(table, &self.mentions))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        flow(expressions::before(expr))?;
        flow(self.sizes.enter(expr))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        self.sizes.leave(expr);
        flow(expressions::after(take(expr)).map(|rewritten| *expr = rewritten))
    }
}

fn items(select: &mut Select) -> impl Iterator<Item = &mut Expr> {
    select.projection.iter_mut().filter_map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    })
}

fn null() -> Expr {
    Expr::value(Value::Null)
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, null())
}

fn text(text: impl Into<String>) -> Expr {
    Expr::value(Value::SingleQuotedString(text.into()))
}

fn number(number: impl ToString) -> Expr {
    Expr::value(Value::Number(number.to_string(), false))
}

/// As it is meant: in small letters, unless it has quotes.
fn folded(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}

fn exact(name: impl Into<String>) -> Ident {
    Ident::with_quote('"', name)
}

/// Of a function or a type, which may be said with the catalog's schema.
fn builtin(name: &ObjectName) -> Result<String> {
    let parts: Vec<String> = name.0.iter().filter_map(|part| part.as_ident().map(folded)).collect();
    match &parts[..] {
        [name] => Ok(name.clone()),
        [schema, name] if schema == "pg_catalog" || schema == "information_schema" => {
            Ok(name.clone())
        }
        _ => Err(unsupported(name)),
    }
}

/// The names of the columns that a statement reads anywhere, each with that of its table, or with none.
struct Mentions(HashSet<(String, String)>);

impl Mentions {
    fn of(query: &Query) -> Self {
        let mut all = HashSet::new();
        let _: ControlFlow<()> = visit_expressions(query, |expr| {
            match expr {
                Expr::Identifier(name) => all.extend([(String::new(), folded(name))]),
                Expr::CompoundIdentifier(parts) => all
                    .extend(parts.last_chunk().map(|[table, name]| (folded(table), folded(name)))),
                _ => {}
            }
            ControlFlow::Continue(())
        });
        Self(all)
    }

    fn has(&self, table: &str, column: &str) -> bool {
        self.0.contains(&(table.to_owned(), column.to_owned()))
    }
}

fn function(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Function {
    let args = arguments
        .into_iter()
        .map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)))
        .collect();
    Function {
        name: ObjectName::from(vec![exact(name)]),
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    }
}

/// A call that [`typing`] answers. It is written as an operator: for those alone the engine asks with the types of the arguments.
fn call(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let left = Box::new(Expr::Function(function(typing::ARGUMENTS, arguments)));
    Expr::BinaryOp { left, op: BinaryOperator::Custom(name.to_owned()), right: Box::new(null()) }
}

/// A query of ours, with these in the place of `$1`, `$2`, …
fn template(sql: &str, parts: &[Expr]) -> Result<Query> {
    let mut query = tokens::query(sql)?;
    let _: ControlFlow<()> = visit_expressions_mut(&mut query, |expr| {
        if let Expr::Value(said) = expr
            && let Value::Placeholder(place) = &said.value
            && let Some(part) =
                place[1..].parse::<usize>().ok().and_then(|place| parts.get(place - 1))
        {
            *expr = part.clone();
        }
        ControlFlow::Continue(())
    });
    Ok(query)
}
