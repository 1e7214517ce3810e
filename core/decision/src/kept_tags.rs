//! Keeps a column's tags after their cause has gone, because the column still has the data.
//!
//! A tag can come from a column's name, from an earlier sample, or from a trigger that copies a sensitive column. A rename,
//! a restart of the edge or a `DROP TRIGGER` removes that cause. A column's first sample can refute a guess. After
//! that, only a manual override ends a kept tag. It also outlasts an empty table, which is often loaded again.

use std::collections::{BTreeSet, HashMap, VecDeque};

use writ_model::config::{CONCLUSIVE_PERCENT_MIN, ClassificationSource, ColumnClassification};
use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::mask::UNCLASSIFIED;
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
    /// The tags of the columns that may have taken an existing name. They apply until the next sample decides.
    suspected: Vec<(Successor, ColumnClassification)>,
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
    /// The column takes over a weak tag, which may be only a guess from a name.
    WeakOrigin,
    /// The column is in a copy of a table, and may hold the pseudonyms of its origin.
    Copy,
}

/// What a sample of a table, in its current form, has shown of one column.
#[derive(Debug, Clone)]
pub struct ColumnEvidence {
    /// True if the table had too few rows for a lasting classification.
    pub has_few_rows: bool,
    /// True if the table had no rows.
    pub is_table_empty: bool,
    /// True if all rows had the same value, as they do in a column that was just added.
    pub is_uniform: bool,
    /// True if all values had the form of a `hash` mask.
    pub has_pseudonyms: bool,
    /// The numbers of the other columns that had its values in the previous sample.
    pub moved_from: Vec<i16>,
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

    /// Gives the `column` of each successor the tags that its `from` had in the catalog `before`. `findings_before` has
    /// the classifications of that catalog.
    pub fn inherit(
        &mut self,
        successors: &[Successor],
        before: &Catalog,
        findings_before: &[ColumnClassification],
        sensitive_before: &SensitiveColumns,
    ) {
        let findings: HashMap<&ColumnRef, &ColumnClassification> =
            findings_before.iter().map(|finding| (&finding.column, finding)).collect();

        for &successor in successors {
            let Successor { column, from, succession } = successor;
            let Some(old_name) = resolve_column_name(before, from) else { continue };
            let old_tags = sensitive_before.tags(&old_name).iter().filter(|tag| is_specific(tag));
            let mut tags: BTreeSet<Tag> = old_tags.cloned().collect();
            if tags.is_empty() {
                continue;
            }

            // The finding's keys and confidence apply only if no override or trigger has added a tag.
            let finding = findings.get(&old_name);
            let is_like_hash = finding.is_some_and(|it| it.pseudonym_length.is_some());
            let finding = finding.filter(|it| BTreeSet::from_iter(tags_of(it).cloned()) == tags);
            let is_weak = finding.is_some_and(|it| it.confidence_percent < CONCLUSIVE_PERCENT_MIN);
            let doubt = match succession {
                Succession::PerhapsRenamed => Some(TagDoubt::NewColumn),
                Succession::PerhapsOverwritten => None,
                Succession::Copied if !is_weak && !is_like_hash => Some(TagDoubt::Copy),
                Succession::Same | Succession::Renamed | Succession::Copied => {
                    is_weak.then_some(TagDoubt::WeakOrigin)
                }
            };

            let reason = match succession {
                Succession::Same => "it was filled from a sensitive column".to_owned(),
                Succession::Renamed
                | Succession::Copied
                | Succession::PerhapsRenamed
                | Succession::PerhapsOverwritten => {
                    format!("it may have the data of {}.{}", old_name.relation, old_name.column)
                }
            };
            let entry = ColumnClassification {
                tag: tags.pop_last(),
                other_tags: tags,
                filled_from: [].into(),
                definition: None,
                pseudonym_length: None,
                keys: finding.map(|it| it.keys.clone()).unwrap_or_default(),
                confidence_percent: CONCLUSIVE_PERCENT_MIN,
                reason,
                source: ClassificationSource::Detected,
                column: old_name,
            };
            if succession == Succession::PerhapsOverwritten {
                self.suspected.push((successor, entry));
            } else {
                self.keep(column, KeptTag { entry, doubt });
            }
        }
    }

