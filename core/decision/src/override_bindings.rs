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

#[cfg(test)]
mod tests {
    use writ_model::{Column, Relation, RelationKind, Tag};

    use super::*;

    fn catalog(oid: u32, columns: &[(i16, &str)]) -> Catalog {
        let column = |(number, name): &(i16, &str)| Column {
            number: *number,
            name: (*name).into(),
            type_name: "text".into(),
            type_category: 'S',
            not_null: false,
            generated: false,
        };
        let people = Relation {
            oid,
            schema: "public".into(),
            name: "people".into(),
            kind: RelationKind::Table,
            owner: "app".into(),
            columns: columns.iter().map(column).collect(),
            definition: None,
            parents: vec![],
            has_triggers: false,
            row_security: false,
            row_estimate: 1.0,
        };
        Catalog::new(150_000, vec![people], vec![])
    }

    fn column_override(column: &str, tag: Option<&str>) -> ColumnClassification {
        ColumnClassification {
            column: ColumnRef {
                schema: "public".into(),
                relation: "people".into(),
                column: column.into(),
            },
            tag: tag.map(|tag| tag.parse::<Tag>().expect("a tag")),
            confidence_percent: 100,
            reason: String::new(),
            source: ClassificationSource::Override,
        }
    }

    fn names(known: &[ColumnClassification]) -> Vec<(&str, bool)> {
        known.iter().map(|c| (c.column.column.as_str(), c.tag.is_some())).collect()
    }

    #[test]
    fn an_override_follows_its_column_across_renames() {
        let mut meant = OverrideBindings::default();
        let known =
            [column_override("note", None), column_override("ssn", Some("pii.national_id"))];
        let before = catalog(20_000, &[(1, "note"), (2, "ssn")]);
        assert_eq!(names(&meant.follow_renames(&known, &before)), [("note", false), ("ssn", true)]);

        let swapped = catalog(20_000, &[(1, "old_note"), (2, "note")]);
        let found = meant.follow_renames(&known, &swapped);
        // Nothing is called `ssn` any more, and the name keeps its tag.
        assert_eq!(names(&found), [("old_note", false), ("ssn", true)]);

        assert_eq!(names(&meant.follow_renames(&known, &before)), [("note", false), ("ssn", true)]);
        // Dropped, and added again under the same name.
        let again = catalog(20_000, &[(3, "note"), (2, "ssn")]);
        assert_eq!(names(&meant.follow_renames(&known, &again)), [("ssn", true)]);
        let held = [
            column_override("note", Some("pii.email")),
            column_override("ssn", Some("pii.national_id")),
        ];
        assert_eq!(names(&meant.follow_renames(&held, &again)), [("note", true), ("ssn", true)]);
        assert_eq!(names(&meant.follow_renames(&known, &again)), [("note", false), ("ssn", true)]);
        // Made anew, by a load or a restored dump.
        let anew = catalog(30_000, &[(1, "ssn"), (2, "note")]);
        assert_eq!(names(&meant.follow_renames(&known, &anew)), [("note", false), ("ssn", true)]);
        let swapped = catalog(30_000, &[(1, "note"), (2, "ssn")]);
        assert_eq!(
            names(&meant.follow_renames(&known, &swapped)),
            [("ssn", false), ("ssn", true), ("note", true)]
        );
    }
}
