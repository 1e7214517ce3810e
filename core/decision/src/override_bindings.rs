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
        let mut meant = BTreeMap::new();
        let mut all = Vec::with_capacity(known.len());
        for entry in known {
            if entry.source != ClassificationSource::Override {
                all.push(entry.clone());
                continue;
            }

            let here = resolve_source_column(now, &entry.column);
            let before = self.0.get(&entry.column).copied();
            let gone_over = before.filter(|before| here.is_some_and(|here| here != *before));
            let called = gone_over.and_then(|before| resolve_column_name(now, before));
            let is_gone = |before: SourceColumn| {
                here.is_some_and(|here| here.relation == before.relation) && called.is_none()
            };
            if let Some(gone) = gone_over.filter(|gone| is_gone(*gone) && entry.tag.is_none()) {
                meant.insert(entry.column.clone(), gone);
                continue;
            }

            if let Some(place) = if called.is_some() { before } else { here.or(before) } {
                meant.insert(entry.column.clone(), place);
            }

            // The column that now has the name may hold the same data. At worst it is masked
            // needlessly.
            if called.is_none() || entry.tag.is_some() {
                all.push(entry.clone());
            }
            all.extend(called.map(|column| ColumnClassification { column, ..entry.clone() }));
        }

        self.0 = meant;
        all
    }
}
