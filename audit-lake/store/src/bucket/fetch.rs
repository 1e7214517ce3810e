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
    let key = bucket.read_public_key()?;
    let public = keys::public_key_path(Path::new(CHECKPOINT_KEY_FILE));
    layout::store_download(directory, &public.to_string_lossy(), key.as_bytes())?;

    let lake = directory.join(TABLES_DIRECTORY);
    let key: Option<PublicKey> = key.parse().ok();
    // The derived tables come first, so that the records cover them.
    let tables = key.map(|key| publication::fetch_tables(bucket, &lake, key)).transpose()?;
    let mut unsigned = BTreeSet::from_iter(tables.into_iter().flatten());

    let mut copy = |name: &str| {
        let Some(object) = bucket.get(name)? else { return Ok(false) };
        // Data files are verified by their commits.
        if layout::parse_data_file_range(name).is_none()
            && !key.is_some_and(|key| object.is_signed_by(name, key))
        {
            unsigned.insert(name.to_owned());
        }
        layout::store_download(&lake, name, &object.bytes).map(|()| true)
    };

    for read in 1..=DOWNLOAD_ATTEMPTS_MAX {
        if read > 1 {
            for path in
                [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, RECORDS_FILE].map(|it| lake.join(it))
            {
                std::fs::remove_dir_all(&path).map_err(file_error(&path))?;
            }
        }

        // List in the verifier's order: a running lake never refers to anything uncommitted.
        let mut names = Vec::new();
        for below in [CHECKPOINTS, LOG_HEADS_DIRECTORY, SNAPSHOTS, DELTA_LOG_DIRECTORY] {
            let path = lake.join(below);
            std::fs::create_dir_all(&path).map_err(file_error(&path))?;
            let listed = bucket.list(below)?;
            if below == LOG_HEADS_DIRECTORY {
                listed.iter().try_for_each(|name| copy(name).map(drop))?;
            } else {
                names.extend(listed);
            }
        }

        let copied = names.iter().map(|name| copy(name)).collect::<Result<Vec<_>, _>>()?;
        if !copied.contains(&false) {
            break;
        }
    }

    let log = log::replay(&lake.join(RECORDS_FILE), |_| ());
    let log = log.map_err(|log::FileError { path, source }| StoreError::File { path, source })?;
    // Fetch the checkpoints that were written in the meantime and that commits refer to.
    for name in (1..=log.checkpoint).rev().map(checkpoints::file_name) {
        let name = format!("{CHECKPOINTS}/{name}");
        if lake.join(&name).exists() || !copy(&name)? {
            break;
        }
    }

    let mut names = bucket.list(RECORDS_FILE)?;
    let is_merged = |name: &str| log.replaced_files.iter().any(|merged| merged == name);
    names.retain(|name| !layout::direct_child_name(RECORDS_FILE, name).is_some_and(is_merged));
    for (done, name) in names.iter().enumerate() {
        progress(done as u64, names.len() as u64);
        copy(name)?;
    }

    Ok(unsigned.into_iter().map(|name| Finding::Unsigned { name }).collect())
}
