//! Size limits for a fully expanded syntax tree. DataFusion plans without yielding, in time that is
//! quadratic or cubic in these sizes.

use std::ops::ControlFlow;
use std::rc::Rc;

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Select, TableFactor, TableWithJoins, Visit, visit_expressions,
};
use writ_model::sqlstate::TOO_LARGE;

use super::is_and_or;
use super::scope::ScopeColumn;
use crate::error::pg_error;

/// The maximum nesting depth of expressions, not counting `AND` and `OR`.
const DEPTH_MAX: usize = 128;
/// The maximum number of expression nodes.
const EXPR_NODES_MAX: usize = 400_000;
/// The maximum number of items in a select list or `GROUP BY`, as in PostgreSQL.
pub(super) const TARGET_LIST_ITEMS_MAX: usize = 1_664;
/// The maximum number of grouping sets, as in PostgreSQL.
const GROUPING_SETS_MAX: usize = 4_096;
/// The maximum number of keys across all grouping sets.
const GROUPING_SET_KEYS_MAX: usize = 256;
/// The maximum number of tables in one `FROM` clause.
const TABLES_MAX: usize = 64;

/// The current expression depth and the number of nodes seen so far.
#[derive(Default)]
pub(super) struct TreeBudget {
    depth: usize,
    nodes: usize,
}

pub(super) fn check_limit(count: usize, most: usize, what: &str) -> Result<()> {
    match count <= most {
        true => Ok(()),
        false => Err(pg_error(TOO_LARGE, format!("a statement may have at most {most} {what}"))),
    }
}

fn nesting_depth_cost(expr: &Expr) -> usize {
    match expr {
        Expr::CompoundFieldAccess { access_chain, .. } => access_chain.len(),
        other => usize::from(!is_and_or(other)),
    }
}

impl TreeBudget {
    fn charge_nodes(&mut self, parts: usize) -> Result<()> {
        self.nodes += parts;
        check_limit(
            self.nodes,
            EXPR_NODES_MAX,
            "expression nodes after expansion; split it into smaller statements",
        )
    }

    pub(super) fn enter_expr(&mut self, expr: &Expr) -> Result<()> {
        self.depth += nesting_depth_cost(expr);
        let what =
            "levels in an expression; write its parts with WITH, or concat() instead of many ||";
        check_limit(self.depth, DEPTH_MAX, what).and_then(|()| self.charge_nodes(1))
    }

    pub(super) fn leave_expr(&mut self, expr: &Expr) {
        self.depth -= nesting_depth_cost(expr);
    }

    /// Copies the columns of a `*`, counting them against the limit.
    pub(super) fn clone_columns_within_budget(
        &mut self,
        all: &[Rc<ScopeColumn>],
    ) -> Result<Vec<ScopeColumn>> {
        all.iter()
            .map(|it| {
                Ok(ScopeColumn {
                    name: it.name.clone(),
                    value: self.clone_within_budget(&it.value)?,
                })
            })
            .collect()
    }

    /// Clones `part`, counting its nodes against the limit.
    pub(super) fn clone_within_budget<T: Visit + Clone>(&mut self, part: &T) -> Result<T> {
        let mut parts = 0;
        let _: ControlFlow<()> = visit_expressions(part, |expr| {
            // A long literal counts by its length, because each copy duplicates it.
            parts += if let Expr::Value(literal) = expr {
                1 + literal.to_string().len() / 64
            } else {
                1
            };
            ControlFlow::Continue(())
        });
        self.charge_nodes(parts).map(|()| part.clone())
    }
}

fn count_tables(from: &TableWithJoins) -> usize {
    let one = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => count_tables(table_with_joins),
        _ => 1,
    };
    one(&from.relation) + from.joins.iter().map(|join| one(&join.relation)).sum::<usize>()
}

pub(super) fn check_select_size_limits(select: &Select) -> Result<()> {
    check_limit(select.projection.len(), TARGET_LIST_ITEMS_MAX, "columns in a select list")?;
    let table_count = select.from.iter().map(count_tables).sum();
    check_limit(table_count, TABLES_MAX, "tables in one FROM")?;

    let GroupByExpr::Expressions(items, _) = &select.group_by else { return Ok(()) };
    let mut key_count = 0;
    let mut set_count = 1_usize;
    for item in items {
        let (item_keys, item_sets) = match item {
            Expr::Cube(lists) => (lists.iter().flatten().count(), 1 << lists.len().min(31)),
            Expr::Rollup(lists) => (lists.iter().flatten().count(), lists.len() + 1),
            Expr::GroupingSets(lists) => (lists.iter().flatten().count(), lists.len()),
            Expr::Tuple(keys) => (keys.len(), 1),
            _ => (1, 1),
        };
        key_count += item_keys;
        set_count = set_count.saturating_mul(item_sets);
    }

    check_limit(set_count, GROUPING_SETS_MAX, "grouping sets")?;
    let keys_max = if set_count > 1 { GROUPING_SET_KEYS_MAX } else { TARGET_LIST_ITEMS_MAX };
    check_limit(key_count, keys_max, "keys in this kind of GROUP BY")
}
