//! Rewrites a query's syntax tree into the form that [`super::typing`] needs. This pass has no type
//! information.

mod column_names;
mod cte;
mod expressions;
mod joins;
mod parser_fixups;
mod relations;
mod scope;
mod select;
mod size_limits;
mod windows;

use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, LimitClause, ObjectName, Query, SetExpr, Value, VisitMut, VisitorMut,
    visit_expressions_mut,
};
pub(super) use relations::{derived_table, query_from_body};
use scope::{NameScope, ScopeStack};
use size_limits::TreeBudget;
use writ_model::sqlstate::REFUSED;

use super::error::{pg_error, unsupported};
use super::{tokens, typing};

/// Returns the error for a statement that writes.
pub fn read_only_error() -> DataFusionError {
    pg_error(
        REFUSED,
        "the lake is read-only: use SELECT, EXPLAIN, SHOW, SET, COPY … TO STDOUT or a cursor",
    )
}

pub(super) fn rewrite_for_datafusion(query: &mut Query) -> Result<()> {
    SyntaxRewriter::default().rewrite_query(query, None).map(drop)
}

/// Rewrites a query. It processes clauses in the order in which names come into scope, and
/// expressions as a visitor.
#[derive(Default)]
struct SyntaxRewriter {
    scopes: ScopeStack,
    ctes: cte::CteScope,
    /// The current query nesting depth.
    depth: usize,
    budget: TreeBudget,
    /// An already rewritten subquery, held here while the visitor traverses an empty placeholder.
    rewritten_subquery: Option<Query>,
}

impl SyntaxRewriter {
    /// Rewrites a query for DataFusion, and returns the names that its columns have in the plan.
    ///
    /// If the query is the body of a `WITH RECURSIVE` entry, `recursion` is that entry's index in
    /// `self.ctes.in_scope`. The entry receives its column names before the query refers to itself.
    fn rewrite_query(
        &mut self,
        query: &mut Query,
        recursion: Option<usize>,
    ) -> Result<Vec<String>> {
        relations::normalize_query(query)?;

        // Enter the query. Its `WITH` queries stay in scope until it ends.
        let outer_cte_count = self.ctes.in_scope.len();
        self.depth += 1;
        if let Some(with) = &mut query.with {
            self.rewrite_with_clause(with)?;
        }

        let columns = match query.body.as_mut() {
            SetExpr::Select(select) => self.rewrite_select(select, &mut query.order_by)?,
            // Normalization wraps other bodies in a `SELECT`, except that of a recursive query.
            _ if query.order_by.is_some() => {
                return Err(unsupported("ORDER BY in a recursive query"));
            }
            other => self.rewrite_query_body(other, recursion)?,
        };

        // Types are not known yet, so we wrap `LIMIT` and `OFFSET` in the internal call
        // `count of rows`. The typing pass replaces it with a cast to `bigint`, and rejects a
        // negative constant.
        self.rewrite_exprs(&mut query.limit_clause)?;
        if let Some(LimitClause::LimitOffset { limit, offset, .. }) = &mut query.limit_clause {
            if let Some(limit) = limit {
                *limit = call("count of rows", [take_expr(limit)]);
            }
            if let Some(offset) = offset {
                offset.value = call("count of rows", [take_expr(&mut offset.value)]);
            }
        }

        // Leave the query, and take its `WITH` queries out of scope.
        self.depth -= 1;
        self.ctes.in_scope.truncate(outer_cte_count);
        Ok(columns)
    }

    /// Rewrites a query body and returns its columns' names in the plan. `recursion` is the query's
    /// index among the `WITH` queries, if it may refer to itself.
    fn rewrite_query_body(
        &mut self,
        mut body: &mut SetExpr,
        recursion: Option<usize>,
    ) -> Result<Vec<String>> {
        // A chain of set operations is a left-deep tree. Descend to the leftmost operand, which
        // names the columns, and save the other operands for later.
        let mut right_operands = Vec::new();
        let columns = loop {
            match body {
                SetExpr::SetOperation { left, right, .. } => {
                    right_operands.push(right);
                    body = left;
                }
                SetExpr::Select(select) => break self.rewrite_select(select, &mut None)?,
                SetExpr::Query(query) => break self.rewrite_query(query, None)?,
                SetExpr::Values(values) => {
                    self.rewrite_exprs(values)?;
                    // PostgreSQL names the columns of `VALUES` by their position.
                    let column_count = values.rows.first().map_or(0, |row| row.content.len());
                    break (1..=column_count).map(|position| format!("column{position}")).collect();
                }
                SetExpr::Table(_) => return Err(unsupported("TABLE here; write SELECT * FROM")),
                SetExpr::Insert(_)
                | SetExpr::Update(_)
                | SetExpr::Delete(_)
                | SetExpr::Merge(_) => {
                    return Err(read_only_error());
                }
            }
        };

        // The other operands may refer to the query itself, so its columns must be known first.
        if let Some(cte_index) = recursion {
            self.ctes.in_scope[cte_index].set_columns_once(&columns)?;
        }
        for operand in right_operands.into_iter().rev() {
            self.rewrite_query_body(operand, None)?;
        }

        Ok(columns)
    }

