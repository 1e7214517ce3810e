//! Downloads a bucket for the verifier. This needs only read permission, and copies every object
//! unchanged.

use std::collections::BTreeSet;
use std::path::Path;

use writ_audit::keys::PublicKey;

use super::layout::{
    self, CHECKPOINTS, DELTA_LOG_DIRECTORY, LOG_HEADS_DIRECTORY, RECORDS_FILE, SNAPSHOTS,
};
use super::{Bucket, publication};
use crate::checkpoints;
use crate::checkpoints::keys;
use crate::delta::log;
use crate::delta::table::file_error;
use crate::error::StoreError;
use crate::layout::{CHECKPOINT_KEY_FILE, TABLES_DIRECTORY};
use crate::verify::{Finding, ProgressCallback};

/// The maximum number of attempts to download the log while a running lake removes parts of it.
const DOWNLOAD_ATTEMPTS_MAX: usize = 3;

/// Downloads the lake in `bucket` into the empty `directory`, laid out as a data directory.
/// `progress` counts data files.
///
/// Returns a finding for each object that the lake did not sign, because the copy does not keep
/// signatures.
pub fn fetch(
    bucket: &Bucket,
    directory: &Path,
    progress: ProgressCallback<'_>,
) -> Result<Vec<Finding>, StoreError> {
    let key_text = bucket.read_public_key()?;
    let key_path = keys::public_key_path(Path::new(CHECKPOINT_KEY_FILE));
    layout::store_download(directory, &key_path.to_string_lossy(), key_text.as_bytes())?;

    let lake = directory.join(TABLES_DIRECTORY);
    let key: Option<PublicKey> = key_text.parse().ok();

    // The derived tables come first, so that the records cover them.
    let mut unsigned = BTreeSet::new();
    if let Some(key) = key {
        let unsigned_tables = publication::fetch_tables(bucket, &lake, key)?;
        unsigned.extend(unsigned_tables);
    }

    // Copies one object and checks its signature. Returns false if the object does not exist.
    let mut copy_if_present = |name: &str| -> Result<bool, StoreError> {
        let Some(object) = bucket.get(name)? else { return Ok(false) };
        // Data files are verified by their commits.
        let is_data_file = layout::parse_data_file_range(name).is_some();
        if !is_data_file && !key.is_some_and(|key| object.is_signed_by(name, key)) {
            unsigned.insert(name.to_owned());
        }
        layout::store_download(&lake, name, &object.bytes)?;
        Ok(true)
    };

    // A running lake may remove metadata during the copy. The copy then starts again from nothing.
    for attempt in 1..=DOWNLOAD_ATTEMPTS_MAX {
        if attempt > 1 {
            for subdirectory in [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, RECORDS_FILE] {
                let path = lake.join(subdirectory);
                std::fs::remove_dir_all(&path).map_err(file_error(&path))?;
            }
        }
        let is_complete = copy_metadata(bucket, &lake, &mut copy_if_present)?;
        if is_complete {
            break;
        }
    }

    let log = log::replay(&lake.join(RECORDS_FILE), |_| ())
        .map_err(|log::FileError { path, source }| StoreError::File { path, source })?;

    // Fetch the checkpoints that were written in the meantime and that commits refer to.
    for number in (1..=log.checkpoint).rev() {
        let name = format!("{CHECKPOINTS}/{}", checkpoints::file_name(number));
        if lake.join(&name).exists() {
            break;
        }
        let was_copied = copy_if_present(&name)?;
        if !was_copied {
            break;
        }
    }

    // Copy the data files, except those that a commit has replaced.
    let mut names = bucket.list(RECORDS_FILE)?;
    let is_replaced = |name: &str| log.replaced_files.iter().any(|replaced| replaced == name);
    names.retain(|name| !layout::direct_child_name(RECORDS_FILE, name).is_some_and(is_replaced));
    for (done, name) in names.iter().enumerate() {
        progress(done as u64, names.len() as u64);
        copy_if_present(name)?;
    }

    Ok(unsigned.into_iter().map(|name| Finding::Unsigned { name }).collect())
}

/// Copies everything but the data files. Returns false if a listed object has disappeared.
fn copy_metadata(
    bucket: &Bucket,
    lake: &Path,
    copy_if_present: &mut impl FnMut(&str) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    // List in the verifier's order: a running lake never refers to anything uncommitted.
    let mut pending_names: Vec<String> = Vec::new();
    for subdirectory in [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, DELTA_LOG_DIRECTORY] {
        let path = lake.join(subdirectory);
        std::fs::create_dir_all(&path).map_err(file_error(&path))?;

        let listed = bucket.list(subdirectory)?;
        if subdirectory == LOG_HEADS_DIRECTORY {
            // The lake overwrites log heads, so they are copied before the commits are listed.
            for name in &listed {
                copy_if_present(name.as_str())?;
            }
        } else {
            pending_names.extend(listed);
        }
    }

    let mut is_complete = true;
    for name in &pending_names {
        let was_present = copy_if_present(name.as_str())?;
        if !was_present {
            is_complete = false;
        }
    }
    Ok(is_complete)
}
