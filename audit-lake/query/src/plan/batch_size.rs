//! Chooses a statement's batch size: small if its rows may be long, and large if no value can be
//! long.

use std::sync::Arc;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;
use writ_lake_store::records::value_sizes::LongValueSizes;

use crate::plan::result_limits::{DEFAULT_BATCH_ROWS, FunctionSizeLimits};
use crate::plan::security_barrier::SecurityBarrier;
use crate::provider::LakeTableProvider;

/// The batch size for a statement that neither reads nor produces long values, and has no long
/// constants.
const LARGE_BATCH_ROWS: usize = 8_192;
/// The size above which a constant counts as long.
const SHORT_CONSTANT_BYTES_MAX: usize = 1_024;

/// Executes its input in the task context of a session with a different batch size.
#[derive(Debug, Clone)]
pub(crate) struct BatchSizeOverride(Arc<TaskContext>);

impl BatchSizeOverride {
    /// Uses the task context of this session.
    pub(crate) fn from_session(state: &SessionState) -> Self {
        Self(state.task_ctx())
    }

    pub(crate) fn batch_size(&self) -> usize {
        self.0.session_config().batch_size()
    }
}

impl ExecutionStrategy for BatchSizeOverride {
    const NAME: &'static str = "AtOnceExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        _: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        input.execute(partition, Arc::clone(&self.0))
    }
}

/// Returns the batch size for `plan`, in a session whose default batch size is `rule`.
pub(crate) fn choose_for_plan(plan: &LogicalPlan, rule: usize) -> Result<usize> {
    let long = long_value_sizes(plan)?;
    if !long.is_empty() || rule != DEFAULT_BATCH_ROWS {
        return Ok(long.max_batch_rows().min(rule));
    }
    let is_long = |expr: &Expr| {
        Ok(match expr {
            Expr::Literal(value, _) => value.size() > SHORT_CONSTANT_BYTES_MAX,
            Expr::AggregateFunction(call) => call.func.name().ends_with("_agg"),
            _ => false,
        })
    };
    let mut has_long = !FunctionSizeLimits::from_plan(plan)?.is_empty();
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            has_long |= expr.exists(is_long)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(if has_long { rule } else { LARGE_BATCH_ROWS })
}

/// Returns the sizes of the long values that a plan may read.
fn long_value_sizes(plan: &LogicalPlan) -> Result<LongValueSizes> {
    let mut long = LongValueSizes::default();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Ok(table) = source_as_provider(&scan.source)
        {
            if let Some(barrier) = table.downcast_ref::<SecurityBarrier>() {
                long = long.combine(long_value_sizes(barrier.inner_plan())?);
            } else if let Some(files) = table.downcast_ref::<LakeTableProvider>() {
                long =
                    long.combine(files.long_value_sizes(scan.projection.as_ref(), &scan.filters)?);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(long)
}
