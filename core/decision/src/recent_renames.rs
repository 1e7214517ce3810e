//! Tracks names that recently referred to another relation or column.
//!
//! An edge polls for catalog changes once a second, and resolves names with its cached catalog in
//! between. A masked column must therefore not take over the name of an unmasked one: a session
//! that read that name in the meantime would get the data unmasked (E3). Names that were never in
//! use are safe, because no cached catalog has them.

use writ_model::{Catalog, ColumnRef, DurationMs, Relation, Tag, Timestamp};
use writ_policy::ColumnSensitivity;

use crate::classified_catalog::ClassifiedCatalog;

/// The time for which an old name may still be resolved. No edge decides with an older catalog.
pub const OLD_NAME_RETENTION: DurationMs = DurationMs::from_seconds(30);

/// A relation as it was before it was renamed, altered or dropped.
#[derive(Debug, Clone)]
struct FormerRelation {
    relation: Relation,
    sensitive: Vec<ColumnSensitivity>,
    /// The time at which the change was detected.
    detected_at: Timestamp,
}

/// The previous names of recently renamed, altered or dropped relations.
#[derive(Debug, Clone, Default)]
pub struct RecentRenames(Vec<FormerRelation>);

impl RecentRenames {
    /// Returns the relations that were dropped or renamed, or lost a column name, between `before`
    /// and `now`. Earlier entries are kept until they expire.
    #[must_use]
    pub fn from_catalog_change(
        before: ClassifiedCatalog<'_>,
        now: &Catalog,
        at: Timestamp,
    ) -> Self {
        let is_recent =
            |former: &&FormerRelation| at.since(former.detected_at) <= OLD_NAME_RETENTION;
        let mut all: Vec<FormerRelation> =
            before.renames.0.iter().filter(is_recent).cloned().collect();

        let gone = |relation: &&Relation| {
            !relation.is_system()
                && now.relation(&relation.schema, &relation.name).is_none_or(|other| {
                    other.oid != relation.oid || !keeps_all_columns_of(other, relation)
                })
        };
        all.extend(before.catalog.relations().iter().filter(gone).map(|relation| FormerRelation {
            relation: relation.clone(),
            sensitive: sensitive_columns_in(before.sensitive.list(), relation),
            detected_at: at,
        }));

        Self(all)
    }
}

/// Returns true if every column of `before` is in `now` with the same name and number.
fn keeps_all_columns_of(now: &Relation, before: &Relation) -> bool {
    now.columns.len() >= before.columns.len()
        && before.columns.iter().all(|column| {
            now.column(&column.name).is_some_and(|other| other.number == column.number)
        })
}

fn sensitive_columns_in(
    sensitive: &[ColumnSensitivity],
    relation: &Relation,
) -> Vec<ColumnSensitivity> {
    let own = |found: &&ColumnSensitivity| {
        found.column.schema == relation.schema && found.column.relation == relation.name
    };
    sensitive.iter().filter(own).cloned().collect()
}

impl ClassifiedCatalog<'_> {
    /// Returns true if a session could still read `column` without the mask for `tag`.
    ///
    /// Masks are chosen by name. If the name of the column's relation refers, or recently referred,
    /// to another relation, a session may apply that relation's masks instead. `column` has the
    /// column's name and number, and `oid` identifies its relation.
    #[must_use]
    pub fn is_exposed_by_name_reuse(
        &self,
        oid: u32,
        column: (&ColumnRef, i16),
        tag: &Tag,
        now: Timestamp,
    ) -> bool {
        let (name, number) = column;

        // Tests whether the masks of `holder`, a relation with the name, would miss the column.
        // `sensitive` lists the columns of `holder` that are masked.
        let exposes_column = |holder: &Relation, sensitive: &[ColumnSensitivity]| {
            let is_same_relation = holder.oid == oid;
            let Some(namesake) = holder.column(&name.column) else {
                // `holder` has no column of this name. If it has masked columns, queries are
                // rewritten to list its columns, which leaves this one out. Otherwise they are not
                // rewritten, and can return it.
                return !is_same_relation && sensitive.is_empty();
            };

            // A different column of the same name protects this one only if it has the same tag.
            let is_same_column = is_same_relation && namesake.number == number;
            let has_tag = sensitive.iter().any(|entry| entry.column == *name && entry.tag == *tag);
            !is_same_column && !has_tag
        };

        // Check the relation that has the name now.
        if let Some(holder) = self.catalog.relation(&name.schema, &name.relation) {
            let sensitive = sensitive_columns_in(self.sensitive.list(), holder);
            if exposes_column(holder, &sensitive) {
                return true;
            }
        }

        // An edge with an older catalog may still resolve the name to a relation that had it.
        for former in &self.renames.0 {
            let had_name =
                former.relation.schema == name.schema && former.relation.name == name.relation;
            let is_recent = now.since(former.detected_at) <= OLD_NAME_RETENTION;
            if had_name && is_recent && exposes_column(&former.relation, &former.sensitive) {
                return true;
            }
        }
        false
    }
}