    /// Adds `new` to the kept tags of `column`.
    fn keep(&mut self, column: SourceColumn, mut new: KeptTag) {
        if let Some(earlier) = self.columns.get(&column) {
            add_tags(&mut new.entry, &earlier.entry);

            // A weaker guess must not make an earlier tag easier to refute.
            if new.doubt.is_some() {
                new.doubt = earlier.doubt;
            }
        }
        self.columns.insert(column, new);
    }

    /// Remembers the kept tags of the names that their columns no longer have in `catalog`, and gives them to the columns
    /// that have taken such a name. Call this for each new catalog, before [`Self::inherit`].
    pub fn follow_names(&mut self, catalog: &Catalog) {
        for (column, kept) in &self.columns {
            let has_name = resolve_source_column(catalog, &kept.entry.column) == Some(*column);
            if !has_name && kept.doubt.is_none() {
                self.former_names.push_back(kept.entry.clone());
            }
        }

        for entry in std::mem::take(&mut self.former_names) {
            let Some(column) = resolve_source_column(catalog, &entry.column) else {
                self.former_names.push_back(entry);
                continue;
            };
            let doubt = has_other_type(catalog, column, &entry).then_some(TagDoubt::NewColumn);
            self.keep(column, KeptTag { entry, doubt });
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
        for (successor, mut entry) in std::mem::take(&mut self.suspected) {
            let Successor { column, from, .. } = successor;
            let Some(name) = resolve_column_name(catalog, column) else { continue };
            entry.column = name;

            match evidence(column) {
                None => self.suspected.push((successor, entry)),
                Some(found) if found.moved_from.contains(&from.column) => {
                    self.keep(column, KeptTag { entry, doubt: None })
                }
                Some(_) => {}
            }
        }

        self.columns.retain(|column, kept| {
            let Some(name) = resolve_column_name(catalog, *column) else { return false };
            kept.entry.column = name;

            let Some(found) = evidence(*column) else { return true };
            if kept.doubt == Some(TagDoubt::Copy) && found.is_table_empty {
                return true;
            }
            match kept.doubt.take() {
                Some(TagDoubt::Copy) => !found.has_pseudonyms,
                Some(TagDoubt::NewColumn) => !found.is_table_empty && !found.is_uniform,
                Some(TagDoubt::WeakOrigin) => !found.is_table_empty,
                Some(TagDoubt::WeakFinding) => !found.has_few_rows,
                None => true,
            }
        });
    }

    /// Adds the kept tags to `findings`, under the names of the catalog that [`Self::forget_refuted`] has last seen.
    pub fn add_to_findings(&self, findings: &mut [ColumnClassification]) {
        let mut by_name: HashMap<&ColumnRef, Vec<&ColumnClassification>> = HashMap::new();
        let suspected = self.suspected.iter().map(|(_, entry)| entry);
        for entry in self.columns.values().map(|kept| &kept.entry).chain(suspected) {
            by_name.entry(&entry.column).or_default().push(entry);
        }

        for finding in findings {
            for &kept in by_name.get(&finding.column).into_iter().flatten() {
                if !finding.tag.as_ref().is_some_and(is_specific) {
                    let pseudonym_length = finding.pseudonym_length;
                    *finding = ColumnClassification { pseudonym_length, ..kept.clone() };
                }
                add_tags(finding, kept);
                finding.confidence_percent =
                    finding.confidence_percent.max(kept.confidence_percent);
            }
        }
    }
}

/// Returns true if `column` has another kind of type than the column that `entry` was reported for.
fn has_other_type(catalog: &Catalog, column: SourceColumn, entry: &ColumnClassification) -> bool {
    let table = catalog.relation_by_oid(column.relation);
    let current = table.and_then(|it| it.columns.iter().find(|it| it.number == column.column));
    current.zip(entry.definition).is_some_and(|(new, old)| new.type_category != old.type_category)
}

/// Adds to `entry` the tags of `other` that it lacks. Their data can be under any key that `other` does not show.
fn add_tags(entry: &mut ColumnClassification, other: &ColumnClassification) {
    let own: BTreeSet<Tag> = tags_of(entry).cloned().collect();
    let missing: Vec<Tag> = tags_of(other).filter(|tag| !own.contains(tag)).cloned().collect();

    if !missing.is_empty() {
        entry.keys.harmless.retain(|key| other.keys.harmless.contains(key));
    }
    entry.other_tags.extend(missing);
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
