//! Binds classification overrides to the columns for which they were made.
//!
//! An override names a column, but the name can later move to another column. The override stays
//! with the original column. For example, marking `note` as harmless does not unmask a column that
//! is later renamed to `note`.

use std::collections::BTreeMap;

use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, ColumnRef};

use crate::sensitivity::{resolve_column_name, resolve_source_column};

/// The column that each overridden name referred to when this edge first saw the override.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverrideBindings(BTreeMap<ColumnRef, SourceColumn>);

impl FromIterator<(ColumnRef, SourceColumn)> for OverrideBindings {
    fn from_iter<I: IntoIterator<Item = (ColumnRef, SourceColumn)>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

impl OverrideBindings {
    /// Returns all bindings, so that they can be persisted.
    pub fn iter(&self) -> impl Iterator<Item = (&ColumnRef, &SourceColumn)> {
        self.0.iter()
    }

    /// Returns the classifications `entries`, adjusted for columns that were renamed in `catalog`.
    ///
    /// An override is a manual classification, stored under a column's name. `self` binds each
    /// override to the actual column that had the name, so that it can follow a rename. This also
    /// updates those bindings.
    ///
    /// A recreated table counts as the same table. A column that was dropped and added again counts
    /// as a new column. A "harmless" override does not apply to it until an override has first
    /// given it a tag.
    pub fn follow_renames(
        &mut self,
        entries: &[ColumnClassification],
        catalog: &Catalog,
    ) -> Vec<ColumnClassification> {
        let mut bindings = BTreeMap::new();
        let mut classifications = Vec::with_capacity(entries.len());
        for entry in entries {
            if entry.source != ClassificationSource::Override {
                classifications.push(entry.clone());
                continue;
            }

            // After a rename, an override can apply under no name, one name or two names.
            let (binding, names) = self.locate_override(entry, catalog);
            if let Some(binding) = binding {
                bindings.insert(entry.column.clone(), binding);
            }
            for column in names {
                classifications.push(ColumnClassification { column, ..entry.clone() });
            }
        }

        self.0 = bindings;
        classifications
    }

    /// Finds where a manual classification (an "override") applies after schema changes.
    ///
    /// The override `entry` names a column, and either tags it as sensitive or marks it as
    /// harmless. `self` remembers the actual column that had this name, the "bound" column. Returns
    /// the column to remember from now on, and the names under which the override applies.
    fn locate_override(
        &self,
        entry: &ColumnClassification,
        catalog: &Catalog,
    ) -> (Option<SourceColumn>, Vec<ColumnRef>) {
        let name = entry.column.clone();
        let is_harmless = entry.tag.is_none();

        // Only a name that now belongs to a different column needs care. In all other cases the
        // override stays under its name.
        let bound_column = self.0.get(&name).copied();
        let name_holder = resolve_source_column(catalog, &name);
        let (bound, holder) = match (bound_column, name_holder) {
            (Some(bound), Some(holder)) if holder != bound => (bound, holder),
            _ => return (name_holder.or(bound_column), vec![name]),
        };

        let is_same_table = holder.relation == bound.relation;
        match resolve_column_name(catalog, bound) {
            // The bound column was renamed, and the override follows it. A tag also stays on the
            // old name, whose new holder may have the same data.
            Some(new_name) if is_harmless => (Some(bound), vec![new_name]),
            Some(new_name) => (Some(bound), vec![name, new_name]),
            // The bound column was dropped. A new one in the same table is not harmless.
            None if is_same_table && is_harmless => (Some(bound), Vec::new()),
            // Otherwise the table was recreated, or the override is a tag, which is safe to keep.
            None => (Some(holder), vec![name]),
        }
    }
}
