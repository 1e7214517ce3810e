//! Snapshots of the table's state at a commit: its files and every source's position. Opening a
//! lake reads only the newest snapshot and the commits after it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use writ_node::atomic_file::{self, FileAccess};

use crate::delta::log;
use crate::delta::log::{CommittedFile, DeltaLog};
use crate::delta::table::{DataFile, LakePosition, file_error};
use crate::error::StoreError;
use crate::records::data_files::parse_index_range_from_name;

/// The directory of snapshots, next to the table's.
pub(crate) const DIRECTORY: &str = "snapshots";
/// The number of commits between two snapshots.
pub(crate) const COMMITS_PER_SNAPSHOT: u64 = 250;
/// The field that holds the table's `metaData` action.
pub(super) const METADATA_FIELD: &str = "metadata";

fn snapshot_directory(table: &Path) -> PathBuf {
    table.with_file_name(DIRECTORY)
}

pub(super) fn snapshot_path(table: &Path, version: u64) -> PathBuf {
    snapshot_directory(table).join(log::commit_name(version))
}

/// Returns the commit versions that have snapshots, oldest first.
pub(crate) fn list_versions(table: &Path) -> io::Result<Vec<u64>> {
    match log::sorted_file_names(&snapshot_directory(table)) {
        Ok(names) => Ok(names.iter().filter_map(|name| log::version_from_name(name)).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Serializes a snapshot as a line of JSON, followed by a line with its SHA-256.
pub(crate) fn render(log: &DeltaLog) -> String {
    // Each file is an array, which `parse` reads by position.
    let mut files = Vec::new();
    for CommittedFile { file, sha256 } in log.files.values() {
        let DataFile { first, count, path, size_bytes, record_bytes, long_values } = file;
        let long_values = long_values.to_string();
        files.push(json!([first, count, path, size_bytes, record_bytes, long_values, sha256]));
    }

    let retention_proof = log.retirement.as_ref().map(|signed| hex::encode(signed.to_bytes()));

    let snapshot = json!({
        "version": log.version,
        "last_commit_hash": log.last_commit_hash,
        METADATA_FIELD: log.metadata,
        "checkpoint": log.checkpoint,
        "position": log.position.to_json(None),
        "environments": log.environments,
        "files": files,
        "replaced_files": log.replaced_files,
        "retirement": retention_proof,
        "erasures": log.erasures,
    });

    let json_line = snapshot.to_string();
    let sha256 = log::sha256_hex(json_line.as_bytes());
    format!("{json_line}\n{sha256}\n")
}

/// Reads and validates a snapshot. The error describes the damage.
pub(crate) fn read(table: &Path, version: u64) -> Result<DeltaLog, String> {
    let text = std::fs::read_to_string(snapshot_path(table, version))
        .map_err(|error| error.to_string())?;
    let snapshot = parse_checked_json(&text)?;
    let log = parse(&snapshot).ok_or("it does not describe a valid table")?;
    if log.version == version && render(&log) == text {
        Ok(log)
    } else {
        Err("it is not in the form that the lake writes".to_owned())
    }
}

/// Returns the JSON in a snapshot's file, if it matches the SHA-256 that follows it.
pub(super) fn parse_checked_json(text: &str) -> Result<Value, String> {
    let mut lines = text.lines();
    let snapshot = lines.next().unwrap_or_default();
    if lines.next() != Some(&log::sha256_hex(snapshot.as_bytes())) {
        return Err("it is damaged".to_owned());
    }
    serde_json::from_str(snapshot).map_err(|error| error.to_string())
}

/// Parses a data file name. It must be valid, because the lake deletes files by these names.
fn parse_data_file_name(value: &Value) -> Option<String> {
    value.as_str().filter(|name| parse_index_range_from_name(name).is_some()).map(str::to_owned)
}

/// Parses the JSON that [`render`] writes. Returns `None` if a field is missing or invalid.
fn parse(snapshot: &Value) -> Option<DeltaLog> {
    let mut log = DeltaLog::default();
    log.apply_metadata(snapshot.get(METADATA_FIELD)?).ok()?;
    log.version = snapshot.get("version")?.as_u64()?;
    log.last_commit_hash = Some(snapshot.get("last_commit_hash")?.as_str()?.to_owned());
    log.checkpoint = snapshot.get("checkpoint")?.as_u64()?;
    log.position = LakePosition::from_json(snapshot.get("position")?)?;

    let retirement = snapshot.get("retirement")?;
    if !retirement.is_null() {
        log.retirement = Some(log::parse_retention_proof(retirement).ok()?);
    }
    log.erasures = serde_json::from_value(snapshot.get("erasures")?.clone()).ok()?;
    log.environments = serde_json::from_value(snapshot.get("environments")?.clone()).ok()?;

    for entry in snapshot.get("files")?.as_array()? {
        let committed = parse_committed_file(entry)?;
        log.files.insert(committed.file.first, committed);
    }

    for name in snapshot.get("replaced_files")?.as_array()? {
        log.replaced_files.push(parse_data_file_name(name)?);
    }

    // A snapshot has no history, so the current position is its only step.
    let size = log.position.frontier.size();
    let position = log.position.clone();
    log.steps.insert(size, position);
    Some(log)
}

/// Parses one entry of a snapshot's `files`.
fn parse_committed_file(entry: &Value) -> Option<CommittedFile> {
    let [first, count, path, size_bytes, record_bytes, long_values, sha256, ..] =
        entry.as_array()?.as_slice()
    else {
        return None;
    };
    let file = DataFile {
        first: first.as_u64()?,
        count: count.as_u64()?,
        path: parse_data_file_name(path)?,
        size_bytes: size_bytes.as_u64()?,
        record_bytes: record_bytes.as_u64()?,
        long_values: long_values.as_str()?.parse().ok()?,
    };
    Some(CommittedFile { file, sha256: sha256.as_str()?.to_owned() })
}

/// Checks that the snapshot of `log`'s last commit, if there is one, agrees with the commits.
pub(crate) fn check_against_log(table: &Path, log: &DeltaLog) -> Result<(), String> {
    if !snapshot_path(table, log.version).exists() {
        return Ok(());
    }
    // Ignore the replaced files: a snapshot lists only those that still existed.
    let snapshot =
        DeltaLog { replaced_files: log.replaced_files.clone(), ..read(table, log.version)? };
    if render(&snapshot) == render(log) {
        Ok(())
    } else {
        Err("it disagrees with the commits".to_owned())
    }
}

/// Returns the newest readable snapshot. An older one gives the same state after more commits.
pub(crate) fn read_newest(table: &Path) -> io::Result<Option<DeltaLog>> {
    for version in list_versions(table)?.into_iter().rev() {
        match read(table, version) {
            Ok(log) => return Ok(Some(log)),
            Err(reason) => tracing::warn!(version, reason, "ignoring an unreadable table snapshot"),
        }
    }
    Ok(None)
}

/// Writes a snapshot, durable before this returns.
pub(crate) fn write(table: &Path, log: &DeltaLog) -> Result<(), StoreError> {
    let directory = snapshot_directory(table);
    std::fs::create_dir_all(&directory).map_err(file_error(&directory))?;
    let path = snapshot_path(table, log.version);
    atomic_file::write(&path, render(log).as_bytes(), FileAccess::Shared).map_err(file_error(&path))
}

/// Removes the snapshots before `version`.
pub(crate) fn remove_before(table: &Path, version: u64) -> io::Result<()> {
    let older: BTreeSet<u64> =
        list_versions(table)?.into_iter().filter(|old| *old < version).collect();
    older.into_iter().try_for_each(|old| std::fs::remove_file(snapshot_path(table, old)))
}
