//! Keeps a column's tags after their cause has gone, because the column still has the data.
//!
//! A tag can come from a column's name, from an earlier sample, or from a trigger that copies a sensitive column. A rename,
//! a restart of the edge or a `DROP TRIGGER` removes that cause. Only a manual override ends a kept tag. It also
//! outlasts an empty table, which is often loaded again.

use std::collections::{BTreeSet, HashMap, VecDeque};

use writ_model::config::{CONCLUSIVE_PERCENT_MIN, ClassificationSource, ColumnClassification};
use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::mask::{DocumentKeys, UNCLASSIFIED};
use writ_model::{Catalog, ColumnRef, Tag};
use writ_policy::ColumnSensitivity;

use crate::SensitiveColumns;
use crate::sensitivity::{resolve_column_name, resolve_source_column};
use crate::successors::{Succession, Successor};

/// The most names of dropped and renamed columns whose tags are remembered.
const FORMER_NAMES_MAX: usize = 4_096;

/// The classifications that columns keep, whatever a new sample shows.
#[derive(Debug, Default)]
pub struct KeptTags {
    columns: HashMap<SourceColumn, KeptTag>,
    /// The tags of names that no column has any more, oldest first. A migration can give such a name to a copy later.
    former_names: VecDeque<ColumnClassification>,
}

#[derive(Debug)]
struct KeptTag {
    entry: ColumnClassification,
    /// The first sample of the column ends the tag or the doubt, so that later writes cannot end the tag.
    doubt: Option<TagDoubt>,
}

/// A reason that a column may never have had the data of its kept tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TagDoubt {
    /// The column may be new, and not a renamed one.
    NewColumn,
    /// The classifier had little confidence, perhaps because it had few rows.
    WeakFinding,
}

/// What a sample of a table, in its current form, has shown of one column.
#[derive(Debug, Clone, Copy)]
pub struct ColumnEvidence {
    /// True if the table had too few rows for a lasting classification.
    pub has_few_rows: bool,
    /// True if the table was empty, or if all rows had the same value, as they do in a column that was just added.
    pub looks_new: bool,
}

impl KeptTags {
    /// Starts with the tags that edges have reported for the columns of `catalog`.
    #[must_use]
    pub fn from_reports(configured: &[ColumnClassification], catalog: &Catalog) -> Self {
        let mut kept = Self::default();
        for entry in configured {
            let is_detected_tag = entry.source == ClassificationSource::Detected
                && entry.tag.as_ref().is_some_and(is_specific);
            if !is_detected_tag {
                continue;
            }

            let is_weak = entry.confidence_percent < CONCLUSIVE_PERCENT_MIN;
            match resolve_source_column(catalog, &entry.column) {
                Some(column) => {
                    let doubt = is_weak.then_some(TagDoubt::WeakFinding);
                    kept.columns.insert(column, KeptTag { entry: entry.clone(), doubt });
                }
                None if is_weak => {}
                None => kept.former_names.push_back(entry.clone()),
            }
        }
        kept
    }

    /// Gives the `column` of each successor the tags that its `from` had in the catalog `before`.
    pub fn inherit(
        &mut self,
        successors: &[Successor],
        before: &Catalog,
        sensitive_before: &SensitiveColumns,
    ) {
        for &Successor { column, from, succession } in successors {
            let Some(old_name) = resolve_column_name(before, from) else { continue };
            let old_tags = sensitive_before.tags(&old_name).iter().filter(|tag| is_specific(tag));
            let tags = old_tags.cloned().collect();
            self.keep(column, old_name, tags, succession);
        }
    }

    /// Adds `tags`, which come from the column `old_name`, to the kept tags of `column`.
    fn keep(
        &mut self,
        column: SourceColumn,
        old_name: ColumnRef,
        mut tags: BTreeSet<Tag>,
        succession: Succession,
    ) {
        if tags.is_empty() {
            return;
        }

        // A weaker guess must not make an earlier tag easier to refute.
        let earlier = self.columns.get(&column);
        tags.extend(earlier.iter().flat_map(|it| tags_of(&it.entry)).cloned());
        let doubt = match succession {
            Succession::PerhapsRenamed => earlier.map_or(Some(TagDoubt::NewColumn), |it| it.doubt),
            Succession::Same | Succession::Renamed => None,
        };

        let reason = match succession {
            Succession::Same => "it was filled from a sensitive column".to_owned(),
            Succession::Renamed | Succession::PerhapsRenamed => {
                format!("it may have the data of {}.{}", old_name.relation, old_name.column)
            }
        };
        let entry = ColumnClassification {
            column: old_name,
            tag: tags.pop_last(),
            other_tags: tags,
            filled_from: [].into(),
            definition: None,
            keys: DocumentKeys::default(),
            confidence_percent: CONCLUSIVE_PERCENT_MIN,
            reason,
            source: ClassificationSource::Detected,
        };
        self.columns.insert(column, KeptTag { entry, doubt });
    }

    /// Remembers the kept tags of the names that `catalog` no longer has, and restores those of the names that are back.
    /// Call this for each new catalog, before [`Self::inherit`].
    pub fn follow_names(&mut self, catalog: &Catalog) {
        let certain = self.columns.values().filter(|kept| kept.doubt.is_none());
        let unnamed =
            certain.filter(|it| resolve_source_column(catalog, &it.entry.column).is_none());
        self.former_names.extend(unnamed.map(|kept| kept.entry.clone()));

        for entry in std::mem::take(&mut self.former_names) {
            let Some(column) = resolve_source_column(catalog, &entry.column) else {
                self.former_names.push_back(entry);
                continue;
            };
            let tags = tags_of(&entry).cloned().collect();
            self.keep(column, entry.column, tags, Succession::Renamed);
        }

        let excess = self.former_names.len().saturating_sub(FORMER_NAMES_MAX);
        self.former_names.drain(..excess);
    }

    /// Forgets the columns that `catalog` no longer has, and the doubtful tags that the `evidence` refutes.
    pub fn forget_refuted(
        &mut self,
        catalog: &Catalog,
        evidence: impl Fn(SourceColumn) -> Option<ColumnEvidence>,
    ) {
        self.columns.retain(|column, kept| {
            let Some(name) = resolve_column_name(catalog, *column) else { return false };
            kept.entry.column = name;

            let Some(found) = evidence(*column) else { return true };
            match kept.doubt.take() {
                Some(TagDoubt::NewColumn) => !found.looks_new,
                Some(TagDoubt::WeakFinding) => !found.has_few_rows,
                None => true,
            }
        });
    }

    /// Adds the kept tags to `findings`, under the names of the catalog that [`Self::forget_refuted`] has last seen.
    pub fn add_to_findings(&self, findings: &mut [ColumnClassification]) {
        let by_name: HashMap<&ColumnRef, &ColumnClassification> =
            self.columns.values().map(|kept| (&kept.entry.column, &kept.entry)).collect();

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
