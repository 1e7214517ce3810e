//! Decides whether a query runs on the workers or locally. It goes to the workers if it reads a
//! lot, and only from files.
//!
//! If a worker is lost before the first row, the query is retried once on the others. After any
//! other failure the lake runs it locally, so results and errors are the same as without workers.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::catalog::Session;
use datafusion::common::internal_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
    execute_stream,
};
use datafusion::physical_planner::PhysicalPlanner;
use datafusion_distributed::{DistributedExt, SessionStateBuilderExt, WorkerResolver};
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use url::Url;
use writ_lake_pg_dialect::materialize;
use writ_lake_pg_dialect::materialize::MaterializeExec;
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;

use super::plan_codec::PlanSettings;
use super::{WorkerChannelResolver, WorkerPool};
use crate::parquet_reader::ReadExec;
use crate::plan::batch_size;
use crate::plan::batch_size::BatchSizeOverride;
use crate::plan::read_detection::LakeReadFlag;
use crate::scan::ForWorkers;

/// The maximum number of attempts on the workers.
const ATTEMPTS_MAX: usize = 2;
/// The receive buffer for one partition of a worker, in bytes. One more message is always accepted.
const BUFFER_BYTES_MAX: usize = 256 * 1024;

type BatchStream = BoxStream<'static, Result<RecordBatch>>;

/// A query planner that uses these workers, if there are any.
#[derive(Debug)]
pub(crate) struct DistributingPlanner(pub(crate) Arc<WorkerPool>);

impl QueryPlanner for DistributingPlanner {
    fn create_physical_plan<'a: 'future, 'b: 'future, 'c: 'future, 'future>(
        &'a self,
        plan: &'b LogicalPlan,
        session: &'c dyn Session,
    ) -> BoxFuture<'future, Result<Arc<dyn ExecutionPlan>>> {
        self.plan_query(plan, session)
    }
}

impl DistributingPlanner {
    /// Returns a local plan or, if the query is worth distributing, a node that tries the workers
    /// when it is executed.
    fn plan_query<'a>(
        &'a self,
        plan: &'a LogicalPlan,
        session: &'a dyn Session,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let Some(state) = session.as_any().downcast_ref::<SessionState>() else {
                return internal_err!("unexpected session type in the lake's query planner");
            };
            // Rows with long values need smaller batches, so the batch size is chosen for each
            // query.
            let mut state = state.clone();
            let batch_rows = batch_size::choose_for_plan(plan, session.config().batch_size())?;
            let config = state.config_mut();
            *config = std::mem::take(config).with_batch_size(batch_rows);

            let local_plan = plan_locally(plan, &state, session).await?;

            // Workers are used if the query scans more than the local cores should. `EXPLAIN
            // ANALYZE` and queries that check a subquery's row count always run locally.
            let workers = &self.0;
            let core_count = session.config().target_partitions();
            let local_bytes_max = workers.scan_bytes_per_core().saturating_mul(core_count) as u64;
            let should_distribute = !workers.reachable_workers().is_empty()
                && !matches!(plan, LogicalPlan::Analyze(_))
                && !needs_scalar_subquery_row_check(plan)?
                && scan_bytes_if_distributable(&local_plan)
                    .is_some_and(|bytes| bytes > local_bytes_max);
            if !should_distribute {
                return Ok(local_plan);
            }

            // Planning a scan sets a flag that makes the session audit the query. The local plan
            // has done that. The query is planned again for the workers, so we give that planning a
            // fresh flag that nobody reads.
            LakeReadFlag::install(state.config_mut());

            let properties = Arc::new(PlanProperties::new(
                EquivalenceProperties::new(local_plan.schema()),
                Partitioning::UnknownPartitioning(1),
                EmissionType::Incremental,
                Boundedness::Bounded,
            ));
            let query =
                DistributableQuery { plan: plan.clone(), state, workers: Arc::clone(workers) };
            Ok(Arc::new(DistributingExec { query: Arc::new(query), properties }))
        })
    }
}

/// Plans for local execution with the batch size of `state`. The statement belongs to `session`,
/// whose batch size may be larger.
async fn plan_locally(
    plan: &LogicalPlan,
    state: &SessionState,
    session: &dyn Session,
) -> Result<Arc<dyn ExecutionPlan>> {
    let rows = state.config().batch_size();
    let rule = session.config().batch_size();
    let planner = materialize::planner_with_materialization();
    if rows == rule {
        return planner.create_physical_plan(plan, state).await;
    }
    let mut local_state = state.clone();
    if rows < rule
        && let Some(session) = session.as_any().downcast_ref()
    {
        // Files with short rows keep the session's batch size.
        local_state.config_mut().set_extension(Arc::new(BatchSizeOverride::from_session(session)));
    }
    let planned = planner.create_physical_plan(plan, &local_state).await?;
    Ok(BatchSizeOverride::from_session(state).wrap_plan(planned))
}

/// Returns true if the plan must fail when a scalar subquery returns several rows. On workers the
/// subquery becomes a join, which would accept them all.
fn needs_scalar_subquery_row_check(plan: &LogicalPlan) -> Result<bool> {
    let may_have_several = |expr: &Expr| {
        let Expr::ScalarSubquery(it) = expr else { return Ok(false) };
        Ok(it.subquery.max_rows().is_none_or(|rows| rows > 1))
    };
    let ended = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| match expr.exists(may_have_several)? {
            true => Ok(TreeNodeRecursion::Stop),
            false => Ok(TreeNodeRecursion::Continue),
        })
    })?;
    Ok(ended == TreeNodeRecursion::Stop)
}

