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

/// Makes `plan` safe to read more than once in a statement. If a second execution could return
/// different rows, as with `random()`, the returned plan runs it once and stores (materializes) its
/// rows in `shared_rows`. Otherwise `plan` is returned unchanged.
pub(super) fn materialize_if_nondeterministic(
    plan: LogicalPlan,
    shared_rows: MaterializedRows,
) -> Result<LogicalPlan> {
    let mut may_differ = false;
    let mut recursions_in_plan = Vec::new();
    let mut reads_outer_recursion = false;
    plan.apply_with_subqueries(|node| {
        may_differ |= is_nondeterministic_node(node);
        match node {
            // A lake table (an alias with a schema) and an already materialized plan (an extension
            // node) always give the same rows, so we skip their children.
            LogicalPlan::SubqueryAlias(table) if table.alias.schema().is_some() => {
                return Ok(TreeNodeRecursion::Jump);
            }
            LogicalPlan::Extension(_) => return Ok(TreeNodeRecursion::Jump),
            LogicalPlan::RecursiveQuery(query) => recursions_in_plan.push(query.name.clone()),
            LogicalPlan::TableScan(scan) => {
                // A scan whose name has the marker reads the previous iteration of a
                // `WITH RECURSIVE` query. If we have not passed that query, it encloses `plan`.
                let name = scan.table_name.table();
                let is_in_plan = recursions_in_plan.iter().any(|recursion| recursion == name);
                reads_outer_recursion |= name.contains(SUFFIX_MARKER) && !is_in_plan;
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    // A correlated plan, or one that reads a recursion's previous iteration, is meant to return
    // different rows each time.
    if may_differ && !reads_outer_recursion && outer_refs(&plan)?.is_empty() {
        return Ok(shared_rows.wrap_in_materialize_node(plan));
    }
    Ok(plan)
}

/// Returns true if `node` can give different results for the same input rows, because it calls a
/// volatile function or depends on the order of those rows.
fn is_nondeterministic_node(node: &LogicalPlan) -> bool {
    let is_nondeterministic = |part: &Expr| match part {
        Expr::AggregateFunction(call) => !ORDER_INDEPENDENT_AGGREGATES.contains(&call.func.name()),
        other => other.is_volatile_node(),
    };
    if node.expressions().iter().any(|expr| any_subexpr(expr, is_nondeterministic)) {
        return true;
    }

    match node {
        LogicalPlan::Limit(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(Distinct::On(_)) => {
            true
        }
        // The rounding of floating-point aggregates depends on the order too.
        LogicalPlan::Aggregate(aggregate) => {
            aggregate.schema.fields().iter().any(|field| field.data_type().is_floating())
        }
        _ => false,
    }
}

impl Decorrelator<'_> {
    /// Corrects a plan node that DataFusion would evaluate differently from PostgreSQL. Other nodes
    /// are returned unchanged.
    pub(super) fn apply_datafusion_workarounds(
        &mut self,
        node: LogicalPlan,
    ) -> Result<LogicalPlan> {
        match node {
            LogicalPlan::Sort(sort) => self.fix_sort_keys(sort),
            // All readers of a `WITH` query must see the same rows.
            LogicalPlan::SubqueryAlias(mut cte) => {
                if let Some((use_count, shared_rows)) = self.cte_uses.get(cte.alias.table())
                    && *use_count >= 2
                {
                    let input = Arc::unwrap_or_clone(cte.input);
                    let input = materialize_if_nondeterministic(input, shared_rows.clone())?;
                    cte.input = Arc::new(input);
                }
                Ok(LogicalPlan::SubqueryAlias(cte))
            }
            LogicalPlan::Distinct(Distinct::On(distinct)) => self.precompute_distinct_on(distinct),
            LogicalPlan::Aggregate(aggregate) => self.keep_input_order_in_aggregate(aggregate),
            LogicalPlan::Window(window) => self.keep_input_order_in_window(window),
            LogicalPlan::RecursiveQuery(query) => {
                reject_recursive_precision_loss(&query)?;
                Ok(LogicalPlan::RecursiveQuery(query))
            }
            other => Ok(other),
        }
    }

    /// Makes a sort order its keys as PostgreSQL does, and evaluate a volatile key only once per
    /// row.
    fn fix_sort_keys(&mut self, mut sort: Sort) -> Result<LogicalPlan> {
        for key in &mut sort.expr {
            let context = self.types.expr_context_for(sort.input.schema());
            let expr = std::mem::take(&mut key.expr);
            key.expr = context.sort_key_with_jsonb(expr)?;
        }
        if !sort.expr.iter().any(|key| key.expr.is_volatile()) {
            return self.add_sort_subquery_columns(sort);
        }

        // Compute `random()` as a column. Otherwise each phase of the sort would evaluate it again.
        let outputs = column_exprs(&sort.input);
        let mut plan = LogicalPlan::Sort(sort);
        if let Some((with_key_columns, _)) = self.append_sort_key_columns(&plan)? {
            plan = with_key_columns;
        }
        Builder::from(plan).project(outputs)?.build()
    }

    /// Adds the columns that subqueries in sort keys refer to. DataFusion keeps only the columns
    /// that the keys refer to directly.
    fn add_sort_subquery_columns(&mut self, sort: Sort) -> Result<LogicalPlan> {
        let LogicalPlan::Projection(projection) = sort.input.as_ref() else {
            return Ok(LogicalPlan::Sort(sort));
        };

        // Collect the outer columns that the subqueries read.
        let mut columns_read: Vec<Column> = Vec::new();
        for key in &sort.expr {
            key.expr.apply(|part| {
                if let Some(subquery) = as_subquery(part) {
                    columns_read.extend(outer_refs(&subquery.subquery)?);
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }

        // Find those that the projection below the sort drops.
        let mut missing = Vec::new();
        for column in projection.input.schema().columns() {
            if columns_read.contains(&column) && !projection.schema.has_column(&column) {
                missing.push(Expr::Column(column));
            }
        }
        if missing.is_empty() {
            return Ok(LogicalPlan::Sort(sort));
        }

        // Keep those columns until after the sort, and then project them away.
        let wider_outputs = projection.expr.iter().cloned().chain(missing);
        let input = LogicalPlan::clone(&projection.input);
        let wider_input = Builder::from(input).project(wider_outputs)?.build()?;
        let wider_sort = Sort { input: Arc::new(wider_input), ..sort.clone() };
        let sorted = self.rewrite_subqueries_in_node(LogicalPlan::Sort(wider_sort))?;
        Builder::from(sorted).project(column_exprs(&sort.input))?.build()
    }

    /// Moves subqueries and volatile keys of `DISTINCT ON` into columns of its input. DataFusion
    /// does not support subqueries there, and would evaluate a volatile key again for the select
    /// list.
    fn precompute_distinct_on(&mut self, distinct: DistinctOn) -> Result<LogicalPlan> {
        let volatile_keys: Vec<Expr> =
            distinct.on_expr.iter().filter(|key| key.is_volatile()).cloned().collect();

        // Replace each such expression with a new column. Equal expressions share one column.
        let mut precomputed: Vec<(Expr, Column)> = Vec::new();
        let mut replace_with_column = |part: Expr| {
            let needs_column = as_subquery(&part).is_some() || volatile_keys.contains(&part);
            if !needs_column {
                return Ok(Transformed::no(part));
            }
            if let Some((_, column)) = precomputed.iter().find(|(expr, _)| *expr == part) {
                return Ok(Transformed::yes(Expr::Column(column.clone())));
            }

            let column = self.new_unique_column();
            precomputed.push((part, column.clone()));
            Ok(Transformed::yes(Expr::Column(column)))
        };

        let node = LogicalPlan::Distinct(Distinct::On(distinct));
        let replaced =
            node.map_expressions(|expr| expr.transform_down(&mut replace_with_column))?;
        if !replaced.transformed {
            return Ok(replaced.data);
        }

        // Compute the new columns in a projection over the input, where subqueries are supported.
        let add_columns = |input: LogicalPlan| {
            let mut outputs = column_exprs(&input);
            for (expr, column) in &precomputed {
                outputs.push(expr.clone().alias(&column.name));
            }
            let wider_input = Builder::from(input).project(outputs)?.build()?;
            self.rewrite_subqueries_in_node(wider_input).map(Transformed::yes)
        };
        let rewritten = replaced.data.map_children(add_columns)?.data;
        rewritten.recompute_schema()
    }

    /// Returns aliased expressions that compute `keys`, and sort keys that refer to those columns.
    fn sort_keys_as_columns(&mut self, keys: &[SortExpr]) -> (Vec<Expr>, Vec<SortExpr>) {
        let named = |key: &SortExpr| {
            let name = self.new_unique_column();
            (key.expr.clone().alias(&name.name), key.with_expr(Expr::Column(name)))
        };
        keys.iter().map(named).unzip()
    }

    /// Finds the order of `plan`'s rows, so that a node above it can sort by the same keys.
    ///
    /// The keys need not be among `plan`'s output columns. This returns a copy of `plan` that also
    /// outputs each key as a column, and the keys in terms of those columns. Returns `None` if the
    /// rows are unordered.
    pub(super) fn append_sort_key_columns(
        &mut self,
        plan: &LogicalPlan,
    ) -> Result<Option<(LogicalPlan, Vec<SortExpr>)>> {
        match plan {
            // These nodes set the order themselves.
            LogicalPlan::Sort(sort) => {
                let (key_columns, keys) = self.sort_keys_as_columns(&sort.expr);
                let outputs = column_exprs(&sort.input).into_iter().chain(key_columns);
                let rows = Builder::from(LogicalPlan::clone(&sort.input)).project(outputs)?;
                let sorted = rows.sort_with_limit(keys.clone(), sort.fetch)?.build()?;
                Ok(Some((sorted, keys)))
            }
            LogicalPlan::Distinct(Distinct::On(distinct))
                if let Some(order) = &distinct.sort_expr =>
            {
                let (key_columns, keys) = self.sort_keys_as_columns(order);
                let outputs = distinct.select_expr.iter().cloned().chain(key_columns).collect();
                let wider = DistinctOn::try_new(
                    distinct.on_expr.clone(),
                    outputs,
                    distinct.sort_expr.clone(),
                    Arc::clone(&distinct.input),
                )?;
                Ok(Some((LogicalPlan::Distinct(Distinct::On(wider)), keys)))
            }
            // An extension node stores its rows for several readers, so we cannot add columns
            // inside it. If its input is ordered, a row number above it serves as the key.
            LogicalPlan::Extension(materialized) => {
                let is_ordered =
                    self.append_sort_key_columns(materialized.node.inputs()[0])?.is_some();
                if is_ordered { self.append_row_number_key(plan).map(Some) } else { Ok(None) }
            }
            // Any other node can only pass on the order of an input.
            _ => {
                let Some(input) = Self::input_whose_order_is_kept(plan) else { return Ok(None) };
                let Some((wider_input, keys)) = self.append_sort_key_columns(input)? else {
                    return Ok(None);
                };
                pass_sort_keys_through(plan, wider_input, keys).map(Some)
            }
        }
    }

    /// Returns `plan` with an extra column that numbers its rows, and the sort key for that column.
    fn append_row_number_key(
        &mut self,
        plan: &LogicalPlan,
    ) -> Result<(LogicalPlan, Vec<SortExpr>)> {
        let number_column = self.new_unique_column();
        let numbering = row_number().alias(&number_column.name);
        let numbered = Builder::from(plan.clone()).window([numbering])?.build()?;

        let ascending = true;
        let nulls_first = false;
        let key = Expr::Column(number_column).sort(ascending, nulls_first);
        Ok((numbered, vec![key]))
    }

    /// Returns the input whose order the node `plan` passes on, if there is one.
    fn input_whose_order_is_kept(plan: &LogicalPlan) -> Option<&LogicalPlan> {
        let input = match plan {
            LogicalPlan::Join(join) if join.join_type == JoinType::Left => &join.left,
            // An alias with a schema is a lake table, which has no order.
            LogicalPlan::SubqueryAlias(named) if named.alias.schema().is_none() => &named.input,
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::Limit(limit) => &limit.input,
            _ => return None,
        };
        Some(input.as_ref())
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

/// Rebuilds the node `plan` on top of `input`, which has extra columns for `input_keys`. Returns
/// the new node, and the same keys in terms of its output.
fn pass_sort_keys_through(
    plan: &LogicalPlan,
    input: LogicalPlan,
    input_keys: Vec<SortExpr>,
) -> Result<(LogicalPlan, Vec<SortExpr>)> {
    let wider = match plan {
        LogicalPlan::Projection(projection) => {
            let key_columns = input_keys.iter().map(|key| &key.expr);
            let outputs = projection.expr.iter().chain(key_columns).cloned();
            Builder::from(input).project(outputs)?.build()?
        }
        LogicalPlan::Join(join) => {
            let schema = build_join_schema(input.schema(), join.right.schema(), &join.join_type)?;
            let left = Arc::new(input);
            LogicalPlan::Join(Join { left, schema: Arc::new(schema), ..join.clone() })
        }
        other => other.with_new_exprs(other.expressions(), vec![input])?,
    };

    // An alias changes the qualifier of the key columns, so each is looked up by its bare name.
    let mut keys = Vec::new();
    for key in input_keys {
        let (_, name) = key.expr.qualified_name();
        let column = wider.schema().qualified_field_with_unqualified_name(&name)?;
        keys.push(key.with_expr(Expr::from(column)));
    }
    Ok((wider, keys))
}
