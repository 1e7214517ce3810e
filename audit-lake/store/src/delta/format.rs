//! The format version of the table, which covers its columns, its log and its snapshots.
//!
//! The version is a Delta table property. A lake checks it before it writes anything, so a table of
//! another version stays usable by the build that wrote it.

use std::path::Path;

use serde_json::{Value, json};

use crate::delta::{actions, log, snapshots, table};

/// The version that this build reads and writes.
pub(crate) const VERSION: &str = "1";
/// The table property that holds the version.
const VERSION_PROPERTY: &str = "writ.format_version";

/// The reason that this build cannot read a table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TableFormatError {
    /// The table has no version.
    #[error(
        "an older build of Writ wrote this table: it lacks the property `{VERSION_PROPERTY}`, and this build reads only version {VERSION}"
    )]
    Unversioned,
    /// The table has another version.
    #[error("this table has format version {0}, and this build reads only version {VERSION}")]
    UnknownVersion(String),
}

/// Returns the table's properties, as its `metaData` action holds them.
pub(crate) fn table_properties() -> Value {
    json!({ VERSION_PROPERTY: VERSION })
}

fn check_metadata(metadata: &Value) -> Result<(), TableFormatError> {
    match metadata["configuration"][VERSION_PROPERTY].as_str() {
        Some(VERSION) => Ok(()),
        Some(other) => Err(TableFormatError::UnknownVersion(other.escape_debug().to_string())),
        None => Err(TableFormatError::Unversioned),
    }
}

/// Checks the version in a table's first commit or, once that is removed, in one of its snapshots.
///
/// A damaged file passes, because replaying the log reports the damage in more detail.
pub(crate) fn check_commit_or_snapshot(bytes: &[u8]) -> Result<(), TableFormatError> {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(snapshot) = snapshots::parse_checked_json(&text) {
        return check_metadata(&snapshot[snapshots::METADATA_FIELD]);
    }

    let commit = actions::parse_commit(bytes).unwrap_or_default();
    commit.iter().filter_map(|action| action.get("metaData")).try_for_each(check_metadata)
}

/// Checks the version of the table in the lake's directory `lake`, if it has one. Writes nothing.
pub fn check_directory(lake: &Path) -> Result<(), TableFormatError> {
    let table = lake.join(table::DIRECTORY);
    let first_commit = table.join(log::DIRECTORY).join(log::commit_name(0));
    let versions = snapshots::list_versions(&table).unwrap_or_default();
    let snapshots = versions.into_iter().map(|version| snapshots::snapshot_path(&table, version));

    let mut paths = std::iter::once(first_commit).chain(snapshots);
    let oldest = paths.find_map(|path| std::fs::read(path).ok());
    oldest.map_or(Ok(()), |bytes| check_commit_or_snapshot(&bytes))
}
