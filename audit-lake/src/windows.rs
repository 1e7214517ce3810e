//! Windows that ask for their memory. One that needs a partition to its end, as `count(*) OVER ()` does, gathers all of its input, and the engine
//! does not count that.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};
use futures::StreamExt;

use crate::around::Way;
use crate::bounded::bytes_of;

/// Counts the input of every such window of a plan.
#[derive(Debug)]
pub(crate) struct CountWindows;

impl PhysicalOptimizerRule for CountWindows {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let count = |step: Arc<dyn ExecutionPlan>| {
            let Some(window) = step.downcast_ref::<WindowAggExec>() else {
                return Ok(Transformed::no(step));
            };
            let children = vec![Gathered.around(Arc::clone(window.input()))];
            let same = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
            step.replace_children(children, same).map(Transformed::yes)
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

/// Hands on rows to a step that keeps all of them.
#[derive(Debug, Clone)]
pub(crate) struct Gathered;

impl Way for Gathered {
    const NAME: &'static str = "GatheredExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let memory = MemoryConsumer::new("a window").register(context.memory_pool());
        let count = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            memory.try_grow(batch.columns().iter().map(|column| bytes_of(column)).sum())?;
            Ok(batch)
        };
        let rows = input.execute(partition, context)?.map(count);
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), rows)))
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::tests::empty;

    #[tokio::test]
    async fn a_window_gathers_no_more_than_its_person_may_have() {
        let engine = empty();
        let of = |rows: usize| {
            format!(
                "SELECT max(length(t) + n) FROM (SELECT t, count(*) OVER () AS n FROM \
                 (SELECT value || repeat('x', 10000) AS t FROM generate_series(1, {rows})))"
            )
        };
        let refused = engine.query(&of(30_000)).await.expect_err("300 MB").to_string();
        assert!(refused.contains("for a window"), "{refused}");
        engine.query(&of(3_000)).await.expect("the control, with the memory that is free again");
    }
}
