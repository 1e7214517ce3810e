//! Column classifications: those that edges detect, and manual overrides.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::ColumnRef;
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::untrusted_text::{is_text_trust_tag, is_untrusted_text_column};
use writ_model::flow::ALL_COLUMNS;

use super::flows::RecordedFlows;
use crate::persistent_map::CopyOnWrite;

/// The classifications of one database's columns. Overrides survive repeated detection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassifiedColumns {
    /// The edge's latest report, sorted by column.
    pub detected: CopyOnWrite<Vec<ColumnClassification>>,
    /// Manual overrides, sorted by column. They take precedence over `detected`.
    pub overrides: CopyOnWrite<Vec<ColumnClassification>>,
    /// The flows of sensitive data. Their targets have their tags in addition.
    #[serde(default)]
    pub flows: RecordedFlows,
}

impl ClassifiedColumns {
    /// Applies the differences between two reports. `removed` is sorted.
    pub(crate) fn update_detected(
        &mut self,
        changed: &[ColumnClassification],
        removed: &[ColumnRef],
    ) {
        let mut columns = changed.to_vec();
        let kept = self.detected.iter().filter(|it| removed.binary_search(&it.column).is_err());
        columns.extend(kept.cloned());

        // The sort is stable, so a changed entry precedes the one that it replaces.
        columns.sort_by(|left, right| left.column.cmp(&right.column));
        columns.dedup_by(|later, first| later.column == first.column);
        self.detected = columns.into();
    }

    /// Returns the detected classification of `column`.
    pub(crate) fn find_detected(&self, column: &ColumnRef) -> Option<&ColumnClassification> {
        let place = self.detected.binary_search_by(|it| it.column.cmp(column)).ok()?;
        self.detected.get(place)
    }

    /// Returns one classification per column, preferring overrides.
    #[must_use]
    pub fn effective_classifications(&self) -> Vec<ColumnClassification> {
        let mut by_column: BTreeMap<&ColumnRef, ColumnClassification> =
            self.detected.iter().map(|entry| (&entry.column, entry.clone())).collect();

        for entry in self.overrides.iter() {
            let definition = by_column.get(&entry.column).and_then(|detected| detected.definition);
            by_column.insert(&entry.column, ColumnClassification { definition, ..entry.clone() });
        }
        by_column.into_values().collect()
    }

    /// Returns one classification per column, with the tags that it has inherited from other columns.
    #[must_use]
    pub fn with_inherited_tags(&self) -> Vec<ColumnClassification> {
        let effective = self.effective_classifications();
        effective.into_iter().map(|entry| self.add_inherited_tags(entry)).collect()
    }

    fn add_inherited_tags(&self, mut entry: ColumnClassification) -> ColumnClassification {
        let is_marked_harmless =
            entry.source == ClassificationSource::Override && entry.tag.is_none();
        let column = entry.column.clone();

        for flow in self.flows.flows_tagging(&column) {
            if is_marked_harmless && flow.target.column == ALL_COLUMNS {
                continue;
            }
            if entry.tag.is_none() {
                entry.tag = flow.tags.first().cloned();
                entry.reason = flow.reason();
                entry.confidence_percent = 100;
                entry.source = ClassificationSource::Detected;
            }

            let other_tags = flow.tags.iter().filter(|tag| Some(*tag) != entry.tag.as_ref());
            entry.other_tags.extend(other_tags.cloned());
            // The copy can be under any key of a document.
            entry.keys = Default::default();
        }
        entry
    }

    /// Returns each column's sensitivity, and whether outsiders write it. As at an edge, an override
    /// that only marks a column leaves its detected sensitivity in effect.
    #[must_use]
    pub fn with_untrusted_flags(&self) -> Vec<(ColumnClassification, bool)> {
        let split = |entry: ColumnClassification| {
            let ColumnRef { relation, column, .. } = &entry.column;
            let untrusted = is_untrusted_text_column(relation, column, entry.tag.as_ref());
            if !entry.tag.as_ref().is_some_and(is_text_trust_tag) {
                return (entry, untrusted);
            }
            let detected = self.find_detected(&entry.column).cloned();
            (detected.unwrap_or(ColumnClassification { tag: None, ..entry }), untrusted)
        };

        let own = self.effective_classifications().into_iter().map(split);
        own.map(|(entry, untrusted)| (self.add_inherited_tags(entry), untrusted)).collect()
    }
}
