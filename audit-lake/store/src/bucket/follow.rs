//! Keeps a directory current with a bucket that another lake writes. Nothing here writes to the bucket.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use writ_audit::keys::SigningKey;

use super::layout::{self, RECORDS_FILE};
use super::{Bucket, BucketMirror, publication};
use crate::delta::log;
use crate::delta::table::{file_error, remove_redundant_data_files};
use crate::error::StoreError;

/// Brings the directory `lake` up to date, and deletes the files that the writer has replaced, erased or expired. Returns the number of
/// records. The caller must hold the directory's lock.
pub fn copy_from_bucket(
    bucket: &Arc<Bucket>,
    lake: &Path,
    key: &Arc<SigningKey>,
) -> Result<u64, StoreError> {
    // Attaching downloads the missing metadata. A mirror without a writer's term never writes.
    let no_term = None;
    let mirror =
        BucketMirror::attach(Arc::clone(bucket), lake.to_owned(), Arc::clone(key), no_term)?;
    let names = mirror.remote_names();
    let has_commits = names.iter().any(|name| layout::parse_commit_version(name).is_some());
    if !has_commits {
        return Ok(0);
    }

    let table = lake.join(RECORDS_FILE);
    let log = log::open(&table)
        .map_err(|log::FileError { path, source }| StoreError::File { path, source })?;
    for finding in &log.findings {
        // Files of other programs in the log are tolerated. Any other finding is an error.
        if !matches!(finding, crate::verify::Finding::LogForeign { .. }) {
            return Err(StoreError::State(finding.to_string()));
        }
    }

    mirror.download_data_files(&log)?;

    // A mutable file may have changed since it was copied. No commit states its hash.
    let mutable_files = names
        .iter()
        .filter(|name| layout::is_mutable(name))
        .map(|name| (name.as_str(), None))
        .collect();
    mirror.download(mutable_files)?;

    let visible_files: Vec<_> =
        log.files.values().map(|committed| committed.file.clone()).collect();
    remove_redundant_data_files(&table, &visible_files)?;

    let records = log.position.frontier.size();
    publication::replace_local_tables(bucket, lake, key.public_keys(), records)?;
    Ok(records)
}

/// Deletes the local files that the bucket has dropped for a snapshot or a bundle. `here` and `there` are the names before the download.
pub(super) fn remove_superseded_files(
    lake: &Path,
    here: &BTreeSet<String>,
    there: &BTreeSet<String>,
) -> Result<(), StoreError> {
    // A file counts only once it has been downloaded, which checks its signature.
    let copied = there.intersection(&layout::list_local_metadata(lake)?).cloned().collect();
    let newer = layout::SupersedingFiles::from_names(&copied);
    let mut old: Vec<&String> =
        here.difference(there).filter(|name| newer.supersedes(name)).collect();
    // A snapshot must not outlive the commits after it.
    old.sort_by_key(|name| layout::direct_child_name(layout::SNAPSHOTS, name).is_none());
    old.into_iter()
        .map(|name| lake.join(name))
        .try_for_each(|path| std::fs::remove_file(&path).map_err(file_error(&path)))
}
