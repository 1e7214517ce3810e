//! Limits the amount of unsynced data in the page cache. A commit's fsync waits for all earlier
//! writes to the disk, so every writer syncs in small pieces.

use std::fs::File;
use std::io::{self, Write};

/// The maximum unsynced data per writer, in bytes. This is 70 ms of work for a 125 MB/s disk.
pub const DIRTY_BYTES_MAX: usize = 8 * 1024 * 1024;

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
mod tests {
    use std::path::Path;

    use writ_testkit::dirty_pages::{exceeds_dirty_limit, stays_within_dirty_limit};

    use super::*;

    #[test]
    fn throttled_file_bounds_dirty_bytes_while_writing() {
        let bytes = vec![7; 5 * DIRTY_BYTES_MAX];
        let file = |at: &Path| File::create_new(at.join("large")).expect("a file");
        assert!(stays_within_dirty_limit(DIRTY_BYTES_MAX, |at| {
            ThrottledFile::new(file(at)).write_all(&bytes).expect("written");
            assert!(std::fs::read(at.join("large")).expect("read") == bytes);
        }));
        assert!(
            exceeds_dirty_limit(DIRTY_BYTES_MAX, |at| file(at).write_all(&bytes).expect("written")),
            "the control"
        );
    }
}
