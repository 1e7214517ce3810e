//! Buffers this edge's audit records on disk until the lake has them. Records are appended to
//! memory-mapped files, so that killing the process loses none. They are synced in groups, shipped,
//! and freed once the lake acknowledges them.
//!
//! A strict statement follows this order (E6): append → [`Spool::request_sync`] → wait until
//! [`Spool::watch_durable`] reaches the record's sequence number ([`Spool::poll_durable`]) → forward. If
//! the sender of [`Spool::watch_durable`] has been dropped, no more records will become durable, and the
//! statement must be refused.

pub(crate) mod backlog;
pub mod directories;
pub(crate) mod facts_dedup;
pub mod journal;
mod mapped_file;
pub(crate) mod quotas;
mod recover;
mod segment;
mod segment_allocator;
mod shared;
pub mod shipper;
mod signal;
mod state_file;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use shared::SpoolCore;
pub use state_file::is_fully_shipped;
use tokio::sync::watch;
use writ_audit::{ChainHash, ChainState, ChainedRecord, RecordHeader};
use writ_model::Timestamp;

/// The minimum segment size, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 4096;
/// The page size, in bytes. Segment sizes are multiples of it.
const PAGE_BYTES: u64 = 4096;

/// The location and size limits of a spool.
#[derive(Debug, Clone)]
pub struct SpoolConfig {
    /// The spool directory, which this process uses exclusively.
    pub dir: PathBuf,
    /// The source name in this spool's records: the edge's ID.
    pub source: String,
    /// The maximum total size of all segments, in bytes. Must fit at least two segments.
    pub bytes_max: u64,
    /// The size of one segment, in bytes, rounded up to whole pages. A record must fit in one
    /// segment. To fit every record, choose more than [`writ_audit::codec::RECORD_BYTES_MAX`].
    pub segment_bytes: u64,
}

/// The result of recovering a spool at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpoolRecoveryReport {
    /// The sequence number of the last complete record, or 0 if there is none.
    pub last_seq: u64,
    /// True if the previous run shut down cleanly. False on a fresh disk, which has no such marker.
    pub was_clean_shutdown: bool,
    /// The number of bytes that were discarded or set aside because they do not continue the hash
    /// chain.
    pub torn_bytes: u64,
    /// True if there are no records and none was ever acknowledged. Before the first append, ask
    /// the lake for the head of this source's chain and pass it to [`Spool::resume_from`].
    pub is_empty: bool,
}

/// An error while opening or reading the spool.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    /// A file operation failed.
    #[error("spool: {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process has locked the directory.
    #[error(
        "the spool {0} is used by another process; stop it, or give this edge its own directory"
    )]
    Locked(PathBuf),
    /// The size limit is too small for two segments.
    #[error(
        "the spool needs room for two segments of {segment_bytes} bytes, but bytes_max is {bytes_max}; raise it"
    )]
    TooSmall {
        /// The size of a segment.
        segment_bytes: u64,
        /// The size limit.
        bytes_max: u64,
    },
    /// The directory belongs to another source.
    #[error(
        "{path} holds records of a source other than `{source_name}`; give each edge its own directory"
    )]
    OtherSource {
        /// The segment file.
        path: PathBuf,
        /// The name of this source.
        source_name: String,
    },
    /// A segment has a format version that this build cannot read.
    #[error(
        "{path} has spool format version {version}, which this `writ` cannot read; start the `writ` that wrote it, so that its records are shipped"
    )]
    UnknownVersion {
        /// The segment file.
        path: PathBuf,
        /// The segment's format version.
        version: u8,
    },
    /// Records that the lake never acknowledged are missing (L1).
    #[error(
        "the spool {dir} begins at record {first}, but the lake acknowledged only up to {acked}: segment \
         files were removed; restore them, or move the directory away to resume from the lake"
    )]
    Hole {
        /// The directory.
        dir: PathBuf,
        /// The last record that the lake acknowledged.
        acked: u64,
        /// The first record in the spool.
        first: u64,
    },
    /// The spool's hash chain differs from the one that the lake acknowledged.
    #[error(
        "record {seq} in the spool {dir} is not the one that the lake acknowledged: files were altered or \
         come from elsewhere; move the directory away to resume from the lake"
    )]
    Forked {
        /// The directory.
        dir: PathBuf,
        /// The sequence number at which the chains differ.
        seq: u64,
    },
    /// The record was acknowledged and freed.
    #[error("records up to {freed} have been freed; read after {freed}")]
    Freed {
        /// The last freed record.
        freed: u64,
    },
    /// Resuming requires an empty spool.
    #[error(
        "the spool holds records up to {last_seq}; only an empty spool can resume from the lake"
    )]
    NotEmpty {
        /// The last record.
        last_seq: u64,
    },
}

