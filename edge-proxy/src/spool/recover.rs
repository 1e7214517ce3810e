//! Recovers the spool at startup: verifies the hash chain across all segments, discards a torn
//! tail, and reports the result.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use writ_audit::ChainState;

use super::segment::{
    ActiveSegment, IndexedSegment, SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX, SegmentHeaderCheck,
    UnplacedSegment,
};
use super::state_file::{PersistedSpoolState, StateFile};
use super::{SpoolConfig, SpoolError, SpoolRecoveryReport};

const LOCK_FILE: &str = "lock";
/// The extension given to a segment that does not continue the chain. The file is kept for manual
/// inspection.
const TORN_SUFFIX: &str = "torn";

/// The recovered state of a spool directory, ready for appending.
pub(super) struct RecoveredSpool {
    pub(super) lock: File,
    pub(super) state: StateFile,
    pub(super) state_file: File,
    pub(super) segments: VecDeque<IndexedSegment>,
    pub(super) active: Option<ActiveSegment>,
    pub(super) last: ChainState,
    pub(super) acked: ChainState,
    pub(super) next_index: u64,
    pub(super) report: SpoolRecoveryReport,
}

struct RecoveryScan<'a> {
    source: &'a str,
    dir: &'a Path,
    segments: VecDeque<IndexedSegment>,
    active: Option<ActiveSegment>,
    last: Option<ChainState>,
    /// True once the chain is broken. No later segment can continue it.
    torn: bool,
    torn_bytes: u64,
}

fn io_error_mapper(path: &Path) -> impl FnOnce(std::io::Error) -> SpoolError {
    let path = path.to_owned();
    |source| SpoolError::File { path, source }
}

/// Locks the directory for this process and recovers its contents.
pub(super) fn lock_and_recover(config: &SpoolConfig) -> Result<RecoveredSpool, SpoolError> {
    // The lock is held for as long as its file stays open.
    let dir = &config.dir;
    fs::create_dir_all(dir).map_err(io_error_mapper(dir))?;
    let lock = File::create(dir.join(LOCK_FILE)).map_err(io_error_mapper(dir))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| SpoolError::Locked(dir.clone()))?;

    let (state, state_file, persisted) = StateFile::open(dir).map_err(io_error_mapper(dir))?;
    let files = segment_files(dir)?;
    let next_index = files.last().map_or(0, |(index, _)| index.saturating_add(1));

    // Verify the hash chain across the segments, oldest first.
    let mut scan = RecoveryScan {
        source: &config.source,
        dir,
        segments: VecDeque::new(),
        active: None,
        last: None,
        torn: false,
        torn_bytes: 0,
    };
    for (_, path) in files {
        scan.scan_segment_file(path)?;
    }

    // Check the segments against the position that the lake is known to have acknowledged.
    let scanned = scan.finish(persisted)?;
    Ok(RecoveredSpool {
        lock,
        state,
        state_file,
        segments: scanned.segments,
        active: scanned.active,
        last: scanned.last,
        acked: scanned.acked,
        next_index,
        report: scanned.report,
    })
}

