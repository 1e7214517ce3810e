//! Rewrites correlated subqueries and `LATERAL` as joins. DataFusion handles only the simplest
//! cases itself.

mod decorrelate;
mod plan_fixups;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinType};
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions_aggregate::expr_fn::{bool_or, count, first_value};
use datafusion::logical_expr::expr::SetQuantifier;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Expr, Join, LogicalPlan, LogicalPlanBuilder as Builder, Operator, Subquery, binary_expr,
    build_join_schema, lit, not, scalar_subquery, when,
};

use super::error::unsupported;
use super::typing::{TypeResolver, row_constructor_fields};
use super::{SUFFIX_MARKER, any_subexpr};
use crate::materialize::MaterializedRows;

/// The maximum number of subqueries in a plan that may be duplicated. Nested subqueries double at
/// each level.
const DUPLICATED_SUBQUERIES_MAX: usize = 6;

/// Returns the subquery if `expr` is a subquery expression.
pub(super) fn as_subquery(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(it) => Some(&it.subquery),
        Expr::InSubquery(it) => Some(&it.subquery),
        Expr::SetComparison(it) => Some(&it.subquery),
        _ => None,
    }
}

/// Replaces subqueries with joins and applies the corrections in [`plan_fixups`].
pub(super) fn rewrite_subqueries_as_joins(
    plan: LogicalPlan,
    types: &TypeResolver,
) -> Result<LogicalPlan> {
    // The readers of each CTE are counted, because several readers must all see the same rows.
    let mut decorrelator = Decorrelator { types, name_count: 0, cte_uses: HashMap::new() };
    count_cte_uses(&plan, &mut decorrelator.cte_uses)?;

    // Count each recursive term a second time, because every iteration reads it again.
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::RecursiveQuery(query) = node {
            count_cte_uses(&query.recursive_term, &mut decorrelator.cte_uses)?;
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    // Rewrite from the bottom up, so that inner subqueries are replaced before outer ones.
    let rewritten = plan.transform_up_with_subqueries(|node| {
        decorrelator.rewrite_subqueries_in_node(node).map(Transformed::yes)
    })?;
    Ok(rewritten.data)
}

/// Adds each reference to a CTE in `plan` to that CTE's count in `uses`.
fn count_cte_uses(
    plan: &LogicalPlan,
    uses: &mut HashMap<String, (usize, MaterializedRows)>,
) -> Result<()> {
    let cte_marker = format!("{SUFFIX_MARKER}with");
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::SubqueryAlias(cte) = node
            && cte.alias.table().contains(&cte_marker)
        {
            let (use_count, _) = uses.entry(cte.alias.table().to_owned()).or_default();
            *use_count += 1;
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

struct Decorrelator<'t> {
    types: &'t TypeResolver,
    /// The number of column names generated so far.
    name_count: usize,
    /// The reference count and the shared rows of each `WITH` query.
    cte_uses: HashMap<String, (usize, MaterializedRows)>,
}

fn column_exprs(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().iter().map(Expr::from).collect()
}

fn collect_outer_refs(node: &LogicalPlan, found: &mut Vec<Column>) -> Result<TreeNodeRecursion> {
    node.apply_expressions(|expr| {
        expr.apply(|part| {
            if let Expr::OuterReferenceColumn(_, column) = part
                && !found.contains(column)
            {
                found.push(column.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })
}

/// Returns a plan's outer references. Any subqueries that remain in the plan refer only to its own
/// rows.
fn outer_refs(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut found = Vec::new();
    plan.apply(|node| collect_outer_refs(node, &mut found))?;
    Ok(found)
}

/// Returns true if all outer references are in a single filter directly below the projection.
fn is_correlated_only_in_top_filter(plan: &LogicalPlan) -> Result<bool> {
    let mut own = Vec::new();
    collect_outer_refs(plan, &mut own)?;
    Ok(match plan {
        LogicalPlan::Projection(all) => {
            own.is_empty() && is_correlated_only_in_top_filter(&all.input)?
        }
        LogicalPlan::Filter(filter) => {
            outer_refs(&filter.input)?.is_empty()
                && (own.is_empty()
                    || !any_subexpr(&filter.predicate, |part| as_subquery(part).is_some()))
        }
        other => outer_refs(other)?.is_empty(),
    })
}

/// Returns true if `value` is a scalar computed from columns of the immediately enclosing query
/// only.
fn can_be_join_key(value: &Expr) -> bool {
    value.any_column_refs() && !value.contains_outer() && row_constructor_fields(value).is_none()
}

/// Returns true if a plan has no outer references and is small enough to duplicate.
fn is_small_and_uncorrelated(plan: &LogicalPlan) -> Result<bool> {
    let mut subqueries = 0;
    plan.apply_with_subqueries(|node| {
        subqueries += usize::from(matches!(node, LogicalPlan::Subquery(_)));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(subqueries <= DUPLICATED_SUBQUERIES_MAX && outer_refs(plan)?.is_empty())
}

/// Returns true if DataFusion evaluates this subquery as PostgreSQL does.
fn can_datafusion_run_subquery(
    expr: &Expr,
    subquery: &Subquery,
    around: &DFSchema,
    place: SubqueryPosition,
) -> Result<bool> {
    let read = outer_refs(&subquery.subquery)?;
    let is_near = place != SubqueryPosition::Value
        && read.iter().all(|column| around.has_column(column))
        && is_correlated_only_in_top_filter(&subquery.subquery)?;
    Ok(match expr {
        Expr::ScalarSubquery(_) => read.is_empty(),
        Expr::Exists(_) => is_near,
        Expr::InSubquery(it) if !it.expr.any_column_refs() || it.expr.contains_outer() => false,
        // DataFusion's null-aware `NOT IN` keeps all outer rows in memory.
        Expr::InSubquery(it) => is_near && !it.negated,
        _ => false,
    })
}

impl Decorrelator<'_> {
    fn new_unique_column(&mut self) -> Column {
        self.name_count += 1;
        Column::new_unqualified(format!("{SUFFIX_MARKER}{}", self.name_count))
    }

    /// Rewrites one plan node. Each subquery that DataFusion cannot run is joined onto the node's
    /// input, and the node then reads its result as a column.
    fn rewrite_subqueries_in_node(&mut self, node: LogicalPlan) -> Result<LogicalPlan> {
        if let LogicalPlan::Join(join) = node {
            return self.rewrite_subqueries_in_join(join);
        }
        let node = self.apply_datafusion_workarounds(node)?;

        let can_have_subqueries = matches!(
            node,
            LogicalPlan::Projection(_)
                | LogicalPlan::Filter(_)
                | LogicalPlan::Sort(_)
                | LogicalPlan::Aggregate(_)
                | LogicalPlan::Window(_)
        );
        if !can_have_subqueries {
            return Ok(node);
        }

        let Some(input) = node.inputs().first().map(|input| LogicalPlan::clone(input)) else {
            return Ok(node);
        };
        if !node.expressions().iter().any(contains_subquery) {
            return Ok(node);
        }

        // A correlated subquery reads the input a second time, to collect its outer values. If the
        // input could differ between reads, it is computed once and stored.
        let rows =
            plan_fixups::materialize_if_nondeterministic(input, MaterializedRows::default())?;
        let mut joined_rows = rows.clone();
        let names = NamePreserver::new(&node);
        let is_filter = matches!(node, LogicalPlan::Filter(_));
        let position =
            if is_filter { SubqueryPosition::Condition } else { SubqueryPosition::Value };

        // Each replaced subquery adds a join to `joined_rows`, while `rows` stays as it is. Parent
        // nodes refer to the expressions by name, so the names must not change.
        let mut exprs = Vec::new();
        for expr in node.expressions() {
            let name = names.save(&expr);
            let replaced =
                self.replace_subqueries_with_columns(expr, &rows, &mut joined_rows, position)?;
            exprs.push(name.restore(replaced));
        }

        // If no join was added, the input is read only once, and the original one can stay. Only a
        // filter needs the new expressions, because NULL checks may have been added to its `IN`
        // tests.
        let has_added_join = joined_rows.schema().fields().len() != rows.schema().fields().len();
        if !has_added_join {
            let inputs = node.inputs().into_iter().cloned().collect();
            return if is_filter { node.with_new_exprs(exprs, inputs) } else { Ok(node) };
        }

        // Project the original columns, to hide those that the joins added.
        let rewritten = node.with_new_exprs(exprs, vec![joined_rows])?;
        Builder::from(rewritten).project(column_exprs(&node))?.build()
    }

    /// Returns `expr` with a column reference in place of each subquery that DataFusion cannot run
    /// correctly. The join that computes each such column is added to `joined_rows`.
    ///
    /// `rows` is the same input before any such join. `position` says whether `expr` is a filter
    /// condition, where DataFusion can run more kinds of subquery than elsewhere.
    fn replace_subqueries_with_columns(
        &mut self,
        expr: Expr,
        rows: &LogicalPlan,
        joined_rows: &mut LogicalPlan,
        position: SubqueryPosition,
    ) -> Result<Expr> {
        if !contains_subquery(&expr) {
            return Ok(expr);
        }

        // Replace the subqueries in the operands first. The operands of `AND` and `OR` still count
        // as filter conditions, but those of any other expression are plain values.
        let child_position = match &expr {
            Expr::BinaryExpr(binary) if matches!(binary.op, Operator::And | Operator::Or) => {
                position
            }
            _ => SubqueryPosition::Value,
        };
        let replace_in_child = |child: Expr| {
            self.replace_subqueries_with_columns(child, rows, joined_rows, child_position)
                .map(Transformed::yes)
        };
        let expr = expr.map_children(replace_in_child)?.data;

        let Some(subquery) = as_subquery(&expr) else { return Ok(expr) };

        if can_datafusion_run_subquery(&expr, subquery, rows.schema(), position)? {
            // The subquery stays. In `(a, b) IN (…)`, DataFusion considers two rows equal even if
            // they contain a NULL, so we add `AND a IS NOT NULL AND b IS NOT NULL`.
            let mut guarded = expr.clone();
            if let Expr::InSubquery(in_subquery) = &expr {
                for field in row_constructor_fields(&in_subquery.expr).unwrap_or_default() {
                    guarded = guarded.and(field.clone().is_not_null());
                }
            }
            return Ok(guarded);
        }

        // A simple `IN` becomes an equijoin. Every other subquery is evaluated as an aggregate.
        let plan = LogicalPlan::clone(&subquery.subquery);
        if let Expr::InSubquery(in_subquery) = &expr
            && can_be_join_key(&in_subquery.expr)
            && is_small_and_uncorrelated(&plan)?
        {
            let is_in =
                self.in_subquery_as_join(Expr::clone(&in_subquery.expr), plan, joined_rows)?;
            return Ok(if in_subquery.negated { not(is_in) } else { is_in });
        }
        self.subquery_as_aggregate(&expr, plan, rows, joined_rows)
    }

    /// Evaluates `value IN (plan)` by left-joining the subquery's values (its items) onto
    /// `joined_rows`. Returns the expression that reads the result from the joined rows.
    ///
    /// As SQL requires, the result is true if an item matches. Otherwise it is NULL if there are
    /// items and either `value` or an item is NULL, and false in all other cases.
    fn in_subquery_as_join(
        &mut self,
        value: Expr,
        plan: LogicalPlan,
        joined_rows: &mut LogicalPlan,
    ) -> Result<Expr> {
        let value_column = self.new_unique_column();
        let match_column = self.new_unique_column();
        let has_null_column = self.new_unique_column();

        // The subquery is read more than once, and must give the same rows each time.
        let plan = plan_fixups::materialize_if_nondeterministic(plan, MaterializedRows::default())?;
        let subquery_rows = Builder::from(plan);
        let item = column_exprs(subquery_rows.plan()).into_iter().next().unwrap_or_default();

        // `has_null` tells whether any item is NULL. It is itself NULL if there are no items.
        let has_null_call = bool_or(item.clone().is_null()).alias(has_null_column.name);
        let has_null_plan =
            subquery_rows.clone().aggregate(Vec::<Expr>::new(), [has_null_call])?.build()?;
        let has_null = scalar_subquery(has_null_plan.into());

        // The items are made distinct, so that the join does not multiply the outer rows.
        let items = subquery_rows.project([item.alias(&match_column.name)])?.distinct()?.build()?;
        let outer_columns =
            column_exprs(joined_rows).into_iter().chain([value.alias(&value_column.name)]);
        let outer_rows = Builder::from(joined_rows.clone()).project(outer_columns)?;

        // After the left join, `matched_item` is NULL exactly if no item equals the value.
        let value = Expr::Column(value_column);
        let matched_item = Expr::Column(match_column);
        let condition = value.clone().eq(matched_item.clone());
        *joined_rows = outer_rows.join_on(items, JoinType::Left, [condition])?.build()?;

        let has_rows = has_null.clone().is_not_null();
        let is_unknown = has_rows.and(has_null.or(value.is_null()));
        let null = Expr::default();
        when(matched_item.is_not_null(), lit(true)).when(is_unknown, null).otherwise(lit(false))
    }

    /// Evaluates the subquery `expr`, whose plan is `plan`, by reducing its rows to two aggregate
    /// values for each outer row. Joins those onto `joined_rows`, and returns the expression that
    /// computes the subquery's result from them. `rows` is the outer input before any such join.
    fn subquery_as_aggregate(
        &mut self,
        expr: &Expr,
        plan: LogicalPlan,
        rows: &LogicalPlan,
        joined_rows: &mut LogicalPlan,
    ) -> Result<Expr> {
        // What the two aggregates mean depends on the kind of subquery. Each arm below names them.
        let result_column = self.new_unique_column();
        let check_column = self.new_unique_column();
        let (result_call, check_call) =
            self.build_result_and_check_calls(expr, &plan, joined_rows.schema())?;
        let calls = [result_call.alias(&result_column.name), check_call.alias(&check_column.name)];
        let aggregates = Builder::from(plan).aggregate(Vec::<Expr>::new(), calls)?.build()?;
        self.join_aggregates_onto_rows(aggregates, rows, joined_rows)?;

        let null = Expr::default();
        match expr {
            // A scalar subquery gives its first value. The internal function `one row` raises an
            // error if there is more than one row.
            Expr::ScalarSubquery(_) => {
                let first_value = Expr::Column(result_column);
                let row_count = Expr::Column(check_column);
                let context = self.types.expr_context_for(joined_rows.schema());
                let is_one_row = context.resolve_call("one row", vec![row_count])?;
                context.resolve_call("case when", vec![is_one_row, first_value, null])
            }
            // For `EXISTS`, the first aggregate is true if there is a row, and NULL otherwise.
            Expr::Exists(test) => {
                let has_row = Expr::Column(result_column).is_true();
                Ok(if test.negated { not(has_row) } else { has_row })
            }
            // `IN`, `ANY` and `ALL` remain. One true comparison decides `ANY`, and one false
            // comparison decides `ALL`. If no row decides, a NULL comparison makes the result NULL.
            _ => {
                let has_deciding_row = Expr::Column(result_column);
                let has_null_comparison = Expr::Column(check_column);
                let is_any = !Self::is_all_comparison(expr);
                when(has_deciding_row, lit(is_any))
                    .when(has_null_comparison, null)
                    .otherwise(lit(!is_any))
            }
        }
    }

    /// Returns true if `expr` is a comparison with `ALL`. That includes `NOT IN`, or `<> ALL`.
    fn is_all_comparison(expr: &Expr) -> bool {
        match expr {
            Expr::InSubquery(test) => test.negated,
            Expr::SetComparison(test) => test.quantifier != SetQuantifier::Any,
            _ => false,
        }
    }

    /// Builds the two aggregate calls that summarize the rows of the subquery `expr`, whose plan is
    /// `plan`. The caller computes the subquery's value from them.
    ///
    /// For a scalar subquery or `EXISTS`, they are the first row's value and the row count. For
    /// `IN`, `ANY` and `ALL`, they tell whether some row decides the comparison, and whether the
    /// comparison is NULL for some row.
    fn build_result_and_check_calls(
        &self,
        expr: &Expr,
        plan: &LogicalPlan,
        outer_schema: &DFSchema,
    ) -> Result<(Expr, Expr)> {
        let outputs = column_exprs(plan);
        let (compared, operator) = match expr {
            Expr::InSubquery(test) if test.negated => (&test.expr, Operator::NotEq),
            Expr::InSubquery(test) => (&test.expr, Operator::Eq),
            Expr::SetComparison(test) => (&test.expr, test.op),
            _ => {
                // A scalar subquery or `EXISTS` compares nothing. `EXISTS` ignores the rows'
                // values, so it uses the constant true.
                let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
                let value = if is_scalar { outputs.into_iter().next() } else { None };
                let result_call = first_value(value.unwrap_or(lit(true)), Vec::new());
                return Ok((result_call, count(lit(1_i64))));
            }
        };

        // One false comparison decides `ALL`, and one true comparison decides `ANY`.
        let comparison =
            self.build_subquery_row_comparison(compared, operator, outputs, outer_schema)?;
        let decides = if Self::is_all_comparison(expr) {
            not(comparison.clone())
        } else {
            comparison.clone()
        };
        Ok((bool_or(decides), bool_or(comparison.is_null())))
    }

    /// Extends each of `joined_rows` with the one row that the subquery plan `aggregates` computes
    /// for it. `rows` is the outer query's input, and `joined_rows` is that input with the results
    /// of earlier subqueries joined on.
    fn join_aggregates_onto_rows(
        &mut self,
        aggregates: LogicalPlan,
        rows: &LogicalPlan,
        joined_rows: &mut LogicalPlan,
    ) -> Result<()> {
        // The outer values that `aggregates` reads normally come from `rows`. In
        // `(SELECT …) IN (SELECT …)`, though, it reads an earlier subquery's result, which only
        // `joined_rows` has. Such generated columns have names that start with the marker.
        let reads_joined_column =
            outer_refs(&aggregates)?.iter().any(|column| column.name.starts_with(SUFFIX_MARKER));
        let outer_source = if reads_joined_column {
            // `joined_rows` will be read twice, and must give the same rows both times.
            let shared_rows = MaterializedRows::default();
            *joined_rows =
                plan_fixups::materialize_if_nondeterministic(joined_rows.clone(), shared_rows)?;
            joined_rows.clone()
        } else {
            rows.clone()
        };

        let no_filter = None;
        *joined_rows = self.join_with_correlated_plan(
            joined_rows.clone(),
            &outer_source,
            aggregates,
            JoinType::Left,
            no_filter,
        )?;
        Ok(())
    }

    /// Builds the comparison between the outer query's `value` and a `row` of the subquery. The
    /// result is evaluated inside the subquery.
    fn build_subquery_row_comparison(
        &self,
        value: &Expr,
        operator: Operator,
        row: Vec<Expr>,
        outer_schema: &DFSchema,
    ) -> Result<Expr> {
        // Inside the subquery, the columns in `value` are outer references.
        let to_outer_reference = |part: Expr| {
            let Expr::Column(column) = part else { return Ok(Transformed::no(part)) };
            let (_, field) = outer_schema.qualified_field_from_column(&column)?;
            let reference = Expr::OuterReferenceColumn(Arc::clone(field), column);
            Ok(Transformed::yes(reference))
        };
        let outer_value = value.clone().transform_up(to_outer_reference)?.data;

        // The subquery has one column. For a row comparison, it is a struct of `c0`, `c1`, and so
        // on.
        let inner_value = row.into_iter().next().unwrap_or_default();
        let Some(outer_fields) = row_constructor_fields(&outer_value) else {
            return Ok(binary_expr(outer_value, operator, inner_value));
        };
        if !matches!(operator, Operator::Eq | Operator::NotEq) {
            return Err(unsupported(format!("{operator} between a row and a subquery")));
        }

        // Rows are equal if all their fields are, and differ if any field does.
        let combine = if operator == Operator::Eq { Expr::and } else { Expr::or };
        let comparisons = outer_fields.iter().enumerate().map(|(index, outer_field)| {
            let inner_field = get_field(inner_value.clone(), format!("c{index}"));
            binary_expr(outer_field.clone(), operator, inner_field)
        });
        Ok(comparisons.reduce(combine).unwrap_or_default())
    }

    /// Rewrites a join so that its `ON` condition has no subqueries, and its `LATERAL` input, if
    /// any, can be run by DataFusion.
    ///
    /// A subquery that reads only one side of the join becomes an extra column of that side. One
    /// that reads both sides moves to a filter above the join, which is equivalent only for an
    /// inner join.
    fn rewrite_subqueries_in_join(&mut self, join: Join) -> Result<LogicalPlan> {
        let right = Self::remove_lateral_wrappers(&join.right)?;

        // Without a subquery in the condition, only a `LATERAL` input can need rewriting.
        let Some(filter) = join.filter.clone().filter(contains_subquery) else {
            return self.rewrite_lateral_join(Join { right: Arc::new(right), ..join });
        };

        let mut sides = [LogicalPlan::clone(&join.left), right];
        let (filter, reads_both_sides) =
            self.move_subqueries_to_sides(filter, &mut sides, &join.schema)?;
        if reads_both_sides && join.join_type != JoinType::Inner {
            return Err(unsupported("a subquery that reads both sides in the ON of an outer join"));
        }

        // Split the condition at `AND`. The parts that still have a subquery move above the join.
        let (after_join, in_join): (Vec<_>, Vec<_>) = split_conjunction_owned(filter)
            .into_iter()
            .partition(|condition| reads_both_sides && contains_subquery(condition));

        // Rebuild the join. The final projection hides the columns that the subqueries added.
        let [left, right] = sides.map(Arc::new);
        let schema = Arc::new(build_join_schema(left.schema(), right.schema(), &join.join_type)?);
        let outputs: Vec<Expr> = join.schema.iter().map(Expr::from).collect();
        let wider_join = Join { left, right, filter: conjunction(in_join), schema, ..join };
        let mut plan = self.rewrite_lateral_join(wider_join)?;

        if let Some(condition) = conjunction(after_join) {
            let filtered = Builder::from(plan).filter(condition)?.build()?;
            plan = self.rewrite_subqueries_in_node(filtered)?;
        }
        Builder::from(plan).project(outputs)?.build()
    }

    /// Returns `input` without the subquery nodes in which DataFusion wraps a `LATERAL` input.
    fn remove_lateral_wrappers(input: &LogicalPlan) -> Result<LogicalPlan> {
        let unwrap_subquery = |node: LogicalPlan| match node {
            LogicalPlan::Subquery(wrapper) => {
                Ok(Transformed::yes(Arc::unwrap_or_clone(wrapper.subquery)))
            }
            other => Ok(Transformed::no(other)),
        };
        Ok(input.clone().transform_up(unwrap_subquery)?.data)
    }

    /// Replaces each subquery in the join condition `filter` with a column, which is computed on
    /// the join input (one of `sides`) that has all the columns the subquery reads.
    ///
    /// A subquery that reads both sides cannot be replaced. Returns the new condition, and true if
    /// such a subquery remains in it.
    fn move_subqueries_to_sides(
        &mut self,
        filter: Expr,
        sides: &mut [LogicalPlan],
        join_schema: &DFSchema,
    ) -> Result<(Expr, bool)> {
        let mut reads_both_sides = false;
        let rewritten = filter.transform_up(|part: Expr| {
            let Some(subquery) = as_subquery(&part) else { return Ok(Transformed::no(part)) };

            // Collect the columns that a side must supply: those of the join, and the results of
            // subqueries that were already replaced, whose names start with the marker. Any other
            // column belongs to an enclosing query.
            let mut columns_read = outer_refs(&subquery.subquery)?;
            columns_read.extend(part.column_refs().into_iter().cloned());
            columns_read.retain(|column| {
                join_schema.has_column(column) || column.name.starts_with(SUFFIX_MARKER)
            });

            let has_all_columns = |side: &&mut LogicalPlan| {
                columns_read.iter().all(|column| side.schema().has_column(column))
            };
            let Some(side) = sides.iter_mut().find(has_all_columns) else {
                reads_both_sides = true;
                return Ok(Transformed::no(part));
            };

            // The subquery may read this side a second time, and must then see the same rows.
            let shared_rows = MaterializedRows::default();
            let rows = plan_fixups::materialize_if_nondeterministic(side.clone(), shared_rows)?;
            *side = rows.clone();
            self.replace_subqueries_with_columns(part, &rows, side, SubqueryPosition::Value)
                .map(Transformed::yes)
        })?;
        Ok((rewritten.data, reads_both_sides))
    }

    fn rewrite_lateral_join(&mut self, join: Join) -> Result<LogicalPlan> {
        let outer_columns = outer_refs(&join.right)?;
        let is_lateral = outer_columns.iter().any(|column| join.left.schema().has_column(column));
        if !is_lateral {
            return Ok(LogicalPlan::Join(join));
        }

        let left = LogicalPlan::clone(&join.left);
        let left = plan_fixups::materialize_if_nondeterministic(left, MaterializedRows::default())?;
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return Err(unsupported(format!("LATERAL in a {} join", join.join_type)));
        }

        let outputs: Vec<Expr> = join.schema.iter().map(Expr::from).collect();
        let equalities = join.on.into_iter().map(|(left, right)| left.eq(right));
        let condition = equalities.chain(join.filter).reduce(Expr::and);

        let right = LogicalPlan::clone(&join.right);
        let joined =
            self.join_with_correlated_plan(left.clone(), &left, right, join.join_type, condition)?;
        Builder::from(joined).project(outputs)?.build()
    }
}

/// The position of a subquery in its statement.
#[derive(Debug, Clone, Copy, PartialEq)]
enum SubqueryPosition {
    /// In a filter predicate, nested only in `AND` and `OR`.
    Condition,
    Value,
}

/// Returns whether `expr` is a subquery or has one among its parts.
fn contains_subquery(expr: &Expr) -> bool {
    any_subexpr(expr, |part| as_subquery(part).is_some())
}
