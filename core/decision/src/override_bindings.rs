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

    /// Returns `entries` with each override moved to the name that its column has in `catalog`.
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

            // The override is bound to the column for which it was made. Another column may have
            // taken over the name since then.
            let bound_column = self.0.get(&entry.column).copied();
            let name_holder = resolve_source_column(catalog, &entry.column);
            let is_harmless = entry.tag.is_none();

            if let Some(bound) = bound_column
                && let Some(holder) = name_holder
                && holder != bound
            {
                // If the bound column was renamed, the override follows it. A tag also stays on
                // the old name, whose new holder may have the same data.
                if let Some(column) = resolve_column_name(catalog, bound) {
                    bindings.insert(entry.column.clone(), bound);
                    if !is_harmless {
                        classifications.push(entry.clone());
                    }
                    classifications.push(ColumnClassification { column, ..entry.clone() });
                    continue;
                }

                // The bound column was dropped. A new one in the same table is not harmless.
                let was_added_again = holder.relation == bound.relation;
                if was_added_again && is_harmless {
                    bindings.insert(entry.column.clone(), bound);
                    continue;
                }
            }

            // Otherwise the override belongs to the column that has the name, if there is one.
            if let Some(binding) = name_holder.or(bound_column) {
                bindings.insert(entry.column.clone(), binding);
            }
            classifications.push(entry.clone());
        }

        self.0 = bindings;
        classifications
    }
}
