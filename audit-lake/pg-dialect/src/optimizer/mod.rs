//! Workarounds for DataFusion's logical optimizer rules, where those would change a query's result.
//! `tests/lake/sql_grammar.py` generates statements that expose these cases.

pub mod physical;

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, FunctionalDependencies, NullEquality, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, JoinType, Limit, LogicalPlan, Operator, binary_expr, lit,
};
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

type RewriteResult = Result<Transformed<LogicalPlan>>;
type LogicalRuleRef = Arc<dyn OptimizerRule + Send + Sync>;

/// An optimizer rule, given as its name and a function that rewrites each plan node.
#[derive(Debug)]
struct RewriteRule<P>(&'static str, fn(P) -> Result<Transformed<P>>);

impl OptimizerRule for RewriteRule<LogicalPlan> {
    fn name(&self) -> &str {
        self.0
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> RewriteResult {
        self.1(plan)
    }
}

/// Returns the rules for one optimizer pass: DataFusion's own, with workarounds around those that
/// would change a query's result.
///
/// A null-safe join key is one for which NULL equals NULL (`IS NOT DISTINCT FROM`). A functional
/// dependency is DataFusion's note that some columns determine the others.
pub fn logical_optimizer_rules() -> Vec<LogicalRuleRef> {
    let custom_rule = |name, rewrite| -> LogicalRuleRef { Arc::new(RewriteRule(name, rewrite)) };
    let null_keys_rule =
        || custom_rule("spell_out_null_keys", null_safe_keys_to_filters as fn(_) -> _);

    // DataFusion forgets that a key is null-safe when it moves the key between joins. Such keys are
    // therefore written as join filters for the duration of the pass.
    let mut rules = vec![null_keys_rule()];
    for builtin in Optimizer::new().rules {
        match builtin.name() {
            // This rule turns such filters back into keys, which must be undone.
            "extract_equijoin_predicate" => {
                rules.push(builtin);
                rules.push(null_keys_rule());
            }
            // This rule reorders joins, and can drop a key whose expression reads several tables.
            // It never drops a filter, so such keys become filters first.
            "eliminate_cross_join" => {
                rules.push(custom_rule("spell_out_wide_keys", multi_table_keys_to_filters));
                rules.push(builtin);
            }
            // This rule can push a filter too far, for example below an aggregate that returns a
            // row for empty input. We put a barrier at such places and remove it afterwards.
            "push_down_filter" => {
                rules.push(custom_rule("fence", add_pushdown_barrier));
                rules.push(Arc::new(NormalizingPushdown(builtin)));
                rules.push(custom_rule("unfence", remove_pushdown_barrier));
            }
            // These rules trust functional dependencies, which can be out of date.
            "replace_distinct_aggregate"
            | "eliminate_join"
            | "eliminate_duplicated_expr"
            | "optimize_projections" => {
                rules.push(custom_rule("forget_keys", clear_functional_deps));
                rules.push(builtin);
            }
            _ => rules.push(builtin),
        }
    }

    // At the end of the pass, the null-safe filters become join keys again.
    rules.push(Arc::new(ExtractEquijoinPredicate::new()));
    rules.push(custom_rule("order_by_each_key_once", dedup_aggregate_order_by));
    rules
}

/// Clears a node's functional dependencies.
///
/// DataFusion still treats grouping keys as unique after joins, `unnest` or further grouping have
/// made that false. It would then drop other keys from a sort or a grouping.
pub(super) fn clear_functional_deps(mut plan: LogicalPlan) -> RewriteResult {
    if plan.schema().functional_dependencies().is_empty() {
        return Ok(Transformed::no(plan));
    }

    let schema = match &mut plan {
        LogicalPlan::Aggregate(node) => &mut node.schema,
        LogicalPlan::Distinct(Distinct::On(node)) => &mut node.schema,
        LogicalPlan::EmptyRelation(node) => &mut node.schema,
        LogicalPlan::Join(node) => &mut node.schema,
        LogicalPlan::Projection(node) => &mut node.schema,
        LogicalPlan::RecursiveQuery(node) => &mut node.schema,
        LogicalPlan::SubqueryAlias(node) => &mut node.schema,
        LogicalPlan::Union(node) => &mut node.schema,
        LogicalPlan::Unnest(node) => &mut node.schema,
        LogicalPlan::Window(node) => &mut node.schema,
        // Other nodes use the schema of their input.
        _ => return Ok(Transformed::no(plan)),
    };

    let no_dependencies = FunctionalDependencies::empty();
    let cleared_schema = DFSchema::clone(schema).with_functional_dependencies(no_dependencies)?;
    *schema = Arc::new(cleared_schema);
    Ok(Transformed::yes(plan))
}

/// Wraps DataFusion's filter pushdown rule. Columns can become constants during pushdown, so
/// comparisons are normalized at every node.
#[derive(Debug)]
struct NormalizingPushdown(LogicalRuleRef);

impl OptimizerRule for NormalizingPushdown {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> RewriteResult {
        normalize_comparisons(plan)?.transform_data(|plan| self.0.rewrite(plan, config))
    }
}

/// Normalizes comparisons between a column and a constant, so that a bare, non-NULL constant is on
/// the right.
///
/// DataFusion keeps only the strictest comparison on each column, and identifies it correctly only
/// in that form. It would simplify `x = 1 AND 1 = x` to false.
fn normalize_comparisons(plan: LogicalPlan) -> RewriteResult {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };

    let normalize_conjunct = |part: Expr| {
        if matches!(part, Expr::Alias(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. })) {
            return Ok(Transformed::no(part));
        }
        match to_normal_comparison(&part) {
            Some(normal) if normal != part => {
                Ok(Transformed::new(normal, true, TreeNodeRecursion::Jump))
            }
            _ => Ok(Transformed::new(part, false, TreeNodeRecursion::Jump)),
        }
    };
    let predicate = filter.predicate.transform_down(normalize_conjunct)?;
    filter.predicate = predicate.data;

    // DataFusion merges this filter with those directly below it.
    Transformed::new_transformed(LogicalPlan::Filter(filter), predicate.transformed)
        .transform_data(|plan| plan.map_children(normalize_comparisons))
}

