//! Security barriers for tables that a reader may see only in part.
//!
//! DataFusion may evaluate a reader's expressions on any row, and an error, a row count or a plan
//! could then leak that row. Hidden rows are therefore filtered out in a separate plan that the
//! optimizer cannot see into. Only leakproof predicates are pushed into that plan.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use datafusion::catalog::view::ViewTable;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{TreeNodeIterator, TreeNodeRecursion};
use datafusion::datasource::TableType;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::expr::{Cast, InList, Like};
use datafusion::logical_expr::{
    Between, BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown, lit,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, DynamicFilterPhysicalExpr};
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::filter_pushdown::{
    ChildPushdownResult, FilterPushdownPhase, FilterPushdownPropagation,
};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
};
use futures::future::BoxFuture;
use writ_lake_pg_dialect::optimizer::physical::push_filter_hints_to_scans;

/// The columns that hold lists of names, and may be searched behind the barrier.
const SEARCHABLE_LIST_COLUMNS: [&str; 4] =
    ["statement_kinds", "on_behalf_of", "relations_read", "relations_written"];
/// The maximum length of a search pattern for those columns, in bytes.
const PATTERN_BYTES_MAX: usize = 128;
/// The cost budget for a reader's predicates behind the barrier, in comparisons. A search costs
/// `LIST_SEARCH_COST`. With a larger budget, timing could reveal that a hidden row matches a guess.
const PUSHED_FILTER_COST_MAX: usize = 64;
const LIST_SEARCH_COST: usize = 16;

/// A table that exposes the rows of a plan and nothing else about it.
#[derive(Debug)]
pub(crate) struct SecurityBarrier(ViewTable);

impl SecurityBarrier {
    pub(crate) fn new(plan: LogicalPlan) -> Self {
        Self(ViewTable::new(plan, None))
    }

    /// Returns the plan behind the barrier.
    pub(crate) fn inner_plan(&self) -> &LogicalPlan {
        self.0.logical_plan()
    }
}

impl TableProvider for SecurityBarrier {
    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let schema = self.schema();
        let supported = |filter: &&Expr| match filter_cost_if_leakproof(filter, &schema).is_some() {
            true => TableProviderFilterPushDown::Inexact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(supported).collect())
    }

    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'future, Result<Arc<dyn ExecutionPlan>>> {
        self.plan_scan(state, projection, filters, limit)
    }
}

impl SecurityBarrier {
    /// Plans the scan of a table that the reader may see only in part.
    ///
    /// If the reader's expressions ran on a hidden row, an error or a row count could reveal it. So
    /// the query that removes those rows, `self.0`, is planned separately, and wrapped in a node
    /// that the optimizer cannot see into (the barrier).
    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            // Only filters that cannot leak a hidden row are applied behind the barrier.
            let safe_filters = pushable_filters(filters, &self.schema());

            let Some(outer_state) = state.as_any().downcast_ref::<SessionState>() else {
                let message = "unexpected session type in a scan of the lake".to_owned();
                return Err(DataFusionError::Internal(message));
            };
            let mut inner_state = outer_state.clone();

            // Timestamps are converted to the session's time zone outside the barrier.
            inner_state.config_mut().options_mut().execution.time_zone = None;
            // The outer optimizer has not chosen build sides for these joins.
            inner_state.config_mut().options_mut().optimizer.join_reordering = true;

            let input = self.0.scan(&inner_state, projection, &safe_filters, limit).await?;
            Ok(Arc::new(BarrierExec { input, hints: Vec::new() }) as Arc<dyn ExecutionPlan>)
        })
    }
}

/// Returns the predicates to push behind the barrier, cheapest first.
fn pushable_filters(filters: &[Expr], schema: &SchemaRef) -> Vec<Expr> {
    let mut all: Vec<_> =
        filters.iter().filter_map(|it| Some((filter_cost_if_leakproof(it, schema)?, it))).collect();
    all.sort_by_key(|(work, _)| *work);
    let within = all.into_iter().scan(PUSHED_FILTER_COST_MAX, |left, (work, filter)| {
        *left = left.checked_sub(work)?;
        Some(filter.clone())
    });
    within.collect()
}

/// Returns the cost of a leakproof expression: a comparison of columns and constants, or a search
/// for a name in a list. These cannot fail on any row. Returns `None` for any other expression,
/// which could leak a row.
fn filter_cost_if_leakproof(filter: &Expr, schema: &SchemaRef) -> Option<usize> {
    use Operator::{RegexMatch, RegexNotMatch};

    match filter {
        Expr::Column(_) | Expr::Literal(..) => Some(0),

        // Searches. The last argument lists the punctuation that is safe in each kind of pattern.
        // A regular expression was already validated during parsing.
        Expr::BinaryExpr(BinaryExpr { left, op: RegexMatch | RegexNotMatch, right }) => {
            pattern_search_cost_if_leakproof(left, right, "_,|()^$")
        }
        Expr::Like(Like { expr, pattern, escape_char: None, case_insensitive: false, .. }) => {
            // Only the form `LIKE '%name%'` is accepted.
            let pattern_text = pattern.as_literal()?.try_as_str()??;
            let name = pattern_text.strip_prefix('%')?.strip_suffix('%')?;
            pattern_search_cost_if_leakproof(expr, &lit(name), ",.:@-")
        }
        Expr::ScalarFunction(call) if call.name() == "strpos" => {
            let list = call.args.first()?;
            let name = call.args.last()?;
            pattern_search_cost_if_leakproof(list, name, "_,.:@- ")
        }

        // Comparisons and logical operators are leakproof if their operands are.
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
            operator_cost(&[left, right], schema)
        }
        Expr::Not(operand) | Expr::IsNull(operand) | Expr::IsNotNull(operand) => {
            operator_cost(&[operand], schema)
        }
        Expr::InList(InList { expr, list, .. })
            if list.iter().all(|item| item.as_literal().is_some()) =>
        {
            operator_cost(&[expr], schema)
        }
        Expr::Between(Between { expr, low, high, .. }) => operator_cost(&[expr, low, high], schema),

        // The only safe cast converts a `timestamptz` column to the session's time zone.
        Expr::Cast(Cast { expr, field: target }) => {
            let column = schema.field_with_name(expr.try_as_col()?.name()).ok()?;
            let changes_only_zone =
                is_timestamptz(column.data_type()) && is_timestamptz(target.data_type());
            changes_only_zone.then_some(0)
        }
        _ => None,
    }
}

