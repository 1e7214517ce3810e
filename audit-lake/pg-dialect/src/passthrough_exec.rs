//! Plan nodes that pass their input's rows through unchanged, and change only how the input is
//! executed.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Statistics;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::filter_pushdown::{
    ChildFilterDescription, FilterDescription, FilterPushdownPhase,
};
use datafusion::physical_plan::{
    ChildStats, ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan,
    PlanProperties, ReplaceChildrenOptions, StatisticsArgs,
};

/// A strategy for executing the input of a pass-through node.
pub trait ExecutionStrategy: Clone + fmt::Debug + Send + Sync + 'static {
    /// The node's name in a plan.
    const NAME: &'static str;
    /// If true, hides the input's ordering, constants and column equivalences from the nodes above.
    const IS_OPAQUE: bool = false;
    /// If true, filters are pushed down to the input. This is how a join's dynamic filters reach
    /// the file scans.
    const PASSES_FILTERS: bool = true;

    /// Returns additional filters to push down to the input.
    fn filters(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        Vec::new()
    }

    /// Executes one partition of the input.
    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        input.execute(partition, context)
    }

    /// Wraps `input` in a node that executes it with this strategy.
    fn wrap_plan(self, input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        let mut properties = Arc::clone(input.properties());
        if Self::IS_OPAQUE {
            let nothing = EquivalenceProperties::new(input.schema());
            properties = Arc::new(PlanProperties::clone(&properties).with_eq_properties(nothing));
        }
        Arc::new(PassthroughExec { input, properties, strategy: self })
    }
}

/// A pass-through node that executes its input with the strategy `W`.
#[derive(Debug)]
pub struct PassthroughExec<W> {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    /// The strategy that executes the input.
    pub strategy: W,
}

impl<W: ExecutionStrategy> DisplayAs for PassthroughExec<W> {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(W::NAME)
    }
}

impl<W: ExecutionStrategy> ExecutionPlan for PassthroughExec<W> {
    fn name(&self) -> &'static str {
        W::NAME
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![!W::IS_OPAQUE]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    /// Returns the input's statistics. Without them, a join above would always build on its first
    /// side.
    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let unknown = || Arc::new(Statistics::new_unknown(&self.schema()));
        Ok(inputs.first().map_or_else(unknown, Arc::clone))
    }

    fn gather_filters_for_pushdown(
        &self,
        _: FilterPushdownPhase,
        filters: Vec<Arc<dyn PhysicalExpr>>,
        _: &ConfigOptions,
    ) -> Result<FilterDescription> {
        let offered = match W::PASSES_FILTERS {
            true => ChildFilterDescription::from_child(&filters, &self.input)?,
            false => ChildFilterDescription::all_unsupported(&filters),
        };
        Ok(FilterDescription::new().with_child(offered.with_self_filters(self.strategy.filters())))
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(match children.into_iter().next() {
            Some(input) => self.strategy.clone().wrap_plan(input),
            None => self,
        })
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.replace_children(
            children,
            ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute),
        )
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.strategy.run(&*self.input, partition, context)
    }
}
