//! Measures how much written data the kernel has not flushed to disk.

use std::path::Path;

/// Returns true if `write` leaves at most about `limit_bytes` of unsynced data in the directory
/// that it is given. The kernel counts that data when the directory is removed.
pub fn stays_within_dirty_limit(limit_bytes: usize, write: impl Fn(&Path)) -> bool {
    let never_written = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts");
        let bytes = counters.lines().find_map(|it| it.strip_prefix("cancelled_write_bytes: "));
        bytes.expect("a line").parse::<usize>().expect("a number")
    };
    // The temporary directory may be in memory, but the build directory is on a disk.
    let program = std::env::current_exe().expect("a path");
    let directory = tempfile::tempdir_in(program.parent().expect("a directory"));
    let directory = directory.expect("a directory");
    let before = never_written();
    write(directory.path());
    drop(directory);
    // The kernel counts whole pages, and those may be large.
    never_written() - before <= 2 * limit_bytes
}

/// Returns true if `write` exceeds the bound in at least one attempt. The kernel may flush at any
/// time.
pub fn exceeds_dirty_limit(limit_bytes: usize, write: impl Fn(&Path)) -> bool {
    (0..100).any(|_| !stays_within_dirty_limit(limit_bytes, &write))
}
