//! The relations and columns that SQL names itself, as opposed to those that its functions and triggers read.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{Relation, RelationKind};

use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;

/// The identity of a relation that SQL names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NamedRelation {
    /// A relation of the catalog, by OID.
    Known(u32),
    /// A temporary, system or unknown relation, by name.
    Other(String),
}

impl NamedRelation {
    /// Returns `None` for a user's view, which the rewrite may replace with its definition.
    pub(crate) fn new(found: ResolvedRelation<'_>, name: &str) -> Option<Self> {
        match found {
            ResolvedRelation::Relation(it) if it.kind == RelationKind::View && !it.is_system() => {
                None
            }
            ResolvedRelation::Relation(it) => Some(Self::Known(it.oid)),
            ResolvedRelation::System(_)
            | ResolvedRelation::Temporary
            | ResolvedRelation::Unknown => Some(Self::Other(name.to_owned())),
        }
    }
}

/// A column reference as it is written.
#[derive(Debug, Clone)]
pub(crate) struct WrittenReference {
    /// Its byte offset.
    pub(crate) location: i32,
    pub(crate) parts: Vec<String>,
}

/// A read of some columns of one relation.
#[derive(Debug)]
pub(crate) struct DirectRead {
    pub(crate) oid: u32,
    /// True if inheritance children are excluded (`ONLY`).
    pub(crate) only: bool,
    pub(crate) is_target: bool,
    pub(crate) columns: Vec<String>,
    /// The reference that reads them. A join or COPY reads columns without one.
    pub(crate) reference: Option<WrittenReference>,
}

/// The reads of one query string, and the positions in which a masked column is allowed.
#[derive(Debug, Default)]
pub(crate) struct ColumnReferences {
    /// The reference that is being resolved.
    pub(crate) current: Option<WrittenReference>,
    pub(crate) reads: Vec<DirectRead>,
    /// The OIDs of the views and materialized views in FROM clauses, each with the locations of its name.
    pub(crate) views: BTreeMap<u32, Vec<i32>>,
    /// The locations of the references that a write-back guard assigns to their own column.
    pub(crate) guards: BTreeSet<i32>,
    /// The locations of the references that a qualified `=` compares with a value, each with the operator's schema.
    pub(crate) equalities: BTreeMap<i32, String>,
}

impl ColumnReferences {
    pub(crate) fn note_read(
        &mut self,
        relation: &Relation,
        columns: &[String],
        only: bool,
        is_target: bool,
    ) {
        self.reads.push(DirectRead {
            oid: relation.oid,
            only,
            is_target,
            columns: columns.to_vec(),
            reference: self.current.clone(),
        });
    }

    /// Notes a comparison that has the form of a `Match` filter.
    pub(crate) fn note_equality(&mut self, comparison: &pb::AExpr) {
        let name = parse::strings(&comparison.name);
        let [schema, operator] = name.as_slice() else { return };
        let is_equality =
            operator == "=" && comparison.rexpr.as_deref().is_some_and(is_const_or_param);
        if is_equality
            && let Some(NodeEnum::ColumnRef(column)) =
                comparison.lexpr.as_deref().and_then(|it| it.node.as_ref())
        {
            self.equalities.insert(column.location, schema.clone());
        }
    }

    /// Notes the references in a SET list whose values go nowhere but back into their own columns.
    pub(crate) fn note_write_back_guards(&mut self, targets: &[Node]) {
        for target in targets {
            if let Some(NodeEnum::ResTarget(assignment)) = &target.node {
                self.note_guard(assignment.val.as_deref(), &assignment.name, 0);
            }
        }
    }

    /// Finds the write-back guards in the `value` that a SET list assigns to `column`, and records
    /// the location of each one's reference to that column in `self.guards`.
    ///
    /// A guard is `CASE WHEN … THEN column ELSE … END`. It keeps the column's real value when a
    /// client writes back a mask that it read earlier.
    ///
    /// `position` selects the output column if `value` is a subquery, and is otherwise unused.
    fn note_guard(&mut self, value: Option<&Node>, column: &str, position: usize) {
        const SINGLE_VALUE: usize = 0;
        let Some(value) = value else { return };

        match &value.node {
            Some(NodeEnum::CaseExpr(case)) => {
                for branch in &case.args {
                    if let Some(reference) = branch_that_keeps_column(branch, column) {
                        self.guards.insert(reference.location);
                    }
                }
                // The ELSE branch can contain another guard.
                self.note_guard(case.defresult.as_deref(), column, SINGLE_VALUE);
            }
            // In `SET (a, b) = (SELECT …)`, `colno` counts the columns from 1.
            Some(NodeEnum::MultiAssignRef(assignment)) => {
                let position = usize::try_from(assignment.colno - 1).unwrap_or(usize::MAX);
                self.note_guard(assignment.source.as_deref(), column, position);
            }
            // The assigned value is one item of the subquery's select list.
            Some(NodeEnum::SubLink(subquery)) => {
                let output = subquery_output(subquery, position);
                self.note_guard(output, column, SINGLE_VALUE);
            }
            _ => {}
        }
    }
}

/// Returns the reference if `branch` is `WHEN … THEN column`.
fn branch_that_keeps_column<'n>(branch: &'n Node, column: &str) -> Option<&'n pb::ColumnRef> {
    let Some(NodeEnum::CaseWhen(branch)) = &branch.node else { return None };
    let Some(NodeEnum::ColumnRef(reference)) = &branch.result.as_deref()?.node else { return None };
    let name = reference.fields.last().and_then(parse::as_string);
    if name != Some(column) {
        return None;
    }
    Some(reference)
}

/// Returns the expression at `position` in the select list of a subquery.
fn subquery_output(subquery: &pb::SubLink, position: usize) -> Option<&Node> {
    let Some(NodeEnum::SelectStmt(select)) = &subquery.subselect.as_deref()?.node else {
        return None;
    };
    let Some(NodeEnum::ResTarget(output)) = &select.target_list.get(position)?.node else {
        return None;
    };
    output.val.as_deref()
}
