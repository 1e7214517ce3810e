//! Empty files in the data directory, with which a command on this machine tells the control plane about a backup or a
//! restore. Only a file's modification time counts, so it works whichever user made the file.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use writ_model::{DurationMs, Timestamp};

const LAST_BACKUP_FILE: &str = "last-backup";
const RESTORE_DECLARED_FILE: &str = "restore-declared";
/// The time for which the declaration of a restore counts.
const RESTORE_DECLARATION_LIFETIME: DurationMs = DurationMs::from_seconds(24 * 60 * 60);

fn touch(path: &Path, at: SystemTime) -> io::Result<()> {
    let _ = std::fs::remove_file(path);
    std::fs::File::create_new(path)?.set_modified(at)
}

fn modified_time(path: &Path) -> Option<Timestamp> {
    let since = std::fs::metadata(path).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    since.as_micros().try_into().ok().map(Timestamp)
}

/// Records that a backup was just completed.
pub fn record_backup(data_dir: &Path) -> io::Result<()> {
    record_backup_at(data_dir, SystemTime::now())
}

/// Records that the newest backup was made at `at`.
pub(crate) fn record_backup_at(data_dir: &Path, at: SystemTime) -> io::Result<()> {
    touch(&data_dir.join(LAST_BACKUP_FILE), at)
}

/// Returns the time of the newest backup, or 0 if there is none.
pub(crate) fn last_backup_time(data_dir: &Path) -> Timestamp {
    modified_time(&data_dir.join(LAST_BACKUP_FILE)).unwrap_or_default()
}

/// Declares that `data_dir` is an older copy. For a day, the control plane adopts the newer configuration of a node.
pub fn declare_restore(data_dir: &Path) -> io::Result<()> {
    touch(&data_dir.join(RESTORE_DECLARED_FILE), SystemTime::now())
}

pub(crate) fn is_restore_declared(data_dir: &Path, now: Timestamp) -> bool {
    modified_time(&data_dir.join(RESTORE_DECLARED_FILE))
        .is_some_and(|at| now < at.plus(RESTORE_DECLARATION_LIFETIME))
}
