//! One snapshot for all tables of a statement. Without it each would be read as it is when its turn comes, and a row could be in two
//! of them or in none.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::optimizer::AnalyzerRule;

use crate::barrier::Barrier;
use crate::provider::Files;
use crate::visible::Snapshot;

/// Shows the lake to all parts of a statement as it is at this moment.
#[derive(Debug)]
pub(crate) struct OneSnapshot;

impl AnalyzerRule for OneSnapshot {
    fn analyze(&self, plan: LogicalPlan, _config: &ConfigOptions) -> Result<LogicalPlan> {
        Ok(at_one_moment(plan, &mut None)?.data)
    }

    fn name(&self) -> &str {
        "one_snapshot"
    }
}

/// The plan over the lake as it was `now`; where that is nothing yet, it becomes this moment.
pub(crate) fn at_one_moment(
    plan: LogicalPlan,
    now: &mut Option<Arc<Snapshot>>,
) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::TableScan(scan) => shown(scan, now),
        node => Ok(Transformed::no(node)),
    })
}

fn shown(mut scan: TableScan, now: &mut Option<Arc<Snapshot>>) -> Result<Transformed<LogicalPlan>> {
    let provider = source_as_provider(&scan.source).ok();
    if let Some(barrier) = provider.as_ref().and_then(|it| it.downcast_ref::<Barrier>()) {
        let behind = at_one_moment(barrier.plan().clone(), now)?;
        if behind.transformed {
            scan.source = provider_as_source(Arc::new(Barrier::new(behind.data)));
        }
        return Ok(Transformed::new_transformed(LogicalPlan::TableScan(scan), behind.transformed));
    }
    let files = provider.as_ref().and_then(|provider| provider.downcast_ref::<Files>());
    // One that has its snapshot was looked at before, with all others of the statement.
    let Some((files, lake)) = files.and_then(|files| Some((files, files.lake()?))) else {
        return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
    };
    let snapshot = match now {
        Some(now) => Arc::clone(now),
        None => Arc::clone(now.insert(Arc::new(lake.snapshot()?))),
    };
    scan.source = provider_as_source(Arc::new(files.at(snapshot)));
    Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
}
