//! How much room the disk has, and who may take it. Records come first: spills get what is beyond a reserve, and give it back.

use std::path::Path;

/// Nothing is spilled that would leave less free, in bytes.
pub(crate) const RESERVE_BYTES: u64 = 1024 * 1024 * 1024;
/// Where less is free, what was spilled before has to go.
pub(crate) const SHORT_BYTES: u64 = RESERVE_BYTES / 2;
/// What a statement is told in both cases.
pub(crate) const NEARLY_FULL: &str = "the lake's disk is nearly full, and what is left is for records; ask for a shorter period or for fewer columns, and tell its operator";

/// Whether the disk of `path` has more than so many bytes free. Where nobody can tell, the disk itself will.
pub(crate) fn has_free(path: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(path)
        .map_or(true, |disk| disk.f_bavail.saturating_mul(disk.f_frsize) > bytes)
}
