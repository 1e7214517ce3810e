//! The lake's own Parquet scan, with late materialization.
//!
//! Most queries want few rows, and decoding takes most of the time, so each column is decoded only
//! for the rows that still match. DataFusion can do this too, but it blocks its thread for a whole
//! row group and so cannot be cancelled.

mod partition;
mod positioned_reader;
mod predicate;
mod row_group;
mod row_selection;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeIterator, TreeNodeRecursion};
use datafusion::common::{DFSchema, Statistics, internal_datafusion_err};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::physical_expr::expressions::{
    BinaryExpr, Column, DynamicFilterPhysicalExpr, IsNullExpr,
};
use datafusion::physical_expr::utils::{collect_columns, split_conjunction};
use datafusion::physical_expr::{
    EquivalenceProperties, Partitioning, PhysicalExpr, create_physical_expr,
};
use datafusion::physical_expr_common::physical_expr::snapshot_physical_expr;
use datafusion::physical_optimizer::pruning::PruningPredicate;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::filter_pushdown::{
    ChildPushdownResult, FilterPushdownPhase, FilterPushdownPropagation,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, StatisticsArgs,
};
use datafusion::prelude::SessionConfig;

use self::partition::PartitionReader;
use self::predicate::ScanPredicate;
use crate::scan::{ScanFile, ScanRequest};

/// The time that a scan may run before it yields, which also allows cancellation.
const TIME_BEFORE_YIELD_MAX: Duration = Duration::from_millis(10);
/// A filter is assumed to keep one row in this many, as in DataFusion.
const FILTER_REDUCTION_FACTOR: usize = 5;

/// Returns the base configuration of every session that reads the lake's files.
///
/// It disables dynamic filters for aggregates. With several `min` and `max` calls, DataFusion would
/// filter for only some of them, and the others would miss rows.
pub(crate) fn base_session_config() -> SessionConfig {
    let mut config = SessionConfig::new().set_str("datafusion.sql_parser.dialect", "PostgreSQL");
    config.options_mut().optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    config
}

/// A reader's batch size, and the time at which it last yielded.
#[derive(Debug)]
struct TimeSlice {
    rows: usize,
    started_at: Instant,
}

impl TimeSlice {
    fn new(rows: usize) -> Self {
        Self { rows, started_at: Instant::now() }
    }

    async fn yield_if_due(&mut self) {
        if self.started_at.elapsed() > TIME_BEFORE_YIELD_MAX {
            tokio::task::yield_now().await;
            self.started_at = Instant::now();
        }
    }
}

/// The definition of a scan. Its expressions refer to the table's full schema.
#[derive(Debug)]
struct ScanDefinition {
    url: &'static str,
    table: SchemaRef,
    files: Vec<ScanFile>,
    is_newest_first: bool,
    columns: Vec<usize>,
    filter: Option<Arc<dyn PhysicalExpr>>,
    /// The conjuncts of the filter.
    conditions: Vec<ScanPredicate>,
    /// The filter as a predicate on row group statistics, built on first use.
    pruning: OnceLock<Option<PruningPredicate>>,
    statistics: Statistics,
}

/// A plan node that reads the rows of some files that match a filter.
#[derive(Debug, Clone)]
pub(crate) struct ReadExec {
    definition: Arc<ScanDefinition>,
    /// Dynamic filters from the sorts and joins above, over the projected columns.
    hints: Vec<Arc<dyn PhysicalExpr>>,
    properties: Arc<PlanProperties>,
}

