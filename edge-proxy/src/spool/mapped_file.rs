//! A memory-mapped file with one writer and any number of readers of the published prefix. This is
//! the spool's only unsafe code; everything else uses the slices that it returns.
//!
//! Soundness:
//! - A `MappedFile` is created together with its only `MappedFileWriter`, which cannot be cloned. Writing
//!   requires `&mut MappedFileWriter` and is refused below `published`.
//! - Readers see only the bytes below `published`, which are never written again. A returned
//!   `&[u8]` therefore never changes. The writer's own view borrows the writer, which prevents
//!   concurrent writes.
//! - The file is fully allocated before it is mapped, and the spool never truncates it. The spool
//!   directory is locked against a second process. Truncating the file by hand kills this process
//!   with SIGBUS, but cannot produce a wrong record.
#![allow(unsafe_code)]

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::{io, ptr, slice};

use memmap2::{MmapOptions, MmapRaw};

/// The size of a word that is published atomically, in bytes; entries begin at multiples of it.
pub(super) const WORD_BYTES: usize = 8;

/// The read side of a mapped file.
pub(super) struct MappedFile {
    raw: MmapRaw,
    published: AtomicUsize,
}

/// The only writer of a mapped file.
pub(super) struct MappedFileWriter {
    map: Arc<MappedFile>,
}

impl MappedFile {
    /// Returns the published bytes, which never change.
    pub(super) fn published_bytes(&self) -> &[u8] {
        let end = self.published.load(Ordering::Acquire);
        // SAFETY: `end` is at most the mapping's length (see `publish`), the mapping lives as long as `self`,
        // and bytes below `end` are not written again (see the module documentation).
        unsafe { slice::from_raw_parts(self.raw.as_ptr(), end) }
    }
}

impl MappedFileWriter {
    /// Maps a file of length `bytes`.
    pub(super) fn new(file: &File, bytes: usize) -> io::Result<Self> {
        let raw = MmapOptions::new().len(bytes).map_raw(file)?;
        Ok(Self { map: Arc::new(MappedFile { raw, published: AtomicUsize::new(0) }) })
    }

    /// Returns the read side.
    pub(super) fn reader(&self) -> Arc<MappedFile> {
        Arc::clone(&self.map)
    }

    /// Returns the length of the mapping, in bytes.
    pub(super) fn len(&self) -> usize {
        self.map.raw.len()
    }

    /// Returns all bytes, published or not.
    pub(super) fn all_bytes(&self) -> &[u8] {
        // SAFETY: the pointer and the length are the mapping's own; writing needs `&mut self`, which this
        // borrow excludes.
        unsafe { slice::from_raw_parts(self.map.raw.as_ptr(), self.map.raw.len()) }
    }

    /// Copies `bytes` to `offset`, which must not be in the published prefix.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.assert_writable(offset, bytes.len());
        // SAFETY: the range is inside the mapping and above what readers can see (`assert_writable`), `&mut self`
        // excludes other writers, and `bytes` cannot overlap it because no `&[u8]` of this range exists.
        unsafe {
            let to = self.map.raw.as_mut_ptr().add(offset);
            ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
        }
    }

    /// Zeroes `count` bytes, starting at `offset`.
    pub(super) fn zero(&mut self, offset: usize, count: usize) {
        self.assert_writable(offset, count);
        // SAFETY: as in `write`.
        unsafe { ptr::write_bytes(self.map.raw.as_mut_ptr().add(offset), 0, count) }
    }

    /// Stores `word` at `offset` after all earlier writes, then publishes the bytes up to `end`.
    ///
    /// Release ordering stops the compiler and the CPU from moving the payload writes after the
    /// word. A process that is killed in between leaves a zero word, never a word followed by a
    /// partial payload.
    pub(super) fn publish_with_commit_word(&mut self, offset: usize, word: u64, end: usize) {
        self.assert_writable(offset, WORD_BYTES);
        assert!(offset.is_multiple_of(WORD_BYTES) && end <= self.len(), "misaligned word or end");
        // SAFETY: in range and above what readers see (`assert_writable`), aligned because mappings begin at a page and
        // the offset is a multiple of the word; only this writer touches it.
        let place = unsafe { AtomicU64::from_ptr(self.map.raw.as_mut_ptr().add(offset).cast()) };
        place.store(word.to_le(), Ordering::Release);
        self.map.published.store(end, Ordering::Release);
    }

    /// Publishes the bytes that an earlier process wrote, up to `end`.
    pub(super) fn publish_recovered(&mut self, end: usize) {
        assert!(end <= self.len(), "inside the file");
        self.map.published.store(end, Ordering::Release);
    }

    fn assert_writable(&self, offset: usize, count: usize) {
        let published = self.map.published.load(Ordering::Relaxed);
        let end = offset.checked_add(count);
        assert!(
            offset >= published && end.is_some_and(|end| end <= self.len()),
            "published bytes never change"
        );
    }
}
