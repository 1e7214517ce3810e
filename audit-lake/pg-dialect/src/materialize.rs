//! Materializes rows that a statement reads in several places.
//!
//! DataFusion would run their plan once per reference. With `random()` or an unordered `LIMIT`,
//! each reference would then see different rows.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::RecordBatch;
use datafusion::catalog::Session;
use datafusion::common::DFSchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::error::Result;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
};
use datafusion::physical_expr::{
    Distribution, EquivalenceProperties, OrderingRequirements, Partitioning, PhysicalExpr,
};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, PlanProperties,
    ReplaceChildrenOptions, execute_stream,
};
use datafusion::physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner};
use futures::{TryStreamExt, stream};
use tokio::sync::OnceCell;

/// The materialized rows and their memory reservation. All clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct MaterializedRows(Arc<OnceCell<(Vec<RecordBatch>, MemoryReservation)>>);

impl MaterializedRows {
    /// Returns a plan that yields the rows, and computes them from `input` on first use.
    pub(crate) fn wrap_in_materialize_node(self, input: LogicalPlan) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(MaterializeNode { input, cache: self }) })
    }

    async fn get_or_compute(
        self,
        input: Arc<dyn ExecutionPlan>,
        context: Arc<TaskContext>,
    ) -> Result<Vec<RecordBatch>> {
        let gather = async {
            let memory =
                MemoryConsumer::new("rows that are read twice").register(context.memory_pool());
            let mut batches = execute_stream(input, context)?;
            let mut all = Vec::new();
            while let Some(batch) = batches.try_next().await? {
                memory.try_grow(get_record_batch_memory_size(&batch))?;
                all.push(batch);
            }
            Result::<_>::Ok((all, memory))
        };
        Ok(self.0.get_or_try_init(|| gather).await?.0.clone())
    }
}

impl PartialEq for MaterializedRows {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for MaterializedRows {}

impl PartialOrd for MaterializedRows {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl Hash for MaterializedRows {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}

/// The logical materialization node. No filter, limit or projection is pushed through it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Hash)]
struct MaterializeNode {
    input: LogicalPlan,
    cache: MaterializedRows,
}

impl UserDefinedLogicalNodeCore for MaterializeNode {
    fn name(&self) -> &str {
        "Once"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Once")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        Ok(Self { input: inputs.swap_remove(0), cache: self.cache.clone() })
    }
}

/// Returns DataFusion's physical planner, extended with the materialization node.
pub fn planner_with_materialization() -> DefaultPhysicalPlanner {
    DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(MaterializePlanner)])
}

struct MaterializePlanner;

#[async_trait]
impl ExtensionPlanner for MaterializePlanner {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &dyn Session,
        _: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        Ok(node
            .as_any()
            .downcast_ref::<MaterializeNode>()
            .map(|node| MaterializeExec::wrap_plan(Arc::clone(&inputs[0]), node.cache.clone())))
    }
}

/// The physical materialization node. It declares no ordering, because another copy may have
/// computed the rows.
#[derive(Debug)]
pub struct MaterializeExec {
    input: Arc<dyn ExecutionPlan>,
    cache: MaterializedRows,
    properties: Arc<PlanProperties>,
}

impl MaterializeExec {
    fn wrap_plan(input: Arc<dyn ExecutionPlan>, cache: MaterializedRows) -> Arc<dyn ExecutionPlan> {
        let known = EquivalenceProperties::new(input.schema());
        let one = Partitioning::UnknownPartitioning(1);
        let properties =
            Arc::new(PlanProperties::new(known, one, EmissionType::Final, Boundedness::Bounded));
        Arc::new(Self { input, cache, properties })
    }

    fn rebuild_with_input(
        &self,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Arc<dyn ExecutionPlan> {
        Self::wrap_plan(children.swap_remove(0), self.cache.clone())
    }
}

impl DisplayAs for MaterializeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for MaterializeExec {
    fn name(&self) -> &'static str {
        "OnceExec"
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.rebuild_with_input(children))
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.rebuild_with_input(children))
    }

    /// Preserves the order of the input.
    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.input.properties().output_ordering().cloned().map(OrderingRequirements::from)]
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition])
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let all = stream::once(self.cache.clone().get_or_compute(Arc::clone(&self.input), context));
        let batches = all.map_ok(|all| stream::iter(all.into_iter().map(Ok))).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }
}
