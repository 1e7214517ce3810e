//! Memory accounting for window functions. One that needs a whole partition, such as `count(*) OVER
//! ()`, buffers all of its input, and DataFusion does not reserve memory for that.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, UInt64Array};
use datafusion::arrow::compute::take_record_batch;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};
use futures::{StreamExt, TryStreamExt, stream};
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;

use crate::plan::result_limits::array_bytes;

/// An optimizer rule that reserves memory for the input and output of every buffering window, and
/// makes streaming windows yield.
#[derive(Debug)]
pub(crate) struct ReserveWindowMemory;

impl PhysicalOptimizerRule for ReserveWindowMemory {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let count = |step: Arc<dyn ExecutionPlan>| {
            let same = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
            if let Some(window) = step.downcast_ref::<BoundedWindowAggExec>() {
                let children = vec![YieldPerBatch.wrap_plan(Arc::clone(window.input()))];
                return step.replace_children(children, same).map(Transformed::yes);
            }
            let Some(window) = step.downcast_ref::<WindowAggExec>() else {
                return Ok(Transformed::no(step));
            };
            let children = vec![ReservedInput.wrap_plan(Arc::clone(window.input()))];
            // Its output is one large batch, which a cursor may hold for a long time.
            Ok(Transformed::yes(ReservedInput.wrap_plan(step.replace_children(children, same)?)))
        };
        Ok(plan.transform_up(count)?.data)
    }

    fn name(&self) -> &str {
        "count_windows"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Yields before each batch. A window that looks far ahead emits nothing for a long time, and could
/// not be cancelled if its input is always ready.
#[derive(Debug, Clone)]
pub(crate) struct YieldPerBatch;

impl ExecutionStrategy for YieldPerBatch {
    const NAME: &'static str = "TurnsExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let in_turn = async |batch| {
            tokio::task::yield_now().await;
            batch
        };
        let batches = input.execute(partition, context)?.then(in_turn);
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), batches)))
    }
}

/// Reserves memory for all rows until the stream ends. It splits a large batch into copies, so that
/// a few rows cannot pin all of it.
#[derive(Debug, Clone)]
pub(crate) struct ReservedInput;

impl ExecutionStrategy for ReservedInput {
    const NAME: &'static str = "GatheredExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let memory = MemoryConsumer::new("a window").register(context.memory_pool());
        let most = context.session_config().batch_size();
        let count = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            memory.try_grow(batch.columns().iter().map(|column| array_bytes(column)).sum())?;
            Ok::<_, DataFusionError>(stream::iter(split_batch(batch, most)))
        };
        let rows = input.execute(partition, context)?.map(count).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), rows)))
    }
}

fn split_batch(batch: RecordBatch, rows_max: usize) -> impl Iterator<Item = Result<RecordBatch>> {
    let rows = batch.num_rows();
    (0..rows).step_by(rows_max).map(move |first| {
        if rows <= rows_max || batch.num_columns() == 0 {
            return Ok(batch.slice(first, rows_max.min(rows - first)));
        }
        let wanted = UInt64Array::from_iter_values(first as u64..rows.min(first + rows_max) as u64);
        Ok(take_record_batch(&batch, &wanted)?)
    })
}

#[cfg(test)]
mod tests {
    use crate::sql::tests::empty_engine;

    #[tokio::test]
    async fn window_buffering_is_limited_by_the_memory_share() {
        let engine = empty_engine();
        let of = |rows: usize| {
            format!(
                "SELECT max(length(t) + n) FROM (SELECT t, count(*) OVER () AS n FROM \
                 (SELECT value || repeat('x', 10000) AS t FROM generate_series(1, {rows}) value))"
            )
        };
        let refused = engine.query(&of(30_000)).await.expect_err("300 MB").to_string();
        assert!(refused.contains("for a window"), "{refused}");
        engine.query(&of(3_000)).await.expect("the control, with the memory that is free again");
    }
}
