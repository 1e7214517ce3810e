//! Limits the amount of unsynced data in the page cache. A commit's fsync waits for all earlier
//! writes to the disk, so every writer syncs in small pieces.

use std::fs::File;
use std::io::{self, Write};

/// The maximum unsynced data per writer, in bytes. This is 70 ms of work for a 125 MB/s disk.
pub(crate) const DIRTY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A file writer that syncs after every `DIRTY_BYTES_MAX` bytes.
#[derive(Debug)]
pub(crate) struct ThrottledFile {
    file: File,
    dirty_bytes: usize,
}

impl ThrottledFile {
    pub(crate) fn new(file: File) -> Self {
        Self { file, dirty_bytes: 0 }
    }

    /// Makes the whole file durable.
    pub(crate) fn sync_all(self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Write for ThrottledFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.dirty_bytes == DIRTY_BYTES_MAX {
            self.file.sync_data()?;
            self.dirty_bytes = 0;
        }
        let room = DIRTY_BYTES_MAX - self.dirty_bytes;
        let written = self.file.write(&bytes[..bytes.len().min(room)])?;
        self.dirty_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use super::*;

    pub(crate) const MUCH_BYTES: usize = 5 * DIRTY_BYTES_MAX;

    /// Returns true if `write` leaves little unsynced data, as the kernel counts it when the
    /// directory is removed.
    pub(crate) fn is_bounded(write: impl Fn(&Path)) -> bool {
        let never_written = || {
            let said = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts");
            let bytes = said.lines().find_map(|it| it.strip_prefix("cancelled_write_bytes: "));
            bytes.expect("a line").parse::<usize>().expect("a number")
        };
        // The temporary directory may be in memory, but the build directory is on a disk.
        let program = std::env::current_exe().expect("a path");
        let directory = tempfile::tempdir_in(program.parent().expect("a directory"));
        let (directory, before) = (directory.expect("a directory"), never_written());
        write(directory.path());
        drop(directory);
        // It counts whole pages, and those may be large.
        never_written() - before <= 2 * DIRTY_BYTES_MAX
    }

    /// Returns true if `write` leaves much unsynced data in at least one attempt. The kernel may
    /// flush at any time.
    pub(crate) fn piles_up(write: impl Fn(&Path)) -> bool {
        (0..100).any(|_| !is_bounded(&write))
    }

    #[test]
    fn a_large_file_goes_to_the_disk_while_it_is_written() {
        let bytes = vec![7; MUCH_BYTES];
        let file = |at: &Path| File::create_new(at.join("large")).expect("a file");
        assert!(is_bounded(|at| {
            ThrottledFile::new(file(at)).write_all(&bytes).expect("written");
            assert!(std::fs::read(at.join("large")).expect("read") == bytes);
        }));
        assert!(piles_up(|at| file(at).write_all(&bytes).expect("written")), "the control");
    }
}
