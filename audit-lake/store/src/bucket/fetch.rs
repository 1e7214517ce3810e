//! Downloads a bucket for the verifier. This needs only read permission, and copies every object
//! unchanged.

use std::collections::BTreeSet;
use std::path::Path;

use writ_audit::keys::CheckpointKeys;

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
    let key: Option<CheckpointKeys> = key_text.parse().ok();
    let mut download = LakeDownload { bucket, lake: &lake, key, unsigned: BTreeSet::new() };

    // The derived tables come first, so that the records cover them.
    if let Some(key) = &download.key {
        download.unsigned.extend(publication::fetch_tables(bucket, &lake, key)?);
    }
    download.copy_metadata_with_retries()?;

    let log = log::replay(&lake.join(RECORDS_FILE), |_| ())
        .map_err(|log::FileError { path, source }| StoreError::File { path, source })?;
    download.copy_newer_checkpoints(&log)?;
    download.copy_data_files(&log, progress)?;

    Ok(download.unsigned.into_iter().map(|name| Finding::Unsigned { name }).collect())
}

/// A download of the objects in `bucket` into the directory `lake`.
struct LakeDownload<'a> {
    bucket: &'a Bucket,
    lake: &'a Path,
    /// The lake's public key, if the bucket has a valid one.
    key: Option<CheckpointKeys>,
    /// The names of the objects that the lake did not sign.
    unsigned: BTreeSet<String>,
}

impl LakeDownload<'_> {
    /// Copies one object and checks its signature. Returns false if the object does not exist.
    fn copy_if_present(&mut self, name: &str) -> Result<bool, StoreError> {
        let Some(object) = self.bucket.get(name)? else { return Ok(false) };
        // Data files are verified by their commits.
        let is_data_file = layout::parse_data_file_range(name).is_some();
        if !is_data_file && !self.key.as_ref().is_some_and(|key| object.is_signed_by(name, key)) {
            self.unsigned.insert(name.to_owned());
        }
        layout::store_download(self.lake, name, &object.bytes)?;
        Ok(true)
    }

    /// Copies the metadata. If a running lake removes some of it meanwhile, the copy starts again.
    fn copy_metadata_with_retries(&mut self) -> Result<(), StoreError> {
        let Self { bucket, lake, .. } = *self;
        for attempt in 1..=DOWNLOAD_ATTEMPTS_MAX {
            if attempt > 1 {
                for subdirectory in [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, RECORDS_FILE] {
                    let path = lake.join(subdirectory);
                    std::fs::remove_dir_all(&path).map_err(file_error(&path))?;
                }
            }
            let is_complete =
                copy_metadata(bucket, lake, &mut |name: &str| self.copy_if_present(name))?;
            if is_complete {
                break;
            }
        }
        Ok(())
    }

    /// Copies the checkpoints that `log` refers to, but that were written after the listing.
    fn copy_newer_checkpoints(&mut self, log: &log::DeltaLog) -> Result<(), StoreError> {
        for number in (1..=log.checkpoint).rev() {
            let name = format!("{CHECKPOINTS}/{}", checkpoints::file_name(number));
            if self.lake.join(&name).exists() {
                break;
            }
            let was_copied = self.copy_if_present(&name)?;
            if !was_copied {
                break;
            }
        }
        Ok(())
    }

    /// Copies the data files, except those that a commit in `log` has replaced.
    fn copy_data_files(
        &mut self,
        log: &log::DeltaLog,
        progress: ProgressCallback<'_>,
    ) -> Result<(), StoreError> {
        let mut names = self.bucket.list(RECORDS_FILE)?;
        let is_replaced = |name: &str| log.replaced_files.iter().any(|replaced| replaced == name);
        names
            .retain(|name| !layout::direct_child_name(RECORDS_FILE, name).is_some_and(is_replaced));
        for (done, name) in names.iter().enumerate() {
            progress(done as u64, names.len() as u64);
            self.copy_if_present(name)?;
        }
        Ok(())
    }
}

/// Copies everything but the data files from `bucket` to the directory `lake`. `copy_if_present`
/// copies one object, and returns false if it no longer exists.
///
/// A running lake may delete an object after we have listed it. This function then returns false,
/// and the caller starts over.
fn copy_metadata(
    bucket: &Bucket,
    lake: &Path,
    copy_if_present: &mut impl FnMut(&str) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    // Checkpoints, log heads and snapshots refer to commits, but only to existing ones. We list the
    // commits last, so that our copy has every commit that the others refer to.
    let mut pending_names: Vec<String> = Vec::new();
    for subdirectory in [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, DELTA_LOG_DIRECTORY] {
        let path = lake.join(subdirectory);
        std::fs::create_dir_all(&path).map_err(file_error(&path))?;

        let listed = bucket.list(subdirectory)?;
        if subdirectory == LOG_HEADS_DIRECTORY {
            // A log head is overwritten in place, so a later copy could refer to a commit that our
            // listing lacks. These are therefore copied right away.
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
