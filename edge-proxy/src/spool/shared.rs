//! The spool's state, its operations and its two threads. One thread syncs records in groups. The
//! other prepares the next segment and frees acknowledged ones.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use tokio::sync::watch;
use writ_audit::codec::RECORD_BYTES_MAX;
use writ_audit::{ChainHash, ChainState, ChainedRecord, RecordHeader};
use writ_model::Timestamp;

use super::recover::{self, RecoveredSpool};
use super::segment::{
    ActiveSegment, IndexedSegment, SEGMENT_HEADER_BYTES, Segment, entry_at, entry_size_bytes,
};
use super::segment_allocator::SegmentAllocator;
use super::signal::{AppendNotifier, DurabilityNotifier, WorkSignal};
use super::state_file::{PersistedSpoolState, StateFile};
use super::{
    ReadLimits, SpoolConfig, SpoolError, SpoolFull, SpoolRecoveryReport, SpoolStats, SyncPort,
};

/// The maximum capacity that the encoding buffer keeps between records, in bytes.
const RETAINED_BUFFER_BYTES_MAX: usize = 1024 * 1024;

thread_local! {
    /// A per-thread encoding buffer, which avoids moving cache lines between cores.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The state shared by the spool's handles and threads.
pub(super) struct SpoolCore {
    source: String,
    /// The new source name, if the spool was renamed.
    renamed: OnceLock<String>,
    dir: PathBuf,
    sync: Arc<dyn SyncPort>,
    allocator: SegmentAllocator,
    state_file: File,
    pub(super) inner: Mutex<SpoolState>,
    pub(super) appended: AppendNotifier,
    pub(super) commit_signal: WorkSignal,
    /// The last record that a finished or running sync covers.
    pub(super) sync_target: AtomicU64,
    pub(super) maintenance_signal: WorkSignal,
    durable: Mutex<Option<watch::Sender<u64>>>,
    pub(super) durable_receiver: watch::Receiver<u64>,
    pub(super) durability_waiters: DurabilityNotifier,
    /// Holds the exclusive lock on the directory.
    _lock: File,
}

/// The spool's mutable state, guarded by its lock.
pub(super) struct SpoolState {
    last: ChainState,
    pub(super) acked: ChainState,
    shutdown_seq: Option<u64>,
    /// Never empty; records are appended to the last one.
    segments: VecDeque<IndexedSegment>,
    active: ActiveSegment,
    state: StateFile,
    stopped: Option<SpoolFull>,
}

impl SpoolState {
    /// Returns the chain hash after record `seq`, if it is known.
    pub(super) fn chain_hash_at(&self, seq: u64) -> Option<ChainHash> {
        if seq == self.acked.seq {
            return Some(self.acked.chain);
        }
        let held = self.segments.iter().rev().find(|held| held.chain_before.seq <= seq)?;
        held.chain_hash_at(seq)
    }

    fn persist(&mut self) {
        self.state
            .write(&PersistedSpoolState { acked: self.acked, shutdown_seq: self.shutdown_seq });
    }
}

impl SpoolCore {
    /// Opens the spool, which keeps audit records in segment files until they are shipped. This
    /// locks its directory, recovers the existing records, and prepares it for appending.
    pub(super) fn open(
        config: SpoolConfig,
        sync: Arc<dyn SyncPort>,
    ) -> Result<(Self, SpoolRecoveryReport), SpoolError> {
        let RecoveredSpool {
            lock,
            state,
            state_file,
            mut segments,
            active,
            last,
            acked,
            next_index,
            report,
        } = recover::lock_and_recover(&config)?;
        let SpoolConfig { dir, source, bytes_max, segment_bytes } = config;

        let used_bytes = segments.iter().map(|indexed| indexed.segment.bytes).sum();
        let allocator =
            SegmentAllocator::new(dir.clone(), segment_bytes, bytes_max, used_bytes, next_index);

        // Records are appended to the active segment. If recovery found none, start a new one.
        let active = match active {
            Some(active) => active,
            None => {
                let segment = allocator.take_segment().map_err(|full: SpoolFull| {
                    SpoolError::File { path: dir.clone(), source: io::Error::other(full) }
                })?;
                let (indexed, active) = segment.write_header_and_activate(last, &source);
                segments.push_back(indexed);
                active
            }
        };

        let (durable, durable_receiver) = watch::channel(0);
        let inner =
            SpoolState { last, acked, shutdown_seq: None, segments, active, state, stopped: None };
        let shared = Self {
            source,
            renamed: OnceLock::new(),
            dir,
            sync,
            allocator,
            state_file,
            inner: Mutex::new(inner),
            appended: AppendNotifier::default(),
            commit_signal: WorkSignal::default(),
            sync_target: AtomicU64::new(0),
            maintenance_signal: WorkSignal::default(),
            durable: Mutex::new(Some(durable)),
            durable_receiver,
            durability_waiters: DurabilityNotifier::default(),
            _lock: lock,
        };

        // Make the recovered records and state durable. Clearing `shutdown_seq` on disk ensures
        // that a crash from now on is not taken for a clean shutdown.
        shared.appended.set(last.seq);
        shared.inner.lock().persist();
        shared.sync_records().map_err(shared.io_error_mapper())?;
        shared.sync.sync(&shared.state_file).map_err(shared.io_error_mapper())?;
        shared.maintenance_signal.notify();
        Ok((shared, report))
    }

    fn io_error_mapper(&self) -> impl FnOnce(io::Error) -> SpoolError {
        let path = self.dir.clone();
        |source| SpoolError::File { path, source }
    }

    pub(super) fn source_name(&self) -> &str {
        self.renamed.get().unwrap_or(&self.source)
    }

    pub(super) fn rename_source(&self, source: String) -> bool {
        let mut inner = self.inner.lock();
        let is_renamed = inner.last.seq == 0 && self.renamed.set(source).is_ok();
        if is_renamed {
            inner.active.rewrite_header(ChainState::default(), self.source_name());
        }
        is_renamed
    }

    pub(super) fn directory(&self) -> &Path {
        &self.dir
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.allocator.bytes_max
    }

    /// Fails unless the segments leave at least `reserve_bytes` of the spool free.
    pub(super) fn check_free_bytes(&self, reserve_bytes: u64) -> Result<(), SpoolFull> {
        let bytes_max = self.allocator.bytes_max;
        match self.allocator.used_bytes().checked_add(reserve_bytes) {
            Some(wanted) if wanted <= bytes_max => Ok(()),
            _ => Err(SpoolFull::Full { bytes_max }),
        }
    }

    pub(super) fn append(
        &self,
        at: Timestamp,
        encode: impl FnOnce(RecordHeader<'_>, &mut Vec<u8>),
    ) -> Result<u64, SpoolFull> {
        BUFFER.with_borrow_mut(|buffer| self.append_using_buffer(buffer, at, encode))
    }

    /// Appends the record that `encode` writes, and returns its sequence number. `buffer` is
    /// scratch space that is reused between records.
    fn append_using_buffer(
        &self,
        buffer: &mut Vec<u8>,
        at: Timestamp,
        encode: impl FnOnce(RecordHeader<'_>, &mut Vec<u8>),
    ) -> Result<u64, SpoolFull> {
        buffer.clear();
        buffer.shrink_to(RETAINED_BUFFER_BYTES_MAX);

        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        if let Some(stopped) = &inner.stopped {
            return Err(stopped.clone());
        }

        // The record contains its sequence number, so it is encoded under the lock.
        let next_seq = inner.last.seq.saturating_add(1);
        encode(RecordHeader { source: self.source_name(), seq: next_seq, at }, buffer);
        let record_bytes = buffer.len();
        if !inner.active.has_room_for(record_bytes) {
            self.roll_segment(inner, record_bytes)?;
        }

        // Each record's hash covers the previous one. `last.append` computes it and advances the
        // sequence number. The record is then stored in the active segment file, and indexed.
        let was_half_full = inner.active.is_half_full();
        let (seq, chain) = inner.last.append(buffer);
        let place = inner.active.push(seq, &chain, buffer);
        if let Some(segment) = inner.segments.back_mut() {
            segment.index_appended_record(seq, place);
        }
        let became_half_full = !was_half_full && inner.active.is_half_full();
        // Publish the new sequence number. This is done under the lock, so that it only increases.
        self.appended.set(seq);
        drop(guard);

        // The maintenance thread preallocates the next segment once this one is half full.
        if became_half_full {
            self.maintenance_signal.notify();
        }
        Ok(seq)
    }

    /// Starts a new segment.
    fn roll_segment(&self, inner: &mut SpoolState, record_bytes: usize) -> Result<(), SpoolFull> {
        let needed = SEGMENT_HEADER_BYTES.saturating_add(entry_size_bytes(record_bytes)) as u64;
        if record_bytes > RECORD_BYTES_MAX || needed > self.allocator.segment_bytes {
            return Err(SpoolFull::TooLarge { bytes: record_bytes });
        }
        let (held, active) = self
            .allocator
            .take_segment()?
            .write_header_and_activate(inner.last, self.source_name());
        inner.segments.push_back(held);
        inner.active = active;
        Ok(())
    }

    /// Returns the records after `seq`, in order, as far as `limits` allow.
    pub(super) fn read_records(
        &self,
        seq: u64,
        limits: ReadLimits,
    ) -> Result<Vec<ChainedRecord>, SpoolError> {
        let (segments, mut offset) = self.segments_after(seq, limits.bytes_max)?;

        let mut records = Vec::new();
        let mut total_bytes = 0_usize;
        for segment in segments {
            let published = segment.map.published_bytes();
            while let Some((record, next_offset)) = entry_at(published, offset) {
                total_bytes = total_bytes.saturating_add(record.bytes.len());
                // The first record is exempt from the size limit, so that any record can be read.
                let is_too_large = total_bytes > limits.bytes_max && !records.is_empty();
                let is_batch_full = records.len() >= limits.records_max || is_too_large;
                if record.seq > limits.up_to || is_batch_full {
                    return Ok(records);
                }

                records.push(ChainedRecord {
                    seq: record.seq,
                    bytes: record.bytes.to_vec(),
                    chain: record.chain,
                });
                offset = next_offset;
            }
            // Each later segment is read from its first record.
            offset = SEGMENT_HEADER_BYTES;
        }
        Ok(records)
    }

    /// Returns the segment files to read for about `bytes_max` bytes of the records after `seq`,
    /// and the offset of the first such record in the first file. They can be read without the
    /// lock, because written bytes never change.
    fn segments_after(
        &self,
        seq: u64,
        bytes_max: usize,
    ) -> Result<(Vec<Arc<Segment>>, usize), SpoolError> {
        let inner = self.inner.lock();

        // The records before the oldest segment have been freed.
        let last_freed_seq = match inner.segments.front() {
            Some(oldest) => oldest.chain_before.seq,
            None => inner.last.seq,
        };
        if seq < last_freed_seq {
            return Err(SpoolError::Freed { freed: last_freed_seq });
        }

        // Collect enough segments to supply `bytes_max` bytes. The size is checked before the new
        // segment is counted, so one more than necessary may be returned.
        let first_index = inner.segments.partition_point(|indexed| indexed.last_seq <= seq);
        let mut bytes = 0;
        let mut segments = Vec::new();
        for indexed in inner.segments.range(first_index..) {
            segments.push(Arc::clone(&indexed.segment));
            if bytes > bytes_max as u64 {
                break;
            }
            // The first segment does not count, because perhaps only its last record is read.
            if segments.len() > 1 {
                bytes += indexed.segment.bytes;
            }
        }

        let offset = match inner.segments.get(first_index) {
            Some(first) => first.offset_of(seq.saturating_add(1)),
            None => SEGMENT_HEADER_BYTES,
        };
        Ok((segments, offset))
    }

    /// Records that the lake (the central audit store) has all records up to `seq`, so that the
    /// segment files that hold them can be deleted.
    pub(super) fn acknowledge(&self, seq: u64) {
        let mut inner = self.inner.lock();
        // The acknowledged position never moves backward.
        if seq <= inner.acked.seq {
            return;
        }

        // The position is saved with its record's chain hash, which exists only for a written
        // record.
        let chain = if seq <= inner.last.seq { inner.chain_hash_at(seq) } else { None };
        let Some(chain) = chain else {
            tracing::error!(
                seq,
                last = inner.last.seq,
                "the lake acknowledged a record that was never written"
            );
            return;
        };

        inner.acked = ChainState { seq, chain };
        inner.persist();

        // The oldest segment can be freed once it is fully acknowledged, unless it is active.
        let can_free_segment = inner.segments.len() > 1
            && inner.segments.front().is_some_and(|oldest| oldest.last_seq <= seq);
        drop(inner);

        if can_free_segment {
            self.maintenance_signal.notify();
        }
    }

    pub(super) fn resume_from(&self, source: &str, at: ChainState) -> Result<(), SpoolError> {
        let mut inner = self.inner.lock();
        if inner.last.seq != 0 || source != self.source_name() {
            return Err(SpoolError::NotEmpty { last_seq: inner.last.seq });
        }
        inner.last = at;
        inner.acked = at;
        inner.active.rewrite_header(at, self.source_name());
        if let Some(held) = inner.segments.back_mut() {
            held.chain_before = at;
            held.last_seq = at.seq;
        }
        inner.persist();
        self.appended.set(at.seq);
        drop(inner);
        // The next commit syncs the segment with its first record; the header goes with it.
        self.sync.sync(&self.state_file).map_err(self.io_error_mapper())?;
        self.sync_records().map_err(self.io_error_mapper())
    }

    pub(super) fn stats(&self) -> SpoolStats {
        let inner = self.inner.lock();
        SpoolStats {
            bytes_used: self.allocator.used_bytes(),
            bytes_max: self.allocator.bytes_max,
            last_seq: inner.last.seq,
            acked_seq: inner.acked.seq,
            durable_seq: *self.durable_receiver.borrow(),
            records_unshipped: inner.last.seq.saturating_sub(inner.acked.seq),
            stopped: inner.stopped.clone(),
        }
    }

    pub(super) fn close(&self) -> Result<(), SpoolError> {
        let mut inner = self.inner.lock();
        if inner.stopped.is_some() {
            return Ok(());
        }
        inner.stopped = Some(SpoolFull::Closed);
        drop(inner);
        self.sync_records().map_err(self.io_error_mapper())?;
        self.fail_durability_waiters();
        self.allocator.discard_preallocated_segment();
        let mut inner = self.inner.lock();
        inner.shutdown_seq = Some(inner.last.seq);
        inner.persist();
        drop(inner);
        self.sync.sync(&self.state_file).map_err(self.io_error_mapper())
    }

    /// Makes all records appended before the call durable, then notifies waiters.
    fn sync_records(&self) -> io::Result<()> {
        // Note under the lock how far each segment is written, so that appends can go on meanwhile.
        let inner = self.inner.lock();
        let target_seq = inner.last.seq;
        self.sync_target.store(target_seq, Ordering::Release);
        let mut dirty = Vec::new();
        for indexed in &inner.segments {
            let segment = &indexed.segment;
            if segment.is_dirty() {
                dirty.push((Arc::clone(segment), segment.map.published_bytes().len()));
            }
        }
        drop(inner);

        for (segment, written_bytes) in dirty {
            self.sync.sync(&segment.file)?;
            segment.synced.fetch_max(written_bytes, Ordering::AcqRel);
        }

        // E6: waiters are notified only after every file up to `target_seq` is on the disk.
        if let Some(durable) = &*self.durable.lock() {
            durable.send_if_modified(|durable_seq| {
                let has_advanced = target_seq > *durable_seq;
                if has_advanced {
                    *durable_seq = target_seq;
                }
                has_advanced
            });
            self.durability_waiters.mark_durable(target_seq);
        }
        Ok(())
    }

    /// Tells waiters that no more records will become durable.
    fn fail_durability_waiters(&self) {
        self.durable.lock().take();
        self.durability_waiters.close();
    }

    pub(super) fn spawn_thread(
        self: &Arc<Self>,
        name: &str,
        body: fn(&Self),
    ) -> io::Result<JoinHandle<()>> {
        let shared = Arc::clone(self);
        thread::Builder::new().name(name.to_owned()).spawn(move || body(&shared))
    }

    pub(super) fn run_fsync_loop(&self) {
        while self.commit_signal.wait() {
            if let Err(error) = self.sync_records() {
                // After a failed sync, the kernel may have dropped the dirty pages, so pending
                // records can never be confirmed. Reject further appends, and notify waiters by
                // dropping the sender.
                tracing::error!(%error, "the audit spool could not be made durable; it accepts no more records");
                self.inner.lock().stopped = Some(SpoolFull::Failed(error.to_string()));
                self.fail_durability_waiters();
                return;
            }
        }
    }

    pub(super) fn maintenance_loop(&self) {
        while self.maintenance_signal.wait() {
            if let Err(error) = self.free_acked_segments() {
                tracing::warn!(%error, "acknowledged records could not be freed; will try again");
            }
            let wanted = self.inner.lock().active.is_half_full();
            if wanted && let Err(full) = self.allocator.preallocate() {
                tracing::warn!(%full, "could not preallocate the next spool segment");
            }
        }
    }

    /// Removes fully acknowledged segments, except the active one.
    fn free_acked_segments(&self) -> io::Result<()> {
        // Choose the segments under the lock, but do the file I/O without it.
        let inner = self.inner.lock();
        let acked_seq = inner.acked.seq;
        let inactive_count = inner.segments.len().saturating_sub(1);
        let freed: Vec<_> = inner
            .segments
            .iter()
            .take(inactive_count)
            .take_while(|indexed| indexed.last_seq <= acked_seq)
            .map(|indexed| Arc::clone(&indexed.segment))
            .collect();
        drop(inner);

        if freed.is_empty() {
            return Ok(());
        }

        // The acknowledged position must be durable before the records are deleted.
        self.sync.sync(&self.state_file)?;
        for segment in freed {
            fs::remove_file(&segment.path)?;
            self.inner.lock().segments.pop_front();
            self.allocator.release_space(segment.bytes);
        }
        Ok(())
    }
}