/// Returns the cost of one operator and its `operands`, or `None` if an operand is not leakproof.
fn operator_cost(operands: &[&Expr], schema: &SchemaRef) -> Option<usize> {
    let mut cost = 1;
    for operand in operands {
        cost += filter_cost_if_leakproof(operand, schema)?;
    }
    Some(cost)
}

/// Returns the cost of searching a list column for a short pattern of letters, digits and `signs`.
/// Such a search can neither fail nor be slow.
fn pattern_search_cost_if_leakproof(list: &Expr, pattern: &Expr, signs: &str) -> Option<usize> {
    let pattern = pattern.as_literal()?.try_as_str()?.filter(|it| it.len() <= PATTERN_BYTES_MAX)?;
    let is_plain = pattern.chars().all(|it| it.is_alphanumeric() || signs.contains(it));
    (is_plain && SEARCHABLE_LIST_COLUMNS.contains(&list.try_as_col()?.name()))
        .then_some(LIST_SEARCH_COST)
}

/// Returns true for a dynamic filter of a sort or join whose keys are plain columns. It only
/// compares them with values, so it is leakproof.
fn is_dynamic_filter_on_plain_columns(filter: &Arc<dyn PhysicalExpr>) -> bool {
    filter.is::<DynamicFilterPhysicalExpr>()
        && filter.children().iter().all(|key| key.is::<Column>())
}

fn is_timestamptz(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(TimeUnit::Microsecond, Some(_)))
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or};
    matches!(op, And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Executes the plan behind a barrier. DataFusion sees a leaf node with no inputs, statistics or
/// metrics.
#[derive(Debug)]
struct BarrierExec {
    input: Arc<dyn ExecutionPlan>,
    /// The dynamic filters that were pushed into the plan. A join computes its filter only if some
    /// node holds it.
    hints: Vec<Arc<dyn PhysicalExpr>>,
}

impl DisplayAs for BarrierExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BarrierExec")
    }
}

impl ExecutionPlan for BarrierExec {
    fn name(&self) -> &'static str {
        "BarrierExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.hints.iter().apply_until_stop(visit)
    }

    fn handle_child_pushdown_result(
        &self,
        _: FilterPushdownPhase,
        offered: ChildPushdownResult,
        config: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Arc<dyn ExecutionPlan>>> {
        let filters = offered.parent_filters.iter().map(|it| Arc::clone(&it.filter));
        let hints: Vec<_> = filters.filter(is_dynamic_filter_on_plain_columns).collect();
        let mut taken = FilterPushdownPropagation::all_unsupported(offered);
        if !hints.is_empty() {
            let input = push_filter_hints_to_scans(Arc::clone(&self.input), hints.clone(), config)?;
            taken.updated_node = Some(Arc::new(Self { input, hints }) as _);
        }
        Ok(taken)
    }

    fn replace_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: reset_plan_states(Arc::clone(&self.input))?, hints: Vec::new() }))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::Schema;
    use datafusion::logical_expr::{binary_expr, col};

    use super::*;

    #[test]
    fn only_cheap_leakproof_filters_pass_the_barrier() {
        let passed = |filters: &[Expr]| pushable_filters(filters, &Arc::new(Schema::empty())).len();
        let matches = |name, pattern| binary_expr(col(name), Operator::RegexMatch, lit(pattern));
        let list = col("on_behalf_of");
        let kinds = matches("statement_kinds", "(^|,)(drop|copy_in)(,|$)");
        assert_eq!(
            passed(&[kinds.clone(), list.clone().like(lit("%user:lee%")), col("seq").gt(lit(1))]),
            3
        );
        assert_eq!(passed(&vec![kinds.clone(); 200]), PUSHED_FILTER_COST_MAX / LIST_SEARCH_COST);
        let many = |one: Expr| vec![one; 50].into_iter().reduce(Expr::or).expect("some");
        for slow in [
            many(kinds),
            many(col("seq").gt(lit(1))),
            list.clone().ilike(lit("%lee%")),
            list.like(lit("%l_e%")),
            matches("on_behalf_of", "l.*e"),
            matches("statement_text", "secret"),
        ] {
            assert_eq!(passed(std::slice::from_ref(&slow)), 0, "{slow}");
        }
    }
}
