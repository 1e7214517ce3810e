//! Keeps a column's tags after their cause has gone, because the column still has the data.
//!
//! A tag can come from a column's name, from an earlier sample, or from a trigger that copies a sensitive column. A rename,
//! a restart of the edge or a `DROP TRIGGER` removes that cause. Only a manual override removes a kept tag.

use std::collections::{BTreeSet, HashMap};

use writ_model::config::{CONCLUSIVE_PERCENT_MIN, ClassificationSource, ColumnClassification};
use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::mask::{DocumentKeys, UNCLASSIFIED};
use writ_model::{Catalog, Column, ColumnRef, Relation, Tag};
use writ_policy::ColumnSensitivity;

use crate::SensitiveColumns;
use crate::sensitivity::{has_own_rows, resolve_column_name, resolve_source_column};

/// The classifications that columns keep, whatever a new sample shows.
#[derive(Debug, Default)]
pub struct KeptTags(HashMap<SourceColumn, ColumnClassification>);

impl KeptTags {
    /// Starts with the conclusive tags that edges have reported for the columns of `catalog`.
    #[must_use]
    pub fn from_reports(configured: &[ColumnClassification], catalog: &Catalog) -> Self {
        let mut kept = HashMap::new();
        for entry in configured {
            let is_conclusive = entry.source == ClassificationSource::Detected
                && entry.confidence_percent >= CONCLUSIVE_PERCENT_MIN
                && entry.tag.as_ref().is_some_and(is_specific);
            if is_conclusive && let Some(column) = resolve_source_column(catalog, &entry.column) {
                kept.insert(column, entry.clone());
            }
        }
        Self(kept)
    }

    /// Gives the `column` of each successor the tags that its `from` had in the catalog `before`.
    pub fn inherit(
        &mut self,
        successors: &[DerivedColumn],
        before: &Catalog,
        sensitive_before: &SensitiveColumns,
    ) {
        for DerivedColumn { column, from } in successors {
            let Some(old_name) = resolve_column_name(before, *from) else { continue };
            let old_tags = sensitive_before.tags(&old_name).iter().filter(|tag| is_specific(tag));
            let mut tags: BTreeSet<Tag> = old_tags.cloned().collect();
            if let Some(earlier) = self.0.get(column) {
                tags.extend(tags_of(earlier).cloned());
            }
            let Some(main_tag) = tags.pop_last() else { continue };

            let reason = if column == from {
                "it was filled from a sensitive column".to_owned()
            } else {
                format!("it may be the former column {}", old_name.column)
            };
            let entry = ColumnClassification {
                column: old_name,
                tag: Some(main_tag),
                other_tags: tags,
                keys: DocumentKeys::default(),
                confidence_percent: CONCLUSIVE_PERCENT_MIN,
                reason,
                source: ClassificationSource::Detected,
            };
            self.0.insert(*column, entry);
        }
    }

    /// Adds the kept tags to the `findings` for `catalog`, and forgets the columns that it no longer has.
    pub fn add_to_findings(&mut self, catalog: &Catalog, findings: &mut [ColumnClassification]) {
        self.0.retain(|column, entry| {
            resolve_column_name(catalog, *column).map(|name| entry.column = name).is_some()
        });
        let by_name: HashMap<&ColumnRef, &ColumnClassification> =
            self.0.values().map(|entry| (&entry.column, entry)).collect();

        for finding in findings {
            let Some(&kept) = by_name.get(&finding.column) else { continue };
            if !finding.tag.as_ref().is_some_and(is_specific) {
                finding.clone_from(kept);
                continue;
            }

            let found: BTreeSet<Tag> = tags_of(finding).cloned().collect();
            let missing: Vec<Tag> =
                tags_of(kept).filter(|tag| !found.contains(tag)).cloned().collect();
            // The data of a kept tag can be under any key.
            if !missing.is_empty() && kept.keys.has_no_harmless_key() {
                finding.keys = DocumentKeys::default();
            }
            finding.other_tags.extend(missing);
        }
    }
}

fn is_specific(tag: &Tag) -> bool {
    tag.as_str() != UNCLASSIFIED
}

fn tags_of(entry: &ColumnClassification) -> impl Iterator<Item = &Tag> {
    entry.tag.iter().chain(&entry.other_tags)
}