impl ReadExec {
    /// Creates the plan node that reads the requested columns of `files` and applies the filter.
    pub(crate) fn new(
        scan: &ScanRequest<'_>,
        state: &dyn Session,
        files: &[ScanFile],
    ) -> Result<Self> {
        let table = Arc::clone(scan.schema);
        let columns = scan.columns.to_vec();

        // Compile the filter, and split it at `AND` into conditions that are applied separately.
        let logical_schema = DFSchema::try_from(Arc::clone(&table))?;
        let planning = PhysicalPlanningContext::default();
        let compile =
            |expr| create_physical_expr(expr, &logical_schema, state.execution_props(), &planning);
        let filter = scan.filter.map(compile).transpose()?;
        let mut conditions = Vec::new();
        for conjunct in filter.iter().flat_map(split_conjunction) {
            conditions.push(ScanPredicate::new(conjunct, &table)?);
        }

        let schema = Arc::new(table.project(&columns)?);
        // The estimate assumes that a filter keeps a fixed fraction of the rows.
        let reduction = if filter.is_some() { FILTER_REDUCTION_FACTOR } else { 1 };
        let statistics = crate::scan::estimate_statistics(&schema, &schema, files, reduction);

        // Each partition reads whole files, so more partitions than files would be idle.
        let partition_count = state.config().target_partitions().min(files.len()).max(1);
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            Partitioning::UnknownPartitioning(partition_count),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative));

        let definition = ScanDefinition {
            url: scan.url,
            table,
            files: files.to_vec(),
            is_newest_first: scan.is_newest_first,
            columns,
            filter,
            conditions,
            pruning: OnceLock::new(),
            statistics,
        };
        Ok(Self { definition: Arc::new(definition), hints: Vec::new(), properties })
    }

    /// Returns the total size of the files, in bytes.
    pub(crate) fn total_file_bytes(&self) -> u64 {
        self.definition.files.iter().map(|file| file.size_bytes).sum()
    }

    /// Returns the current value of each dynamic filter in `self.hints`, rewritten over the table's
    /// columns. A sort or join above the scan tightens such a filter while the query runs, so that
    /// the scan can skip rows that it would discard.
    fn current_dynamic_filters(&self) -> Result<Vec<Arc<dyn PhysicalExpr>>> {
        // A hint refers to a column by its index in the projection, not in the table.
        let to_table_column = |expr: Arc<dyn PhysicalExpr>| {
            let Some(column) = expr.downcast_ref::<Column>() else {
                return Ok(Transformed::no(expr));
            };
            let Some(&index) = self.definition.columns.get(column.index()) else {
                return Err(internal_datafusion_err!("{column} is not read"));
            };
            let name = self.definition.table.field(index).name();
            let table_column: Arc<dyn PhysicalExpr> = Arc::new(Column::new(name, index));
            Ok(Transformed::yes(table_column))
        };

        let mut filters = Vec::new();
        for hint in &self.hints {
            // A dynamic filter changes while the query runs, so take its present value.
            let current = snapshot_physical_expr(Arc::clone(hint))?;
            let mut filter = current.transform_up(to_table_column)?.data;

            // A filter without columns is a constant, such as the initial `true`, and is left out.
            let columns = collect_columns(&filter);
            if columns.is_empty() {
                continue;
            }

            // Rows with a NULL are always kept, because only the join knows how to treat them.
            for column in columns {
                let is_null = Arc::new(IsNullExpr::new(Arc::new(column)));
                filter = Arc::new(BinaryExpr::new(filter, Operator::Or, is_null));
            }
            filters.push(filter);
        }
        Ok(filters)
    }
}

impl DisplayAs for ReadExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ReadExec: {} parquet files of {} bytes",
            self.definition.files.len(),
            self.total_file_bytes()
        )?;
        self.definition.filter.iter().try_for_each(|filter| write!(f, ", filter={filter}"))
    }
}

impl ExecutionPlan for ReadExec {
    fn name(&self) -> &'static str {
        "ReadExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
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

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    /// Drops the dynamic filters, which belong to the previous execution.
    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { hints: Vec::new(), ..Self::clone(&self) }))
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(Arc::new(self.definition.statistics.clone()))
    }

    /// Accepts dynamic filters as hints, and reports them as not applied.
    fn handle_child_pushdown_result(
        &self,
        _: FilterPushdownPhase,
        offered: ChildPushdownResult,
        _: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Arc<dyn ExecutionPlan>>> {
        let mut hinted = self.clone();
        let filters = offered.parent_filters.iter().map(|offered| Arc::clone(&offered.filter));
        hinted.hints.extend(filters.filter(|filter| filter.is::<DynamicFilterPhysicalExpr>()));
        let none = FilterPushdownPropagation::<Arc<dyn ExecutionPlan>>::all_unsupported(offered);
        Ok(none.with_updated_node(Arc::new(hinted)))
    }

    fn execute(&self, core: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let cores = self.properties.partitioning.partition_count();
        let files = self.definition.files.iter().skip(core).step_by(cores).cloned().collect();
        let next =
            async |mut part: PartitionReader| Ok(part.next_batch().await?.map(|rows| (rows, part)));
        let rows =
            futures::stream::try_unfold(PartitionReader::new(self.clone(), files, context)?, next);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), futures::StreamExt::fuse(rows))))
    }
}
