//! Joins that yield to the scheduler, so that they can be cancelled.
//!
//! A join can spend minutes on one batch, and blocks its thread meanwhile. The probe side is
//! therefore fed in slices that shrink when the join is slow, and the thread yields between slices.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};
use futures::{Stream, StreamExt};
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;

/// The time that a join may spend on one slice before slices get smaller.
const TIME_PER_SLICE_MAX: Duration = Duration::from_millis(50);
/// The time that a join may run before it yields.
const TIME_BEFORE_YIELD_MAX: Duration = Duration::from_millis(10);
/// The number of rows in the first slice.
const FIRST_SLICE_ROWS: usize = 16;

/// An optimizer rule that makes every join cooperative. It must run after all other rules.
#[derive(Debug)]
pub(crate) struct CooperativeJoins;

impl PhysicalOptimizerRule for CooperativeJoins {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(plan.transform_up(make_join_yield_periodically)?.data)
    }

    fn name(&self) -> &str {
        "pace_joins"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn make_join_yield_periodically(
    plan: Arc<dyn ExecutionPlan>,
) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let children: Vec<_> = plan.children().into_iter().map(Arc::clone).collect();
    match <[_; 2]>::try_from(children) {
        // The first child is the build side; the second is the probe side.
        Ok([gathered, streamed]) if plan.name().ends_with("JoinExec") => {
            let children = vec![gathered, SlicedProbe.wrap_plan(streamed)];
            let same = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
            plan.replace_children(children, same).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(plan)),
    }
}

/// Passes its input's rows on in slices.
#[derive(Debug, Clone)]
pub(crate) struct SlicedProbe;

impl ExecutionStrategy for SlicedProbe {
    const NAME: &'static str = "PacedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let input = input.execute(partition, context)?;
        let remainder = None;
        let last_slice = None;
        Ok(Box::pin(SliceStream {
            input,
            remainder,
            rows: FIRST_SLICE_ROWS,
            last_slice,
            last_yield: Instant::now(),
        }))
    }
}

struct SliceStream {
    input: SendableRecordBatchStream,
    /// The remainder of the last batch.
    remainder: Option<RecordBatch>,
    /// The number of rows in the next slice.
    rows: usize,
    /// The time and row count of the last slice.
    last_slice: Option<(Instant, usize)>,
    /// The time of the last yield.
    last_yield: Instant,
}

impl SliceStream {
    /// Grows the slices while the join is fast, and shrinks them when it is slow.
    fn adjust_slice_size(&mut self, now: Instant) {
        let Some((at, rows)) = self.last_slice.take() else { return };
        let took = now.duration_since(at);
        if took > TIME_PER_SLICE_MAX {
            let times = usize::try_from(took.as_millis() / TIME_PER_SLICE_MAX.as_millis());
            self.rows = (rows / times.unwrap_or(usize::MAX).saturating_add(1)).max(1);
        } else if took < TIME_PER_SLICE_MAX / 4 {
            self.rows = self.rows.saturating_mul(2);
        }
    }
}

impl Stream for SliceStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let now = Instant::now();
        self.adjust_slice_size(now);
        if now.duration_since(self.last_yield) > TIME_BEFORE_YIELD_MAX {
            self.last_yield = now;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let batch = match self.remainder.take() {
            Some(rest) => rest,
            None => match ready!(self.input.poll_next_unpin(cx)) {
                Some(Ok(batch)) => batch,
                other => return Poll::Ready(other),
            },
        };

        let rows = self.rows.min(batch.num_rows());
        if rows < batch.num_rows() {
            self.remainder = Some(batch.slice(rows, batch.num_rows() - rows));
        }
        self.last_slice = Some((now, rows));
        Poll::Ready(Some(Ok(batch.slice(0, rows))))
    }
}

impl RecordBatchStream for SliceStream {
    fn schema(&self) -> SchemaRef {
        self.input.schema()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::SessionStateBuilder;
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;

    /// Runs a cross join on a single thread, and counts how often another task gets to run.
    async fn count_yields(paced: bool) -> usize {
        let config = SessionConfig::new().with_target_partitions(1);
        let plain = SessionContext::new_with_config(config).state();
        let mut state = SessionStateBuilder::new_from_existing(plain);
        if paced {
            state = state.with_physical_optimizer_rule(Arc::new(CooperativeJoins));
        }
        let context = SessionContext::new_with_state(state.build());
        let numbers = "SELECT value AS n FROM generate_series(1, 5000)";
        let sql =
            format!("SELECT count(*) FROM ({numbers}) a JOIN ({numbers}) b ON a.n + b.n = -1");
        let join = context.sql(&sql).await.expect("planned");
        let joined = tokio::spawn(join.collect());
        let mut turns = 0;
        while !joined.is_finished() {
            turns += 1;
            tokio::task::yield_now().await;
        }
        let counted = joined.await.expect("no panic").expect("joined");
        assert_eq!(counted.iter().map(RecordBatch::num_rows).sum::<usize>(), 1);
        turns
    }

    #[tokio::test]
    async fn slow_paced_join_yields_to_other_tasks() {
        let without = count_yields(false).await;
        let with = count_yields(true).await;
        assert!(with > without, "{with} turns, {without} without pacing");
    }
}
