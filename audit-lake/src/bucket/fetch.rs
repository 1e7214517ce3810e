//! A copy of what a bucket has, for the verifier. It needs the right to read alone, and takes everything as it is.

use std::collections::BTreeSet;
use std::path::Path;

use writ_audit::PublicKey;

use super::Bucket;
use super::layout::{self, CHECKPOINTS, HEADS, KEY, LOG, RECORDS, SNAPSHOTS};
use crate::app::{CHECKPOINT_KEY_FILE, TABLES_DIRECTORY};
use crate::error::StoreError;
use crate::table::file_error;
use crate::verify::{Finding, Progress};
use crate::{checkpoints, keys, log};

/// How often the log is read where a running lake has removed parts of it meanwhile.
const READS_MAX: usize = 3;

/// Makes the empty `directory` look like the data directory of the lake in `bucket`. `progress` hears of files of records. Returns what
/// the copy cannot show: objects that the bucket's lake has not signed.
pub fn fetch(
    bucket: &Bucket,
    directory: &Path,
    progress: Progress<'_>,
) -> Result<Vec<Finding>, StoreError> {
    let key = bucket.get(KEY)?.ok_or_else(|| bucket.refused("there is no lake in it"))?;
    let public = keys::public_path(Path::new(CHECKPOINT_KEY_FILE));
    layout::keep(directory, &public.to_string_lossy(), &key.bytes)?;
    let lake = directory.join(TABLES_DIRECTORY);
    let key: Option<PublicKey> = String::from_utf8_lossy(&key.bytes).parse().ok();
    let mut unsigned = BTreeSet::new();
    let mut copy = |name: &str| {
        let Some(object) = bucket.get(name)? else { return Ok(false) };
        // Records are proven by their commits.
        if layout::records(name).is_none() && !key.is_some_and(|key| object.is_by(name, key)) {
            unsigned.insert(name.to_owned());
        }
        layout::keep(&lake, name, &object.bytes).map(|()| true)
    };
    for read in 1..=READS_MAX {
        if read > 1 {
            std::fs::remove_dir_all(&lake).map_err(file_error(&lake))?;
        }
        // In the order of the verifier: a running lake never tells of what is not committed.
        let mut names = Vec::new();
        for below in [CHECKPOINTS, HEADS, SNAPSHOTS, LOG] {
            let path = lake.join(below);
            std::fs::create_dir_all(&path).map_err(file_error(&path))?;
            let listed = bucket.list(below)?;
            if below == HEADS {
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
    let log = log::read(&lake.join(RECORDS), |_| ());
    let log = log.map_err(|(path, source)| StoreError::File { path, source })?;
    // Those that were made meanwhile, and that commits name.
    for name in (1..=log.checkpoint).rev().map(checkpoints::file_name) {
        let name = format!("{CHECKPOINTS}/{name}");
        if lake.join(&name).exists() || !copy(&name)? {
            break;
        }
    }
    let mut names = bucket.list(RECORDS)?;
    let is_merged = |name: &str| log.merged.iter().any(|merged| merged == name);
    names.retain(|name| !layout::inside(RECORDS, name).is_some_and(is_merged));
    for (done, name) in names.iter().enumerate() {
        progress(done as u64, names.len() as u64);
        copy(name)?;
    }
    Ok(unsigned.into_iter().map(|name| Finding::Unsigned { name }).collect())
}
