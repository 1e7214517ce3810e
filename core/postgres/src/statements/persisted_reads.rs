//! Detects statements that persist the rows that they read: in other rows, in a cursor, or where
//! other sessions can see them.
//!
//! If a name turns out to have resolved to another relation, a result can still be withheld, but
//! persisted rows have to be rolled back (E3).

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::{SessionEffect, ValueRetention};

use crate::analyzer::{ClauseContext, FactCollector};
use crate::masking::client_values;
use crate::syntax_tree::nodes::{is_const_or_param, visit_clauses};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

impl FactCollector {
    /// Records that the statement persists rows that it reads, if `kept` is true.
    pub(crate) fn record_persisted_rows(&mut self, kept: bool, clause: &ClauseContext) {
        if !kept || clause.is_plan_only {
            return;
        }
        let ended = self.facts.session.contains(&SessionEffect::TransactionEnd);
        let copies = if ended { ValueRetention::KeptBehindEnd } else { ValueRetention::Kept };
        self.facts.rows.retention = self.facts.rows.retention.max(copies);
    }
}

/// A visitor that searches values for a reference to a column or a relation.
struct CopySourceFinder<'n> {
    /// The column being assigned. A reference to it copies nothing.
    assigned_column: Option<&'n str>,
    /// True if column references refer to a VALUES list in the statement.
    reads_values_list: bool,
    /// True in `ON CONFLICT`. Anywhere else, `excluded` is the alias of a relation.
    has_excluded_row: bool,
    is_found: bool,
}

impl Visitor for CopySourceFinder<'_> {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            None => {}
            Some(NodeEnum::ColumnRef(column)) => {
                let fields = parse::strings(&column.fields);
                let is_offered = self.has_excluded_row
                    && fields.len() > 1
                    && fields.first().is_some_and(|f| f == "excluded");
                let is_own = self.assigned_column.is_some()
                    && fields.last().map(String::as_str) == self.assigned_column;
                self.is_found |= !(self.reads_values_list || is_offered || is_own);
            }
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            Some(NodeEnum::RangeVar(_)) => self.is_found = true,
            // The analyser reports unknown nodes as opaque.
            Some(inner) => drop(visit_node_children(inner, self)),
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {
        self.is_found = true;
    }

    fn select(&mut self, select: &mut pb::SelectStmt) {
        select.values_lists.children(self);
        visit_clauses(select, self);
    }
}

/// Returns true if an INSERT copies data from existing rows.
pub(crate) fn insert_copies_data(rows: Option<&mut Node>) -> bool {
    let reads_values_list = match rows.as_ref().and_then(|rows| rows.node.as_ref()) {
        Some(NodeEnum::SelectStmt(select)) => {
            client_values::as_select_from_values(select).is_some()
        }
        _ => false,
    };
    let mut sources = CopySourceFinder {
        assigned_column: None,
        reads_values_list,
        has_excluded_row: false,
        is_found: false,
    };
    rows.into_iter().for_each(|rows| rows.children(&mut sources));
    sources.is_found
}

/// Returns true if an assignment copies from another column. `alone` is true if no other relation
/// is in scope.
pub(crate) fn set_list_copies_data(targets: &mut [Node], alone: bool) -> bool {
    assignments_copy_data(targets, alone, false)
}

/// Returns true if an assignment of `ON CONFLICT` copies from another column.
pub(crate) fn upsert_copies_data(targets: &mut [Node]) -> bool {
    assignments_copy_data(targets, true, true)
}

fn assignments_copy_data(targets: &mut [Node], alone: bool, has_excluded_row: bool) -> bool {
    targets.iter_mut().any(|target| {
        let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { return true };
        let assigned_column = alone.then_some(target.name.as_str());
        let mut sources = CopySourceFinder {
            assigned_column,
            reads_values_list: false,
            has_excluded_row,
            is_found: false,
        };
        target.val.children(&mut sources);
        sources.is_found
    })
}

/// Returns true if a call leaves row data where it can be read later.
pub(crate) fn call_persists_data(name: &str, arguments: &[Node]) -> bool {
    crate::builtin_functions::exposes_args_to_other_sessions(name)
        && !arguments.iter().all(is_const_or_param)
}
