//! Corrects plan nodes that DataFusion would evaluate differently from PostgreSQL.

use std::sync::Arc;

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Distinct, DistinctOn, Expr, ExprSchemable, Join, JoinType, LogicalPlan,
    LogicalPlanBuilder as Builder, RecursiveQuery, Sort, SortExpr, Window, WindowFrameUnits,
    build_join_schema,
};

use super::{Decorrelator, as_subquery, column_exprs, outer_refs};
use crate::error::unsupported;
use crate::materialize::MaterializedRows;
use crate::values::PgType;
use crate::{SUFFIX_MARKER, any_subexpr};

/// Aggregates whose result does not depend on row order, except for floating-point input.
const ORDER_INDEPENDENT_AGGREGATES: [&str; 7] =
    ["count", "sum", "min", "max", "bool_and", "bool_or", "grouping"];

/// Prepares a plan that is read more than once. Materializes it if a second execution could return
/// different rows.
pub(super) fn materialize_if_nondeterministic(
    plan: LogicalPlan,
    once: MaterializedRows,
) -> Result<LogicalPlan> {
    let mut may_differ = false;
    let mut rounds = Vec::new();
    let mut reads_round = false;
    plan.apply_with_subqueries(|node| {
        let is_unsteady = |part: &Expr| match part {
            Expr::AggregateFunction(call) => {
                !ORDER_INDEPENDENT_AGGREGATES.contains(&call.func.name())
            }
            other => other.is_volatile_node(),
        };
        may_differ |= node.expressions().iter().any(|expr| any_subexpr(expr, is_unsteady));

        match node {
            // A lake table, or an already materialized plan.
            LogicalPlan::SubqueryAlias(it) if it.alias.schema().is_some() => {
                return Ok(TreeNodeRecursion::Jump);
            }
            LogicalPlan::Extension(_) => return Ok(TreeNodeRecursion::Jump),
            LogicalPlan::Limit(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Distinct(Distinct::On(_)) => may_differ = true,
            LogicalPlan::Aggregate(it) => {
                may_differ |= it.schema.fields().iter().any(|field| field.data_type().is_floating())
            }
            LogicalPlan::RecursiveQuery(it) => rounds.push(it.name.clone()),
            LogicalPlan::TableScan(scan) => {
                let name = scan.table_name.table();
                reads_round |=
                    name.contains(SUFFIX_MARKER) && !rounds.iter().any(|round| round == name);
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    // A correlated plan, or one that reads a recursion's previous iteration, is meant to return
    // different rows each time.
    Ok(if may_differ && !reads_round && outer_refs(&plan)?.is_empty() {
        once.wrap_in_materialize_node(plan)
    } else {
        plan
    })
}

impl Decorrelator<'_> {
    pub(super) fn apply_datafusion_workarounds(
        &mut self,
        node: LogicalPlan,
    ) -> Result<LogicalPlan> {
        match node {
            LogicalPlan::Sort(mut sort) => {
                for key in &mut sort.expr {
                    key.expr = self
                        .types
                        .expr_context_for(sort.input.schema())
                        .sort_key_with_jsonb(std::mem::take(&mut key.expr))?;
                }
                if !sort.expr.iter().any(|key| key.expr.is_volatile()) {
                    return self.add_sort_subquery_columns(sort);
                }
                // Compute `random()` as a column. Otherwise each phase of the sort would evaluate
                // it again.
                let all = column_exprs(&sort.input);
                let plan = LogicalPlan::Sort(sort);
                Builder::from(self.append_sort_key_columns(&plan)?.map_or(plan, |(plan, _)| plan))
                    .project(all)?
                    .build()
            }
            LogicalPlan::SubqueryAlias(mut it) => {
                if let Some((2.., once)) = self.cte_uses.get(it.alias.table()) {
                    it.input = Arc::new(materialize_if_nondeterministic(
                        Arc::unwrap_or_clone(it.input),
                        once.clone(),
                    )?);
                }
                Ok(LogicalPlan::SubqueryAlias(it))
            }
            LogicalPlan::Distinct(Distinct::On(it)) => self.precompute_distinct_on(it),
            LogicalPlan::Aggregate(it) => self.keep_input_order_in_aggregate(it),
            LogicalPlan::Window(it) => self.keep_input_order_in_window(it),
            LogicalPlan::RecursiveQuery(it) => {
                reject_recursive_precision_loss(&it).map(|()| LogicalPlan::RecursiveQuery(it))
            }
            other => Ok(other),
        }
    }

    /// Adds the columns that subqueries in sort keys refer to. DataFusion keeps only the columns
    /// that the keys refer to directly.
    fn add_sort_subquery_columns(&mut self, sort: Sort) -> Result<LogicalPlan> {
        let (LogicalPlan::Projection(shown), mut read) = (sort.input.as_ref(), Vec::new()) else {
            return Ok(LogicalPlan::Sort(sort));
        };
        for key in &sort.expr {
            key.expr.apply(|part| {
                read.extend(
                    as_subquery(part)
                        .map(|it| outer_refs(&it.subquery))
                        .transpose()?
                        .into_iter()
                        .flatten(),
                );
                Ok(TreeNodeRecursion::Continue)
            })?;
        }

        let is_missing =
            |column: &Column| read.contains(column) && !shown.schema.has_column(column);
        let missing: Vec<_> = shown
            .input
            .schema()
            .columns()
            .into_iter()
            .filter(is_missing)
            .map(Expr::Column)
            .collect();
        if missing.is_empty() {
            return Ok(LogicalPlan::Sort(sort));
        }

        let input = Builder::from(LogicalPlan::clone(&shown.input))
            .project(shown.expr.iter().cloned().chain(missing))?
            .build()?;
        let sorted = self.rewrite_subqueries_in_node(LogicalPlan::Sort(Sort {
            input: Arc::new(input),
            ..sort.clone()
        }))?;
        Builder::from(sorted).project(column_exprs(&sort.input))?.build()
    }

    /// Moves subqueries and volatile keys of `DISTINCT ON` into columns of its input. DataFusion
    /// does not support subqueries there, and would evaluate a volatile key again for the select
    /// list.
    fn precompute_distinct_on(&mut self, it: DistinctOn) -> Result<LogicalPlan> {
        let mut answers: Vec<(Expr, Column)> = Vec::new();
        let drawn: Vec<Expr> = it.on_expr.iter().filter(|key| key.is_volatile()).cloned().collect();

        let mut below = |part: Expr| {
            if as_subquery(&part).is_none() && !drawn.contains(&part) {
                return Ok(Transformed::no(part));
            }
            let at = answers.iter().position(|(known, _)| *known == part).unwrap_or_else(|| {
                answers.push((part, self.new_unique_column()));
                answers.len() - 1
            });
            Ok(Transformed::yes(Expr::Column(answers[at].1.clone())))
        };

        let node = LogicalPlan::Distinct(Distinct::On(it));
        let node = node.map_expressions(|expr| expr.transform_down(&mut below))?;
        if !node.transformed {
            return Ok(node.data);
        }

        let wider = |rows: LogicalPlan| {
            let answers = answers.iter().map(|(answer, name)| answer.clone().alias(&name.name));
            let all: Vec<Expr> = column_exprs(&rows).into_iter().chain(answers).collect();
            self.rewrite_subqueries_in_node(Builder::from(rows).project(all)?.build()?)
                .map(Transformed::yes)
        };
        node.data.map_children(wider)?.data.recompute_schema()
    }

    /// Returns aliased expressions that compute `keys`, and sort keys that refer to those columns.
    fn sort_keys_as_columns(&mut self, keys: &[SortExpr]) -> (Vec<Expr>, Vec<SortExpr>) {
        let named = |key: &SortExpr| {
            let name = self.new_unique_column();
            (key.expr.clone().alias(&name.name), key.with_expr(Expr::Column(name)))
        };
        keys.iter().map(named).unzip()
    }

    /// Returns `plan` with extra columns for its sort keys, together with the keys. Returns `None`
    /// if its rows are unordered.
    pub(super) fn append_sort_key_columns(
        &mut self,
        plan: &LogicalPlan,
    ) -> Result<Option<(LogicalPlan, Vec<SortExpr>)>> {
        let input = match plan {
            LogicalPlan::Sort(sort) => {
                let (named, keys) = self.sort_keys_as_columns(&sort.expr);
                let rows = Builder::from(LogicalPlan::clone(&sort.input))
                    .project(column_exprs(&sort.input).into_iter().chain(named))?;
                return Ok(Some((rows.sort_with_limit(keys.clone(), sort.fetch)?.build()?, keys)));
            }
            LogicalPlan::Distinct(Distinct::On(it)) if let Some(own) = &it.sort_expr => {
                let (named, keys) = self.sort_keys_as_columns(own);
                let all = it.select_expr.iter().cloned().chain(named).collect();
                let wider = DistinctOn::try_new(
                    it.on_expr.clone(),
                    all,
                    it.sort_expr.clone(),
                    Arc::clone(&it.input),
                )?;
                return Ok(Some((LogicalPlan::Distinct(Distinct::On(wider)), keys)));
            }
            // All readers of a materialized plan see the same columns, so number the rows above it.
            LogicalPlan::Extension(it)
                if self.append_sort_key_columns(it.node.inputs()[0])?.is_some() =>
            {
                let name = self.new_unique_column();
                let counted =
                    Builder::from(plan.clone()).window([row_number().alias(&name.name)])?;
                return Ok(Some((counted.build()?, vec![Expr::Column(name).sort(true, false)])));
            }
            LogicalPlan::Join(it) if it.join_type == JoinType::Left => &it.left,
            LogicalPlan::SubqueryAlias(it) if it.alias.schema().is_none() => &it.input,
            LogicalPlan::Projection(it) => &it.input,
            LogicalPlan::Filter(it) => &it.input,
            LogicalPlan::Limit(it) => &it.input,
            _ => return Ok(None),
        };

        let Some((input, keys)) = self.append_sort_key_columns(input)? else { return Ok(None) };
        let plan = match plan {
            LogicalPlan::Projection(it) => Builder::from(input)
                .project(it.expr.iter().chain(keys.iter().map(|key| &key.expr)).cloned())?
                .build()?,
            LogicalPlan::Join(it) => {
                let schema =
                    Arc::new(build_join_schema(input.schema(), it.right.schema(), &it.join_type)?);
                LogicalPlan::Join(Join { left: Arc::new(input), schema, ..it.clone() })
            }
            other => other.with_new_exprs(other.expressions(), vec![input])?,
        };

        let here = |key: SortExpr| {
            let column = plan
                .schema()
                .qualified_field_with_unqualified_name(&key.expr.qualified_name().1)?;
            Ok(key.with_expr(Expr::from(column)))
        };
        let keys = keys.into_iter().map(here).collect::<Result<_>>()?;
        Ok(Some((plan, keys)))
    }

    /// Makes `row_number() OVER ()` and similar calls follow the input order, as in PostgreSQL.
    /// DataFusion would remove a sort whose order it considers unused.
    fn keep_input_order_in_window(&mut self, it: Window) -> Result<LogicalPlan> {
        let is_open = |expr: &Expr| {
            let Expr::WindowFunction(call) = expr else { return false };
            let minds_peers = call.params.window_frame.units != WindowFrameUnits::Rows
                || ["rank", "dense_rank", "percent_rank", "cume_dist"].contains(&call.fun.name());
            call.params.order_by.is_empty() && !minds_peers
        };
        let ordered = if it.window_expr.iter().all(is_open) {
            self.append_sort_key_columns(&it.input)?
        } else {
            None
        };
        let Some((input, keys)) = ordered else { return Ok(LogicalPlan::Window(it)) };
        let window =
            Window::try_new(set_order_by_on_calls(it.window_expr, &keys, is_open), input.into())?;
        Builder::from(self.rewrite_subqueries_in_node(LogicalPlan::Window(window))?)
            .project(it.schema.iter().map(Expr::from))?
            .build()
    }

    /// Makes `SELECT array_agg(x) FROM (… ORDER BY …) t` follow the subquery's order, as in
    /// PostgreSQL.
    fn keep_input_order_in_aggregate(&mut self, it: Aggregate) -> Result<LogicalPlan> {
        let is_open = |expr: &Expr| matches!(expr, Expr::AggregateFunction(call) if call.func.name().ends_with("_agg") && call.params.order_by.is_empty());
        let ordered = if it.aggr_expr.iter().any(is_open) {
            self.append_sort_key_columns(&it.input)?
        } else {
            None
        };
        let Some((input, keys)) = ordered else { return Ok(LogicalPlan::Aggregate(it)) };
        let aggregates = set_order_by_on_calls(it.aggr_expr, &keys, is_open);
        Aggregate::try_new(Arc::new(input), it.group_expr, aggregates).map(LogicalPlan::Aggregate)
    }
}

/// Sets `keys` as the `ORDER BY` of each call that `is_open` accepts, preserving its output name.
fn set_order_by_on_calls(
    calls: Vec<Expr>,
    keys: &[SortExpr],
    is_open: impl Fn(&Expr) -> bool,
) -> Vec<Expr> {
    let names = NamePreserver::new_for_projection();
    let ordered = |mut expr: Expr| {
        let name = names.save(&expr);
        match (is_open(&expr), &mut expr) {
            (true, Expr::AggregateFunction(call)) => call.params.order_by = keys.to_vec(),
            (true, Expr::WindowFunction(call)) => call.params.order_by = keys.to_vec(),
            _ => {}
        }
        name.restore(expr)
    };
    calls.into_iter().map(ordered).collect()
}

/// Refuses a recursive query if DataFusion would round later iterations to the types of the first.
fn reject_recursive_precision_loss(it: &RecursiveQuery) -> Result<()> {
    let LogicalPlan::Projection(later) = it.recursive_term.as_ref() else { return Ok(()) };
    for expr in &later.expr {
        if let Expr::Cast(cast) = expr.clone().unalias() {
            let from = PgType::from_arrow(&cast.expr.get_type(later.input.schema())?);
            let to = PgType::from_arrow(cast.field.data_type());
            if from.is_number()
                && to.is_number()
                && (!from.can_implicitly_cast_to(&to) && !from.is_integer()
                    || matches!(to, PgType::Numeric(_)) && from.scale() > to.scale())
            {
                return Err(unsupported(
                    "a recursive term with more decimal places than the non-recursive term; cast both to numeric(30, 6), or to float8",
                ));
            }
        }
    }
    Ok(())
}
