//! Workarounds for DataFusion's physical optimizer rules, where those would change a query's
//! result.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{JoinSide, JoinType};
use datafusion::error::Result;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::window::StandardWindowExpr;
use datafusion::physical_expr::{
    AcrossPartitions, ConstExpr, Distribution, Partitioning, PhysicalExpr,
};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, PartitionMode, SortMergeJoinExec,
};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    ChildSatisfactionOptions, ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions,
};

use super::RewriteRule;
use crate::passthrough_exec::ExecutionStrategy;
use crate::semi_join_dedup::SemiJoinDedup;

type PhysicalPlanRef = Arc<dyn ExecutionPlan>;
type PhysicalRuleRef = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

impl PhysicalOptimizerRule for RewriteRule<PhysicalPlanRef> {
    fn name(&self) -> &str {
        self.0
    }

    fn optimize(&self, plan: PhysicalPlanRef, _: &ConfigOptions) -> Result<PhysicalPlanRef> {
        Ok(plan.transform_up(self.1)?.data)
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns DataFusion's physical rules, interleaved with the workarounds.
pub fn physical_optimizer_rules() -> Vec<PhysicalRuleRef> {
    let mut rules: Vec<PhysicalRuleRef> = vec![
        Arc::new(RewriteRule("pad", hide_null_padded_properties)),
        Arc::new(RewriteRule("hide_labels", hide_union_constants)),
        Arc::new(RewriteRule("hide_running_orders", hide_window_orderings)),
        Arc::new(RewriteRule("hide_offsets", hide_offsets_below_sorts)),
    ];
    // This rule computes results from unreliable statistics, such as that exactly one value remains
    // after `x = 1`.
    let reads_rows = |rule: &PhysicalRuleRef| rule.name() != "aggregate_statistics";
    for rule in PhysicalOptimizer::new().rules.into_iter().filter(reads_rows) {
        if rule.name().starts_with("FilterPushdown") {
            rules.extend(wrap_rule_in_filter_barriers(rule));
        } else if rule.name() == "SanityCheckPlan" {
            rules.push(Arc::new(RewriteRule("partition_again", restore_required_partitioning)));
            rules.extend([Arc::new(RewriteRule("sort_again", restore_required_sorts)), rule]);
        } else {
            rules.push(rule);
        }
    }
    rules.push(Arc::new(RewriteRule("thin", dedup_semi_join_input)));
    rules
}

/// Surrounds DataFusion's filter pushdown rule with barriers at the nodes where pushdown is
/// incorrect.
fn wrap_rule_in_filter_barriers(rule: PhysicalRuleRef) -> [PhysicalRuleRef; 4] {
    [
        Arc::new(RewriteRule("fence", add_filter_barrier)),
        Arc::new(RewriteRule("fence_waiting_joins", prevent_join_deadlock)),
        rule,
        Arc::new(RewriteRule("unfence", remove_filter_barrier)),
    ]
}

/// Supplies the filters of the sorts and joins above a plan that was optimized separately.
#[derive(Debug, Clone)]
struct FilterHints(Vec<Arc<dyn PhysicalExpr>>);

impl ExecutionStrategy for FilterHints {
    const NAME: &'static str = "HintsExec";

    fn filters(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.clone()
    }
}

/// Pushes `hints`, which are filters over the plan's columns, down to the file scans of an already
/// optimized plan.
pub fn push_filter_hints_to_scans(
    plan: PhysicalPlanRef,
    hints: Vec<Arc<dyn PhysicalExpr>>,
    config: &ConfigOptions,
) -> Result<PhysicalPlanRef> {
    let rules = wrap_rule_in_filter_barriers(Arc::new(FilterPushdown::new_post_optimization()));
    let plan = rules
        .iter()
        .try_fold(FilterHints(hints).wrap_plan(plan), |plan, rule| rule.optimize(plan, config))?;
    Ok(plan.children().pop().cloned().unwrap_or(plan))
}

/// Hides the ordering and constants of its input from DataFusion, which would draw false
/// conclusions from them.
#[derive(Debug, Clone)]
pub struct PropertyBarrier;

impl ExecutionStrategy for PropertyBarrier {
    const NAME: &'static str = "OpaqueExec";
    const IS_OPAQUE: bool = true;
}

/// Hides the properties of inputs that an outer join or a grouping set pads with NULL. DataFusion
/// assumes that a constant input column stays constant, and would not sort by it.
fn hide_null_padded_properties(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let kind = (plan.downcast_ref().map(HashJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(NestedLoopJoinExec::join_type).copied())
        .or(plan.downcast_ref().map(SortMergeJoinExec::join_type));
    let has_sets =
        plan.downcast_ref().is_some_and(|it: &AggregateExec| !it.group_expr().is_single());
    if !has_sets && !kind.is_some_and(JoinType::is_outer) {
        return Ok(Transformed::no(plan));
    }
    let sides = plan.children().into_iter().map(Arc::clone).zip([JoinType::Left, JoinType::Right]);
    let sides = sides.map(
        |(side, whole)| if kind == Some(whole) { side } else { PropertyBarrier.wrap_plan(side) },
    );
    let sides = sides.collect();
    let anew = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
    plan.replace_children(sides, anew).map(Transformed::yes)
}

/// Hides union columns that are constant within each input but differ between inputs. DataFusion
/// would sort the inputs without such a column, and then let the first rows of one input displace
/// those of the others.
fn hide_union_constants(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let is_label =
        |it: &ConstExpr| !matches!(it.across_partitions, AcrossPartitions::Uniform(Some(_)));
    Ok(
        match plan.is::<UnionExec>()
            && plan.properties().eq_properties.constants().iter().any(is_label)
        {
            true => Transformed::yes(PropertyBarrier.wrap_plan(plan)),
            false => Transformed::no(plan),
        },
    )
}

/// Hides orderings around window aggregates.
///
/// DataFusion evaluates a window aggregate in reverse if that saves a sort, which reverses arrays.
/// It also treats a running `max`, `min` or `count` as sorted, regardless of NULLs and partitions.
fn hide_window_orderings(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let calls = (plan.downcast_ref().map(BoundedWindowAggExec::window_expr))
        .or(plan.downcast_ref().map(WindowAggExec::window_expr));
    let mut is_ordered = false;
    let mut runs = false;
    for call in calls.into_iter().flatten().filter(|it| !it.as_any().is::<StandardWindowExpr>()) {
        let frame = call.get_window_frame();
        is_ordered |= !call.order_by().is_empty();
        runs |= !(frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded());
    }
    let hidden = |plan, is_hidden| {
        Ok(Transformed::new_transformed(
            if is_hidden { PropertyBarrier.wrap_plan(plan) } else { plan },
            is_hidden,
        ))
    };
    plan.map_children(|input| hidden(input, is_ordered))?.transform_data(|plan| hidden(plan, runs))
}

/// Keeps a later sort out of a subquery that has both LIMIT and OFFSET. DataFusion would give the
/// subquery's own sort the LIMIT as its row count, without the rows that the OFFSET skips.
fn hide_offsets_below_sorts(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let sorts_input =
        plan.is::<SortExec>() || plan.required_input_ordering().iter().any(Option::is_some);
    if !sorts_input {
        return Ok(Transformed::no(plan));
    }

    plan.map_children(|input| {
        input.transform_down(|node| {
            if node.downcast_ref().is_some_and(|limit: &GlobalLimitExec| limit.skip() > 0) {
                return Ok(Transformed::new(
                    PropertyBarrier.wrap_plan(node),
                    true,
                    TreeNodeRecursion::Jump,
                ));
            }
            Ok(Transformed::no(node))
        })
    })
}

fn dedup_semi_join_input(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let Some(join) = plan.downcast_ref::<HashJoinExec>() else { return Ok(Transformed::no(plan)) };

    let columns_read = |side, _: &PhysicalPlanRef| {
        let keys =
            join.on().iter().map(|(left, right)| if side == JoinSide::Left { left } else { right });
        let key_indices = keys.flat_map(collect_columns).map(|column| column.index());

        let filter_columns = join.filter().into_iter().flat_map(|filter| filter.column_indices());
        let filter_indices =
            filter_columns.filter(|column| column.side == side).map(|column| column.index);
        key_indices.chain(filter_indices).collect()
    };

    let inputs = [join.left(), join.right()].map(Arc::clone);
    let deduped = SemiJoinDedup::dedup_lookup_side(*join.join_type(), inputs, columns_read);
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    plan.replace_children(deduped.into(), options).map(Transformed::yes)
}

/// A barrier to filter pushdown.
///
/// It protects nodes that have two columns with the same name, because DataFusion pushes filters by
/// name and could pick the wrong column. It also protects aggregates that return a row for empty
/// input.
#[derive(Debug, Clone)]
struct FilterBarrier;

impl ExecutionStrategy for FilterBarrier {
    const NAME: &'static str = "FenceExec";
    const PASSES_FILTERS: bool = false;
}

fn add_filter_barrier(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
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
        true => Transformed::yes(FilterBarrier.wrap_plan(plan)),
        false => Transformed::no(plan),
    })
}

/// Prevents a deadlock between nested joins.
///
/// A `CollectLeft` join that builds a dynamic filter from its keys waits until all its partitions
/// have started. A partitioned join above it never starts a partition that it has no rows for, so
/// the others would wait forever. The barrier keeps the filter from reaching the scans, and so the
/// filter is not built.
fn prevent_join_deadlock(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let mode =
        |plan: &PhysicalPlanRef| plan.downcast_ref().map(HashJoinExec::partition_mode).copied();
    if mode(&plan) != Some(PartitionMode::Partitioned) && !plan.is::<SortMergeJoinExec>() {
        return Ok(Transformed::no(plan));
    }
    plan.transform_down(|below| match below.children()[..] {
        // A repartition starts all partitions of its input.
        _ if below.is::<RepartitionExec>() => {
            Ok(Transformed::new(below, false, TreeNodeRecursion::Jump))
        }
        [gathered, streamed] if mode(&below) == Some(PartitionMode::CollectLeft) => {
            let sides = vec![Arc::clone(gathered), FilterBarrier.wrap_plan(Arc::clone(streamed))];
            below
                .replace_children(sides, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep))
                .map(Transformed::yes)
        }
        _ => Ok(Transformed::no(below)),
    })
}

