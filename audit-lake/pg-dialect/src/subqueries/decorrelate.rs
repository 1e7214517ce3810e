//! Decorrelates subqueries, following Neumann and Kemper, "Unnesting Arbitrary Queries" (2015).
//!
//! A subquery is evaluated once for all distinct values of its outer references. These values pass
//! through each plan node as extra columns, which then join the subquery's rows to the outer rows.

use std::sync::Arc;

use datafusion::arrow::datatypes::Field;
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, JoinType, NullEquality, ScalarValue};
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprFunctionExt, FetchType, Join, Limit, LogicalPlan,
    LogicalPlanBuilder as Builder, RecursiveQuery, SkipType, Union, lit, when,
};

use super::{Decorrelator, column_exprs, outer_refs};
use crate::error::unsupported;
use crate::optimizer;

/// The values of a subquery's outer references.
struct CorrelationDomain {
    /// Produces each distinct combination of values once.
    plan: LogicalPlan,
    /// Pairs of an outer reference and its column in `plan`.
    columns: Vec<(Column, Column)>,
    /// Inside `WITH RECURSIVE`: the query's name and the rows of the previous iteration, which
    /// already have the domain's columns.
    iteration: Option<(String, LogicalPlan)>,
}

impl CorrelationDomain {
    fn key_exprs(&self) -> impl Iterator<Item = Expr> {
        self.columns.iter().map(|(_, own)| Expr::Column(own.clone()))
    }

    fn column_for_outer_ref(&self, outside: &Column) -> Option<&Column> {
        self.columns.iter().find(|(known, _)| known == outside).map(|(_, own)| own)
    }

    fn is_read_by(&self, plan: &LogicalPlan) -> Result<bool> {
        let is_round = |node: &LogicalPlan| {
            Ok(
                matches!((node, &self.iteration), (LogicalPlan::TableScan(scan), Some((name, _))) if scan.table_name.table() == name),
            )
        };
        Ok(outer_refs(plan)?.iter().any(|column| self.column_for_outer_ref(column).is_some())
            || plan.exists(is_round)?)
    }

    /// Adds the domain's columns to the `PARTITION BY` of every window function in `expr`.
    fn partition_windows_by_domain(&self, expr: Expr) -> Result<Expr> {
        let apart = |mut part| {
            if let Expr::WindowFunction(call) = &mut part {
                call.params.partition_by.extend(self.key_exprs());
            }
            Ok(Transformed::yes(part))
        };
        Ok(expr.transform_up(apart)?.data)
    }

    /// Replaces the outer references in `expr` with the domain's columns.
    fn replace_outer_refs(&self, expr: Expr) -> Result<Expr> {
        let read = |part| match &part {
            Expr::OuterReferenceColumn(_, column) => {
                Ok(self.column_for_outer_ref(column).map_or_else(
                    || Transformed::no(part.clone()),
                    |own| Transformed::yes(Expr::Column(own.clone())),
                ))
            }
            _ => Ok(Transformed::no(part)),
        };
        Ok(expr.transform_up(read)?.data)
    }
}

