//! Free disk space thresholds. Records have priority: spill files may use only the space beyond a
//! reserve, and must release it when the disk fills.

use std::path::Path;

/// The free space that spilling must leave, in bytes.
pub const RESERVE_BYTES: u64 = 1024 * 1024 * 1024;
/// The free space below which existing spill files must be released, in bytes.
pub const LOW_SPACE_BYTES: u64 = RESERVE_BYTES / 2;

/// Returns true if the file system of `path` has more than `bytes` free, or if that cannot be
/// determined.
pub fn has_free_bytes(path: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(path)
        .map_or(true, |disk| disk.f_bavail.saturating_mul(disk.f_frsize) > bytes)
}
