//! Extends a trigger's copies to the other columns that hold the same values: those behind a view, and those of a
//! table's parents and partitions.

use std::collections::{BTreeSet, HashMap};

use writ_model::lineage::{Derivation, DerivedColumn, SourceColumn, ValueLineage};
use writ_model::{Catalog, Relation, RelationKind};

use crate::lineage::{self, ViewExpansion};
use crate::names::scope::relatives_sharing_rows;

/// Finds those columns, and analyzes each view once.
pub(super) struct SharedColumns<'c> {
    catalog: &'c Catalog,
    views: HashMap<u32, Vec<ValueLineage>>,
    relatives: HashMap<u32, Vec<&'c Relation>>,
}

impl<'c> SharedColumns<'c> {
    pub(super) fn new(catalog: &'c Catalog) -> Self {
        Self { catalog, views: HashMap::new(), relatives: HashMap::new() }
    }

    /// Adds `copy` to `derived`, also for the table that a write to a view reaches, and for the tables that a view reads.
    pub(super) fn add_through_views(
        &mut self,
        copy: DerivedColumn,
        derived: &mut BTreeSet<DerivedColumn>,
    ) {
        let mut targets = vec![copy.column];
        if let Some(value) = self.view_column(copy.column)
            && value.derivation == Derivation::Identity
        {
            targets.extend(&value.sources);
        }

        let mut sources = vec![copy.from];
        if let Some(value) = self.view_column(copy.from) {
            sources.extend(&value.sources);
        }

        for column in targets {
            for &from in &sources {
                self.add_with_relatives(DerivedColumn { column, from }, derived);
            }
        }
    }

    /// Adds `copy` to `derived`, also from the parents and partitions of its source. A tag on any of them masks the source.
    pub(super) fn add_with_relatives(
        &mut self,
        copy: DerivedColumn,
        derived: &mut BTreeSet<DerivedColumn>,
    ) {
        let catalog = self.catalog;
        let Some(table) = catalog.relation_by_oid(copy.from.relation) else { return };
        let Some(source) = table.columns.iter().find(|it| it.number == copy.from.column) else {
            return;
        };

        let excludes_children = false;
        let relatives = self.relatives.entry(table.oid);
        for relative in
            relatives.or_insert_with(|| relatives_sharing_rows(catalog, table, excludes_children))
        {
            let Some(namesake) = relative.column(&source.name) else { continue };
            let from = SourceColumn { relation: relative.oid, column: namesake.number };
            if from != copy.column {
                derived.insert(DerivedColumn { column: copy.column, from });
            }
        }
    }

    /// Returns the lineage of a column of a view, or `None` for a column of another relation.
    fn view_column(&mut self, column: SourceColumn) -> Option<&ValueLineage> {
        let catalog = self.catalog;
        let view = catalog.relation_by_oid(column.relation)?;
        if view.kind != RelationKind::View {
            return None;
        }
        let definition = view.definition.as_deref()?;
        let position = view.columns.iter().position(|it| it.number == column.column)?;

        let values = self.views.entry(view.oid).or_insert_with(|| {
            let traced = lineage::trace_view_definition(definition, catalog, ViewExpansion::Views);
            traced.into_iter().flat_map(|(columns, _)| columns).map(|it| it.value).collect()
        });
        values.get(position)
    }
}