/// Returns the columns that have lost a source, each as its own successor. Both lists are sorted.
#[must_use]
pub fn columns_with_lost_sources(
    before: &[DerivedColumn],
    now: &[DerivedColumn],
) -> Vec<DerivedColumn> {
    let lost = before.iter().filter(|derivation| now.binary_search(derivation).is_err());
    let columns: BTreeSet<SourceColumn> = lost.map(|derivation| derivation.column).collect();
    columns.into_iter().map(|column| DerivedColumn { column, from: column }).collect()
}

/// Returns the tags that the `derived` columns had in the catalog `before`, under their names in `now`.
#[must_use]
pub fn tags_of_copies(
    derived: &[DerivedColumn],
    before: &Catalog,
    sensitive_before: &SensitiveColumns,
    now: &Catalog,
) -> Vec<ColumnSensitivity> {
    let mut tagged = Vec::new();
    for column in BTreeSet::from_iter(derived.iter().map(|derivation| derivation.column)) {
        let Some(old_name) = resolve_column_name(before, column) else { continue };
        let Some(name) = resolve_column_name(now, column) else { continue };
        let tags = sensitive_before.tags(&old_name).iter();
        tagged.extend(tags.map(|tag| ColumnSensitivity::new(name.clone(), tag.clone())));
    }
    tagged
}

/// Returns the columns of `now` that may be renamed columns of `before`, on an engine that identifies objects only by
/// name. A wrong guess masks too much.
#[must_use]
pub fn guess_renamed_columns(before: &Catalog, now: &Catalog) -> Vec<DerivedColumn> {
    let is_dropped = |table: &&Relation| now.relation_by_oid(table.oid).is_none();
    let dropped: Vec<&Relation> = before.relations().iter().filter(is_dropped).collect();

    let mut successors = Vec::new();
    for table in now.relations().iter().filter(|it| has_own_rows(it.kind)) {
        let mut add = |old_table: &Relation, old: &Column, new: &Column| {
            let from = SourceColumn { relation: old_table.oid, column: old.number };
            let column = SourceColumn { relation: table.oid, column: new.number };
            successors.push(DerivedColumn { column, from });
        };

        if let Some(old_table) = before.relation_by_oid(table.oid) {
            for (old, new) in renamed_within_table(old_table, table) {
                add(old_table, old, new);
            }
            continue;
        }
        for old_table in dropped.iter().filter(|it| has_same_column_names(it, table)) {
            for (old, new) in old_table.columns.iter().zip(&table.columns) {
                add(old_table, old, new);
            }
        }
    }
    successors
}

fn has_same_column_names(one: &Relation, other: &Relation) -> bool {
    one.columns.iter().map(|it| &it.name).eq(other.columns.iter().map(|it| &it.name))
}

/// Returns the pairs of an old and a new column that may be the same under two names.
fn renamed_within_table<'r>(
    before: &'r Relation,
    now: &'r Relation,
) -> Vec<(&'r Column, &'r Column)> {
    if has_same_column_names(before, now) {
        return Vec::new();
    }
    let has_same_width = before.columns.len() == now.columns.len();
    let is_added = |column: &Column| before.column(&column.name).is_none();
    let gone_count = before.columns.iter().filter(|it| now.column(&it.name).is_none()).count();

    let mut pairs = Vec::new();
    for (position, old) in before.columns.iter().enumerate() {
        let in_its_place = if has_same_width { now.columns.get(position) } else { None };
        let is_gone = now.column(&old.name).is_none();
        if let Some(new) = in_its_place.filter(|new| new.name != old.name) {
            // A rename leaves a column in its place, even if two columns swap their names.
            if new.type_name == old.type_name || (is_gone && is_added(new)) {
                pairs.push((old, new));
            }
            if is_added(new) || (new.type_name == old.type_name && gone_count == 1) {
                continue;
            }
        }

        // Other changes in the same statement may have moved it.
        if is_gone {
            let added = now.columns.iter().filter(|new| is_added(new));
            pairs.extend(
                added.filter(|it| it.type_category == old.type_category).map(|it| (old, it)),
            );
        }
    }
    pairs
}
