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

use super::{Decorrelator, columns, outer};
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
    round: Option<(String, LogicalPlan)>,
}

impl CorrelationDomain {
    fn keys(&self) -> impl Iterator<Item = Expr> {
        self.columns.iter().map(|(_, own)| Expr::Column(own.clone()))
    }

    fn own(&self, outside: &Column) -> Option<&Column> {
        self.columns.iter().find(|(known, _)| known == outside).map(|(_, own)| own)
    }

    fn is_read_by(&self, plan: &LogicalPlan) -> Result<bool> {
        let is_round = |node: &LogicalPlan| {
            Ok(
                matches!((node, &self.round), (LogicalPlan::TableScan(scan), Some((name, _))) if scan.table_name.table() == name),
            )
        };
        Ok(outer(plan)?.iter().any(|column| self.own(column).is_some()) || plan.exists(is_round)?)
    }

    /// Adds the domain's columns to the `PARTITION BY` of every window function in `expr`.
    fn apart(&self, expr: Expr) -> Result<Expr> {
        let apart = |mut part| {
            if let Expr::WindowFunction(call) = &mut part {
                call.params.partition_by.extend(self.keys());
            }
            Ok(Transformed::yes(part))
        };
        Ok(expr.transform_up(apart)?.data)
    }

    /// Replaces the outer references in `expr` with the domain's columns.
    fn inside(&self, expr: Expr) -> Result<Expr> {
        let read = |part| match &part {
            Expr::OuterReferenceColumn(_, column) => Ok(self.own(column).map_or_else(
                || Transformed::no(part.clone()),
                |own| Transformed::yes(Expr::Column(own.clone())),
            )),
            _ => Ok(Transformed::no(part)),
        };
        Ok(expr.transform_up(read)?.data)
    }
}

