//! Finds the columns that a query can refer to, so that a masked subselect can omit the others.
//!
//! The search uses only the syntax tree, so an error in name resolution cannot affect it (E7). An omitted column's name
//! occurs nowhere in the query, so no reference can resolve to something else in its place.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;

use crate::syntax_tree::nodes::alias_and_columns;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// The names in the column references of a query string, in any scope.
#[derive(Default)]
pub(crate) struct NamedColumns {
    /// The last name of each reference, and the names in USING.
    names: BTreeSet<String>,
    /// The names that follow each qualifier. `None` stands for `*`.
    fields: BTreeMap<String, BTreeSet<Option<String>>>,
    /// True if the query can use the columns of any relation without naming them.
    has_unnamed_use: bool,
}

impl NamedColumns {
    /// Returns `None` if every subselect needs all its columns.
    pub(crate) fn find(tree: &mut pb::ParseResult) -> Option<Self> {
        let mut found = Self::default();
        for raw in &mut tree.stmts {
            let NodeEnum::SelectStmt(select) = raw.stmt.as_mut()?.node.as_mut()? else {
                return None;
            };
            found.select(select);
        }
        (!found.has_unnamed_use).then_some(found)
    }

    /// Returns a superset of the columns that the query can use from the FROM item `written`, or `None` for all.
    pub(crate) fn columns_needed_from(
        &self,
        written: &pb::RangeVar,
        relation: &Relation,
    ) -> Option<&BTreeSet<String>> {
        let (alias, renames) = alias_and_columns(written.alias.as_ref());
        let alias = if alias.is_empty() { &written.relname } else { alias };
        // `alias.f` passes the whole row to the function `f`, unless `f` is a column.
        let is_column =
            |field: &Option<String>| field.as_ref().is_some_and(|it| relation.column(it).is_some());
        let uses_row = self.names.contains(alias)
            || !self.fields.get(alias).into_iter().flatten().all(is_column);
        (renames.is_empty() && !uses_row).then_some(&self.names)
    }

    fn add_reference(&mut self, reference: &pb::ColumnRef) {
        let mut parts = reference.fields.iter().rev().map(identifier);
        let last = parts.next().flatten();
        self.names.extend(last.clone());
        match parts.next().flatten() {
            Some(qualifier) => self.fields.entry(qualifier).or_default().extend([last]),
            None => self.has_unnamed_use |= last.is_none(),
        }
    }
}

fn identifier(node: &Node) -> Option<String> {
    let NodeEnum::String(name) = node.node.as_ref()? else { return None };
    Some(name.sval.clone())
}

impl Visitor for NamedColumns {
    fn node(&mut self, node: &mut Node) {
        let Some(node) = node.node.as_mut() else { return };
        match node {
            NodeEnum::ColumnRef(reference) => return self.add_reference(reference),
            NodeEnum::JoinExpr(join) => {
                self.has_unnamed_use |= join.is_natural || join.alias.is_some();
                self.names.extend(join.using_clause.iter().filter_map(identifier));
            }
            NodeEnum::SelectStmt(select) => return self.select(select),
            _ => {}
        }
        // This fails for a write in WITH, whose rewrite adds references of its own.
        self.has_unnamed_use |= visit_node_children(node, self).is_err();
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    /// Collects the column names that a query mentions, so that the subquery which replaces a
    /// masked table can omit the other columns. `x.children(self)` visits `x` and records its
    /// column references in `self`.
    fn select(&mut self, select: &mut pb::SelectStmt) {
        // The pattern lists every field, so that a new clause cannot be overlooked.
        let pb::SelectStmt {
            distinct_clause,
            target_list,
            from_clause,
            where_clause,
            group_clause,
            having_clause,
            window_clause,
            values_lists,
            sort_clause,
            limit_offset,
            limit_count,
            with_clause,
            larg,
            rarg,
            into_clause: _,
            locking_clause: _,
            group_distinct: _,
            limit_option: _,
            op: _,
            all: _,
        } = select;

        // With GROUP BY, the masking rewrite may add references to columns that the client did not
        // name. No column can be omitted then, which `has_unnamed_use` records.
        self.has_unnamed_use |= !group_clause.is_empty();

        let lists =
            [distinct_clause, target_list, from_clause, window_clause, values_lists, sort_clause];
        for list in lists {
            list.children(self);
        }
        for expression in [where_clause, having_clause, limit_offset, limit_count] {
            expression.children(self);
        }
        with_clause.children(self);
        larg.children(self);
        rarg.children(self);
    }
}
