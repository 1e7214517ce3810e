//! The time of the newest backup that was made on this node.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use writ_model::Timestamp;

/// An empty file in the data directory. Its modification time counts, so that it works whichever user
/// made the backup.
const FILE: &str = "last-backup";

/// Records that a backup was just completed.
pub fn note_backup(data_dir: &Path) -> io::Result<()> {
    note_backup_at(data_dir, SystemTime::now())
}

/// Records that the newest backup was made at `at`.
pub(crate) fn note_backup_at(data_dir: &Path, at: SystemTime) -> io::Result<()> {
    let path = data_dir.join(FILE);
    let _ = std::fs::remove_file(&path);
    std::fs::File::create_new(path)?.set_modified(at)
}

/// Returns the time of the newest backup, or 0 if there is none.
pub(crate) fn last_backup(data_dir: &Path) -> Timestamp {
    let modified = std::fs::metadata(data_dir.join(FILE)).and_then(|file| file.modified()).ok();
    let since = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or_default())
}
