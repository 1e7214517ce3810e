//! Pins all tables of a statement to one snapshot. Otherwise each scan would see the lake at a
//! different time, and a row could appear in two tables or in none.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::optimizer::AnalyzerRule;
use writ_lake_store::lake_view::LakeSnapshot;

use crate::lake_error::from_store_error;
use crate::plan::security_barrier::SecurityBarrier;
use crate::provider::LakeTableProvider;

/// An analyzer rule that pins every scan of a statement to the lake's current snapshot.
#[derive(Debug)]
pub(crate) struct PinSnapshot;

impl AnalyzerRule for PinSnapshot {
    fn analyze(&self, plan: LogicalPlan, _config: &ConfigOptions) -> Result<LogicalPlan> {
        Ok(pin_scans_to_snapshot(plan, &mut None)?.data)
    }

    fn name(&self) -> &str {
        "one_snapshot"
    }
}

/// Pins the plan's scans to the snapshot `now`. If `now` is `None`, sets it to the current
/// snapshot.
pub fn pin_scans_to_snapshot(
    plan: LogicalPlan,
    now: &mut Option<Arc<LakeSnapshot>>,
) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::TableScan(scan) => pin_table_scan(scan, now),
        node => Ok(Transformed::no(node)),
    })
}

/// Makes a scan of one of the lake's tables read the snapshot in `pinned`. If that is `None`, it is
/// first set to the current snapshot. Other scans are left unchanged.
fn pin_table_scan(
    mut scan: TableScan,
    pinned: &mut Option<Arc<LakeSnapshot>>,
) -> Result<Transformed<LogicalPlan>> {
    let Ok(provider) = source_as_provider(&scan.source) else {
        return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
    };

    // A security barrier hides its plan from the traversal, so its scans are pinned separately.
    if let Some(barrier) = provider.downcast_ref::<SecurityBarrier>() {
        let inner = pin_scans_to_snapshot(barrier.inner_plan().clone(), pinned)?;
        if inner.transformed {
            scan.source = provider_as_source(Arc::new(SecurityBarrier::new(inner.data)));
        }
        return Ok(Transformed::new_transformed(LogicalPlan::TableScan(scan), inner.transformed));
    }

    let Some(table) = provider.downcast_ref::<LakeTableProvider>() else {
        return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
    };
    // A scan that already has a snapshot was pinned earlier, together with the rest of the
    // statement.
    let Some(lake) = table.lake_unless_pinned() else {
        return Ok(Transformed::no(LogicalPlan::TableScan(scan)));
    };

    // The first scan takes the snapshot, and all later scans share it.
    let snapshot = match pinned {
        Some(snapshot) => Arc::clone(snapshot),
        None => Arc::new(lake.snapshot().map_err(from_store_error)?),
    };
    *pinned = Some(Arc::clone(&snapshot));
    scan.source = provider_as_source(Arc::new(table.pinned_to(snapshot)));
    Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
}
