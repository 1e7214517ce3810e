//! The layout of a lake's bucket. It holds every file under the same relative path as in the lake's
//! directory, except for the [derived tables](super::publication).

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use writ_node::atomic_file::{self, FileAccess, PendingFile};

pub(super) use crate::checkpoints::DIRECTORY as CHECKPOINTS;
use crate::checkpoints::checkpoint_bundles;
pub(super) use crate::delta::snapshots::DIRECTORY as SNAPSHOTS;
pub(super) use crate::delta::table::DIRECTORY as RECORDS_FILE;
use crate::delta::table::file_error;
use crate::delta::{delta_checkpoints, log};
use crate::error::StoreError;
pub(super) use crate::layout::LOG_HEADS_DIRECTORY;
use crate::records::data_files;
pub(super) use crate::witnessing::DIRECTORY as COSIGNATURES;
use crate::witnessing::STATE_FILE;

/// The Delta log directory.
pub(super) const DELTA_LOG_DIRECTORY: &str = "records/_delta_log";
/// The directories of everything except data files.
pub(crate) const METADATA_DIRECTORIES: [&str; 5] =
    [COSIGNATURES, CHECKPOINTS, LOG_HEADS_DIRECTORY, DELTA_LOG_DIRECTORY, SNAPSHOTS];
/// The directory of the [writers' terms](super::writers). It exists only in the bucket.
pub(super) const WRITERS: &str = "writers";
/// The object that holds the public key of the bucket's lake.
pub(super) const PUBLIC_KEY_OBJECT: &str = "checkpoint.pub";

/// Returns the file name if `name` is directly inside `directory`.
pub(super) fn direct_child_name<'a>(directory: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(directory)?.strip_prefix('/').filter(|rest| !rest.contains('/'))
}

/// Returns the version if `name` is a commit.
pub(super) fn parse_commit_version(name: &str) -> Option<u64> {
    log::version_from_name(direct_child_name(DELTA_LOG_DIRECTORY, name)?)
}

/// Returns the number if `name` is a writer's term.
pub(super) fn parse_term_number(name: &str) -> Option<u64> {
    log::version_from_name(direct_child_name(WRITERS, name)?)
}

/// Returns the first lake index and the record count if `name` is a data file.
pub(super) fn parse_data_file_range(name: &str) -> Option<(u64, u64)> {
    data_files::parse_index_range_from_name(direct_child_name(RECORDS_FILE, name)?)
}

/// Returns true if `name` is a commit, checkpoint or snapshot. These define the lake's contents.
pub(super) fn is_history_file(name: &str) -> bool {
    parse_commit_version(name).is_some()
        || direct_child_name(CHECKPOINTS, name).or(direct_child_name(SNAPSHOTS, name)).is_some()
}

/// Returns true if the file may be overwritten later.
pub(super) fn is_mutable(name: &str) -> bool {
    direct_child_name(LOG_HEADS_DIRECTORY, name).is_some()
        || direct_child_name(COSIGNATURES, name) == Some(STATE_FILE)
        || direct_child_name(DELTA_LOG_DIRECTORY, name)
            == Some(delta_checkpoints::LAST_CHECKPOINT_FILE)
}

/// Lists the local files of the lake in `lake`, except data files and temporary files.
pub(super) fn list_local_metadata(lake: &Path) -> Result<BTreeSet<String>, StoreError> {
    let mut all = BTreeSet::new();
    for directory in METADATA_DIRECTORIES {
        let path = lake.join(directory);
        let mut names = match log::sorted_file_names(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names.map_err(file_error(&path))?,
        };
        names.retain(|name| match directory {
            LOG_HEADS_DIRECTORY | COSIGNATURES => !atomic_file::is_temporary(name),
            DELTA_LOG_DIRECTORY => {
                log::version_from_name(name).is_some()
                    || delta_checkpoints::is_checkpoint_file(name)
            }
            _ => !log::is_leftover_temp_file(name),
        });
        all.extend(names.iter().map(|name| format!("{directory}/{name}")));
    }
    Ok(all)
}