impl Decorrelator<'_> {
    /// Joins each row of `left` with its rows from the correlated `plan`. `from` supplies the
    /// values of the outer references.
    pub(super) fn join(
        &mut self,
        left: LogicalPlan,
        from: &LogicalPlan,
        plan: LogicalPlan,
        how: JoinType,
        filter: Option<Expr>,
    ) -> Result<LogicalPlan> {
        let read: Vec<Column> =
            outer(&plan)?.into_iter().filter(|column| from.schema().has_column(column)).collect();
        if read.is_empty() {
            return Builder::from(left).join_on(plan, how, [filter.unwrap_or(lit(true))])?.build();
        }
        let columns: Vec<(Column, Column)> =
            read.into_iter().map(|column| (column, self.name())).collect();
        let values =
            columns.iter().map(|(outside, own)| Expr::Column(outside.clone()).alias(&own.name));
        let domain = CorrelationDomain {
            plan: Builder::from(self.typing.plan_again(from)?)
                .project(values)?
                .distinct()?
                .build()?,
            columns,
            round: None,
        };
        let keys: (Vec<_>, Vec<_>) = domain.columns.iter().cloned().unzip();
        Builder::from(left)
            .join_detailed(
                self.through(plan, &domain)?,
                how,
                keys,
                filter,
                NullEquality::NullEqualsNull,
            )?
            .build()
    }

    /// Rewrites `plan` to run for all rows of the domain at once. The result has the domain's
    /// columns in addition to its own.
    fn through(&mut self, plan: LogicalPlan, domain: &CorrelationDomain) -> Result<LogicalPlan> {
        if !domain.is_read_by(&plan)? {
            return Builder::from(self.typing.plan_again(&domain.plan)?).cross_join(plan)?.build();
        }
        let plan = optimizer::spell_out_null_keys(plan)?.data;
        let (names, own) = (NamePreserver::new(&plan), columns(&plan));
        let exprs = plan
            .expressions()
            .into_iter()
            .map(|expr| Ok(names.save(&expr).restore(domain.inside(expr)?)))
            .collect::<Result<Vec<_>>>()?;
        let mut below = |input: &Arc<LogicalPlan>| {
            self.through(LogicalPlan::clone(input), domain).map(Builder::from)
        };
        match &plan {
            LogicalPlan::Projection(it) => {
                below(&it.input)?.project(exprs.into_iter().chain(domain.keys()))?.build()
            }
            LogicalPlan::Filter(it) => {
                below(&it.input)?.filter(domain.inside(it.predicate.clone())?)?.build()
            }
            LogicalPlan::Window(it) => {
                let apart = |expr| Ok(names.save(&expr).restore(domain.apart(expr)?));
                below(&it.input)?
                    .window(exprs.into_iter().map(apart).collect::<Result<Vec<_>>>()?)?
                    .build()
            }
            LogicalPlan::Sort(it) => below(&it.input)?.build(),
            LogicalPlan::Subquery(it) => below(&it.subquery)?.build(),
            LogicalPlan::Distinct(Distinct::All(input)) => below(input)?.distinct()?.build(),
            LogicalPlan::SubqueryAlias(it) => {
                let named = columns(&it.input).into_iter().zip(it.schema.iter()).map(
                    |(column, (table, field))| column.alias_qualified(table.cloned(), field.name()),
                );
                below(&it.input)?.project(named.chain(domain.keys()))?.build()
            }
            LogicalPlan::Unnest(it) => below(&it.input)?
                .unnest_columns_with_options(it.exec_columns.clone(), it.options.clone())?
                .build(),
            LogicalPlan::Union(it) => {
                let each = it.inputs.iter().map(|input| {
                    Ok(Arc::new(
                        below(input)?
                            .project(columns(input).into_iter().chain(domain.keys()))?
                            .build()?,
                    ))
                });
                Ok(LogicalPlan::Union(Union::try_new_with_loose_types(
                    each.collect::<Result<_>>()?,
                )?))
            }
            LogicalPlan::Aggregate(it)
                if !it.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) =>
            {
                self.groups(it, exprs, domain)
            }
            LogicalPlan::RecursiveQuery(it) => self.recursive(it, domain),
            LogicalPlan::TableScan(_) if let Some((_, rows)) = &domain.round => Ok(rows.clone()),
            LogicalPlan::Limit(it) => self.first_rows(it, domain),
            LogicalPlan::Join(it) if matches!(it.join_type, JoinType::Inner | JoinType::Left) => {
                self.both(it, domain)?.project(own.into_iter().chain(domain.keys()))?.build()
            }
            _ => Err(unsupported("this correlated subquery; write it as a join")),
        }
    }

    fn both(&mut self, it: &Join, domain: &CorrelationDomain) -> Result<Builder> {
        let filter = it
            .on
            .iter()
            .map(|(left, right)| left.clone().eq(right.clone()))
            .chain(it.filter.clone())
            .reduce(Expr::and);
        let (left, filter) = (
            Builder::from(self.through(LogicalPlan::clone(&it.left), domain)?),
            filter.map(|filter| domain.inside(filter)).transpose()?,
        );
        let both = match domain.is_read_by(&it.right)? {
            true => self.beside(
                left,
                LogicalPlan::clone(&it.right),
                domain,
                it.join_type,
                filter,
                Self::through,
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
    fn beside(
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
            domain.columns.iter().map(|(_, own)| (own.clone(), self.name())).unzip();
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
    fn groups(
        &mut self,
        it: &Aggregate,
        mut exprs: Vec<Expr>,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let aggregates = exprs.split_off(it.group_expr.len());
        let rows = Builder::from(self.through(LogicalPlan::clone(&it.input), domain)?);
        let groups = rows.aggregate(exprs.into_iter().chain(domain.keys()), aggregates)?.build()?;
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
            .chain(domain.keys().map(Ok))
            .collect::<Result<Vec<_>>>()?;
        let each = Builder::from(self.typing.plan_again(&domain.plan)?);
        self.beside(each, groups, domain, JoinType::Left, None, |_, groups, _| Ok(groups))?
            .project(all)?
            .build()
    }

    fn recursive(
        &mut self,
        it: &RecursiveQuery,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let mut term = |term: &LogicalPlan, domain: &CorrelationDomain| {
            Builder::from(self.through(term.clone(), domain)?)
                .project(columns(term).into_iter().chain(domain.keys()))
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
        let round = Some((
            it.name.clone(),
            last.clone().project(last.schema().columns().into_iter().map(shown))?.build()?,
        ));
        let later = term(
            &it.recursive_term,
            &CorrelationDomain {
                plan: domain.plan.clone(),
                columns: domain.columns.clone(),
                round,
            },
        )?;
        first.to_recursive_query(it.name.clone(), later.build()?, it.is_distinct)?.build()
    }

    /// Decorrelates `LIMIT`, which applies separately to each domain row and follows the sort
    /// directly below it.
    fn first_rows(&mut self, it: &Limit, domain: &CorrelationDomain) -> Result<LogicalPlan> {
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
        let (sorted, keys) =
            self.ordered(&it.input)?.unwrap_or_else(|| (LogicalPlan::clone(&it.input), Vec::new()));
        let (name, number) = (self.name(), row_number().partition_by(domain.keys().collect()));
        let number = if keys.is_empty() { number } else { number.order_by(keys) }.build()?;
        let rows =
            Builder::from(self.through(sorted, domain)?).window([number.alias(&name.name)])?;
        let last = fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch) as u64);
        let within = Expr::Column(name.clone())
            .gt(lit(skip as u64))
            .and(Expr::Column(name).lt_eq(lit(last)));
        rows.filter(within)?.project(columns(&it.input).into_iter().chain(domain.keys()))?.build()
    }
}
