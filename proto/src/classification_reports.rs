//! Sends an edge's classification of a database as the difference from its last report.
//!
//! Several edges report the same database, so the receiver's columns may differ from that report. A digest of the
//! result shows this. A difference that is accepted therefore means exactly what the whole report would.

use std::collections::BTreeMap;

use prost::Message;
use writ_model::ColumnRef;
use writ_model::config::ColumnClassification;
use writ_model::crypto::Sha256;

use crate::v1;

type ColumnsByName<'a> = BTreeMap<&'a ColumnRef, &'a ColumnClassification>;

fn by_name(columns: &[ColumnClassification]) -> ColumnsByName<'_> {
    columns.iter().map(|entry| (&entry.column, entry)).collect()
}

/// Returns a digest that is the same for [equivalent](ColumnClassification::is_equivalent_to) columns.
fn digest(columns: &ColumnsByName<'_>) -> Vec<u8> {
    let mut hash = Sha256::new();
    for &entry in columns.values() {
        let mut wire = v1::ColumnClassification::from(entry);
        wire.reason.clear();
        wire.confidence_percent = entry.is_conclusive().into();
        hash.update(wire.encode_length_delimited_to_vec());
    }
    hash.finalize().to_vec()
}

/// Returns the report of `columns`. With `previous`, it has only the difference from that earlier report.
#[must_use]
pub fn build(
    database: &str,
    previous: Option<&[ColumnClassification]>,
    columns: &[ColumnClassification],
) -> v1::ReportClassificationRequest {
    let before = by_name(previous.unwrap_or_default());
    let after = by_name(columns);

    let mut changed = Vec::new();
    for entry in columns {
        if !before.get(&entry.column).is_some_and(|old| old.is_equivalent_to(entry)) {
            changed.push(entry.into());
        }
    }

    let removed = before.into_keys().filter(|name| !after.contains_key(name));
    let difference = previous.is_some().then(|| v1::ClassificationDifference {
        removed: removed.map(Into::into).collect(),
        result_digest: digest(&after),
    });
    let classification =
        v1::DatabaseClassification { database: database.to_owned(), columns: changed };
    v1::ReportClassificationRequest { classification: Some(classification), difference }
}

/// Returns all columns of a report, or `None` if its `difference` does not apply to the `stored` ones.
#[must_use]
pub fn apply(
    stored: &[ColumnClassification],
    changed: &[ColumnClassification],
    difference: v1::ClassificationDifference,
) -> Option<Vec<ColumnClassification>> {
    let mut result = by_name(stored);
    for name in difference.removed {
        result.remove(&ColumnRef::from(name));
    }
    result.extend(by_name(changed));

    let is_complete = digest(&result) == difference.result_digest;
    is_complete.then(|| result.into_values().cloned().collect())
}
