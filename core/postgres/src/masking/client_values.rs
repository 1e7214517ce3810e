//! Recognises the forms of value expressions that clients write, and substitutes such values into
//! the SQL that this crate generates.

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::mask_sql::mask;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Visitor, visit_node_children};

/// The first parameter number that is used as a placeholder. No client has this many parameters.
const FIRST_PLACEHOLDER: i32 = 1_000_000;

/// Returns the placeholder parameter number for value `n`.
pub(crate) fn placeholder_number(n: usize) -> i32 {
    i32::try_from(n).map_or(FIRST_PLACEHOLDER, |n| FIRST_PLACEHOLDER.saturating_add(n))
}

/// Returns true if an expression is safe to evaluate twice: it consists of constants, parameters
/// and column references, and calls no function.
pub(crate) fn is_safe_to_evaluate_twice(value: &Node) -> bool {
    match &value.node {
        Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_) | NodeEnum::ColumnRef(_)) => true,

        // These are safe if all their operands are.
        Some(NodeEnum::TypeCast(cast)) => is_present_and_safe(cast.arg.as_deref()),
        Some(NodeEnum::CollateClause(collate)) => is_present_and_safe(collate.arg.as_deref()),
        Some(NodeEnum::NullTest(test)) => is_present_and_safe(test.arg.as_deref()),
        Some(NodeEnum::CoalesceExpr(coalesce)) => are_all_safe(&coalesce.args),
        Some(NodeEnum::BoolExpr(logic)) => are_all_safe(&logic.args),
        Some(NodeEnum::List(list)) => are_all_safe(&list.items),
        Some(NodeEnum::AArrayExpr(array)) => are_all_safe(&array.elements),
        Some(NodeEnum::AExpr(operator)) => {
            is_absent_or_safe(operator.lexpr.as_deref())
                && is_absent_or_safe(operator.rexpr.as_deref())
        }

        // The bulk update of ORMs: CASE WHEN id = 1 THEN … WHEN id = 2 THEN … END.
        Some(NodeEnum::CaseExpr(case)) => {
            is_absent_or_safe(case.arg.as_deref())
                && is_absent_or_safe(case.defresult.as_deref())
                && are_all_safe(&case.args)
        }
        Some(NodeEnum::CaseWhen(when)) => {
            is_absent_or_safe(when.expr.as_deref()) && is_absent_or_safe(when.result.as_deref())
        }

        // The only safe subquery is `(SELECT x)`, with one safe value and no other clause.
        Some(NodeEnum::SubLink(_)) => {
            let Some(row) = row_constructor_values(value) else { return false };
            row.len() == 1 && are_all_safe(&row)
        }
        _ => false,
    }
}

fn are_all_safe(operands: &[Node]) -> bool {
    operands.iter().all(is_safe_to_evaluate_twice)
}

fn is_present_and_safe(operand: Option<&Node>) -> bool {
    operand.is_some_and(is_safe_to_evaluate_twice)
}

fn is_absent_or_safe(operand: Option<&Node>) -> bool {
    operand.is_none_or(is_safe_to_evaluate_twice)
}

/// A visitor that searches an expression for constants, parameters, columns and subqueries.
struct InputValueFinder(bool);

impl Visitor for InputValueFinder {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            None => {}
            Some(
                NodeEnum::AConst(_)
                | NodeEnum::ParamRef(_)
                | NodeEnum::ColumnRef(_)
                | NodeEnum::SelectStmt(_),
            ) => self.0 = true,
            // The analyser reports unknown nodes as opaque.
            Some(inner) => drop(visit_node_children(inner, self)),
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, _: &mut pb::SelectStmt) {
        self.0 = true;
    }
}

/// Returns true if an expression contains a constant, a parameter, a column or a subquery.
pub(crate) fn contains_input_value(value: &Node) -> bool {
    let mut values = InputValueFinder(false);
    values.node(&mut value.clone());
    values.0
}

