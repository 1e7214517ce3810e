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
    LogicalPlanBuilder as Builder, RecursiveQuery, SkipType, SubqueryAlias, Union, lit, when,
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
    /// Joins each row of `left` with the rows that the subquery `plan` returns for it.
    ///
    /// `plan` may read columns of the outer row, and DataFusion cannot run it once for each row. So
    /// we collect the distinct values of those columns from `outer_source` (the domain), rewrite
    /// `plan` to run for all of them at once, and join on those values.
    pub(super) fn join_with_correlated_plan(
        &mut self,
        left: LogicalPlan,
        outer_source: &LogicalPlan,
        plan: LogicalPlan,
        join_type: JoinType,
        filter: Option<Expr>,
    ) -> Result<LogicalPlan> {
        // If `plan` reads no column of the outer rows, an ordinary join is enough.
        let outer_columns: Vec<Column> = outer_refs(&plan)?
            .into_iter()
            .filter(|column| outer_source.schema().has_column(column))
            .collect();
        if outer_columns.is_empty() {
            let condition = filter.unwrap_or(lit(true));
            return Builder::from(left).join_on(plan, join_type, [condition])?.build();
        }

        // The domain has one row for each distinct combination of the outer values.
        let mut outer_and_domain_columns = Vec::new();
        let mut domain_exprs = Vec::new();
        for outer_column in outer_columns {
            let domain_column = self.new_unique_column();
            domain_exprs.push(Expr::Column(outer_column.clone()).alias(&domain_column.name));
            outer_and_domain_columns.push((outer_column, domain_column));
        }
        let outer_rows = self.types.clone_plan_within_budget(outer_source)?;
        let domain_plan = Builder::from(outer_rows).project(domain_exprs)?.distinct()?.build()?;
        let domain = CorrelationDomain {
            plan: domain_plan,
            columns: outer_and_domain_columns,
            iteration: None,
        };

        // Run `plan` for the whole domain, and match each outer row by its values. NULL is a value
        // of the domain like any other, so it must match itself.
        let keys: (Vec<_>, Vec<_>) = domain.columns.iter().cloned().unzip();
        let right = self.decorrelate(plan, &domain)?;
        Builder::from(left)
            .join_detailed(right, join_type, keys, filter, NullEquality::NullEqualsNull)?
            .build()
    }

    /// Rewrites the correlated subquery `plan` so that one execution serves all outer rows.
    ///
    /// `domain` is a table of the distinct outer values that the subquery reads. The new plan
    /// returns the subquery's rows for every domain row, with the domain's columns added so that
    /// the caller can join on them. The rewrite recurses down to the nodes that read no outer
    /// value.
    fn decorrelate(
        &mut self,
        plan: LogicalPlan,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        // An uncorrelated plan returns the same rows for every row of the domain.
        if !domain.is_read_by(&plan)? {
            let domain_rows = self.types.clone_plan_within_budget(&domain.plan)?;
            return Builder::from(domain_rows).cross_join(plan)?.build();
        }

        // In this node's expressions, replace each outer reference with the matching domain column.
        // Parent nodes refer to the expressions by name, so the names must not change.
        let plan = optimizer::null_safe_keys_to_filters(plan)?.data;
        let names = NamePreserver::new(&plan);
        let mut exprs = Vec::new();
        for expr in plan.expressions() {
            let name = names.save(&expr);
            exprs.push(name.restore(domain.replace_outer_refs(expr)?));
        }

        // Rebuild the node on top of its rewritten input, and pass the domain's columns through.
        let mut rewrite_input = |input: &Arc<LogicalPlan>| {
            self.decorrelate(LogicalPlan::clone(input), domain).map(Builder::from)
        };
        match &plan {
            LogicalPlan::Projection(projection) => {
                let rows = rewrite_input(&projection.input)?;
                rows.project(exprs.into_iter().chain(domain.key_exprs()))?.build()
            }
            LogicalPlan::Filter(filter) => {
                let rows = rewrite_input(&filter.input)?;
                rows.filter(domain.replace_outer_refs(filter.predicate.clone())?)?.build()
            }
            // A window must not span the rows of different domain values.
            LogicalPlan::Window(window) => {
                let rows = rewrite_input(&window.input)?;
                let mut partitioned = Vec::new();
                for expr in exprs {
                    let name = names.save(&expr);
                    partitioned.push(name.restore(domain.partition_windows_by_domain(expr)?));
                }
                rows.window(partitioned)?.build()
            }
            // The order matters only below a `LIMIT`, which handles the sort itself.
            LogicalPlan::Sort(sort) => rewrite_input(&sort.input)?.build(),
            LogicalPlan::Subquery(inner) => rewrite_input(&inner.subquery)?.build(),
            LogicalPlan::Distinct(Distinct::All(rows)) => rewrite_input(rows)?.distinct()?.build(),
            LogicalPlan::SubqueryAlias(alias) => self.decorrelate_alias(alias, domain),
            LogicalPlan::Unnest(unnest) => {
                let rows = rewrite_input(&unnest.input)?;
                let columns = unnest.exec_columns.clone();
                rows.unnest_columns_with_options(columns, unnest.options.clone())?.build()
            }
            LogicalPlan::Union(union) => self.decorrelate_union(union, domain),
            LogicalPlan::Aggregate(aggregate)
                if !aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) =>
            {
                self.decorrelate_aggregate(aggregate, exprs, domain)
            }
            LogicalPlan::RecursiveQuery(query) => self.decorrelate_recursive(query, domain),
            // A scan gets here only if it reads the previous iteration of a recursive query. The
            // rows in `domain.iteration` replace it, because they have the domain's columns.
            LogicalPlan::TableScan(_) if let Some((_, rows)) = &domain.iteration => {
                Ok(rows.clone())
            }
            LogicalPlan::Limit(limit) => self.decorrelate_limit(limit, domain),
            LogicalPlan::Join(join)
                if matches!(join.join_type, JoinType::Inner | JoinType::Left) =>
            {
                let rows = self.decorrelate_join(join, domain)?;
                let outputs = column_exprs(&plan).into_iter().chain(domain.key_exprs());
                rows.project(outputs)?.build()
            }
            _ => Err(unsupported("this correlated subquery; write it as a join")),
        }
    }

    /// Decorrelates an alias node. A projection replaces it, because the alias would also rename
    /// the domain's columns.
    fn decorrelate_alias(
        &mut self,
        alias: &SubqueryAlias,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let columns = column_exprs(&alias.input).into_iter().zip(alias.schema.iter());
        let renamed = columns
            .map(|(column, (table, field))| column.alias_qualified(table.cloned(), field.name()));
        let rows = self.decorrelate(LogicalPlan::clone(&alias.input), domain)?;
        Builder::from(rows).project(renamed.chain(domain.key_exprs()))?.build()
    }

    fn decorrelate_union(
        &mut self,
        union: &Union,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let inputs = union.inputs.iter().map(|input| {
            let columns = column_exprs(input).into_iter().chain(domain.key_exprs());
            let input = self.decorrelate(LogicalPlan::clone(input), domain)?;
            Ok(Arc::new(Builder::from(input).project(columns)?.build()?))
        });
        Ok(LogicalPlan::Union(Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?))
    }

    fn decorrelate_join(&mut self, join: &Join, domain: &CorrelationDomain) -> Result<Builder> {
        let equalities = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
        let condition = equalities.chain(join.filter.clone()).reduce(Expr::and);

        let left = Builder::from(self.decorrelate(LogicalPlan::clone(&join.left), domain)?);
        let right = LogicalPlan::clone(&join.right);
        let condition = condition.map(|expr| domain.replace_outer_refs(expr)).transpose()?;

        if domain.is_read_by(&join.right)? {
            self.join_on_domain(left, right, domain, join.join_type, condition, Self::decorrelate)
        } else {
            left.join_on(right, join.join_type, [condition.unwrap_or(lit(true))])
        }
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

    /// Rewrites an aggregate in a correlated subquery so that it is computed separately for each
    /// row of `domain`, the table of distinct outer values that the subquery reads.
    ///
    /// `exprs` holds the grouping keys followed by the aggregate calls, already rewritten to read
    /// the domain's columns.
    fn decorrelate_aggregate(
        &mut self,
        aggregate: &Aggregate,
        mut exprs: Vec<Expr>,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        // Group by the domain's columns in addition to the original keys.
        let calls = exprs.split_off(aggregate.group_expr.len());
        let rows = self.decorrelate(LogicalPlan::clone(&aggregate.input), domain)?;
        let group_keys = exprs.into_iter().chain(domain.key_exprs());
        let groups = Builder::from(rows).aggregate(group_keys, calls)?.build()?;
        if !aggregate.group_expr.is_empty() {
            return Ok(groups);
        }

        // Without `GROUP BY`, an aggregate returns one row even for empty input, but `groups` has
        // no row for such a domain value. The left join below adds that row, filled with NULLs.
        // NULL is wrong for a count, so the output expressions turn it into 0.
        let mut outputs = Vec::new();
        for (expr, (table, field)) in aggregate.aggr_expr.iter().zip(aggregate.schema.iter()) {
            let column = Expr::from((table, field));
            if let Expr::AggregateFunction(call) = expr.clone().unalias()
                && call.func.name().ends_with("count")
            {
                let zero = lit(ScalarValue::new_zero(Field::data_type(field))?);
                let count = when(column.clone().is_null(), zero).otherwise(column)?;
                outputs.push(count.alias(Field::name(field)));
            } else {
                outputs.push(column);
            }
        }
        outputs.extend(domain.key_exprs());

        let domain_rows = Builder::from(self.types.clone_plan_within_budget(&domain.plan)?);
        // The closure lets a caller rewrite the right input. `groups` already has the domain's
        // columns, so it is passed through.
        let no_filter = None;
        let joined = self.join_on_domain(
            domain_rows,
            groups,
            domain,
            JoinType::Left,
            no_filter,
            |_, groups, _| Ok(groups),
        )?;
        joined.project(outputs)?.build()
    }

    /// Rewrites a `WITH RECURSIVE` query in a correlated subquery so that one recursion serves all
    /// rows of `domain`, the table of distinct outer values that the subquery reads.
    ///
    /// The query is `static_term UNION recursive_term`. Both terms get the domain's columns (the
    /// keys) appended, so that every row records the outer values that it belongs to.
    fn decorrelate_recursive(
        &mut self,
        query: &RecursiveQuery,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let mut decorrelate_term = |term: &LogicalPlan, domain: &CorrelationDomain| {
            let rows = self.decorrelate(term.clone(), domain)?;
            let outputs = column_exprs(term).into_iter().chain(domain.key_exprs());
            Builder::from(rows).project(outputs)
        };
        let static_term = decorrelate_term(&query.static_term, domain)?;

        // The recursive term reads the previous iteration from a work table. Those rows now have
        // the keys too, so we need a new work table with the wider schema.
        let work_schema = Arc::clone(static_term.schema().inner());
        let work_table = CteWorkTable::new(&query.name, work_schema);
        let source = provider_as_source(Arc::new(work_table));
        let scan = Builder::scan(&query.name, source, None)?;

        // The scan qualifies its columns with the table name, but the keys must stay unqualified.
        let mut outputs = Vec::new();
        for column in scan.schema().columns() {
            let is_key = domain.columns.iter().any(|(_, key)| key.name == column.name);
            if is_key {
                outputs.push(Expr::Column(column.clone()).alias(column.name));
            } else {
                outputs.push(Expr::Column(column));
            }
        }
        let previous_rows = scan.project(outputs)?.build()?;

        // The recursive term reads these rows in place of its original work table.
        let iteration_domain = CorrelationDomain {
            plan: domain.plan.clone(),
            columns: domain.columns.clone(),
            iteration: Some((query.name.clone(), previous_rows)),
        };
        let recursive_term = decorrelate_term(&query.recursive_term, &iteration_domain)?.build()?;
        static_term
            .to_recursive_query(query.name.clone(), recursive_term, query.is_distinct)?
            .build()
    }

    /// Rewrites `LIMIT` and `OFFSET` in a correlated subquery. `domain` is the table of distinct
    /// outer values that the subquery reads.
    ///
    /// The rewritten subquery returns the rows for all domain rows together, but the limit must
    /// apply to each separately. It therefore becomes a filter on
    /// `row_number() OVER (PARTITION BY domain columns ORDER BY sort keys)`.
    fn decorrelate_limit(
        &mut self,
        limit: &Limit,
        domain: &CorrelationDomain,
    ) -> Result<LogicalPlan> {
        let (skipped_count, last_number) = Self::constant_limit_bounds(limit)?;
        // If the input is sorted, the numbering must follow that order, so it needs the sort keys.
        let (input, sort_keys) = match self.append_sort_key_columns(&limit.input)? {
            Some(sorted) => sorted,
            None => (LogicalPlan::clone(&limit.input), Vec::new()),
        };

        // Number the rows separately for each domain row.
        let number_column = self.new_unique_column();
        let mut numbering = row_number().partition_by(domain.key_exprs().collect());
        if !sort_keys.is_empty() {
            numbering = numbering.order_by(sort_keys);
        }
        let numbering = numbering.build()?.alias(&number_column.name);
        let rows = self.decorrelate(input, domain)?;
        let numbered_rows = Builder::from(rows).window([numbering])?;

        // Keep the rows whose number is in the limit's range.
        let number = Expr::Column(number_column);
        let is_after_offset = number.clone().gt(lit(skipped_count));
        let is_in_range = is_after_offset.and(number.lt_eq(lit(last_number)));
        let outputs = column_exprs(&limit.input).into_iter().chain(domain.key_exprs());
        numbered_rows.filter(is_in_range)?.project(outputs)?.build()
    }

    /// Returns the number of rows that `limit` skips, and the 1-based number of the last row that
    /// it keeps. Fails if its counts are not constants.
    fn constant_limit_bounds(limit: &Limit) -> Result<(u64, u64)> {
        // DataFusion recognizes a constant only without a cast.
        let strip_cast = |count: &Expr| match count {
            Expr::Cast(cast) => cast.expr.clone(),
            other => Box::new(other.clone()),
        };
        let bare_limit = Limit {
            skip: limit.skip.as_deref().map(strip_cast),
            fetch: limit.fetch.as_deref().map(strip_cast),
            input: Arc::clone(&limit.input),
        };
        let skip = bare_limit.get_skip_type()?;
        let fetch = bare_limit.get_fetch_type()?;
        let (SkipType::Literal(skip), FetchType::Literal(fetch)) = (skip, fetch) else {
            return Err(unsupported("a non-constant LIMIT in a correlated subquery"));
        };

        let last_number = fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch) as u64);
        Ok((skip as u64, last_number))
    }
}
