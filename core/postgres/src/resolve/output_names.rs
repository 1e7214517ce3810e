//! Determines the output column names of a query, as far as they follow from the SQL alone.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::analyzer::{Analyzer, NameResolver};
use crate::names::scope::ColumnLookup;
use crate::syntax_tree::nodes::is_non_star_item;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

/// Returns the names that a query's output is certain to have. It may have more, because `*` and
/// most expressions are not resolved.
pub(crate) fn known_output_names(select: &pb::SelectStmt) -> Vec<String> {
    // The first arm of a set operation names the columns.
    let mut first = select;
    while let Some(left) = first.larg.as_deref() {
        first = left;
    }
    if let Some(Some(NodeEnum::List(row))) = first.values_lists.first().map(|row| &row.node) {
        return (1..=row.items.len()).map(|at| format!("column{at}")).collect();
    }
    first.target_list.iter().filter_map(output_column_name).collect()
}

/// Like `known_output_names`, for a statement in WITH or FROM.
pub(crate) fn known_statement_output_names(query: Option<&Node>) -> Vec<String> {
    match query.map(|q| &q.node) {
        Some(Some(NodeEnum::SelectStmt(select))) => known_output_names(select),
        _ => Vec::new(),
    }
}

fn output_column_name(target: &Node) -> Option<String> {
    let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
    let value = target.val.as_deref()?;
    if !target.name.is_empty() {
        // PostgreSQL ignores the alias in `p.* AS name`.
        return is_non_star_item(value).then(|| target.name.clone());
    }
    match &value.node {
        Some(NodeEnum::ColumnRef(column)) => {
            column.fields.last().and_then(parse::as_string).map(str::to_owned)
        }
        Some(NodeEnum::FuncCall(call)) => {
            call.funcname.last().and_then(parse::as_string).map(str::to_owned)
        }
        _ => None,
    }
}

/// Returns the name if an item of ORDER BY, GROUP BY or DISTINCT ON is an unqualified name.
fn unqualified_name(item: &Node) -> Option<&str> {
    let item = match &item.node {
        Some(NodeEnum::SortBy(sort)) => sort.node.as_deref()?,
        _ => item,
    };
    match &item.node {
        Some(NodeEnum::ColumnRef(column)) => match column.fields.as_slice() {
            [only] => parse::as_string(only),
            _ => None,
        },
        _ => None,
    }
}

impl Analyzer<'_> {
    /// Analyses the items of ORDER BY or DISTINCT ON, where an unqualified name matches an output
    /// column first.
    pub(crate) fn analyze_sort_items(&mut self, items: &mut [Node], outputs: &BTreeSet<String>) {
        for item in items {
            match unqualified_name(item) {
                Some(name) if outputs.contains(name) => {
                    if let Some(NodeEnum::SortBy(sort)) = &item.node {
                        self.record_operator(&sort.use_op);
                    }
                }
                Some(_) => self.with_output_columns_in_scope(|walk| walk.node(item)),
                None => item.children(self),
            }
        }
    }

    /// Records the columns that the items of GROUP BY read.
    ///
    /// PostgreSQL matches a bare name with an input column (from FROM) first, and then with an
    /// output column (from the select list). `outputs` are the known names of the output columns.
    /// `item.children(self)` analyses an item as an ordinary expression over the input columns.
    pub(crate) fn analyze_group_items(&mut self, items: &mut [Node], outputs: &BTreeSet<String>) {
        for item in items {
            if let Some(NodeEnum::GroupingSet(set)) = item.node.as_mut() {
                self.analyze_group_items(&mut set.content, outputs);
                continue;
            }

            // PostgreSQL reads `(a, b)` as a list of items, and `ROW(a, b)` as one expression.
            if let Some(NodeEnum::RowExpr(row)) = item.node.as_mut()
                && row.row_format() == pb::CoercionForm::CoerceImplicitCast
            {
                self.analyze_group_items(&mut row.args, outputs);
                continue;
            }

            // Anything but a bare name is an ordinary expression over the input columns.
            let Some(name) = unqualified_name(item) else {
                item.children(self);
                continue;
            };
            // If the analysis budget is exhausted, the statement is marked as not fully analysed.
            let has_budget =
                self.resolver.charge_budget_for_lookup(&mut self.collector, &mut self.rewriter);
            if !has_budget {
                continue;
            }
            if self.resolver.is_input_column(name) {
                item.children(self);
                continue;
            }

            // A name that can only mean an output column reads nothing beyond the select list. Any
            // other name could be either kind, so it is resolved with both in scope.
            let is_only_output = outputs.contains(name) && !self.resolver.may_be_input_column(name);
            if !is_only_output {
                self.with_output_columns_in_scope(|walk| walk.node(item));
            }
        }
    }
}

impl NameResolver<'_> {
    fn is_input_column(&self, name: &str) -> bool {
        let sure = |hit| {
            matches!(hit, ColumnLookup::Column(_) | ColumnLookup::System(_) | ColumnLookup::Derived)
        };
        self.look_up_column_in_current_query(name).any(sure)
    }

    fn may_be_input_column(&self, name: &str) -> bool {
        self.look_up_column_in_current_query(name).any(|hit| hit != ColumnLookup::None)
    }

    fn look_up_column_in_current_query(&self, name: &str) -> impl Iterator<Item = ColumnLookup> {
        let entries = self.levels.last().map_or(&[][..], |l| l.entries.as_slice());
        entries.iter().filter(|e| e.unqualified).map(move |e| e.look_up_column(name))
    }
}