/// The snapshots and checkpoint bundles that supersede older files.
pub(super) struct SupersedingFiles {
    /// The version of the oldest snapshot.
    snapshot: u64,
    /// The range of checkpoint numbers in each checkpoint file.
    bundles: Vec<std::ops::RangeInclusive<u64>>,
}

impl SupersedingFiles {
    /// Collects the snapshots and bundles among `names`.
    pub(super) fn from_names(names: &BTreeSet<String>) -> Self {
        let within =
            |directory| names.iter().filter_map(move |name| direct_child_name(directory, name));
        Self {
            snapshot: within(SNAPSHOTS).filter_map(log::version_from_name).min().unwrap_or(0),
            bundles: within(CHECKPOINTS)
                .filter_map(checkpoint_bundles::parse_checkpoint_range)
                .collect(),
        }
    }

    /// Returns, for each directory of history files, a name before which the files are all superseded.
    pub(super) fn first_needed_names(&self) -> [(&'static str, String); 3] {
        let mut checkpoint = 1;
        for bundle in self.bundles.iter().filter(|it| it.start() < it.end()) {
            checkpoint = if bundle.contains(&checkpoint) {
                bundle.end().saturating_add(1)
            } else {
                checkpoint
            };
        }
        let name = |number: u64| format!("{number:020}");
        [
            (CHECKPOINTS, name(checkpoint)),
            (DELTA_LOG_DIRECTORY, name(self.snapshot)),
            (SNAPSHOTS, name(self.snapshot)),
        ]
    }

    /// Returns true if a snapshot or bundle makes the file `name` redundant.
    pub(super) fn supersedes(&self, name: &str) -> bool {
        if let Some(old) = direct_child_name(CHECKPOINTS, name)
            .and_then(checkpoint_bundles::parse_checkpoint_range)
        {
            let mut bundles = self.bundles.iter();
            return bundles.any(|new| new.contains(old.start()) && new.contains(old.end()));
        }
        let old = direct_child_name(DELTA_LOG_DIRECTORY, name)
            .or_else(|| direct_child_name(SNAPSHOTS, name));
        old.and_then(|old| {
            log::version_from_name(old).or_else(|| delta_checkpoints::version_from_name(old))
        })
        .is_some_and(|old| old < self.snapshot)
    }
}

/// Atomically writes a downloaded object into the lake in `lake`.
pub(super) fn store_download(lake: &Path, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
    let path = lake.join(name);
    std::fs::create_dir_all(atomic_file::directory_of(&path))
        .and_then(|()| PendingFile::with_contents(lake, bytes, FileAccess::Shared))
        .and_then(|file| file.persist_replacing(&path))
        .map_err(file_error(&path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoints;

    #[test]
    fn only_files_covered_by_a_snapshot_or_bundle_are_superseded() {
        let commit = |version| format!("{DELTA_LOG_DIRECTORY}/{}", log::commit_name(version));
        let snapshot = |version| format!("{SNAPSHOTS}/{}", log::commit_name(version));
        let checkpoint = |number| format!("{CHECKPOINTS}/{}", checkpoints::file_name(number));
        let bundle = format!("{CHECKPOINTS}/{:020}-{:020}.jsonl", 1, 200);
        let newer = SupersedingFiles::from_names(
            &[snapshot(500), snapshot(750), bundle, checkpoint(202)].into(),
        );
        let none = SupersedingFiles::from_names(&BTreeSet::new());
        for old in [commit(0), commit(499), snapshot(250), checkpoint(1), checkpoint(200)] {
            assert!(newer.supersedes(&old), "{old}");
            assert!(!none.supersedes(&old), "{old}: a lost disk takes nothing out of the bucket");
        }
        for needed in [
            commit(500),
            snapshot(500),
            checkpoint(201),
            format!("{DELTA_LOG_DIRECTORY}/a"),
            PUBLIC_KEY_OBJECT.into(),
        ] {
            assert!(!newer.supersedes(&needed), "{needed}");
        }
    }
}
