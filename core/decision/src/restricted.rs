//! Decides which sessions connect as a database's restricted role, and which masks apply to them
//! (docs/guides/restricted-role.md).

use std::collections::{BTreeMap, BTreeSet};

use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, ColumnRef, MaskKind, Relation, Tag};
use writ_policy::ColumnSensitivity;

use crate::sensitivity::{UNCLASSIFIED, holds_rows};

/// The columns that the restricted role may read: column numbers by relation oid.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnGrants(pub BTreeMap<u32, BTreeSet<i16>>);

impl ColumnGrants {
    fn has(&self, relation: &Relation, column: i16) -> bool {
        self.0.get(&relation.oid).is_some_and(|columns| columns.contains(&column))
    }

    /// Returns the sensitive columns that the role may read although it should not.
    pub fn excess<'s>(
        &self,
        catalog: &Catalog,
        sensitive: &'s [ColumnSensitivity],
    ) -> BTreeSet<&'s ColumnRef> {
        let is_granted = |column: &ColumnRef| {
            let relation = catalog.relation(&column.schema, &column.relation)?;
            Some(self.has(relation, relation.column(&column.column)?.number))
        };
        let columns = sensitive.iter().map(|found| &found.column);
        columns.filter(|column| is_granted(column) == Some(true)).collect()
    }
}

/// Returns whether a principal with these masks has no `Unmasked` or `Match` right on any sensitive column.
#[must_use]
pub fn hides_everything(masks: &ColumnMasks, sensitive: &[ColumnSensitivity]) -> bool {
    let is_masked = |ColumnSensitivity { column, .. }: &ColumnSensitivity| {
        let masked = masks.relation(&column.schema, &column.relation);
        masked.is_some_and(|masked| masked.contains_key(&column.column))
    };
    !masks.matches_any() && sensitive.iter().all(is_masked)
}

/// Turns `masks` into those of a session that connects as the restricted role. A column that is not granted is masked too, so
/// `SELECT *` keeps working after a migration adds a column.
pub fn restrict(masks: &mut ColumnMasks, catalog: &Catalog, grants: &ColumnGrants) {
    // A query of a parent needs no privilege on its partitions, but a mask on a partition would apply to the parent.
    let is_read_directly =
        |r: &&Relation| holds_rows(r.kind) && !r.is_system() && r.parents.is_empty();
    if let Ok(tag) = UNCLASSIFIED.parse::<Tag>() {
        for relation in catalog.relations().iter().filter(is_read_directly) {
            for column in relation.columns.iter().filter(|c| !grants.has(relation, c.number)) {
                let masked = masks.relation(&relation.schema, &relation.name);
                if masked.is_none_or(|masked| !masked.contains_key(&column.name)) {
                    let mask = ColumnMask { kind: MaskKind::Redact, tag: tag.clone() };
                    masks.insert(&relation.schema, &relation.name, &column.name, mask);
                }
            }
        }
    }
    masks.restrict();
}
