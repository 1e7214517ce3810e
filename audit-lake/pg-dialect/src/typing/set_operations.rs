//! Resolves the column types of `VALUES`, `UNION`, `INTERSECT` and `EXCEPT`. DataFusion would
//! resolve them only after planning everything that reads these columns.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::common::{Column, DFSchema};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{
    Expr, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, Union, cast, ident, lit,
};
use datafusion::sql::sqlparser::ast::{SetExpr, SetOperator, SetQuantifier, TableFactor, Values};
use writ_model::sqlstate::SYNTAX_ERROR;

use super::{TypeResolver, coercion};
use crate::error::{pg_error, unsupported};
use crate::values::PgType;
use crate::{SUFFIX_MARKER, any_subexpr, optimizer, subqueries, syntax};

impl RelationPlanner for TypeResolver {
    /// Plans one item of `FROM`. DataFusion calls this hook before it plans the item itself.
    ///
    /// Returns `Planned` with the finished plan, or `Original` to leave the item to DataFusion.
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        // The relation is planned without its alias, which is attached to the finished plan.
        let alias = match &mut relation {
            TableFactor::Derived { alias, .. } | TableFactor::Table { alias, .. } => alias.take(),
            _ => None,
        };

        let mut plan = match relation {
            // The branches of a set operation and the rows of `VALUES` need common column types.
            // DataFusion would choose those too late for our type rules, so we plan them here.
            TableFactor::Derived { subquery, .. }
                if matches!(*subquery.body, SetExpr::SetOperation { .. } | SetExpr::Values(_)) =>
            {
                self.plan_set_expr(*subquery.body, context)?
            }
            // DataFusion can plan any other item, but we must correct its plan below.
            // `context.plan` calls this hook again. The alias is gone by then, so that call takes
            // the last arm and does not recurse further.
            table if alias.is_some() => context.plan(table)?,
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };

        // DataFusion's functional dependencies, which say that some columns determine the others,
        // can be wrong. We clear them now, because it already uses them to plan aggregates and
        // windows.
        if !plan.schema().functional_dependencies().is_empty() {
            plan = plan.transform_up(optimizer::clear_functional_deps)?.data;
        }

        let planned = PlannedRelation::new(plan, alias);
        Ok(RelationPlanning::Planned(Box::new(planned)))
    }
}

/// Returns column `at` of a plan. If the column is a literal, which may still be untyped, returns
/// the literal itself.
fn output_column_or_its_literal(plan: &LogicalPlan, at: usize) -> Expr {
    match plan {
        LogicalPlan::Projection(all) if all.expr[at].clone().unalias().as_literal().is_some() => {
            all.expr[at].clone().unalias()
        }
        _ => Expr::from(plan.schema().qualified_field(at)),
    }
}

impl TypeResolver {
    /// Plans a chain of `UNION`, `INTERSECT` and `EXCEPT` operations, or one of its operands.
    fn plan_set_expr(
        &self,
        mut body: SetExpr,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        // The chain is a left-deep tree. Descend to its leftmost operand, and stack each operation
        // with its right operand on the way.
        let mut pending = Vec::new();
        while let SetExpr::SetOperation { left, op, set_quantifier, right } = body {
            let operation = (op, set_quantifier);
            pending.push((operation, *right));
            body = *left;
        }

        let mut plan = match body {
            SetExpr::Values(values) => self.plan_values(values, context)?,
            other => {
                let query = syntax::query_from_body(other);
                context.plan(syntax::derived_table(query, None))?
            }
        };

        // Apply the operations from left to right.
        while let Some((operation, right)) = pending.pop() {
            let (operator, quantifier) = operation;
            let mut operands = vec![plan, self.plan_set_expr(right, context)?];

            // A run of unions of the same kind becomes one union.
            if operator == SetOperator::Union {
                while let Some((_, right)) = pending.pop_if(|(next, _)| *next == operation) {
                    operands.push(self.plan_set_expr(right, context)?);
                }
            }

            let unified = self.unify_column_types(operands)?;
            plan = apply_set_operator(operator, quantifier, unified)?;
        }

        Ok(plan)
    }

