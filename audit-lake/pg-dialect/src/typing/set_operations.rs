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
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let alias = match &mut relation {
            TableFactor::Derived { alias, .. } | TableFactor::Table { alias, .. } => alias.take(),
            _ => None,
        };

        let mut plan = match relation {
            TableFactor::Derived { subquery, .. }
                if matches!(*subquery.body, SetExpr::SetOperation { .. } | SetExpr::Values(_)) =>
            {
                self.plan_set_expr(*subquery.body, context)?
            }
            // Every table in `FROM` has an alias. With the alias removed, the table comes back here
            // once and is left to DataFusion.
            table if alias.is_some() => context.plan(table)?,
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };

        // DataFusion already uses functional dependencies while it plans aggregates and windows.
        if !plan.schema().functional_dependencies().is_empty() {
            plan = plan.transform_up(optimizer::clear_functional_deps)?.data;
        }
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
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
    fn plan_set_expr(
        &self,
        mut body: SetExpr,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        // A chain of set operations is a left-deep tree.
        let mut pending = Vec::new();
        while let SetExpr::SetOperation { left, op, set_quantifier, right } = body {
            pending.push(((op, set_quantifier), *right));
            body = *left;
        }

        let mut plan = match body {
            SetExpr::Values(values) => self.plan_values(values, context)?,
            other => {
                let query = syntax::query_from_body(other);
                context.plan(syntax::derived_table(query, None))?
            }
        };

        while let Some((operation, right)) = pending.pop() {
            let (operator, quantifier) = operation;
            let mut operands = vec![plan, self.plan_set_expr(right, context)?];

            // A run of unions of the same kind becomes one union.
            if operator == SetOperator::Union {
                while let Some((_, right)) = pending.pop_if(|(next, _)| *next == operation) {
                    operands.push(self.plan_set_expr(right, context)?);
                }
            }

            let operands = self.unify_column_types(operands)?;
            plan = apply_set_operator(operator, quantifier, operands)?;
        }

        Ok(plan)
    }

    fn plan_values(
        &self,
        values: Values,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let schema = DFSchema::empty();
        let row_count = values.rows.len();
        let column_count = values.rows.first().map_or(0, |row| row.content.len());

        // Types are resolved column by column.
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

        let mut rows: Vec<Vec<Expr>> = vec![Vec::new(); row_count];
        for column in columns {
            let coerced = self.expr_context_for(&schema).coerce_to_common_type(column)?;
            for (row, value) in rows.iter_mut().zip(coerced) {
                row.push(value);
            }
        }

        let is_variable = |part: &Expr| {
            subqueries::as_subquery(part).is_some()
                || matches!(part, Expr::OuterReferenceColumn(..))
        };
        if !rows.iter().flatten().any(|value| any_subexpr(value, is_variable)) {
            return LogicalPlanBuilder::values(rows)?.build();
        }

        // DataFusion allows only constants in `VALUES`, so each row becomes a query.
        let names: Vec<String> =
            (1..=column_count).map(|position| format!("column{position}")).collect();
        let order_column = format!("row{SUFFIX_MARKER}");
        let mut queries = Vec::new();
        for (row, position) in rows.into_iter().zip(0_i64..) {
            let named_values = row.into_iter().zip(&names).map(|(value, name)| value.alias(name));
            let outputs = named_values.chain([lit(position).alias(&order_column)]);
            queries.push(LogicalPlanBuilder::empty(true).project(outputs)?.build()?);
        }

        let combined = if row_count == 1 {
            queries.remove(0)
        } else {
            apply_set_operator(SetOperator::Union, SetQuantifier::All, queries)?
        };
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

        let common_type_of = |columns: &[Expr]| {
            let mut kinds = Vec::new();
            for (plan, column) in plans.iter().zip(columns) {
                kinds.push(self.expr_context_for(plan.schema()).type_of(column)?);
            }
            coercion::common_type(kinds)
        };

        let mut projections = vec![Vec::new(); plans.len()];
        for (index, name) in names.iter().enumerate() {
            let columns: Vec<Expr> =
                plans.iter().map(|plan| output_column_or_its_literal(plan, index)).collect();
            let kind = common_type_of(&columns)?;

            let mut coerced = Vec::new();
            for (plan, column) in plans.iter().zip(columns) {
                coerced.push(self.expr_context_for(plan.schema()).coerce(column, &kind)?);
            }

            // Coercion keeps the scale of a `numeric`, so the types can still differ.
            let kind = common_type_of(&coerced)?;
            let is_record = kind.element_type().unwrap_or(&kind) == &PgType::Record;
            for (projection, column) in projections.iter_mut().zip(coerced) {
                let column = if is_record { column } else { cast(column, kind.to_arrow()) };
                projection.push(column.alias(name));
            }
        }

        plans
            .into_iter()
            .zip(projections)
            .map(|(plan, projection)| LogicalPlanBuilder::from(plan).project(projection)?.build())
            .collect()
    }
}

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
    let columns: Vec<Expr> = left
        .schema()
        .iter()
        .map(|(_, field)| Expr::Column(Column::new_unqualified(field.name())))
        .collect();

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
    LogicalPlanBuilder::from(combined).project(columns)?.build()
}
