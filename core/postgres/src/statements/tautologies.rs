//! Detects, on a best-effort basis, write conditions that are true for every row.
//!
//! Whether a condition matches only a few rows is established by `write_extent`, or by counting the
//! rows.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;

use crate::names::scope::SYSTEM_COLUMNS;
use crate::syntax_tree::nodes::visit_clauses;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Visitor, visit_node_children};

/// The maximum number of OR arms that are compared with each other.
const OR_OPERANDS_MAX: usize = 64;

/// The target relation of a write, as its conditions refer to it.
#[derive(Clone, Copy)]
pub(crate) struct WriteTarget<'a> {
    /// The name that qualifies its columns.
    pub(crate) alias: &'a str,
    /// The relation, or `None` if its columns are unknown.
    pub(crate) relation: Option<&'a Relation>,
}

/// Returns true if `condition` can be false for a row of `target`.
pub(crate) fn can_exclude_rows(condition: &Node, target: WriteTarget<'_>) -> bool {
    !is_tautology(condition, target)
}

impl WriteTarget<'_> {
    /// Returns true if `column` may belong to the target. Another table's columns do not depend on
    /// the target's row.
    fn may_have_column(self, column: &pb::ColumnRef) -> bool {
        match parse::strings(&column.fields).as_slice() {
            [.., table, _] => table == self.alias,
            [name] => {
                name == self.alias
                    || SYSTEM_COLUMNS.contains(&name.as_str())
                    || self.relation.is_none_or(|relation| relation.column(name).is_some())
            }
            [] => false,
        }
    }
}

/// A visitor that searches for a dependency on the target's row.
struct TargetRowFinder<'a> {
    target: WriteTarget<'a>,
    is_found: bool,
}

impl Visitor for TargetRowFinder<'_> {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(column)) => {
                self.is_found |= self.target.may_have_column(column)
            }
            Some(NodeEnum::CurrentOfExpr(_)) => self.is_found = true,
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            Some(inner) => {
                // The analyser reports unknown nodes as opaque. Here they are just not columns.
                let _ = visit_node_children(inner, self);
            }
            None => {}
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, select: &mut pb::SelectStmt) {
        visit_clauses(select, self);
    }
}

fn depends_on_target_row(node: &Node, target: WriteTarget<'_>) -> bool {
    let mut rows = TargetRowFinder { target, is_found: false };
    rows.node(&mut node.clone());
    rows.is_found
}

fn is_tautology(node: &Node, target: WriteTarget<'_>) -> bool {
    let Some(inner) = node.node.as_ref() else { return true };
    if !depends_on_target_row(node, target) {
        // `true`, `1 = 1`, `now() > …`, `EXISTS (SELECT 1)`: the same for every row.
        return true;
    }
    match inner {
        NodeEnum::BoolExpr(expression) => is_boolean_tautology(expression, target),
        NodeEnum::AExpr(expression) => is_comparison_tautology(expression),
        NodeEnum::NullTest(test) => {
            let not_null = test.nulltesttype() == pb::NullTestType::IsNotNull;
            not_null && test.arg.as_deref().is_some_and(|a| is_not_null_column(a, target))
        }
        NodeEnum::CoalesceExpr(expression) => {
            expression.args.last().is_some_and(|last| is_tautology(last, target))
        }
        _ => false,
    }
}

fn is_boolean_tautology(expression: &pb::BoolExpr, target: WriteTarget<'_>) -> bool {
    match expression.boolop() {
        pb::BoolExprType::AndExpr => expression.args.iter().all(|a| is_tautology(a, target)),
        pb::BoolExprType::OrExpr => {
            expression.args.iter().any(|a| is_tautology(a, target))
                || has_condition_and_its_negation(&expression.args)
        }
        _ => false,
    }
}

/// Returns true if two of the arms are a condition and its negation.
fn has_condition_and_its_negation(arms: &[Node]) -> bool {
    let arms = arms.get(..OR_OPERANDS_MAX).unwrap_or(arms);
    let pairs =
        arms.iter().enumerate().flat_map(|(at, a)| arms.iter().skip(at + 1).map(move |b| (a, b)));
    pairs.into_iter().any(|(a, b)| is_negation_of(a, b) || is_negation_of(b, a))
}

fn is_negation_of(a: &Node, b: &Node) -> bool {
    match (&a.node, &b.node) {
        (Some(NodeEnum::NullTest(a)), Some(NodeEnum::NullTest(b))) => {
            a.nulltesttype != b.nulltesttype && is_same_expr(a.arg.as_deref(), b.arg.as_deref())
        }
        (_, Some(NodeEnum::BoolExpr(not))) if not.boolop() == pb::BoolExprType::NotExpr => {
            not.args.first().is_some_and(|inner| parse::are_expressions_equal(a, inner))
        }
        (Some(NodeEnum::AExpr(a)), Some(NodeEnum::AExpr(b))) => {
            let ops = (operator_name(a), operator_name(b));
            let pair = |x: &str, y: &str| ops == (Some(x), Some(y)) || ops == (Some(y), Some(x));
            (pair("=", "<>") || pair("<", ">=") || pair(">", "<=") || pair("<=", ">="))
                && is_same_expr(a.lexpr.as_deref(), b.lexpr.as_deref())
                && is_same_expr(a.rexpr.as_deref(), b.rexpr.as_deref())
        }
        _ => false,
    }
}

fn operator_name(expression: &pb::AExpr) -> Option<&str> {
    expression.name.last().and_then(parse::as_string)
}

fn is_same_expr(a: Option<&Node>, b: Option<&Node>) -> bool {
    matches!((a, b), (Some(a), Some(b)) if parse::are_expressions_equal(a, b))
}

fn is_comparison_tautology(expression: &pb::AExpr) -> bool {
    use pb::AExprKind::{AexprBetween, AexprIlike, AexprLike, AexprNotDistinct, AexprOp};
    let reflexive = is_same_expr(expression.lexpr.as_deref(), expression.rexpr.as_deref());
    let operator = operator_name(expression);
    match expression.kind() {
        AexprOp => reflexive && matches!(operator, Some("=" | "<=" | ">=" | "~" | "~~")),
        AexprNotDistinct => reflexive,
        AexprLike | AexprIlike => {
            let pattern = expression.rexpr.as_deref().and_then(parse::string_constant);
            reflexive
                || (matches!(operator, Some("~~" | "~~*"))
                    && pattern.is_some_and(|p| !p.is_empty() && p.chars().all(|c| c == '%')))
        }
        AexprBetween => false,
        _ => false,
    }
}

fn is_not_null_column(node: &Node, target: WriteTarget<'_>) -> bool {
    let Some(NodeEnum::ColumnRef(column)) = &node.node else { return false };
    let name = column.fields.last().and_then(parse::as_string);
    let column = name.and_then(|n| target.relation.and_then(|t| t.column(n)));
    column.is_some_and(|c| c.not_null)
}
