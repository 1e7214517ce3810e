//! Tables of which somebody reads a part. The engine is free to evaluate a reader's expressions on any row that it comes across, and an
//! error, a count of rows or a plan would tell of it. So the rows that are not theirs are taken out in a plan of its own, into which the
//! engine does not look, and of the reader's expressions only those get there that cannot tell anything.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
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
    Between, BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown,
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

use crate::dialect::optimizer::physical::hinted;

/// Columns that list names, and are asked whether they have one.
const LISTS: [&str; 4] = ["statement_kinds", "on_behalf_of", "relations_read", "relations_written"];
/// The longest pattern that is looked for in them, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

/// A table that shows the rows of one plan, and nothing else of it.
#[derive(Debug)]
pub(crate) struct Barrier(ViewTable);

impl Barrier {
    pub(crate) fn new(plan: LogicalPlan) -> Self {
        Self(ViewTable::new(plan, None))
    }

    /// What is behind it.
    pub(crate) fn plan(&self) -> &LogicalPlan {
        self.0.logical_plan()
    }
}

#[async_trait]
impl TableProvider for Barrier {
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
        let supported = |filter: &&Expr| match tells_nothing(filter, &schema) {
            true => TableProviderFilterPushDown::Inexact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(supported).collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let schema = self.schema();
        let filters: Vec<Expr> =
            filters.iter().filter(|filter| tells_nothing(filter, &schema)).cloned().collect();
        let state = state.as_any().downcast_ref::<SessionState>();
        let mut state = state.cloned().ok_or_else(|| {
            DataFusionError::Internal("a session of another kind reads the lake".to_owned())
        })?;
        // Times get the session's zone outside.
        state.config_mut().options_mut().execution.time_zone = None;
        // Nobody outside has weighed the sides of these joins.
        state.config_mut().options_mut().optimizer.join_reordering = true;
        let behind = self.0.scan(&state, projection, &filters, limit).await?;
        Ok(Arc::new(BarrierExec { behind, hints: Vec::new() }))
    }
}

/// Whether an expression has a value for each row, whatever is in it: comparisons of columns with constants, and searches for names in lists.
fn tells_nothing(filter: &Expr, schema: &SchemaRef) -> bool {
    let all = |parts: &[&Expr]| parts.iter().all(|part| tells_nothing(part, schema));
    match filter {
        Expr::Column(_) | Expr::Literal(..) => true,
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Operator::RegexMatch | Operator::RegexNotMatch,
            right,
        }) => searches(left, right),
        Expr::Like(Like { expr, pattern, escape_char: None, .. }) => searches(expr, pattern),
        Expr::ScalarFunction(call) => {
            matches!((call.name(), &call.args[..]), ("strpos", [list, name]) if searches(list, name))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => compares(*op) && all(&[left, right]),
        Expr::Not(part) | Expr::IsNull(part) | Expr::IsNotNull(part) => all(&[part]),
        Expr::InList(InList { expr, list, .. }) => {
            all(&[expr]) && list.iter().all(|item| matches!(item, Expr::Literal(..)))
        }
        Expr::Between(Between { expr, low, high, .. }) => all(&[expr, low, high]),
        // A time in the session's zone.
        Expr::Cast(Cast { expr, field }) => {
            let Expr::Column(column) = expr.as_ref() else { return false };
            let of = schema.field_with_name(&column.name).map(|field| field.data_type());
            of.is_ok_and(is_time) && is_time(field.data_type())
        }
        _ => false,
    }
}

/// Whether a list is searched by a pattern that neither fails nor takes long: one without counts, classes and escapes. That it is well formed was
/// seen when it was read.
fn searches(list: &Expr, pattern: &Expr) -> bool {
    let is_plain =
        |pattern: &str| pattern.len() <= PATTERN_BYTES_MAX && !pattern.contains(['{', '[', '\\']);
    list.try_as_col().is_some_and(|column| LISTS.contains(&column.name()))
        && pattern.as_literal().and_then(|it| it.try_as_str()?).is_some_and(is_plain)
}

/// The same for what a sort or a join finds out while it runs: it compares its keys with values, and these keys are columns.
fn is_hint_of_columns(filter: &Arc<dyn PhysicalExpr>) -> bool {
    filter.is::<DynamicFilterPhysicalExpr>()
        && filter.children().iter().all(|key| key.is::<Column>())
}

fn is_time(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(TimeUnit::Microsecond, Some(_)))
}

fn compares(op: Operator) -> bool {
    use Operator::{And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or};
    matches!(op, And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Runs the plan behind a barrier. To the engine it is a source of rows like a file: without inputs, statistics or metrics.
#[derive(Debug)]
struct BarrierExec {
    behind: Arc<dyn ExecutionPlan>,
    /// Those that it has passed on: a join makes its hint only for somebody who has taken it.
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
        self.behind.properties()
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
        let hints: Vec<_> = filters.filter(is_hint_of_columns).collect();
        let mut taken = FilterPushdownPropagation::all_unsupported(offered);
        if !hints.is_empty() {
            let behind = hinted(Arc::clone(&self.behind), hints.clone(), config)?;
            taken.updated_node = Some(Arc::new(Self { behind, hints }) as _);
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
        Ok(Arc::new(Self {
            behind: reset_plan_states(Arc::clone(&self.behind))?,
            hints: Vec::new(),
        }))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.behind.execute(partition, context)
    }
}