/// The reason why a record was rejected. It has no sequence number, and nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpoolFull {
    /// The size limit is reached, because the lake has not acknowledged enough records.
    #[error("the audit spool is full ({bytes_max} bytes); it empties once the lake can be reached")]
    Full {
        /// The size limit.
        bytes_max: u64,
    },
    /// The disk is full, or a new file could not be created.
    #[error("the audit spool could not allocate disk space: {0}")]
    Disk(String),
    /// The record is larger than a segment. Record a digest of its SQL instead.
    #[error(
        "a record of {bytes} bytes does not fit into a segment; record a digest of its text instead"
    )]
    TooLarge {
        /// The record's size.
        bytes: usize,
    },
    /// A sync failed. The kernel may have dropped written data, so no more records are accepted.
    #[error("the audit spool could not be made durable: {0}; check the disk and restart the edge")]
    Failed(String),
    /// [`Spool::close`] was called.
    #[error("the audit spool is closed")]
    Closed,
}

/// The spool's usage and shipping progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolStats {
    /// The total size of all segments in bytes, including headers and preallocated space.
    pub bytes_used: u64,
    /// The size limit.
    pub bytes_max: u64,
    /// The last appended record.
    pub last_seq: u64,
    /// The last acknowledged record.
    pub acked_seq: u64,
    /// The last record known to be on the disk.
    pub durable_seq: u64,
    /// Records that the lake has not acknowledged.
    pub records_unshipped: u64,
    /// The reason why the spool has stopped accepting records, if it has.
    pub stopped: Option<SpoolFull>,
}

/// Makes a file's contents durable.
pub trait SyncPort: Send + Sync {
    /// Returns once everything written to `file` before the call is on the disk.
    fn sync(&self, file: &File) -> io::Result<()>;
}

/// The operating system's `fdatasync`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fdatasync;

impl SyncPort for Fdatasync {
    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }
}

/// The limits of one read.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// The last record to read.
    pub up_to: u64,
    /// The maximum total size of the records. At least one record is read regardless.
    pub bytes_max: usize,
    /// The maximum number of records.
    pub records_max: usize,
}

/// A handle to the audit spool. Clones share the spool, and dropping the last one stops its
/// threads.
#[derive(Clone)]
pub struct Spool(Arc<SpoolThreads>);

