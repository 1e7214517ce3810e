//! The relations and columns that SQL names itself, as opposed to those that its functions and triggers read.

use std::collections::BTreeSet;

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
    /// The OIDs of the views and materialized views in FROM clauses.
    pub(crate) views: BTreeSet<u32>,
    /// The locations of the references that a write-back guard assigns to their own column.
    pub(crate) guards: BTreeSet<i32>,
    /// The locations of the references that the built-in `=` compares with a value.
    pub(crate) equalities: BTreeSet<i32>,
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
        let is_equality = parse::strings(&comparison.name) == ["pg_catalog", "="]
            && comparison.rexpr.as_deref().is_some_and(is_const_or_param);
        if is_equality
            && let Some(NodeEnum::ColumnRef(column)) =
                comparison.lexpr.as_deref().and_then(|it| it.node.as_ref())
        {
            self.equalities.insert(column.location);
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

    /// `position` is the index of the column's value, if `value` is a subquery with several.
    fn note_guard(&mut self, value: Option<&Node>, column: &str, position: usize) {
        match value.and_then(|it| it.node.as_ref()) {
            Some(NodeEnum::CaseExpr(case)) => {
                for branch in &case.args {
                    if let Some(NodeEnum::CaseWhen(branch)) = &branch.node
                        && let Some(Node { node: Some(NodeEnum::ColumnRef(kept)) }) =
                            branch.result.as_deref()
                        && kept.fields.last().and_then(parse::as_string) == Some(column)
                    {
                        self.guards.insert(kept.location);
                    }
                }
                self.note_guard(case.defresult.as_deref(), column, 0);
            }
            Some(NodeEnum::MultiAssignRef(part)) => {
                let position = usize::try_from(part.colno - 1).unwrap_or(usize::MAX);
                self.note_guard(part.source.as_deref(), column, position);
            }
            Some(NodeEnum::SubLink(link)) => {
                if let Some(Node { node: Some(NodeEnum::SelectStmt(select)) }) =
                    link.subselect.as_deref()
                    && let Some(Node { node: Some(NodeEnum::ResTarget(output)) }) =
                        select.target_list.get(position)
                {
                    self.note_guard(output.val.as_deref(), column, 0);
                }
            }
            _ => {}
        }
    }
}