    /// Plans a `VALUES` list. The values in each column are coerced to their common type.
    fn plan_values(
        &self,
        values: Values,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let schema = DFSchema::empty();
        let row_count = values.rows.len();
        let column_count = values.rows.first().map_or(0, |row| row.content.len());

        // Types are resolved column by column, so the rows are transposed first.
        let mut columns: Vec<Vec<Expr>> = vec![Vec::new(); column_count];
        for row in values.rows {
            if row.content.len() != column_count {
                return Err(pg_error(SYNTAX_ERROR, "VALUES lists must all be the same length"));
            }
            for (column, value) in columns.iter_mut().zip(row.content) {
                let expr = context.sql_to_expr(value, &schema)?;
                column.push(self.expr_context_for(&schema).narrow_int_literal(expr));
            }
        }

        // Coerce each column, and put its values back into their rows.
        let mut rows: Vec<Vec<Expr>> = vec![Vec::new(); row_count];
        for column in columns {
            let coerced = self.expr_context_for(&schema).coerce_to_common_type(column)?;
            for (row, value) in rows.iter_mut().zip(coerced) {
                row.push(value);
            }
        }

        // DataFusion allows only constants in `VALUES`.
        let is_variable = |part: &Expr| {
            subqueries::as_subquery(part).is_some()
                || matches!(part, Expr::OuterReferenceColumn(..))
        };
        let has_variable = rows.iter().flatten().any(|value| any_subexpr(value, is_variable));
        if has_variable {
            return Self::plan_rows_as_union(rows, column_count);
        }
        LogicalPlanBuilder::values(rows)?.build()
    }

    /// Plans the rows of a `VALUES` list as a `UNION ALL` of one query for each row.
    fn plan_rows_as_union(rows: Vec<Vec<Expr>>, column_count: usize) -> Result<LogicalPlan> {
        let names: Vec<String> =
            (1..=column_count).map(|position| format!("column{position}")).collect();

        // A union has no order, so each query also returns the position of its row.
        let order_column = format!("row{SUFFIX_MARKER}");
        let produce_one_row = true;
        let mut queries = Vec::new();
        for (row, position) in rows.into_iter().zip(0_i64..) {
            let mut outputs = Vec::new();
            for (value, name) in row.into_iter().zip(&names) {
                outputs.push(value.alias(name));
            }
            outputs.push(lit(position).alias(&order_column));

            let query = LogicalPlanBuilder::empty(produce_one_row).project(outputs)?;
            queries.push(query.build()?);
        }

        let combined = if queries.len() == 1 {
            queries.remove(0)
        } else {
            apply_set_operator(SetOperator::Union, SetQuantifier::All, queries)?
        };

        // Restore the order of the rows, and then drop the position.
        LogicalPlanBuilder::from(combined)
            .sort_by([ident(&order_column)])?
            .project(names.iter().map(ident))?
            .build()
    }

    /// Projects all plans to common column types and to the column names of the first plan.
    fn unify_column_types(&self, plans: Vec<LogicalPlan>) -> Result<Vec<LogicalPlan>> {
        let Some(first) = plans.first() else { return Ok(plans) };
        let names: Vec<String> =
            first.schema().fields().iter().map(|field| field.name().clone()).collect();
        if plans.iter().any(|plan| plan.schema().fields().len() != names.len()) {
            return Err(pg_error(
                SYNTAX_ERROR,
                "each query of a UNION, INTERSECT or EXCEPT must have the same number of columns",
            ));
        }

        // Each plan gets one projection, and all projections are built column by column.
        let mut projections = vec![Vec::new(); plans.len()];
        for (index, name) in names.iter().enumerate() {
            let columns = self.unify_column(&plans, index)?;
            for (projection, column) in projections.iter_mut().zip(columns) {
                projection.push(column.alias(name));
            }
        }

        let mut unified = Vec::new();
        for (plan, projection) in plans.into_iter().zip(projections) {
            let projected = LogicalPlanBuilder::from(plan).project(projection)?;
            unified.push(projected.build()?);
        }
        Ok(unified)
    }