/// Returns the values of `ROW(x, y)`, or of `(SELECT x, y)` without other clauses.
pub(crate) fn row_constructor_values(value: &Node) -> Option<Vec<Node>> {
    let select = match &value.node {
        Some(NodeEnum::RowExpr(row)) => return Some(row.args.clone()),
        Some(NodeEnum::SubLink(link)) => match &link.subselect.as_deref()?.node {
            Some(NodeEnum::SelectStmt(select)) => select,
            _ => return None,
        },
        _ => return None,
    };
    let values = |targets: &[Node]| -> Option<Vec<Node>> {
        let value = |target: &Node| match &target.node {
            Some(NodeEnum::ResTarget(target)) => Some(Node::clone(target.val.as_deref()?)),
            _ => None,
        };
        targets.iter().map(value).collect()
    };
    let alone = pb::SelectStmt { target_list: select.target_list.clone(), ..empty_select() };
    (**select == alone).then(|| values(&select.target_list)).flatten()
}

/// Returns an empty `SELECT` as the parser produces it.
fn empty_select() -> pb::SelectStmt {
    parse::parse_query("SELECT").map_or_else(|_| pb::SelectStmt::default(), |select| *select)
}

/// Casts a bare NULL to `text`. The deparser would otherwise print a cast of it as `interval NULL`.
fn cast_bare_null(value: &Node) -> Node {
    let is_null = matches!(&value.node, Some(NodeEnum::AConst(constant)) if constant.isnull);
    let typed = is_null.then(|| mask::parse_expression("NULL::pg_catalog.text")).flatten();
    typed.map_or_else(|| value.clone(), |node| Node { node: Some(node) })
}

/// Replaces placeholders by the client's expressions.
struct PlaceholderFiller<'v> {
    values: &'v [&'v Node],
    /// Whether a real table is in scope. A client's expression could read its masked columns there.
    has_table_in_scope: bool,
    is_refused: bool,
}

impl Visitor for PlaceholderFiller<'_> {
    fn node(&mut self, node: &mut Node) {
        if let Some(NodeEnum::ParamRef(parameter)) = &node.node
            && let Some(at) = parameter.number.checked_sub(FIRST_PLACEHOLDER)
            && let Some(value) = usize::try_from(at).ok().and_then(|at| self.values.get(at))
        {
            self.is_refused |= self.has_table_in_scope;
            *node = cast_bare_null(value);
            return;
        }
        match node.node.as_mut() {
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            // SQL that this crate generated has no unknown nodes.
            Some(inner) => drop(visit_node_children(inner, self)),
            None => {}
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, select: &mut pb::SelectStmt) {
        use crate::syntax_tree::visitor::Children;
        let is_isolated = |item: &Node| matches!(&item.node, Some(NodeEnum::RangeSubselect(subquery)) if !subquery.lateral);
        let outer = self.has_table_in_scope;
        let inner = outer || !select.from_clause.iter().all(is_isolated);
        for item in &mut select.from_clause {
            self.has_table_in_scope = if is_isolated(item) { outer } else { inner };
            self.node(item);
        }
        self.has_table_in_scope = inner;
        select.target_list.children(self);
        select.where_clause.children(self);
        self.has_table_in_scope = outer;
    }
}

/// Parses an expression that this crate wrote, and replaces `$1000000` and so on by `values`. Returns `None` if a value would be
/// evaluated in the scope of a table that the expression reads (E7).
pub(crate) fn fill_placeholders(text: &str, values: &[&Node]) -> Option<Node> {
    let mut expression = Node { node: Some(mask::parse_expression(text)?) };
    let mut places = PlaceholderFiller { values, has_table_in_scope: false, is_refused: false };
    places.node(&mut expression);
    (!places.is_refused).then_some(expression)
}

/// Splits `(a, b) = ROW(x, y)` or `(a, b) = (SELECT x, y)` into separate assignments.
pub(crate) fn split_row_assignments(targets: &mut [Node]) {
    for target in targets {
        let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { continue };
        let Some(Some(NodeEnum::MultiAssignRef(part))) = target.val.as_deref().map(|v| &v.node)
        else {
            continue;
        };
        let Some(row) = part.source.as_deref().and_then(row_constructor_values) else { continue };
        let at = usize::try_from(part.colno).ok().and_then(|n| n.checked_sub(1));
        if let Some(value) = at.and_then(|at| row.get(at)) {
            target.val = Some(Box::new(value.clone()));
        }
    }
}

/// Returns the multi-column assignment `(a, b) = (SELECT …)` that `target` is part of.
pub(crate) fn multi_assignment(target: &Node) -> Option<&pb::MultiAssignRef> {
    let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
    match &target.val.as_deref()?.node {
        Some(NodeEnum::MultiAssignRef(part)) => Some(part),
        _ => None,
    }
}

