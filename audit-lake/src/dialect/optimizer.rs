//! Rules around those of the engine's optimizer, where these would change an answer. `deploy/answers_grammar.py` makes the statements that show it.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::NullEquality;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, binary_expr};
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

type Rewritten = Result<Transformed<LogicalPlan>>;
type AnyRule = Arc<dyn OptimizerRule + Send + Sync>;

/// Its name, and what it makes of each step of a plan.
#[derive(Debug)]
struct Rule(&'static str, fn(LogicalPlan) -> Rewritten);

impl OptimizerRule for Rule {
    fn name(&self) -> &str {
        self.0
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Rewritten {
        self.1(plan)
    }
}

/// Those of one round of the optimizer.
pub(crate) fn rules() -> Vec<AnyRule> {
    let spell: AnyRule = Arc::new(Rule("spell_out_null_keys", spell_out_null_keys));
    let find_keys: AnyRule = Arc::new(ExtractEquijoinPredicate::new());
    let mut rules = vec![Arc::clone(&spell)];
    for rule in Optimizer::new().rules {
        let finds_keys = rule.name() == find_keys.name();
        rules.push(rule);
        rules.extend(finds_keys.then(|| Arc::clone(&spell)));
    }
    rules.extend([find_keys, Arc::new(Rule("order_by_each_key_once", order_by_each_key_once))]);
    rules
}

/// A join says for all its keys whether NULL meets NULL, and the engine moves keys between joins without a look at that. So keys for which it does
/// are conditions while the engine's rules run, and become keys again at the end of each round.
fn spell_out_null_keys(plan: LogicalPlan) -> Rewritten {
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

/// An aggregate that is ordered twice by one value fails in the engine, and `DISTINCT ON` is made of such aggregates.
fn order_by_each_key_once(plan: LogicalPlan) -> Rewritten {
    if !matches!(plan, LogicalPlan::Aggregate(_)) {
        return Ok(Transformed::no(plan));
    }
    let once = |mut part: Expr| {
        let Expr::AggregateFunction(call) = &mut part else { return Ok(Transformed::no(part)) };
        let (count, mut known) = (call.params.order_by.len(), HashSet::new());
        call.params.order_by.retain(|key| known.insert(key.expr.clone().unalias()));
        Ok(Transformed::new_transformed(part, known.len() < count))
    };
    let names = NamePreserver::new(&plan);
    plan.map_expressions(|expr| {
        let name = names.save(&expr);
        Ok(expr.transform_down(once)?.update_data(|expr| name.restore(expr)))
    })
}
