//! Keeps a column's tags after their cause has gone, because the column still has the data.
//!
//! A tag can come from a column's name, from an earlier sample, or from a trigger that copies a sensitive column. A rename,
//! a restart of the edge or a `DROP TRIGGER` removes that cause. A kept tag ends with a manual override, or once a
//! sample shows that the data is not there.

use std::collections::{BTreeSet, HashMap};

use writ_model::config::{CONCLUSIVE_PERCENT_MIN, ClassificationSource, ColumnClassification};
use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::mask::{DocumentKeys, UNCLASSIFIED};
use writ_model::{Catalog, ColumnRef, Tag};
use writ_policy::ColumnSensitivity;

use crate::SensitiveColumns;
use crate::sensitivity::{resolve_column_name, resolve_source_column};
use crate::successors::{Succession, Successor};

/// The classifications that columns keep, whatever a new sample shows.
#[derive(Debug, Default)]
pub struct KeptTags(HashMap<SourceColumn, KeptTag>);

#[derive(Debug)]
struct KeptTag {
    entry: ColumnClassification,
    succession: Succession,
    /// The number of the latest sample that may be older than the data.
    after_sample: u64,
}

/// What a sample of a table, in its current form, has shown of one column.
#[derive(Debug, Clone, Copy)]
pub struct ColumnEvidence {
    /// The sample's number. Later samples have higher numbers, from 1.
    pub sample: u64,
    /// True if the table had no rows.
    pub is_table_empty: bool,
    /// True if all rows had the same value, as they do in a column that was just added.
    pub is_uniform: bool,
}

impl KeptTag {
    fn is_refuted_by(&self, evidence: ColumnEvidence) -> bool {
        let is_added = self.succession == Succession::PerhapsRenamed && evidence.is_uniform;
        evidence.sample > self.after_sample && (evidence.is_table_empty || is_added)
    }
}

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
                let succession = Succession::Same;
                kept.insert(column, KeptTag { entry: entry.clone(), succession, after_sample: 0 });
            }
        }
        Self(kept)
    }

    /// Gives the `column` of each successor the tags that its `from` had in the catalog `before`. `latest_sample` is the
    /// number of the latest sample of any table.
    pub fn inherit(
        &mut self,
        successors: &[Successor],
        latest_sample: u64,
        before: &Catalog,
        sensitive_before: &SensitiveColumns,
    ) {
        for &Successor { column, from, succession } in successors {
            let Some(old_name) = resolve_column_name(before, from) else { continue };
            let old_tags = sensitive_before.tags(&old_name).iter().filter(|tag| is_specific(tag));
            let mut tags: BTreeSet<Tag> = old_tags.cloned().collect();
            if tags.is_empty() {
                continue;
            }

            // A weaker guess must not make an earlier tag easier to refute.
            let earlier = self.0.get(&column);
            tags.extend(earlier.iter().flat_map(|it| tags_of(&it.entry)).cloned());
            let succession = match earlier {
                Some(earlier) if succession == Succession::PerhapsRenamed => earlier.succession,
                _ => succession,
            };

            // Every sample that has a new name was taken after the rename.
            let (reason, after_sample) = match succession {
                Succession::Same => {
                    ("it was filled from a sensitive column".to_owned(), latest_sample)
                }
                Succession::Renamed | Succession::PerhapsRenamed => (
                    format!("it may have the data of {}.{}", old_name.relation, old_name.column),
                    0,
                ),
            };
            let entry = ColumnClassification {
                column: old_name,
                tag: tags.pop_last(),
                other_tags: tags,
                filled_from: [].into(),
                keys: DocumentKeys::default(),
                confidence_percent: CONCLUSIVE_PERCENT_MIN,
                reason,
                source: ClassificationSource::Detected,
            };
            self.0.insert(column, KeptTag { entry, succession, after_sample });
        }
    }

    /// Forgets the columns that `catalog` no longer has, and those that the `evidence` shows to lack the data.
    pub fn forget_refuted(
        &mut self,
        catalog: &Catalog,
        evidence: impl Fn(SourceColumn) -> Option<ColumnEvidence>,
    ) {
        self.0.retain(|column, kept| {
            let Some(name) = resolve_column_name(catalog, *column) else { return false };
            kept.entry.column = name;

            let Some(found) = evidence(*column) else { return true };
            let is_refuted = kept.is_refuted_by(found);
            // Later writes must not be able to refute a guess that a sample has supported.
            if kept.succession == Succession::PerhapsRenamed {
                kept.succession = Succession::Renamed;
            }
            !is_refuted
        });
    }

    /// Adds the kept tags to `findings`, under the names of the catalog that [`Self::forget_refuted`] has last seen.
    pub fn add_to_findings(&self, findings: &mut [ColumnClassification]) {
        let by_name: HashMap<&ColumnRef, &ColumnClassification> =
            self.0.values().map(|kept| (&kept.entry.column, &kept.entry)).collect();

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

/// Returns the columns that have a tag in the classifications `before` of the catalog `old`, and none in the `findings` for `now`.
#[must_use]
pub fn untagged_columns(
    before: &[ColumnClassification],
    old: &Catalog,
    findings: &[ColumnClassification],
    now: &Catalog,
) -> BTreeSet<SourceColumn> {
    let detected = before.iter().filter(|it| it.source == ClassificationSource::Detected);
    let tagged = detected.filter(|it| it.tag.as_ref().is_some_and(is_specific));
    let mut columns: BTreeSet<SourceColumn> =
        tagged.filter_map(|it| resolve_source_column(old, &it.column)).collect();

    for finding in findings.iter().filter(|it| it.tag.as_ref().is_some_and(is_specific)) {
        if let Some(column) = resolve_source_column(now, &finding.column) {
            columns.remove(&column);
        }
    }
    columns
}