/// The mutable version of `multi_assignment`.
pub(crate) fn multi_assignment_mut(target: &mut Node) -> Option<&mut pb::MultiAssignRef> {
    let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { return None };
    match target.val.as_deref_mut()?.node.as_mut() {
        Some(NodeEnum::MultiAssignRef(part)) => Some(part),
        _ => None,
    }
}

/// Replaces the subquery in the FROM clause of `outer` by `query`. Both are of the form `(SELECT
/// …)`.
pub(crate) fn replace_from_clause_subquery(outer: &mut Node, query: &Node) -> Option<()> {
    let (Some(NodeEnum::SubLink(outer)), Some(NodeEnum::SubLink(query))) =
        (outer.node.as_mut(), &query.node)
    else {
        return None;
    };
    let Some(NodeEnum::SelectStmt(select)) = outer.subselect.as_deref_mut()?.node.as_mut() else {
        return None;
    };
    let Some(NodeEnum::RangeSubselect(from)) = select.from_clause.first_mut()?.node.as_mut() else {
        return None;
    };
    from.subquery.clone_from(&query.subselect);
    Some(())
}

/// Returns the alias and the VALUES list of `SELECT … FROM (VALUES …) AS v ORDER BY …`, which
/// yields one row per list row. ORMs use this form to get inserted rows back in order.
pub(crate) fn as_select_from_values(
    select: &pb::SelectStmt,
) -> Option<(&pb::Alias, &pb::SelectStmt)> {
    let [Node { node: Some(NodeEnum::RangeSubselect(from)) }] = select.from_clause.as_slice()
    else {
        return None;
    };
    let Some(NodeEnum::SelectStmt(list)) = &from.subquery.as_deref()?.node else { return None };

    let is_values_list = !list.values_lists.is_empty();
    if !is_values_list || !is_plain_query(list) || !is_plain_query(select) {
        return None;
    }
    from.alias.as_ref().map(|alias| (alias, &**list))
}

/// Returns true if a query has no clause other than a select list, FROM, VALUES and ORDER BY.
fn is_plain_query(select: &pb::SelectStmt) -> bool {
    select.distinct_clause.is_empty()
        && select.group_clause.is_empty()
        && select.window_clause.is_empty()
        && select.locking_clause.is_empty()
        && select.where_clause.is_none()
        && select.having_clause.is_none()
        && select.limit_offset.is_none()
        && select.limit_count.is_none()
        && select.into_clause.is_none()
        && select.with_clause.is_none()
        && select.larg.is_none()
}

/// Returns the expressions of a query's select list and ORDER BY clause.
pub(crate) fn output_and_sort_exprs(select: &pb::SelectStmt) -> impl Iterator<Item = &Node> {
    select.target_list.iter().chain(&select.sort_clause).filter_map(|part| match &part.node {
        Some(NodeEnum::ResTarget(target)) => target.val.as_deref(),
        Some(NodeEnum::SortBy(sort)) => sort.node.as_deref(),
        _ => Some(part),
    })
}

/// Returns true if a reference is certainly a column. A qualified name that is not in `columns` may
/// be a function call.
pub(crate) fn is_known_column(named: &pb::ColumnRef, columns: &[String]) -> bool {
    let name = named.fields.last().and_then(parse::as_string);
    name.is_some_and(|name| named.fields.len() == 1 || columns.iter().any(|c| c == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_not_filled_where_a_table_is_in_scope() {
        let value = Node { node: mask::parse_expression("ssn") };
        for (text, is_built) in [
            ("EXISTS (SELECT FROM t WHERE t.id = $1000000)", false),
            ("EXISTS (SELECT FROM t WHERE t.id = (SELECT $1000000))", false),
            ("EXISTS (SELECT FROM t, LATERAL (SELECT $1000000) v)", false),
            ("EXISTS (SELECT FROM t JOIN (SELECT 1) v ON $1000000)", false),
            ("EXISTS (SELECT FROM t, (SELECT $1000000 AS id) v WHERE t.id = v.id)", true),
            ("EXISTS (SELECT FROM t) AND $1000000", true),
        ] {
            assert_eq!(fill_placeholders(text, &[&value]).is_some(), is_built, "{text}");
        }
    }
}
