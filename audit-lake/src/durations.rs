//! `extract` of the time between two others. The engine counts all of it in the unit that is asked for, and loses the fraction from two seconds on;
//! PostgreSQL has days, hours, minutes and seconds, each without the larger ones.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, lit};
use datafusion::optimizer::AnalyzerRule;

use crate::bounded::inputs;

const SECOND_US: i64 = 1_000_000;
const MINUTE_US: i64 = 60 * SECOND_US;
const HOUR_US: i64 = 60 * MINUTE_US;

/// Reckons with microseconds instead. Stands behind the rules that give calls their types.
#[derive(Debug)]
pub(crate) struct Durations;

impl AnalyzerRule for Durations {
    fn analyze(&self, plan: LogicalPlan, _config: &ConfigOptions) -> Result<LogicalPlan> {
        let reckoned = plan.transform_up_with_subqueries(|node| {
            let (schema, names) = (inputs(&node), NamePreserver::new(&node));
            node.map_expressions(|expr| {
                let name = names.save(&expr);
                let expr = expr.transform_up(|expr| {
                    Ok(part(&expr, &schema).map_or_else(|| Transformed::no(expr), Transformed::yes))
                })?;
                Ok(expr.update_data(|expr| name.restore(expr)))
            })
        })?;
        Ok(reckoned.data)
    }

    fn name(&self) -> &str {
        "durations"
    }
}

/// `None`: it is something else, or the engine is right about it.
fn part(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("date_part", [unit, of]) = (call.name(), &call.args[..]) else { return None };
    let unit = unit.as_literal()?.try_as_str()??.trim_matches('\'').to_lowercase();
    let DataType::Duration(_) = of.get_type(schema).ok()? else { return None };
    let us = cast(cast(of.clone(), DataType::Duration(TimeUnit::Microsecond)), DataType::Int64);
    let part = match unit.as_str() {
        "epoch" => cast(us, DataType::Float64) / lit(SECOND_US as f64),
        "hour" | "hours" | "h" | "hr" | "hrs" => us % lit(24 * HOUR_US) / lit(HOUR_US),
        "minute" | "minutes" | "m" | "min" | "mins" => us % lit(HOUR_US) / lit(MINUTE_US),
        "second" | "seconds" | "s" | "sec" | "secs" => us % lit(MINUTE_US) / lit(SECOND_US),
        "millisecond" | "milliseconds" | "ms" | "msec" | "msecs" => {
            us % lit(MINUTE_US) / lit(1_000_i64)
        }
        "microsecond" | "microseconds" | "us" | "usec" | "usecs" => us % lit(MINUTE_US),
        _ => return None,
    };
    Some(cast(part, expr.get_type(schema).ok()?))
}