struct SpoolThreads {
    shared: Arc<SpoolCore>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for SpoolThreads {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SpoolThreads {
    fn stop(&self) {
        self.shared.commit_signal.stop();
        self.shared.maintenance_signal.stop();
        for thread in self.threads.lock().drain(..) {
            // A thread that panicked has nothing more to say here.
            let _ = thread.join();
        }
    }
}

impl Spool {
    /// Opens or creates the spool directory, and recovers its records.
    pub fn open(config: SpoolConfig) -> Result<(Self, SpoolRecoveryReport), SpoolError> {
        Self::open_with_custom_sync(config, Arc::new(Fdatasync))
    }

    /// Like [`Spool::open`], with a custom sync implementation.
    pub fn open_with_custom_sync(
        mut config: SpoolConfig,
        sync: Arc<dyn SyncPort>,
    ) -> Result<(Self, SpoolRecoveryReport), SpoolError> {
        let segment_bytes = config.segment_bytes.max(SEGMENT_BYTES_MIN);
        config.segment_bytes =
            segment_bytes.checked_next_multiple_of(PAGE_BYTES).unwrap_or(u64::MAX);
        if config.segment_bytes.saturating_mul(2) > config.bytes_max {
            let SpoolConfig { segment_bytes, bytes_max, .. } = config;
            return Err(SpoolError::TooSmall { segment_bytes, bytes_max });
        }
        let dir = config.dir.clone();
        let failed = |source| SpoolError::File { path: dir.clone(), source };
        let (shared, recovered) = SpoolCore::open(config, sync)?;
        let shared = Arc::new(shared);
        let threads = vec![
            shared.spawn_thread("spool-commit", SpoolCore::run_fsync_loop).map_err(failed)?,
            shared.spawn_thread("spool-keep", SpoolCore::maintenance_loop).map_err(failed)?,
        ];
        Ok((Self(Arc::new(SpoolThreads { shared, threads: Mutex::new(threads) })), recovered))
    }

    /// Appends the record that `encode` writes for the given header, and returns its sequence
    /// number. Once this returns, the record survives a process kill.
    ///
    /// `encode` runs under the spool's lock and must do nothing but encode.
    pub fn append(
        &self,
        at: Timestamp,
        encode: impl FnOnce(RecordHeader<'_>, &mut Vec<u8>),
    ) -> Result<u64, SpoolFull> {
        self.0.shared.append(at, encode)
    }

    /// Like [`Spool::append`], but fails if less than `reserve_bytes` of the spool would remain
    /// free.
    pub fn append_leaving_free_bytes(
        &self,
        reserve_bytes: u64,
        at: Timestamp,
        encode: impl FnOnce(RecordHeader<'_>, &mut Vec<u8>),
    ) -> Result<u64, SpoolFull> {
        self.0.shared.check_free_bytes(reserve_bytes)?;
        self.0.shared.append(at, encode)
    }

    /// Returns true if the segments leave at least `reserve_bytes` of the spool free.
    #[must_use]
    pub fn has_free_bytes(&self, reserve_bytes: u64) -> bool {
        self.0.shared.check_free_bytes(reserve_bytes).is_ok()
    }

    /// Returns the maximum total size of all segments, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.0.shared.bytes_max()
    }

    /// Returns the name of this source.
    #[must_use]
    pub fn source_name(&self) -> &str {
        self.0.shared.source_name()
    }

    /// Returns the spool directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.0.shared.directory()
    }

    /// Requests a sync of the records up to `seq`, unless a sync that has started covers them. Does not wait for it.
    pub fn request_sync(&self, seq: u64) {
        if seq > self.0.shared.sync_target.load(Ordering::Acquire) {
            self.0.shared.commit_signal.notify();
        }
    }

    /// Returns a receiver for the highest sequence number known to be durable. The sender is
    /// dropped when a sync fails or the spool is closed. No more records become durable after that.
    #[must_use]
    pub fn watch_durable(&self) -> watch::Receiver<u64> {
        self.0.shared.durable_receiver.clone()
    }

    /// Polls until record `seq` is durable, and returns the highest durable sequence number.
    /// Returns `None` if a sync failed or the spool is closed, so that the record will never be
    /// confirmed. Only the task that polled last for a given record is woken.
    pub fn poll_durable(&self, seq: u64, cx: &Context<'_>) -> Poll<Option<u64>> {
        self.0.shared.durability_waiters.poll(seq, cx)
    }

    /// Returns the sequence number of the last appended record.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.0.shared.appended.get()
    }

    /// Waits for a record after `seq`, and returns the last appended sequence number.
    pub async fn wait_for_append(&self, seq: u64) -> u64 {
        self.0.shared.appended.wait_for_record_after(seq).await
    }

    /// Reads the records after `seq` in order, up to `bytes_max` bytes. Returns at least one record
    /// if there is one.
    pub fn read_after(&self, seq: u64, bytes_max: usize) -> Result<Vec<ChainedRecord>, SpoolError> {
        let limits = ReadLimits { up_to: u64::MAX, bytes_max, records_max: usize::MAX };
        self.read_after_with_limits(seq, limits)
    }

    /// Like [`Spool::read_after`], with additional limits.
    pub fn read_after_with_limits(
        &self,
        seq: u64,
        limits: ReadLimits,
    ) -> Result<Vec<ChainedRecord>, SpoolError> {
        self.0.shared.read_records(seq, limits)
    }

    /// Notes that the lake has all records up to `seq`. The position is persisted and segments are
    /// freed in the background.
    pub fn acknowledge(&self, seq: u64) {
        self.0.shared.acknowledge(seq);
    }

    /// Returns the chain position that the lake has acknowledged.
    #[must_use]
    pub fn acknowledged_position(&self) -> ChainState {
        self.0.shared.inner.lock().acked
    }

    /// Returns the chain hash after record `seq`, or `None` if the record was freed or does not
    /// exist yet.
    #[must_use]
    pub fn chain_hash_at(&self, seq: u64) -> Option<ChainHash> {
        self.0.shared.inner.lock().chain_hash_at(seq)
    }

    /// Makes an empty spool continue after the lake's last record for `source`, which must still be
    /// this spool's source name.
    pub fn resume_from(&self, source: &str, seq: u64, chain: ChainHash) -> Result<(), SpoolError> {
        self.0.shared.resume_from(source, ChainState { seq, chain })
    }

    /// Changes the source name of an empty spool, at most once. Returns true if the spool now has
    /// that name.
    #[must_use]
    pub fn rename_source(&self, source: String) -> bool {
        self.0.shared.rename_source(source)
    }

    /// Returns the spool's usage and shipping progress.
    #[must_use]
    pub fn stats(&self) -> SpoolStats {
        self.0.shared.stats()
    }

    /// Stops accepting records, syncs all of them, and marks the shutdown as clean.
    pub fn close(&self) -> Result<(), SpoolError> {
        self.0.stop();
        self.0.shared.close()
    }
}
