//! The same for the plans that run.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::JoinType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, PartitionMode, SortMergeJoinExec,
};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};

use super::Rule;
use crate::around::Way;

type Plan = Arc<dyn ExecutionPlan>;
type AnyRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

impl PhysicalOptimizerRule for Rule<Plan> {
    fn name(&self) -> &str {
        self.0
    }

    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        Ok(plan.transform_up(self.1)?.data)
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The engine's, with ours among them.
pub(crate) fn rules() -> Vec<AnyRule> {
    let mut rules: Vec<AnyRule> = vec![Arc::new(Rule("pad", pad))];
    for rule in PhysicalOptimizer::new().rules {
        if rule.name().starts_with("FilterPushdown") {
            rules.extend([
                Arc::new(Rule("fence", fence)),
                Arc::new(Rule("fence_waiting_joins", fence_waiting_joins)),
                rule,
                Arc::new(Rule("unfence", unfence)),
            ]);
        } else if rule.name() == "SanityCheckPlan" {
            rules.extend([Arc::new(Rule("sort_again", sort_again)), rule]);
        } else {
            rules.push(rule);
        }
    }
    rules
}

/// Rows that an outer join or a grouping set pads with NULL. The engine believes that a column which has one value there has that value afterwards
/// too, and would not sort by it. So it is told nothing of their values.
#[derive(Debug, Clone)]
pub(crate) struct Padded;

impl Way for Padded {
    const NAME: &'static str = "PaddedExec";
    const IS_OPAQUE: bool = true;
}

fn pad(plan: Plan) -> Result<Transformed<Plan>> {
    let kind = (plan.downcast_ref().map(HashJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(NestedLoopJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(SortMergeJoinExec::join_type));
    let has_sets =
        plan.downcast_ref().is_some_and(|it: &AggregateExec| !it.group_expr().is_single());
    if !has_sets && !kind.is_some_and(JoinType::is_outer) {
        return Ok(Transformed::no(plan));
    }
    let sides = plan.children().into_iter().map(Arc::clone).zip([JoinType::Left, JoinType::Right]);
    let sides =
        sides.map(|(side, whole)| if kind == Some(whole) { side } else { Padded.around(side) });
    let (sides, anew) =
        (sides.collect(), ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute));
    plan.replace_children(sides, anew).map(Transformed::yes)
}

/// Keeps filters from a step that has two columns of one name: the engine moves them down by names, and would filter by the wrong one. And from groups
/// that have a row for no rows.
#[derive(Debug, Clone)]
struct Fence;

impl Way for Fence {
    const NAME: &'static str = "FenceExec";
    const PASSES_FILTERS: bool = false;
}

fn fence(plan: Plan) -> Result<Transformed<Plan>> {
    let repeats = |all: &[SchemaRef]| {
        let mut known = HashSet::new();
        !all.iter().flat_map(|schema| schema.fields()).all(|field| known.insert(field.name()))
    };
    let inputs: Vec<SchemaRef> = plan.children().iter().map(|input| input.schema()).collect();
    let side_by_side = if plan.name().ends_with("JoinExec") { 2 } else { 1 };
    let has_total = plan
        .downcast_ref()
        .map(AggregateExec::group_expr)
        .is_some_and(|keys| keys.is_empty() || !keys.is_single());
    Ok(match has_total || repeats(&[plan.schema()]) || inputs.chunks(side_by_side).any(repeats) {
        true => Transformed::yes(Fence.around(plan)),
        false => Transformed::no(plan),
    })
}

/// A join that gathers one side for all partitions, and makes a filter of its keys, waits until all of them have begun. A join by partitions above it
/// does not begin one that it has no rows for, and the others would wait for ever. Such a filter is kept from the files, and then is not made.
fn fence_waiting_joins(plan: Plan) -> Result<Transformed<Plan>> {
    let mode = |plan: &Plan| plan.downcast_ref().map(HashJoinExec::partition_mode).copied();
    if mode(&plan) != Some(PartitionMode::Partitioned) && !plan.is::<SortMergeJoinExec>() {
        return Ok(Transformed::no(plan));
    }
    plan.transform_down(|below| match below.children()[..] {
        // That begins all partitions of its input.
        _ if below.is::<RepartitionExec>() => {
            Ok(Transformed::new(below, false, TreeNodeRecursion::Jump))
        }
        [gathered, streamed] if mode(&below) == Some(PartitionMode::CollectLeft) => {
            let sides = vec![Arc::clone(gathered), Fence.around(Arc::clone(streamed))];
            below
                .replace_children(sides, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep))
                .map(Transformed::yes)
        }
        _ => Ok(Transformed::no(below)),
    })
}

fn unfence(plan: Plan) -> Result<Transformed<Plan>> {
    let inside = plan.children().pop().filter(|_| plan.name() == Fence::NAME).cloned();
    Ok(inside.map_or(Transformed::no(plan), Transformed::yes))
}

/// The engine leaves out a sort by a constant, forgets later that it is one, and would refuse its own plan. Such an input is sorted after all.
fn sort_again(plan: Plan) -> Result<Transformed<Plan>> {
    let mut needed = plan.required_input_ordering().into_iter();
    plan.map_children(|input| match needed.next().flatten().map(|order| order.into_single()) {
        Some(order)
            if !input
                .properties()
                .equivalence_properties()
                .ordering_satisfy_requirement(order.clone())? =>
        {
            Ok(Transformed::yes(Arc::new(
                SortExec::new(order.into(), input).with_preserve_partitioning(true),
            ) as Plan))
        }
        _ => Ok(Transformed::no(input)),
    })
}