/// Adds a no-op limit as a barrier for the duration of filter pushdown.
///
/// DataFusion pushes a predicate that references no column below any node but a limit. That is
/// wrong for rows that are shared with other readers, and for an aggregate that returns a row for
/// empty input.
fn add_pushdown_barrier(plan: LogicalPlan) -> RewriteResult {
    let is_fenced = match &plan {
        LogicalPlan::Aggregate(it) => matches!(it.group_expr[..], [] | [Expr::GroupingSet(_)]),
        other => matches!(other, LogicalPlan::Extension(_)),
    };
    Ok(match is_fenced {
        true => Transformed::yes(LogicalPlan::Limit(Limit {
            skip: None,
            fetch: None,
            input: plan.into(),
        })),
        false => Transformed::no(plan),
    })
}

fn remove_pushdown_barrier(plan: LogicalPlan) -> RewriteResult {
    Ok(match plan {
        LogicalPlan::Limit(Limit { skip: None, fetch: None, input }) => {
            Transformed::yes(Arc::unwrap_or_clone(input))
        }
        other => Transformed::no(other),
    })
}

/// Turns null-safe join keys into `IS NOT DISTINCT FROM` filters.
///
/// A join has one null-equality setting for all its keys, and DataFusion ignores it when moving
/// keys between joins. The filters become keys again at the end of each pass.
pub(super) fn null_safe_keys_to_filters(plan: LogicalPlan) -> RewriteResult {
    match plan {
        LogicalPlan::Join(mut join) if join.null_equality == NullEquality::NullEqualsNull => {
            let alike = |(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right);
            join.filter = conjunction(join.on.drain(..).map(alike).chain(join.filter));
            join.null_equality = NullEquality::NullEqualsNothing;
            Ok(Transformed::yes(LogicalPlan::Join(join)))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Turns the keys of an inner join into filters, unless each side of the key reads exactly one table.
///
/// DataFusion reorders inner joins, and drops a key if the new order puts the tables of one side
/// into different inputs. The filters become keys again at the end of each pass.
fn multi_table_keys_to_filters(mut plan: LogicalPlan) -> RewriteResult {
    let LogicalPlan::Join(join) = &mut plan else { return Ok(Transformed::no(plan)) };
    if join.join_type != JoinType::Inner {
        return Ok(Transformed::no(plan));
    }

    let (safe_keys, wide_keys): (Vec<_>, Vec<_>) = join
        .on
        .drain(..)
        .partition(|(left, right)| reads_one_table(left) && reads_one_table(right));
    join.on = safe_keys;
    if wide_keys.is_empty() {
        return Ok(Transformed::no(plan));
    }

    let equalities = wide_keys.into_iter().map(|(left, right)| left.eq(right));
    join.filter = conjunction(equalities.chain(join.filter.take()));
    Ok(Transformed::yes(plan))
}

fn reads_one_table(expr: &Expr) -> bool {
    let columns = expr.column_refs();
    let Some(first) = columns.iter().next() else { return false };

    // Columns without a qualifier can come from different tables.
    let share_qualifier =
        first.relation.is_some() && columns.iter().all(|column| column.relation == first.relation);
    columns.len() == 1 || share_qualifier
}

/// Removes duplicate `ORDER BY` keys from aggregates. DataFusion fails on duplicates, and `DISTINCT
/// ON` is implemented with such aggregates.
fn dedup_aggregate_order_by(plan: LogicalPlan) -> RewriteResult {
    if !matches!(plan, LogicalPlan::Aggregate(_)) {
        return Ok(Transformed::no(plan));
    }
    let once = |mut part: Expr| {
        let Expr::AggregateFunction(call) = &mut part else { return Ok(Transformed::no(part)) };
        let count = call.params.order_by.len();
        let mut known = HashSet::new();
        call.params.order_by.retain(|key| known.insert(key.expr.clone().unalias()));
        Ok(Transformed::new_transformed(part, known.len() < count))
    };
    let names = NamePreserver::new(&plan);
    plan.map_expressions(|expr| {
        let name = names.save(&expr);
        Ok(expr.transform_down(once)?.update_data(|expr| name.restore(expr)))
    })
}

/// Returns the normal form of `expr`, if it compares a column with a constant.
fn to_normal_comparison(expr: &Expr) -> Option<Expr> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq};
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = expr else { return None };
    if !matches!(op, Eq | Gt | GtEq | Lt | LtEq) {
        return None;
    }

    let (column, op, value) = match (&**left, &**right) {
        (column @ Expr::Column(_), Expr::Literal(value, _)) => (column, *op, value),
        (Expr::Literal(value, _), column @ Expr::Column(_)) => (column, op.swap()?, value),
        _ => return None,
    };
    if value.is_null() {
        return Some(lit(false));
    }

    let constant = match value {
        // Also -0.
        ScalarValue::Float64(Some(0.0)) => lit(0_f64),
        ScalarValue::Float32(Some(0.0)) => lit(0_f32),
        _ => lit(value.clone()),
    };
    Some(binary_expr(column.clone(), op, constant))
}
