//! The side of an outer join that is padded with NULL. The engine believes that a column which has one value there has that value after the join
//! too, and would not sort by it. So it is told nothing of that side's values.

use std::sync::Arc;

use datafusion::common::JoinType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};

use crate::around::Way;

/// Such a side; and the rule that finds them, which stands before all others.
#[derive(Debug, Clone)]
pub(crate) struct Padded;

impl Way for Padded {
    const NAME: &'static str = "PaddedExec";
    const IS_OPAQUE: bool = true;
}

fn pad(plan: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let kind = (plan.downcast_ref().map(HashJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(NestedLoopJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(SortMergeJoinExec::join_type));
    let Some(kind) = kind.filter(|kind| kind.is_outer()) else { return Ok(Transformed::no(plan)) };
    let sides = plan.children().into_iter().map(Arc::clone).zip([JoinType::Left, JoinType::Right]);
    let sides = sides.map(|(side, whole)| if kind == whole { side } else { Padded.around(side) });
    let (sides, anew) =
        (sides.collect(), ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute));
    plan.replace_children(sides, anew).map(Transformed::yes)
}

impl PhysicalOptimizerRule for Padded {
    fn name(&self) -> &str {
        "padded_sides"
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(plan.transform_up(pad)?.data)
    }

    fn schema_check(&self) -> bool {
        true
    }
}
