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

    /// Returns `known` with each override moved to the name that its column has in `now`.
    ///
    /// A recreated table counts as the same table. A column that was dropped and added again counts
    /// as a new column. A "harmless" override does not apply to it until an override has first
    /// given it a tag.
    pub fn follow_renames(
        &mut self,
        known: &[ColumnClassification],
        now: &Catalog,
    ) -> Vec<ColumnClassification> {
        let mut bindings = BTreeMap::new();
        let mut classifications = Vec::with_capacity(known.len());
        for entry in known {
            if entry.source != ClassificationSource::Override {
                classifications.push(entry.clone());
                continue;
            }

            let name_holder = resolve_source_column(now, &entry.column);
            let bound_column = self.0.get(&entry.column).copied();
            let is_harmless = entry.tag.is_none();

            let mut new_name = None;
            if let Some(bound) = bound_column
                && let Some(holder) = name_holder
                && holder != bound
            {
                new_name = resolve_column_name(now, bound);
                let was_added_again = new_name.is_none() && holder.relation == bound.relation;
                if was_added_again && is_harmless {
                    bindings.insert(entry.column.clone(), bound);
                    continue;
                }
            }

            let is_renamed = new_name.is_some();
            let binding = if is_renamed { bound_column } else { name_holder.or(bound_column) };
            if let Some(binding) = binding {
                bindings.insert(entry.column.clone(), binding);
            }

            // The column that now has the name may hold the same data. At worst it is masked
            // needlessly.
            if !is_renamed || !is_harmless {
                classifications.push(entry.clone());
            }
            if let Some(column) = new_name {
                classifications.push(ColumnClassification { column, ..entry.clone() });
            }
        }

        self.0 = bindings;
        classifications
    }
}
