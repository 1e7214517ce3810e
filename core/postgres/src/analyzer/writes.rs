//! The findings about the statements that change rows.

use pg_query::protobuf as pb;
use writ_model::facts::WriteExtent;
use writ_model::{Catalog, ColumnMasks, Relation};

use crate::analyzer::ClauseContext;
use crate::mask_sql::mask;

/// The writes that the analyser has found, and what is proven about their extent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteExtents {
    write_count: u32,
    pub(crate) known_count: u32,
    pub(crate) weakest: WriteExtent,
    /// The number of times that an object was found to be altered or dropped.
    pub(crate) alterations: usize,
}

impl Default for WriteExtents {
    fn default() -> Self {
        Self { write_count: 0, known_count: 0, weakest: WriteExtent::Bounded, alterations: 0 }
    }
}

impl WriteExtents {
    /// Records a write whose extent is not known yet.
    pub(crate) fn add_write(&mut self) {
        self.write_count = self.write_count.saturating_add(1);
    }

    /// Returns the number of writes found.
    pub(crate) fn write_count(self) -> u32 {
        self.write_count
    }

    /// Returns the weakest extent of any write. If the extent of one write is unknown, so is the
    /// result.
    pub(crate) fn extent(self) -> WriteExtent {
        if self.known_count == self.write_count { self.weakest } else { WriteExtent::Everything }
    }
}

/// The rows that the INSERTs of a query string propose, and those that its other writes select by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProposedRows {
    /// The number of rows, or `None` if it is unknown.
    pub(crate) rows: Option<u32>,
    /// The number of existing rows that its other writes select by key.
    pub(crate) keyed_rows: u32,
    /// Each ON CONFLICT.
    conflicts: Vec<ConflictClause>,
}

impl Default for ProposedRows {
    fn default() -> Self {
        Self { rows: Some(0), keyed_rows: 0, conflicts: Vec::new() }
    }
}

impl ProposedRows {
    /// Adds the rows that a write selects by key, if it does so and is not only planned.
    pub(crate) fn add_keyed_rows(&mut self, rows: Option<usize>, clause: &ClauseContext) {
        if !clause.is_plan_only {
            let rows = u32::try_from(rows.unwrap_or(0)).unwrap_or(u32::MAX);
            self.keyed_rows = self.keyed_rows.saturating_add(rows);
        }
    }

    pub(crate) fn record_conflict_clause(
        &mut self,
        clause: &pb::OnConflictClause,
        relation: Option<&Relation>,
    ) {
        let named = |infer: &pb::InferClause| {
            let name = |element: &pg_query::Node| match &element.node {
                Some(pg_query::NodeEnum::IndexElem(element)) if !element.name.is_empty() => {
                    Some(element.name.clone())
                }
                _ => None,
            };
            infer.index_elems.iter().map(name).collect::<Option<Vec<String>>>()
        };
        let columns = clause.infer.as_deref().and_then(named).filter(|columns| !columns.is_empty());
        let relation = relation.map(|relation| relation.oid);
        let updates = is_do_update(clause);
        self.conflicts.push(ConflictClause { relation, columns, updates });
    }

    /// Returns true if a masked column determines which row is updated.
    pub(crate) fn updates_by_masked_key(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        self.conflicts.iter().any(|one| one.updates && one.has_masked_target(catalog, masks))
    }

    /// Returns true if DO NOTHING reveals, without an error, whether a masked column already has a
    /// proposed value.
    pub(crate) fn can_do_nothing_leak_masked_value(
        &self,
        catalog: &Catalog,
        masks: &ColumnMasks,
    ) -> bool {
        self.conflicts.iter().any(|one| !one.updates && one.has_masked_target(catalog, masks))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConflictClause {
    relation: Option<u32>,
    /// The columns of the conflict target. `None` stands for those of any key.
    columns: Option<Vec<String>>,
    /// True for DO UPDATE, whose change identifies the conflicting row.
    updates: bool,
}

impl ConflictClause {
    fn has_masked_target(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        let Some(relation) = self.relation.and_then(|oid| catalog.relation_by_oid(oid)) else {
            return true;
        };
        let masked = mask::effective_column_masks(catalog, masks, relation, false);
        match &self.columns {
            Some(columns) => columns.iter().any(|column| masked.contains_key(column)),
            None => !masked.is_empty(),
        }
    }
}

/// Returns true unless the action of ON CONFLICT is DO NOTHING.
pub(crate) fn is_do_update(clause: &pb::OnConflictClause) -> bool {
    clause.action() != pb::OnConflictAction::OnconflictNothing
}
