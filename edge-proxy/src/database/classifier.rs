//! Adapters for `writ_classify`: classification of sampled tables, and detection of sensitive
//! values in results.

use std::ops::Range;
use std::sync::Arc;

use writ_classify::{ColumnSample, DataCategory, Scanner, classify_table};
use writ_enforcement::screening::ValueDetector;
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::mask::pseudonym_length;
use writ_model::{ColumnRef, Tag};

use crate::database::{ColumnClassifierFn, SampledColumn, TableSample};

/// The kinds of value that can be recognized inside free text.
const FREE_TEXT_CATEGORIES: [DataCategory; 9] = [
    DataCategory::Email,
    DataCategory::Phone,
    DataCategory::NationalId,
    DataCategory::Ip,
    DataCategory::Mac,
    DataCategory::Card,
    DataCategory::Iban,
    DataCategory::Password,
    DataCategory::Key,
];

/// Finds sensitive values in results.
pub struct SensitiveValueDetector {
    scanner: Scanner,
    tags: Vec<Tag>,
}

impl Default for SensitiveValueDetector {
    fn default() -> Self {
        let tags =
            FREE_TEXT_CATEGORIES.iter().filter_map(|kind| kind.as_str().parse().ok()).collect();
        Self { scanner: Scanner::new(), tags }
    }
}

impl ValueDetector for SensitiveValueDetector {
    fn tags(&self) -> &[Tag] {
        &self.tags
    }

    fn find(&self, text: &[u8], each: &mut dyn FnMut(usize, Range<usize>)) {
        for found in self.scanner.find(text) {
            if let Some(place) = FREE_TEXT_CATEGORIES.iter().position(|kind| *kind == found.kind) {
                each(place, found.range);
            }
        }
    }

    fn find_person_names(&self, text: &str, each: &mut dyn FnMut(Range<usize>)) {
        writ_classify::find_person_names(text).into_iter().for_each(each);
    }
}

/// Returns a classifier that tags columns by their name, type and sampled values.
#[must_use]
pub fn column_classifier() -> ColumnClassifierFn {
    Arc::new(|tables: &[TableSample]| tables.iter().flat_map(classify_columns).collect())
}

fn classify_columns(table: &TableSample) -> Vec<ColumnClassification> {
    let samples: Vec<ColumnSample> =
        table.columns.iter().map(|column| column_sample(table, column)).collect();
    classify_table(&samples)
        .into_iter()
        .zip(&samples)
        .map(|(finding, sample)| ColumnClassification {
            column: finding.column,
            tag: finding.tag,
            other_tags: finding.other_tags,
            filled_from: [].into(),
            definition: None,
            pseudonym_length: pseudonym_length(&Vec::from_iter(
                sample.values.iter().map(String::as_str),
            )),
            keys: finding.keys,
            confidence_percent: finding.confidence_percent,
            reason: finding.reason,
            source: ClassificationSource::Detected,
        })
        .collect()
}

fn column_sample(table: &TableSample, column: &SampledColumn) -> ColumnSample {
    ColumnSample {
        column: ColumnRef {
            schema: table.schema.clone(),
            relation: table.relation.clone(),
            column: column.name.clone(),
        },
        type_name: column.type_name.clone(),
        type_category: column.type_category,
        values: column.values.clone(),
        null_fraction: 0.0,
    }
}