/// Returns the total size of the files that a plan reads, or `None` if it also reads something that
/// workers lack.
fn scan_bytes_if_distributable(plan: &Arc<dyn ExecutionPlan>) -> Option<u64> {
    if plan.is::<MaterializeExec>() {
        return None;
    }
    if plan.is::<EmptyExec>() || plan.is::<PlaceholderRowExec>() || !plan.children().is_empty() {
        return plan.children().into_iter().map(scan_bytes_if_distributable).sum();
    }
    plan.downcast_ref().map(ReadExec::total_file_bytes)
}

/// A plan over one snapshot of the lake, and its session.
#[derive(Debug)]
struct DistributableQuery {
    plan: LogicalPlan,
    state: SessionState,
    workers: Arc<WorkerPool>,
}

struct FixedWorkerResolver(Vec<Url>);

impl WorkerResolver for FixedWorkerResolver {
    fn get_urls(&self) -> Result<Vec<Url>> {
        Ok(self.0.clone())
    }
}

/// Runs a plan until its first batch, and returns the whole stream.
async fn run_to_first_batch(
    plan: Arc<dyn ExecutionPlan>,
    state: &SessionState,
) -> Result<BatchStream> {
    let mut rows = execute_stream(plan, state.task_ctx())?.fuse();
    let first = rows.next().await.transpose()?;
    Ok(stream::iter(first.map(Ok)).chain(rows).boxed())
}

impl DistributableQuery {
    /// Plans the query again for the workers at `urls`, and runs it up to its first batch.
    async fn run_on_workers(&self, urls: &[Url]) -> Result<BatchStream> {
        // Scans must use DataFusion's standard nodes, and the lake's own planner is removed.
        let mut base_state = self.state.clone();
        base_state.config_mut().set_extension(Arc::new(ForWorkers));
        let mut builder = SessionStateBuilder::new_from_existing(base_state);
        builder.query_planner().take();

        // The planner keeps a plan with only one task on the lake, so a single worker gets two.
        let task_slots = if urls.len() == 1 { [urls, urls].concat() } else { urls.to_vec() };
        let state = PlanSettings::from_plan(&self.plan, self.state.config())?
            .attach_to_session(builder)?
            .with_distributed_planner()
            .with_distributed_worker_resolver(FixedWorkerResolver(task_slots))
            .with_distributed_channel_resolver(WorkerChannelResolver(Arc::clone(&self.workers)))
            .with_distributed_file_scan_config_bytes_per_partition(
                self.workers.scan_bytes_per_core(),
            )?
            .with_distributed_worker_connection_buffer_budget_bytes(BUFFER_BYTES_MAX)?
            .with_distributed_metrics_collection(false)?
            .build();

        // Optimize again with the workers' settings, which turn subqueries into joins.
        let plan = state.optimizer().optimize(self.plan.clone(), &state, |_, _| ())?;
        let physical_plan = state.query_planner().create_physical_plan(&plan, &state).await?;
        run_to_first_batch(physical_plan, &state).await
    }

    async fn run_locally(&self) -> Result<BatchStream> {
        let planner = materialize::planner_with_materialization();
        run_to_first_batch(
            planner.create_physical_plan(&self.plan, &self.state).await?,
            &self.state,
        )
        .await
    }

    /// Explains an error that occurs after the first rows, when the query can no longer be retried.
    fn diagnose_mid_stream_error(
        &self,
        urls: Vec<Url>,
        error: DataFusionError,
    ) -> BoxFuture<'static, Result<RecordBatch>> {
        let workers = Arc::clone(&self.workers);
        let explained = async move {
            let Some(lost) = workers.probe_and_mark_unreachable(&urls).await.pop() else {
                return Err(error);
            };
            let worker = lost.authority();
            let text = format!(
                "worker {worker} was lost in the middle of the query, so the result is incomplete; run the query again to use the other workers"
            );
            Err(DataFusionError::External(text.into()))
        };
        explained.boxed()
    }

    /// Runs the query on the workers. If one is lost before the first batch, retries on the others.
    /// After any other failure, or without workers, runs the query locally.
    async fn run_with_failover(self: Arc<Self>) -> Result<BatchStream> {
        for _ in 0..ATTEMPTS_MAX {
            let urls = self.workers.reachable_workers();
            if urls.is_empty() {
                break;
            }

            tracing::info!(workers = urls.len(), "distributing a query across workers");
            let error = match self.run_on_workers(&urls).await {
                // Once rows are returned, an error can be explained but no longer retried.
                Ok(rows) => {
                    let diagnose = move |error| self.diagnose_mid_stream_error(urls.clone(), error);
                    return Ok(rows.or_else(diagnose).boxed());
                }
                Err(error) => error,
            };

            // Another attempt can help only if a worker was lost.
            let lost_workers = self.workers.probe_and_mark_unreachable(&urls).await;
            if lost_workers.is_empty() {
                // No worker was lost, so the statement itself may be at fault. Such an error may
                // quote audit records, so we log it only after a local run has succeeded.
                let rows = self.run_locally().await?;
                tracing::warn!(%error, "workers could not run a query; running it locally");
                return Ok(rows);
            }
        }

        self.run_locally().await
    }
}

/// A placeholder for a whole plan. It chooses between workers and local execution at run time.
#[derive(Debug)]
struct DistributingExec {
    query: Arc<DistributableQuery>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for DistributingExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for DistributingExec {
    fn name(&self) -> &'static str {
        "SpreadExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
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

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        // Another plan for the same query may infer different nullability.
        let as_planned = move |batch: RecordBatch| {
            let rows = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let schema = Arc::clone(&schema);
            let columns = batch.columns().to_vec();
            ready(RecordBatch::try_new_with_options(schema, columns, &rows).map_err(Into::into))
        };
        let rows = stream::once(Arc::clone(&self.query).run_with_failover().boxed()).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows.and_then(as_planned))))
    }
}
