//! Allocates segment files within the spool's size limit. Segments are fully allocated on disk and
//! prepared in advance, so that an append rarely waits for the file system.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::SpoolFull;
use super::segment::UnplacedSegment;

/// Creates segments and tracks their total size.
pub(super) struct SegmentAllocator {
    pub(super) dir: PathBuf,
    pub(super) segment_bytes: u64,
    pub(super) bytes_max: u64,
    used_bytes: AtomicU64,
    // Lock order: the spool's lock, then this one; never the other way round.
    spare: Mutex<SpareSegment>,
}

struct SpareSegment {
    segment: Option<UnplacedSegment>,
    next_index: u64,
}

impl SegmentAllocator {
    /// Creates an allocator that continues after the existing files.
    pub(super) fn new(
        dir: PathBuf,
        segment_bytes: u64,
        bytes_max: u64,
        used_bytes: u64,
        next_index: u64,
    ) -> Self {
        let spare = Mutex::new(SpareSegment { segment: None, next_index });
        Self { dir, segment_bytes, bytes_max, used_bytes: AtomicU64::new(used_bytes), spare }
    }

    /// Returns the total size of all segment files, in bytes.
    pub(super) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Acquire)
    }

    /// Preallocates the next segment, if the size limit allows it.
    pub(super) fn preallocate(&self) -> Result<(), SpoolFull> {
        let mut spare = self.spare.lock();
        if spare.segment.is_none() {
            spare.segment = Some(self.create_segment(&mut spare)?);
        }
        Ok(())
    }

    /// Returns the next segment, in file name order.
    pub(super) fn take_segment(&self) -> Result<UnplacedSegment, SpoolFull> {
        let mut spare = self.spare.lock();
        match spare.segment.take() {
            Some(blank) => Ok(blank),
            None => self.create_segment(&mut spare),
        }
    }

    /// Releases the space of a segment whose file was removed.
    pub(super) fn release_space(&self, bytes: u64) {
        self.used_bytes.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// Removes the preallocated segment, if it is unused.
    pub(super) fn discard_preallocated_segment(&self) {
        if let Some(blank) = self.spare.lock().segment.take() {
            let bytes = blank.size_bytes();
            if blank.discard().is_ok() {
                self.release_space(bytes);
            }
        }
    }

    fn create_segment(&self, spare: &mut SpareSegment) -> Result<UnplacedSegment, SpoolFull> {
        let more = |used: u64| {
            used.checked_add(self.segment_bytes).filter(|bytes| *bytes <= self.bytes_max)
        };
        self.used_bytes
            .try_update(Ordering::AcqRel, Ordering::Acquire, more)
            .map_err(|_| SpoolFull::Full { bytes_max: self.bytes_max })?;
        let index = spare.next_index;
        spare.next_index = index.saturating_add(1);
        UnplacedSegment::create(&self.dir, index, self.segment_bytes).map_err(|error| {
            self.release_space(self.segment_bytes);
            SpoolFull::Disk(error.to_string())
        })
    }
}