impl Decorrelator<'_> {
    /// Joins each row of `left` with its rows from the correlated `plan`. `from` supplies the
    /// values of the outer references.
    pub(super) fn join_with_correlated_plan(
        &mut self,
        left: LogicalPlan,
        from: &LogicalPlan,
        plan: LogicalPlan,
        how: JoinType,
        filter: Option<Expr>,
    ) -> Result<LogicalPlan> {
        let read: Vec<Column> = outer_refs(&plan)?
            .into_iter()
            .filter(|column| from.schema().has_column(column))
            .collect();
        if read.is_empty() {
            return Builder::from(left).join_on(plan, how, [filter.unwrap_or(lit(true))])?.build();
        }

        let columns: Vec<(Column, Column)> =
            read.into_iter().map(|column| (column, self.new_unique_column())).collect();
        let values =
            columns.iter().map(|(outside, own)| Expr::Column(outside.clone()).alias(&own.name));
        let domain = CorrelationDomain {
            plan: Builder::from(self.types.clone_plan_within_budget(from)?)
                .project(values)?
                .distinct()?
                .build()?,
            columns,
            iteration: None,
        };

        let keys: (Vec<_>, Vec<_>) = domain.columns.iter().cloned().unzip();
        Builder::from(left)
            .join_detailed(
                self.decorrelate(plan, &domain)?,
                how,
                keys,
                filter,
                NullEquality::NullEqualsNull,
            )?
            .build()
    }

    /// Rewrites `plan` to run for all rows of the domain at once. The result has the domain's
    /// columns in addition to its own.
    fn decorrelate(
        &mut self,
        plan: LogicalPlan,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        if !domain.is_read_by(&plan)? {
            return Builder::from(self.types.clone_plan_within_budget(&domain.plan)?)
                .cross_join(plan)?
                .build();
        }

        let plan = optimizer::null_safe_keys_to_filters(plan)?.data;
        let names = NamePreserver::new(&plan);
        let own = column_exprs(&plan);
        let exprs = plan
            .expressions()
            .into_iter()
            .map(|expr| Ok(names.save(&expr).restore(domain.replace_outer_refs(expr)?)))
            .collect::<Result<Vec<_>>>()?;

        let mut below = |input: &Arc<LogicalPlan>| {
            self.decorrelate(LogicalPlan::clone(input), domain).map(Builder::from)
        };
        match &plan {
            LogicalPlan::Projection(it) => {
                below(&it.input)?.project(exprs.into_iter().chain(domain.key_exprs()))?.build()
            }
            LogicalPlan::Filter(it) => {
                below(&it.input)?.filter(domain.replace_outer_refs(it.predicate.clone())?)?.build()
            }
            LogicalPlan::Window(it) => {
                let apart =
                    |expr| Ok(names.save(&expr).restore(domain.partition_windows_by_domain(expr)?));
                below(&it.input)?
                    .window(exprs.into_iter().map(apart).collect::<Result<Vec<_>>>()?)?
                    .build()
            }
            LogicalPlan::Sort(it) => below(&it.input)?.build(),
            LogicalPlan::Subquery(it) => below(&it.subquery)?.build(),
            LogicalPlan::Distinct(Distinct::All(input)) => below(input)?.distinct()?.build(),
            LogicalPlan::SubqueryAlias(it) => {
                let named = column_exprs(&it.input).into_iter().zip(it.schema.iter()).map(
                    |(column, (table, field))| column.alias_qualified(table.cloned(), field.name()),
                );
                below(&it.input)?.project(named.chain(domain.key_exprs()))?.build()
            }
            LogicalPlan::Unnest(it) => below(&it.input)?
                .unnest_columns_with_options(it.exec_columns.clone(), it.options.clone())?
                .build(),
            LogicalPlan::Union(it) => self.decorrelate_union(it, domain),
            LogicalPlan::Aggregate(it)
                if !it.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) =>
            {
                self.decorrelate_aggregate(it, exprs, domain)
            }
            LogicalPlan::RecursiveQuery(it) => self.decorrelate_recursive(it, domain),
            LogicalPlan::TableScan(_) if let Some((_, rows)) = &domain.iteration => {
                Ok(rows.clone())
            }
            LogicalPlan::Limit(it) => self.decorrelate_limit(it, domain),
            LogicalPlan::Join(it) if matches!(it.join_type, JoinType::Inner | JoinType::Left) => {
                self.decorrelate_join(it, domain)?
                    .project(own.into_iter().chain(domain.key_exprs()))?
                    .build()
            }
            _ => Err(unsupported("this correlated subquery; write it as a join")),
        }
    }

    fn decorrelate_union(
        &mut self,
        union: &Union,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let each = union.inputs.iter().map(|input| {
            let columns = column_exprs(input).into_iter().chain(domain.key_exprs());
            let input = self.decorrelate(LogicalPlan::clone(input), domain)?;
            Ok(Arc::new(Builder::from(input).project(columns)?.build()?))
        });
        Ok(LogicalPlan::Union(Union::try_new_with_loose_types(each.collect::<Result<_>>()?)?))
    }

    fn decorrelate_join(&mut self, it: &Join, domain: &CorrelationDomain) -> Result<Builder> {
        let filter = it
            .on
            .iter()
            .map(|(left, right)| left.clone().eq(right.clone()))
            .chain(it.filter.clone())
            .reduce(Expr::and);
        let left = Builder::from(self.decorrelate(LogicalPlan::clone(&it.left), domain)?);
        let filter = filter.map(|filter| domain.replace_outer_refs(filter)).transpose()?;

        let both = match domain.is_read_by(&it.right)? {
            true => self.join_on_domain(
                left,
                LogicalPlan::clone(&it.right),
                domain,
                it.join_type,
                filter,
                Self::decorrelate,
            )?,
            false => left.join_on(
                LogicalPlan::clone(&it.right),
                it.join_type,
                [filter.unwrap_or(lit(true))],
            )?,
        };
        Ok(both)
    }

    /// Joins `left` with `right`, as rewritten by `made`, on the domain's columns. `left` must
    /// already have these columns.
    fn join_on_domain(
        &mut self,
        left: Builder,
        right: LogicalPlan,
        domain: &CorrelationDomain,
        how: JoinType,
        filter: Option<Expr>,
        made: impl FnOnce(&mut Self, LogicalPlan, &CorrelationDomain) -> Result<LogicalPlan>,
    ) -> Result<Builder> {
        let right = made(self, right, domain)?;
        let (ours, theirs): (Vec<_>, Vec<_>) =
            domain.columns.iter().map(|(_, own)| (own.clone(), self.new_unique_column())).unzip();
        let renamed = right.schema().columns().into_iter().map(|column| {
            match ours.iter().position(|own| *own == column) {
                Some(at) => Expr::Column(column).alias(&theirs[at].name),
                None => Expr::Column(column),
            }
        });
        let right = Builder::from(right.clone()).project(renamed.collect::<Vec<_>>())?.build()?;
        left.join_detailed(right, how, (ours, theirs), filter, NullEquality::NullEqualsNull)
    }

    /// Decorrelates an aggregate. Without `GROUP BY`, it returns a row even for domain values that
    /// have no input rows.
    fn decorrelate_aggregate(
        &mut self,
        it: &Aggregate,
        mut exprs: Vec<Expr>,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let aggregates = exprs.split_off(it.group_expr.len());
        let rows = Builder::from(self.decorrelate(LogicalPlan::clone(&it.input), domain)?);
        let groups =
            rows.aggregate(exprs.into_iter().chain(domain.key_exprs()), aggregates)?.build()?;
        if !it.group_expr.is_empty() {
            return Ok(groups);
        }

        let counted = |(expr, (table, field)): (&Expr, (_, &Arc<_>))| {
            let column = Expr::from((table, field));
            let is_count = matches!(expr.clone().unalias(), Expr::AggregateFunction(call) if call.func.name().ends_with("count"));
            Ok(if is_count {
                when(column.clone().is_null(), lit(ScalarValue::new_zero(Field::data_type(field))?))
                    .otherwise(column)?
                    .alias(Field::name(field))
            } else {
                column
            })
        };
        let all = it
            .aggr_expr
            .iter()
            .zip(it.schema.iter())
            .map(counted)
            .chain(domain.key_exprs().map(Ok))
            .collect::<Result<Vec<_>>>()?;

        let each = Builder::from(self.types.clone_plan_within_budget(&domain.plan)?);
        self.join_on_domain(each, groups, domain, JoinType::Left, None, |_, groups, _| Ok(groups))?
            .project(all)?
            .build()
    }

    fn decorrelate_recursive(
        &mut self,
        it: &RecursiveQuery,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let mut term = |term: &LogicalPlan, domain: &CorrelationDomain| {
            Builder::from(self.decorrelate(term.clone(), domain)?)
                .project(column_exprs(term).into_iter().chain(domain.key_exprs()))
        };
        let first = term(&it.static_term, domain)?;

        let last = Builder::scan(
            &it.name,
            provider_as_source(Arc::new(CteWorkTable::new(
                &it.name,
                Arc::clone(first.schema().inner()),
            ))),
            None,
        )?;

        let is_key =
            |column: &Column| domain.columns.iter().any(|(_, own)| own.name == column.name);
        let shown = |column: Column| {
            if is_key(&column) {
                Expr::Column(column.clone()).alias(column.name)
            } else {
                Expr::Column(column)
            }
        };
        let iteration = Some((
            it.name.clone(),
            last.clone().project(last.schema().columns().into_iter().map(shown))?.build()?,
        ));

        let later = term(
            &it.recursive_term,
            &CorrelationDomain {
                plan: domain.plan.clone(),
                columns: domain.columns.clone(),
                iteration,
            },
        )?;
        first.to_recursive_query(it.name.clone(), later.build()?, it.is_distinct)?.build()
    }

    /// Decorrelates `LIMIT`, which applies separately to each domain row and follows the sort
    /// directly below it.
    fn decorrelate_limit(&mut self, it: &Limit, domain: &CorrelationDomain) -> Result<LogicalPlan> {
        let count = |count: &Option<Box<Expr>>| {
            count.as_deref().map(|count| {
                if let Expr::Cast(cast) = count {
                    cast.expr.clone()
                } else {
                    Box::new(count.clone())
                }
            })
        };
        let plain =
            Limit { skip: count(&it.skip), fetch: count(&it.fetch), input: Arc::clone(&it.input) };
        let (SkipType::Literal(skip), FetchType::Literal(fetch)) =
            (plain.get_skip_type()?, plain.get_fetch_type()?)
        else {
            return Err(unsupported("a non-constant LIMIT in a correlated subquery"));
        };

        let (sorted, keys) = self
            .append_sort_key_columns(&it.input)?
            .unwrap_or_else(|| (LogicalPlan::clone(&it.input), Vec::new()));
        let name = self.new_unique_column();
        let number = row_number().partition_by(domain.key_exprs().collect());
        let number = if keys.is_empty() { number } else { number.order_by(keys) }.build()?;
        let rows =
            Builder::from(self.decorrelate(sorted, domain)?).window([number.alias(&name.name)])?;

        let last = fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch) as u64);
        let within = Expr::Column(name.clone())
            .gt(lit(skip as u64))
            .and(Expr::Column(name).lt_eq(lit(last)));
        rows.filter(within)?
            .project(column_exprs(&it.input).into_iter().chain(domain.key_exprs()))?
            .build()
    }
}
