//! Chooses the build side of each join by measuring its inputs.
//!
//! DataFusion has no size estimates for `access`, for filtered inputs, or for a reader's share of a
//! table. When its choice does not fit in memory, both sides are read alternately until one ends,
//! and that one is the smaller. Only rows that the reader may see are counted.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{Join, LogicalPlan, Projection, build_join_schema};
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::TryStreamExt;
use writ_lake_pg_dialect::semi_join_dedup::SemiJoinDedup;

use crate::sql::QUERY_MEMORY_BYTES_MAX;
use crate::workers::DistributingPlanner;

/// The per-row overhead of a join's hash table, in bytes.
const HASH_ROW_OVERHEAD_BYTES: usize = 32;

/// The result of measuring a statement's joins.
#[derive(Debug)]
pub struct JoinMeasurement {
    /// A plan that builds on the smaller side of each join, or `None` if neither side of some join
    /// fits in memory.
    pub plan: Option<Arc<dyn ExecutionPlan>>,
    /// The largest average row size of any batch, in bytes.
    pub row_bytes: usize,
}

/// Replans a query whose join ran out of memory. A hash join keeps its left input in memory, so
/// this runs the inputs of each join, innermost first, and puts the smaller one on the left.
///
/// The result has no plan if neither input of some join fits in memory. A join whose inputs cannot
/// run on their own, as in a recursive query, is left as written.
pub async fn measure_join_input_sizes(
    plan: &LogicalPlan,
    state: &SessionState,
) -> Result<JoinMeasurement> {
    let mut plan = state.optimize(plan)?;
    let mut measurer = JoinMeasurer { state: state.clone(), row_bytes: 1 };
    // DataFusion must not change the sides that are chosen here.
    measurer.state.config_mut().options_mut().optimizer.join_reordering = false;

    for join_index in 0.. {
        // Replace the join with itself, only to get a copy of it.
        let mut nth_join = None;
        plan = replace_nth_join(plan, join_index, |join| {
            nth_join = Some(join.clone());
            Ok(LogicalPlan::Join(join))
        })?;
        let Some(join) = nth_join else { break };

        let smaller_side = match measurer.smaller_side_if_fits_memory(&join).await {
            Ok(Some(side)) => side,
            // Neither side fits in memory, so no choice of sides helps.
            Ok(None) => return Ok(JoinMeasurement { plan: None, row_bytes: measurer.row_bytes }),
            // The sides cannot run on their own.
            Err(_) => continue,
        };

        // A null-aware join, which implements `NOT IN`, must keep its sides.
        if matches!(smaller_side, BuildSide::Right) && !join.null_aware {
            plan = replace_nth_join(plan, join_index, swap_sides)?;
        }
    }

    let physical_plan = measurer.plan_locally(&plan).await?;
    Ok(JoinMeasurement { plan: Some(physical_plan), row_bytes: measurer.row_bytes })
}

/// Replaces the join at position `place` in a post-order traversal.
fn replace_nth_join(
    plan: LogicalPlan,
    place: usize,
    mut replace: impl FnMut(Join) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let mut places = 0..;
    let replaced = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Join(join) if places.next() == Some(place) => {
            Ok(Transformed::new(replace(join)?, true, TreeNodeRecursion::Stop))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(replaced?.data)
}

/// Returns an equivalent plan with the join's sides swapped.
fn swap_sides(join: Join) -> Result<LogicalPlan> {
    let left = join.right;
    let right = join.left;
    let join_type = join.join_type.swap();
    let schema = build_join_schema(left.schema(), right.schema(), &join_type)?.into();
    let on = join.on.into_iter().map(|(left, right)| (right, left)).collect();
    let swapped = LogicalPlan::Join(Join { left, right, join_type, schema, on, ..join });
    Ok(LogicalPlan::Projection(Projection::new_from_schema(swapped.into(), join.schema)))
}

/// A side of a join. DataFusion builds on the left one.
#[derive(Clone, Copy)]
enum BuildSide {
    Left,
    Right,
}

struct JoinMeasurer {
    /// A session with join reordering disabled.
    state: SessionState,
    row_bytes: usize,
}

impl JoinMeasurer {
    /// Plans for local execution, because a plan for workers would be optimized again.
    async fn plan_locally(&self, plan: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>> {
        DistributingPlanner(Arc::default()).create_physical_plan(plan, &self.state).await
    }

    /// Returns the smaller side, or `None` if neither fits in memory.
    async fn smaller_side_if_fits_memory(&mut self, join: &Join) -> Result<Option<BuildSide>> {
        let sides = [self.plan_locally(&join.left).await?, self.plan_locally(&join.right).await?];
        let whole = |_, side: &Arc<dyn ExecutionPlan>| (0..side.schema().fields().len()).collect();
        let [left, right] = SemiJoinDedup::dedup_lookup_side(join.join_type, sides, whole)
            .map(|side| execute_stream(side, self.state.task_ctx()));
        let mut left = (0, BuildSide::Left, left?);
        let mut right = (0, BuildSide::Right, right?);

        while left.0.min(right.0) <= QUERY_MEMORY_BYTES_MAX {
            let (all, side, rows) = if left.0 <= right.0 { &mut left } else { &mut right };
            let Some(batch) = rows.try_next().await? else { return Ok(Some(*side)) };
            let values = batch.columns().iter().map(|it| it.to_data().get_slice_memory_size());
            let bytes =
                values.sum::<Result<usize, _>>()? + HASH_ROW_OVERHEAD_BYTES * batch.num_rows();
            self.row_bytes = self.row_bytes.max(bytes.checked_div(batch.num_rows()).unwrap_or(0));
            // A join without keys is charged for the whole buffers behind a sliced batch.
            *all +=
                if join.on.is_empty() { bytes.max(batch.get_array_memory_size()) } else { bytes };
            // Yield, because an always-ready input would otherwise block cancellation.
            tokio::task::yield_now().await;
        }

        Ok(None)
    }
}