    /// Returns column `index` of each plan, converted to the type that they have in common.
    fn unify_column(&self, plans: &[LogicalPlan], index: usize) -> Result<Vec<Expr>> {
        let columns: Vec<Expr> =
            plans.iter().map(|plan| output_column_or_its_literal(plan, index)).collect();
        let common_type = self.common_column_type(plans, &columns)?;

        let mut coerced = Vec::new();
        for (plan, column) in plans.iter().zip(columns) {
            coerced.push(self.expr_context_for(plan.schema()).coerce(column, &common_type)?);
        }

        // Coercion keeps the scale of a `numeric`, so the types can still differ.
        let final_type = self.common_column_type(plans, &coerced)?;
        let is_record = final_type.element_type().unwrap_or(&final_type) == &PgType::Record;
        if is_record {
            return Ok(coerced);
        }
        Ok(coerced.into_iter().map(|column| cast(column, final_type.to_arrow())).collect())
    }

    /// Returns the common type of `columns`, which holds one expression for each plan.
    fn common_column_type(&self, plans: &[LogicalPlan], columns: &[Expr]) -> Result<PgType> {
        let mut kinds = Vec::new();
        for (plan, column) in plans.iter().zip(columns) {
            kinds.push(self.expr_context_for(plan.schema()).type_of(column)?);
        }
        coercion::common_type(kinds)
    }
}

/// Combines plans whose column types are already unified. `UNION` takes two or more operands;
/// `INTERSECT` and `EXCEPT` take exactly two.
fn apply_set_operator(
    operator: SetOperator,
    quantifier: SetQuantifier,
    mut operands: Vec<LogicalPlan>,
) -> Result<LogicalPlan> {
    let is_all = match quantifier {
        SetQuantifier::All => true,
        SetQuantifier::Distinct | SetQuantifier::None => false,
        other => return Err(unsupported(format!("{operator} {other}"))),
    };

    if operator == SetOperator::Union {
        let inputs = operands.into_iter().map(Arc::new).collect();
        let union = Union::try_new_with_loose_types(inputs)?;
        let mut rows = LogicalPlanBuilder::from(LogicalPlan::Union(union));
        if !is_all {
            rows = rows.distinct()?;
        }
        return rows.build();
    }

    let left = operands.remove(0);
    let right = operands.remove(0);
    intersect_or_except(operator, left, right, is_all)
}

/// Plans `INTERSECT` or `EXCEPT`. `is_all` is true for the `ALL` form, which keeps duplicates.
fn intersect_or_except(
    operator: SetOperator,
    left: LogicalPlan,
    right: LogicalPlan,
    is_all: bool,
) -> Result<LogicalPlan> {
    let mut columns = Vec::new();
    for (_, field) in left.schema().iter() {
        columns.push(Expr::Column(Column::new_unqualified(field.name())));
    }

    // With ALL, duplicates are numbered so that each row matches at most one row on the other side.
    let prepare_side = |plan: LogicalPlan, name: &str| {
        let mut rows = LogicalPlanBuilder::from(plan);
        if is_all {
            let number = row_number().partition_by(columns.clone()).build()?;
            rows = rows.window([number.alias(format!("row{SUFFIX_MARKER}"))])?;
        }
        rows.alias(format!("{name}{SUFFIX_MARKER}"))?.build()
    };
    let left = prepare_side(left, "left")?;
    let right = prepare_side(right, "right")?;

    let combined = if operator == SetOperator::Intersect {
        LogicalPlanBuilder::intersect(left, right, is_all)?
    } else {
        LogicalPlanBuilder::except(left, right, is_all)?
    };

    // The result has only the original columns, without the row number.
    LogicalPlanBuilder::from(combined).project(columns)?.build()
}
