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

        let plan = match relation {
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
        let plan = match plan.schema().functional_dependencies().is_empty() {
            true => plan,
            false => plan.transform_up(optimizer::clear_functional_deps)?.data,
        };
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
        let mut later = Vec::new();
        while let SetExpr::SetOperation { left, op, set_quantifier, right } = body {
            later.push(((op, set_quantifier), *right));
            body = *left;
        }

        let mut plan = match body {
            SetExpr::Values(values) => self.plan_values(values, context)?,
            other => context.plan(syntax::derived_table(syntax::query_from_body(other), None))?,
        };

        while let Some((how, next)) = later.pop() {
            let (operator, quantifier) = how;
            let mut all = vec![plan, self.plan_set_expr(next, context)?];
            while let Some((_, next)) =
                later.pop_if(|(its, _)| *its == how && operator == SetOperator::Union)
            {
                all.push(self.plan_set_expr(next, context)?);
            }
            plan = apply_set_operator(operator, quantifier, self.unify_column_types(all)?)?;
        }

        Ok(plan)
    }

    fn plan_values(
        &self,
        values: Values,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let schema = DFSchema::empty();
        let count = values.rows.len();
        let mut columns: Vec<Vec<Expr>> =
            vec![Vec::new(); values.rows.first().map_or(0, |row| row.content.len())];

        for row in values.rows {
            if row.content.len() != columns.len() {
                return Err(pg_error(SYNTAX_ERROR, "VALUES lists must all be the same length"));
            }
            for (column, value) in columns.iter_mut().zip(row.content) {
                column.push(
                    self.expr_context_for(&schema)
                        .narrow_int_literal(context.sql_to_expr(value, &schema)?),
                );
            }
        }

        let mut columns = columns
            .into_iter()
            .map(|column| {
                Ok(self.expr_context_for(&schema).coerce_to_common_type(column)?.into_iter())
            })
            .collect::<Result<Vec<_>>>()?;
        let rows: Vec<Vec<Expr>> =
            (0..count).map(|_| columns.iter_mut().filter_map(Iterator::next).collect()).collect();

        let is_open = |part: &Expr| {
            subqueries::as_subquery(part).is_some()
                || matches!(part, Expr::OuterReferenceColumn(..))
        };
        if !rows.iter().flatten().any(|value| any_subexpr(value, is_open)) {
            return LogicalPlanBuilder::values(rows)?.build();
        }

        // DataFusion allows only constants in `VALUES`, so each row becomes a query.
        let names: Vec<String> =
            (1..=columns.len()).map(|place| format!("column{place}")).collect();
        let number = format!("row{SUFFIX_MARKER}");
        let query = |(row, at): (Vec<Expr>, i64)| {
            let values = row.into_iter().zip(&names).map(|(value, name)| value.alias(name));
            LogicalPlanBuilder::empty(true).project(values.chain([lit(at).alias(&number)]))?.build()
        };

        let mut all = rows.into_iter().zip(0..).map(query).collect::<Result<Vec<_>>>()?;
        let all = if count == 1 {
            all.remove(0)
        } else {
            apply_set_operator(SetOperator::Union, SetQuantifier::All, all)?
        };
        LogicalPlanBuilder::from(all)
            .sort_by([ident(&number)])?
            .project(names.iter().map(ident))?
            .build()
    }

    /// Projects all plans to common column types and to the column names of the first plan.
    fn unify_column_types(&self, all: Vec<LogicalPlan>) -> Result<Vec<LogicalPlan>> {
        let names: Vec<String> = all
            .iter()
            .take(1)
            .flat_map(|first| first.schema().fields())
            .map(|field| field.name().clone())
            .collect();
        if all.iter().any(|plan| plan.schema().fields().len() != names.len()) {
            return Err(pg_error(
                SYNTAX_ERROR,
                "each query of a UNION, INTERSECT or EXCEPT must have the same number of columns",
            ));
        }

        let mut items = vec![Vec::new(); all.len()];
        for (at, name) in names.iter().enumerate() {
            let kinds = |columns: &[Expr]| {
                all.iter()
                    .zip(columns)
                    .map(|(plan, column)| self.expr_context_for(plan.schema()).type_of(column))
                    .collect::<Result<Vec<_>>>()
            };
            let columns: Vec<Expr> =
                all.iter().map(|plan| output_column_or_its_literal(plan, at)).collect();
            let kind = coercion::common_type(kinds(&columns)?)?;

            let columns = all
                .iter()
                .zip(columns)
                .map(|(plan, column)| self.expr_context_for(plan.schema()).coerce(column, &kind))
                .collect::<Result<Vec<_>>>()?;
            let kind = coercion::common_type(kinds(&columns)?)?;

            for (items, column) in items.iter_mut().zip(columns) {
                items.push(
                    if kind.element_type().unwrap_or(&kind) == &PgType::Record {
                        column
                    } else {
                        cast(column, kind.to_arrow())
                    }
                    .alias(name),
                );
            }
        }

        all.into_iter()
            .zip(items)
            .map(|(plan, items)| LogicalPlanBuilder::from(plan).project(items)?.build())
            .collect()
    }
}

fn apply_set_operator(
    operator: SetOperator,
    quantifier: SetQuantifier,
    mut all: Vec<LogicalPlan>,
) -> Result<LogicalPlan> {
    let is_all = match quantifier {
        SetQuantifier::All => true,
        SetQuantifier::Distinct | SetQuantifier::None => false,
        other => return Err(unsupported(format!("{operator} {other}"))),
    };

    if operator == SetOperator::Union {
        let union = LogicalPlanBuilder::from(LogicalPlan::Union(Union::try_new_with_loose_types(
            all.into_iter().map(Arc::new).collect(),
        )?));
        return if is_all { union } else { union.distinct()? }.build();
    }

    let left = all.remove(0);
    let right = all.remove(0);
    let columns: Vec<Expr> = left
        .schema()
        .iter()
        .map(|(_, field)| Expr::Column(Column::new_unqualified(field.name())))
        .collect();

    // With ALL, duplicates are numbered so that each row matches at most one row on the other side.
    let side = |plan: LogicalPlan, name: &str| {
        let rows = LogicalPlanBuilder::from(plan);
        let number = row_number()
            .partition_by(columns.clone())
            .build()?
            .alias(format!("row{SUFFIX_MARKER}"));
        if is_all { rows.window([number])? } else { rows }
            .alias(format!("{name}{SUFFIX_MARKER}"))?
            .build()
    };

    let keep = if operator == SetOperator::Intersect {
        LogicalPlanBuilder::intersect
    } else {
        LogicalPlanBuilder::except
    };
    LogicalPlanBuilder::from(keep(side(left, "left")?, side(right, "right")?, is_all)?)
        .project(columns)?
        .build()
}
