//! Finds the mask of a value's source.

use writ_model::lineage::SourceColumn;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, Column, ColumnMasks, ColumnRef, MaskKind};

use super::LineageAccumulator;
use crate::mask_sql::mask::effective_column_masks;

/// The masks that a lineage pass considers.
#[derive(Clone, Copy)]
pub(super) struct MaskLookup<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) masks: Option<&'a ColumnMasks>,
    /// True if a column with any other mask counts as unmasked.
    pub(super) finds_only_hashes: bool,
}

impl<'a> MaskLookup<'a> {
    /// Returns the name, the definition and the mask of a masked source.
    pub(super) fn find(self, source: SourceColumn) -> Option<(ColumnRef, &'a Column, ColumnMask)> {
        let relation =
            self.catalog.relation_by_oid(source.relation).filter(|it| !it.is_system())?;
        let column = relation.columns.iter().find(|it| it.number == source.column)?;

        let excludes_children = false;
        let mut masks =
            effective_column_masks(self.catalog, self.masks?, relation, excludes_children);
        let mask = masks.remove(&column.name)?;
        if self.finds_only_hashes && !matches!(mask.kind, MaskKind::Hash { .. }) {
            return None;
        }

        let name = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: column.name.clone(),
        };
        Some((name, column, mask))
    }

    /// Returns the length of the hashes that are stored in `source`, if that column holds hashes.
    pub(super) fn stored_hash_length(self, source: SourceColumn) -> Option<usize> {
        let relation = self.catalog.relation_by_oid(source.relation)?;
        let column = relation.columns.iter().find(|it| it.number == source.column)?;

        let name = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: column.name.clone(),
        };
        self.masks?.stored_pseudonym_length(&name).map(usize::from)
    }

    /// Returns true if `source` belongs to a known user relation and has no mask.
    pub(super) fn is_unmasked(self, source: SourceColumn) -> bool {
        let Some(relation) = self.catalog.relation_by_oid(source.relation) else { return false };
        !relation.is_system() && self.find(source).is_none()
    }

    /// Returns true if `source` is a masked column whose real values an equality may compare.
    pub(super) fn may_match(self, source: SourceColumn) -> bool {
        let Some((column, ..)) = self.find(source) else { return false };
        self.masks.is_some_and(|masks| masks.may_match_real_values(&column))
    }

    /// Marks a value as computed if it has a masked source.
    pub(super) fn mark_computed_if_masked(self, value: &mut LineageAccumulator) {
        value.aggregate |= value.sources.iter().any(|source| self.find(*source).is_some());
    }
}