fn remove_filter_barrier(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    if plan.name() != FilterBarrier::NAME {
        return Ok(Transformed::no(plan));
    }
    let inside = plan.children().pop().cloned();
    Ok(inside.map_or(Transformed::no(plan), Transformed::yes))
}

/// Partitions an aggregate's input by its keys if it no longer is. DataFusion omits this step if the input is
/// partitioned by a column that equals a constant key, later forgets that equality, and would then reject its own plan.
fn restore_required_partitioning(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else {
        return Ok(Transformed::no(plan));
    };
    let input = aggregate.input();
    let requirements = plan.input_distribution_requirements();
    let Some(Distribution::KeyPartitioned(keys)) = requirements.child_distribution(0) else {
        return Ok(Transformed::no(plan));
    };

    let options = ChildSatisfactionOptions::new().with_allow_subset(true);
    if requirements.child_satisfaction(0, input.as_ref(), options)?.is_satisfied() {
        return Ok(Transformed::no(plan));
    }

    let partition_count = input.properties().output_partitioning().partition_count();
    let partitioning = Partitioning::Hash(keys.clone(), partition_count);
    let partitioned = RepartitionExec::try_new(Arc::clone(input), partitioning)?;
    let recompute = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
    plan.replace_children(vec![Arc::new(partitioned)], recompute).map(Transformed::yes)
}

/// Sorts any input that lacks its required ordering. DataFusion removes a sort by a constant, later
/// forgets that the key is constant, and would then reject its own plan.
fn restore_required_sorts(plan: PhysicalPlanRef) -> Result<Transformed<PhysicalPlanRef>> {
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
            ) as PhysicalPlanRef))
        }
        _ => Ok(Transformed::no(input)),
    })
}