    /// Rewrites all expressions in `part`.
    fn rewrite_exprs(&mut self, part: &mut impl VisitMut) -> Result<()> {
        part.visit(self).break_value().map_or(Ok(()), Err)
    }

    /// Runs `work` with `scope` as the innermost scope.
    fn with_scope<T>(&mut self, scope: NameScope, work: impl FnOnce(&mut Self) -> T) -> T {
        self.scopes.0.push(scope);
        let done = work(self);
        self.scopes.0.pop();
        done
    }

    /// Rewrites an expression whose subexpressions have already been rewritten.
    fn rewrite_expr(&mut self, expr: Expr) -> Result<Expr> {
        match expr {
            Expr::Identifier(name) => {
                self.budget.clone_within_budget(&self.scopes.resolve_column(&[name])?)
            }
            Expr::CompoundIdentifier(path) => self.scopes.resolve_column(&path),
            Expr::QualifiedWildcard(table, _) => self.budget.clone_within_budget(
                &self.scopes.resolve_table(&name_parts(&table))?.whole_row_expr(),
            ),
            other => expressions::rewrite_expr_after_children(other),
        }
    }
}

fn to_control_flow(result: Result<()>) -> ControlFlow<DataFusionError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

fn is_and_or(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. })
}

impl VisitorMut for SyntaxRewriter {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        to_control_flow(self.rewrite_query(query, None).map(drop))?;
        self.rewritten_subquery =
            Some(std::mem::replace(query, query_from_body(relations::placeholder_query_body())));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        if let Some(done) = self.rewritten_subquery.take() {
            *query = done;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        to_control_flow(parser_fixups::fix_parsed_expr(expr))?;
        to_control_flow(self.budget.enter_expr(expr))
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        self.budget.leave_expr(expr);
        to_control_flow(self.rewrite_expr(take_expr(expr)).map(|rewritten| *expr = rewritten))
    }
}

fn and(left: Expr, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op: BinaryOperator::And, right: Box::new(right) }
}

fn null() -> Expr {
    Expr::value(Value::Null)
}

fn take_expr(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, null())
}

fn string_lit(text: impl Into<String>) -> Expr {
    Expr::value(Value::SingleQuotedString(text.into()))
}

fn number_lit(number: impl std::fmt::Display) -> Expr {
    Expr::value(Value::Number(number.to_string(), false))
}

/// Returns an identifier folded to lower case, unless it is quoted.
fn fold_ident(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}

fn quoted_ident(name: impl Into<String>) -> Ident {
    Ident::with_quote('"', name)
}

/// Returns the name of a built-in function or type, which may be qualified with a system schema.
fn unqualified_builtin_name(name: &ObjectName) -> Result<String> {
    let parts: Vec<String> =
        name.0.iter().filter_map(|part| part.as_ident().map(fold_ident)).collect();
    match &parts[..] {
        [name] => Ok(name.clone()),
        [schema, name] if schema == "pg_catalog" || schema == "information_schema" => {
            Ok(name.clone())
        }
        _ => Err(unsupported(name)),
    }
}

fn name_parts(name: &ObjectName) -> Vec<Ident> {
    name.0.iter().filter_map(|part| part.as_ident().cloned()).collect()
}

fn build_function_node(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Function {
    let args = arguments
        .into_iter()
        .map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)))
        .collect();
    Function {
        name: ObjectName::from(vec![quoted_ident(name)]),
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

/// Builds a call for [`typing`] to resolve. It is encoded as an operator, because only DataFusion's
/// operator hook provides the argument types.
fn call(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let left =
        Box::new(Expr::Function(build_function_node(typing::ARGUMENTS_PLACEHOLDER, arguments)));
    Expr::BinaryOp { left, op: BinaryOperator::Custom(name.to_owned()), right: Box::new(null()) }
}

/// Parses an internal query and substitutes `parts` for `$1`, `$2`, …
fn query_from_template(sql: &str, parts: &[Expr]) -> Result<Query> {
    let mut query = tokens::parse_query(sql)?;
    let _: ControlFlow<()> = visit_expressions_mut(&mut query, |expr| {
        if let Expr::Value(literal) = expr
            && let Value::Placeholder(place) = &literal.value
            && let Some(part) =
                place[1..].parse::<usize>().ok().and_then(|place| parts.get(place - 1))
        {
            *expr = part.clone();
        }
        ControlFlow::Continue(())
    });
    Ok(query)
}
