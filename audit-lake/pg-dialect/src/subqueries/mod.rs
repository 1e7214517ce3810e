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
    let mut joiner = Decorrelator { types, name_count: 0, cte_uses: HashMap::new() };
    let mut later = vec![(plan.clone(), true)];
    while let Some((part, is_all)) = later.pop() {
        part.apply_with_subqueries(|node| {
            match node {
                LogicalPlan::SubqueryAlias(it)
                    if it.alias.table().contains(&format!("{SUFFIX_MARKER}with")) =>
                {
                    joiner.cte_uses.entry(it.alias.table().to_owned()).or_default().0 += 1;
                }
                // Count the recursive term twice, because every iteration reads it again.
                LogicalPlan::RecursiveQuery(it) if is_all => {
                    later.push((LogicalPlan::clone(&it.recursive_term), false))
                }
                _ => {}
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }

    Ok(plan
        .transform_up_with_subqueries(|node| {
            joiner.rewrite_subqueries_in_node(node).map(Transformed::yes)
        })?
        .data)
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

    fn rewrite_subqueries_in_node(&mut self, node: LogicalPlan) -> Result<LogicalPlan> {
        let node = match node {
            LogicalPlan::Join(join) => return self.rewrite_subqueries_in_join(join),
            other => self.apply_datafusion_workarounds(other)?,
        };

        let is_host = matches!(
            node,
            LogicalPlan::Projection(_)
                | LogicalPlan::Filter(_)
                | LogicalPlan::Sort(_)
                | LogicalPlan::Aggregate(_)
                | LogicalPlan::Window(_)
        );
        if !is_host {
            return Ok(node);
        }

        let Some(rows) = node.inputs().first().map(|rows| LogicalPlan::clone(rows)) else {
            return Ok(node);
        };
        if !node
            .expressions()
            .iter()
            .any(|expr| any_subexpr(expr, |part| as_subquery(part).is_some()))
        {
            return Ok(node);
        }

        let rows = plan_fixups::materialize_if_nondeterministic(rows, MaterializedRows::default())?;
        let mut wider = rows.clone();
        let names = NamePreserver::new(&node);
        let is_filter = matches!(node, LogicalPlan::Filter(_));
        let mut exprs = Vec::new();
        for expr in node.expressions() {
            let name = names.save(&expr);
            exprs.push(name.restore(self.replace_subqueries_with_columns(
                expr,
                &rows,
                &mut wider,
                if is_filter { SubqueryPosition::Condition } else { SubqueryPosition::Value },
            )?));
        }

        if wider.schema().fields().len() == rows.schema().fields().len() {
            // No join was added, so the input is read only once.
            let rows = node.inputs().into_iter().cloned().collect();
            return if is_filter { node.with_new_exprs(exprs, rows) } else { Ok(node) };
        }
        Builder::from(node.with_new_exprs(exprs, vec![wider])?)
            .project(column_exprs(&node))?
            .build()
    }

    /// Replaces the subqueries in `expr` with columns, which it joins onto `wider`.
    fn replace_subqueries_with_columns(
        &mut self,
        expr: Expr,
        rows: &LogicalPlan,
        wider: &mut LogicalPlan,
        place: SubqueryPosition,
    ) -> Result<Expr> {
        if !any_subexpr(&expr, |part| as_subquery(part).is_some()) {
            return Ok(expr);
        }

        let inner = match &expr {
            Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => place,
            _ => SubqueryPosition::Value,
        };
        let expr = expr
            .map_children(|part| {
                self.replace_subqueries_with_columns(part, rows, wider, inner).map(Transformed::yes)
            })?
            .data;

        let Some(subquery) = as_subquery(&expr) else { return Ok(expr) };
        if can_datafusion_run_subquery(&expr, subquery, rows.schema(), place)? {
            // DataFusion considers two row values equal even if they contain a NULL.
            let row = if let Expr::InSubquery(it) = &expr {
                row_constructor_fields(&it.expr).unwrap_or_default()
            } else {
                &[]
            };
            return Ok(row
                .iter()
                .map(|field| field.clone().is_not_null())
                .fold(expr.clone(), Expr::and));
        }

        let plan = LogicalPlan::clone(&subquery.subquery);
        match &expr {
            Expr::InSubquery(it)
                if can_be_join_key(&it.expr) && is_small_and_uncorrelated(&plan)? =>
            {
                let is_in = self.in_subquery_as_join(Expr::clone(&it.expr), plan, wider)?;
                Ok(if it.negated { not(is_in) } else { is_in })
            }
            _ => self.subquery_as_aggregate(&expr, plan, rows, wider),
        }
    }

    /// Evaluates `value IN (plan)` with an equijoin. Without a match, the result is NULL if the
    /// subquery has rows and either `value` or one of the rows is NULL.
    fn in_subquery_as_join(
        &mut self,
        value: Expr,
        plan: LogicalPlan,
        wider: &mut LogicalPlan,
    ) -> Result<Expr> {
        let own = self.new_unique_column();
        let found = self.new_unique_column();
        let any_null = self.new_unique_column();

        let rows = Builder::from(plan_fixups::materialize_if_nondeterministic(
            plan,
            MaterializedRows::default(),
        )?);
        let item = column_exprs(rows.plan()).into_iter().next().unwrap_or_default();
        let any_null = [bool_or(item.clone().is_null()).alias(any_null.name)];
        // NULL where there is no row.
        let any_null =
            scalar_subquery(rows.clone().aggregate(Vec::<Expr>::new(), any_null)?.build()?.into());

        let items = rows.project([item.alias(&found.name)])?.distinct()?.build()?;
        let with_value = column_exprs(wider).into_iter().chain([value.alias(&own.name)]);
        let own = Expr::Column(own);
        let found = Expr::Column(found);
        let around = Builder::from(wider.clone()).project(with_value)?;
        *wider = around.join_on(items, JoinType::Left, [own.clone().eq(found.clone())])?.build()?;

        let may_be = any_null.clone().is_not_null().and(any_null.or(own.is_null()));
        when(found.is_not_null(), lit(true)).when(may_be, Expr::default()).otherwise(lit(false))
    }

    /// Evaluates a subquery as one row of aggregates for each row of its domain.
    fn subquery_as_aggregate(
        &mut self,
        expr: &Expr,
        plan: LogicalPlan,
        rows: &LogicalPlan,
        wider: &mut LogicalPlan,
    ) -> Result<Expr> {
        let first = self.new_unique_column();
        let second = self.new_unique_column();
        let one = Expr::Column(first.clone());
        let other = Expr::Column(second.clone());
        let own = column_exprs(&plan);

        let decided = |is_any: bool| {
            when(one.clone(), lit(is_any))
                .when(other.clone(), Expr::default())
                .otherwise(lit(!is_any))
        };

        let (compared, operator, is_any) = match expr {
            Expr::InSubquery(it) => (
                Some(&it.expr),
                if it.negated { Operator::NotEq } else { Operator::Eq },
                !it.negated,
            ),
            Expr::SetComparison(it) => (Some(&it.expr), it.op, it.quantifier == SetQuantifier::Any),
            _ => (None, Operator::Eq, true),
        };

        let [aggregate, counted] = match compared {
            Some(value) => {
                let holds =
                    self.build_subquery_row_comparison(value, operator, own, wider.schema())?;
                [
                    bool_or(if is_any { holds.clone() } else { not(holds.clone()) }),
                    bool_or(holds.is_null()),
                ]
            }
            None => {
                let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
                let value = if is_scalar { own.into_iter().next() } else { None };
                [first_value(value.unwrap_or(lit(true)), Vec::new()), count(lit(1_i64))]
            }
        };
        let plan = Builder::from(plan)
            .aggregate(
                Vec::<Expr>::new(),
                [aggregate.alias(&first.name), counted.alias(&second.name)],
            )?
            .build()?;

        // The compared value may contain the result of another subquery.
        let from = if outer_refs(&plan)?.iter().any(|column| column.name.starts_with(SUFFIX_MARKER))
        {
            *wider = plan_fixups::materialize_if_nondeterministic(
                wider.clone(),
                MaterializedRows::default(),
            )?;
            wider.clone()
        } else {
            rows.clone()
        };
        *wider =
            self.join_with_correlated_plan(wider.clone(), &from, plan, JoinType::Left, None)?;

        match expr {
            Expr::ScalarSubquery(_) => {
                let context = self.types.expr_context_for(wider.schema());
                let is_one_row = context.resolve_call("one row", vec![other])?;
                context.resolve_call("case when", vec![is_one_row, one, Expr::default()])
            }
            Expr::Exists(it) => Ok(if it.negated { not(one.is_true()) } else { one.is_true() }),
            _ => decided(is_any),
        }
    }

    /// Builds the comparison between an outer value and a row of the subquery.
    fn build_subquery_row_comparison(
        &self,
        value: &Expr,
        operator: Operator,
        row: Vec<Expr>,
        around: &DFSchema,
    ) -> Result<Expr> {
        let outside = |part| match part {
            Expr::Column(column) => Ok(Transformed::yes(Expr::OuterReferenceColumn(
                Arc::clone(around.qualified_field_from_column(&column)?.1),
                column,
            ))),
            other => Ok(Transformed::no(other)),
        };
        let value = value.clone().transform_up(outside)?.data;

        let row = row.into_iter().next().unwrap_or_default();
        let Some(values) = row_constructor_fields(&value) else {
            return Ok(binary_expr(value, operator, row));
        };
        if !matches!(operator, Operator::Eq | Operator::NotEq) {
            return Err(unsupported(format!("{operator} between a row and a subquery")));
        }

        let each = values.iter().enumerate().map(|(at, value)| {
            binary_expr(value.clone(), operator, get_field(row.clone(), format!("c{at}")))
        });
        Ok(each
            .reduce(if operator == Operator::Eq { Expr::and } else { Expr::or })
            .unwrap_or_default())
    }

    /// Rewrites a join. Each subquery in its condition is evaluated on the side whose columns it
    /// references.
    fn rewrite_subqueries_in_join(&mut self, join: Join) -> Result<LogicalPlan> {
        let unwrapped = |node| {
            Ok(if let LogicalPlan::Subquery(it) = node {
                Transformed::yes(Arc::unwrap_or_clone(it.subquery))
            } else {
                Transformed::no(node)
            })
        };
        let right = LogicalPlan::clone(&join.right).transform_up(unwrapped)?.data;

        let Some(filter) =
            join.filter.clone().filter(|it| any_subexpr(it, |part| as_subquery(part).is_some()))
        else {
            return self.rewrite_lateral_join(Join { right: Arc::new(right), ..join });
        };

        let mut sides = [LogicalPlan::clone(&join.left), right];
        let mut is_left_over = false;
        let answered = |part: Expr| {
            let Some(subquery) = as_subquery(&part) else { return Ok(Transformed::no(part)) };
            let mut read = outer_refs(&subquery.subquery)?;
            read.extend(part.column_refs().into_iter().cloned());
            read.retain(|column| {
                join.schema.has_column(column) || column.name.starts_with(SUFFIX_MARKER)
            });
            let has_all = |side: &&mut LogicalPlan| {
                read.iter().all(|column| side.schema().has_column(column))
            };
            let Some(side) = sides.iter_mut().find(has_all) else {
                is_left_over = true;
                return Ok(Transformed::no(part));
            };
            *side = plan_fixups::materialize_if_nondeterministic(
                side.clone(),
                MaterializedRows::default(),
            )?;
            self.replace_subqueries_with_columns(part, &side.clone(), side, SubqueryPosition::Value)
                .map(Transformed::yes)
        };

        let filter = filter.transform_up(answered)?.data;
        if is_left_over && join.join_type != JoinType::Inner {
            return Err(unsupported("a subquery that reads both sides in the ON of an outer join"));
        }

        let (later, now): (Vec<_>, Vec<_>) = split_conjunction_owned(filter)
            .into_iter()
            .partition(|it| is_left_over && any_subexpr(it, |part| as_subquery(part).is_some()));
        let [left, right] = sides.map(Arc::new);
        let schema = Arc::new(build_join_schema(left.schema(), right.schema(), &join.join_type)?);
        let all: Vec<Expr> = join.schema.iter().map(Expr::from).collect();
        let mut plan = self.rewrite_lateral_join(Join {
            left,
            right,
            filter: conjunction(now),
            schema,
            ..join
        })?;

        if let Some(later) = conjunction(later) {
            plan = self.rewrite_subqueries_in_node(Builder::from(plan).filter(later)?.build()?)?;
        }
        Builder::from(plan).project(all)?.build()
    }

    fn rewrite_lateral_join(&mut self, join: Join) -> Result<LogicalPlan> {
        if !outer_refs(&join.right)?.iter().any(|column| join.left.schema().has_column(column)) {
            return Ok(LogicalPlan::Join(join));
        }

        let left = plan_fixups::materialize_if_nondeterministic(
            LogicalPlan::clone(&join.left),
            MaterializedRows::default(),
        )?;
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return Err(unsupported(format!("LATERAL in a {} join", join.join_type)));
        }

        let all: Vec<Expr> = join.schema.iter().map(Expr::from).collect();
        let filter = join
            .on
            .into_iter()
            .map(|(left, right)| left.eq(right))
            .chain(join.filter)
            .reduce(Expr::and);
        Builder::from(self.join_with_correlated_plan(
            left.clone(),
            &left,
            LogicalPlan::clone(&join.right),
            join.join_type,
            filter,
        )?)
        .project(all)?
        .build()
    }
}

/// The position of a subquery in its statement.
#[derive(Debug, Clone, Copy, PartialEq)]
enum SubqueryPosition {
    /// In a filter predicate, nested only in `AND` and `OR`.
    Condition,
    Value,
}
