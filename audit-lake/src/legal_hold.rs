//! Legal holds. Deletion is irreversible, so omitting or replacing an option never ends a hold.
//! Each hold lasts until it is lifted by its exact text.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use arrow::array::AsArray;
use arrow::datatypes::DataType;
use writ_audit::{Record, RecordBody};
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::sql::SqlEngine;
use writ_lake_store::delta::table::file_error;
use writ_lake_store::error::StoreError;
use writ_lake_store::retention::RetentionConfig;
use writ_node::atomic_file::{self, FileAccess};

/// The file, next to the keys, that stores the holds of the last start. They are also in the
/// records, but startup does not scan those.
const LEGAL_HOLD_FILE: &str = "legal_hold.txt";

/// Makes the next start take the holds from the records, because another lake may have added or lifted some.
pub(crate) fn forget_stored_holds(private: &Path) -> Result<(), StoreError> {
    let file = private.join(LEGAL_HOLD_FILE);
    match std::fs::remove_file(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(file_error(&file)),
    }
}

/// Returns the effective retention rule for a lake that starts with `options` and keeps its keys in
/// `private`. `records` is `None` if the lake has no records.
pub(crate) async fn resolve_retention_and_holds(
    options: &RetentionConfig,
    private: &Path,
    records: Option<&SqlEngine>,
) -> Result<RetentionConfig, LakeError> {
    // The holds of the last start are stored in a file. If it is missing, the records have them.
    let file = private.join(LEGAL_HOLD_FILE);
    let stored_holds = match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        result => Some(result.map_err(file_error(&file))?),
    };
    let previous_holds = match (&stored_holds, records) {
        (None, Some(records)) => last_recorded_holds(records).await?,
        _ => stored_holds.clone(),
    };

    // Earlier holds stay in force unless the options lift them. Save the result if it differs.
    let holds = add_and_lift_holds(previous_holds.as_deref(), options)?;
    if stored_holds.as_ref() != Some(&holds) {
        atomic_file::write(&file, holds.as_bytes(), FileAccess::Shared)
            .map_err(file_error(&file))?;
    }

    if holds.is_empty() {
        return Ok(RetentionConfig { legal_hold: None, ..options.clone() });
    }
    tracing::info!("{}", active_holds_message(&holds));
    Ok(RetentionConfig { legal_hold: Some(holds), ..options.clone() })
}

async fn last_recorded_holds(records: &SqlEngine) -> Result<Option<String>, LakeError> {
    let last =
        "SELECT record FROM records WHERE kind = 'retention' ORDER BY lake_index DESC LIMIT 1";
    let found = records.unrestricted_session().await?.sql(last).await?.collect().await?;
    let Some(found) = found.iter().find(|rows| rows.num_rows() > 0) else { return Ok(None) };
    let bytes =
        arrow::compute::cast(found.column(0), &DataType::Binary).map_err(StoreError::from)?;
    match Record::decode(bytes.as_binary::<i32>().value(0)) {
        Ok(Record { body: RecordBody::Retention(rule), .. }) => Ok(rule.legal_hold),
        _ => Err(StoreError::State("the record of legal holds cannot be read".to_owned()).into()),
    }
}

/// Splits a semicolon-separated list of holds.
fn split_holds(holds: Option<&str>) -> BTreeSet<&str> {
    holds.unwrap_or_default().split(';').map(str::trim).filter(|hold| !hold.is_empty()).collect()
}

/// Returns the legal holds that remain after `options` is applied to the holds in `before`.
pub fn add_and_lift_holds(
    before: Option<&str>,
    options: &RetentionConfig,
) -> Result<String, StoreError> {
    let set = split_holds(options.legal_hold.as_deref());
    let lifted = split_holds(options.legal_hold_lifted.as_deref());
    match set.intersection(&lifted).next() {
        Some(both) => Err(StoreError::HeldAndLifted((*both).to_owned())),
        None => Ok(Vec::from_iter(&(&split_holds(before) - &lifted) | &set).join("; ")),
    }
}

/// Returns a message that names the holds and explains how to lift them.
pub(crate) fn active_holds_message(holds: &str) -> String {
    // A JSON string is also a valid TOML string.
    let quoted = serde_json::Value::from(holds);
    format!(
        "the lake is under a legal hold ({holds}); to lift it, start the lake with legal_hold_lifted = {quoted} instead of legal_hold"
    )
}