fn segment_files(dir: &Path) -> Result<Vec<(u64, PathBuf)>, SpoolError> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error_mapper(dir))? {
        let path = entry.map_err(io_error_mapper(dir))?.path();
        let is_segment = path.extension().is_some_and(|suffix| suffix == SEGMENT_SUFFIX);
        let index = path.file_stem().and_then(|stem| stem.to_str()).and_then(|s| s.parse().ok());
        if is_segment && let Some(index) = index {
            files.push((index, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

struct RecoveryScanResult {
    segments: VecDeque<IndexedSegment>,
    active: Option<ActiveSegment>,
    last: ChainState,
    acked: ChainState,
    report: SpoolRecoveryReport,
}

impl RecoveryScan<'_> {
    /// Recovers one file ("segment") of the audit spool at startup. Files are passed oldest first.
    ///
    /// Each record's hash covers the previous record, so the segments must form one chain. A
    /// segment that continues the chain is kept. Any other is deleted or set aside, but one of
    /// another source or a later format is an error. `self.torn` is set once the chain is broken,
    /// as by a crash during a write.
    fn scan_segment_file(&mut self, path: PathBuf) -> Result<(), SpoolError> {
        let opened = UnplacedSegment::open(path.clone()).map_err(io_error_mapper(&path))?;
        let Some(segment) = opened else {
            return fs::remove_file(&path).map_err(io_error_mapper(&path));
        };

        match segment.check_header(self.source) {
            SegmentHeaderCheck::Unused => segment.discard().map_err(io_error_mapper(&path)),
            // A file of another edge, or in an unknown format, stops the recovery.
            SegmentHeaderCheck::OtherSource => {
                Err(SpoolError::OtherSource { path, source_name: self.source.to_owned() })
            }
            SegmentHeaderCheck::UnknownVersion(version) => {
                Err(SpoolError::UnknownVersion { path, version })
            }
            SegmentHeaderCheck::Damaged(bytes) if bytes <= SEGMENT_HEADER_BYTES as u64 => {
                // The process died while starting this segment, so it holds no record.
                self.torn = true;
                self.torn_bytes = self.torn_bytes.saturating_add(bytes);
                segment.discard().map_err(io_error_mapper(&path))
            }
            SegmentHeaderCheck::Damaged(bytes) => self.quarantine_segment(&path, bytes),
            // `Placed` is a valid header, with the chain's state before the segment's first record.
            // It is of no use after a break, or if the previous segment ended elsewhere.
            SegmentHeaderCheck::Placed(chain_before)
                if self.torn || self.last.is_some_and(|last| last != chain_before) =>
            {
                self.quarantine_segment(&path, segment.size_bytes())
            }
            // The segment continues the chain. Keep its records up to the first damaged one.
            SegmentHeaderCheck::Placed(chain_before) => {
                let verified = segment.verify_and_truncate(chain_before);
                self.torn_bytes = self.torn_bytes.saturating_add(verified.torn_bytes);
                self.torn |= verified.torn_bytes > 0;
                self.last = Some(verified.last);
                self.active = Some(verified.active);
                self.segments.push_back(verified.indexed);
                Ok(())
            }
        }
    }

    fn quarantine_segment(&mut self, path: &Path, bytes: u64) -> Result<(), SpoolError> {
        self.torn = true;
        self.torn_bytes = self.torn_bytes.saturating_add(bytes);
        let aside = path.with_extension(TORN_SUFFIX);
        tracing::error!(file = %aside.display(), "a spool segment does not continue the hash chain; it is set aside and not shipped");
        fs::rename(path, &aside).map_err(io_error_mapper(path))
    }

    /// Completes the recovery of the audit spool, after all of its segment files were scanned.
    ///
    /// The spool keeps hash-chained records until the lake (the central audit store) acknowledges
    /// them. This checks that the records on disk continue from `acked`, the last acknowledged one.
    /// `persisted` is the content of the state file, which has that position.
    fn finish(
        mut self,
        persisted: Option<PersistedSpoolState>,
    ) -> Result<RecoveryScanResult, SpoolError> {
        // Without a state file, everything before the first segment counts as acknowledged.
        let chain_start = self.segments.front().map(|segment| segment.chain_before);
        let acked = match (persisted, chain_start) {
            (Some(state), _) => state.acked,
            (None, Some(chain_before)) => chain_before,
            (None, None) => ChainState::default(),
        };

        if let Some(chain_before) = chain_start
            && chain_before.seq > acked.seq
        {
            // L1: records that the lake never received are missing. Continuing would hide the loss.
            let dir = self.dir.to_owned();
            return Err(SpoolError::Hole { dir, acked: acked.seq, first: chain_before.seq + 1 });
        }

        // Find the record after which appending continues.
        let last = match self.last {
            Some(last) if last.seq >= acked.seq => last,
            // The lake has every record that remains here, and more.
            _ => {
                self.delete_all_segments()?;
                acked
            }
        };

        // If the acknowledged record is still here, its hash must be the one that the lake has.
        let local_hash =
            self.segments.iter().rev().find_map(|segment| segment.chain_hash_at(acked.seq));
        if local_hash.is_some_and(|chain| chain != acked.chain) {
            return Err(SpoolError::Forked { dir: self.dir.to_owned(), seq: acked.seq });
        }

        let is_empty = last.seq == 0;
        // A clean shutdown saves the last sequence number in the state file.
        let shutdown_seq = persisted.and_then(|state| state.shutdown_seq);
        let report = SpoolRecoveryReport {
            last_seq: last.seq,
            was_clean_shutdown: shutdown_seq == Some(last.seq) && self.torn_bytes == 0,
            torn_bytes: self.torn_bytes,
            is_empty,
        };
        Ok(RecoveryScanResult { segments: self.segments, active: self.active, last, acked, report })
    }

    fn delete_all_segments(&mut self) -> Result<(), SpoolError> {
        self.active = None;
        for held in self.segments.drain(..) {
            let path = &held.segment.path;
            fs::remove_file(path).map_err(io_error_mapper(path))?;
        }
        Ok(())
    }
}
