//! What the parts of a running lake share: the visible files, the last checkpoint and the counters.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use writ_audit::{ChainState, Checkpoint, PublicKey, SignedRetirement};

use crate::erasure::Erasure;
use crate::table::{Change, DataFile, Position};

/// Shared by the writer, the SQL sessions and the status.
#[derive(Debug)]
pub struct Shared {
    /// The lake's directory.
    pub directory: PathBuf,
    /// The key that verifies what it signs.
    pub key: PublicKey,
    files: RwLock<Arc<Vec<DataFile>>>,
    checkpoint: RwLock<Option<Checkpoint>>,
    position: RwLock<Position>,
    retired: RwLock<Option<SignedRetirement>>,
    /// Nothing is erased while a lake runs.
    pub(crate) erased: Vec<Erasure>,
    pending: AtomicU64,
    /// The lake index after the last record that is in the derived tables.
    derived: AtomicU64,
    failed_commits: AtomicU64,
    /// Whether the last commit failed.
    is_failing: AtomicBool,
    duplicates: AtomicU64,
    written: AtomicU64,
}

/// Numbers for metrics and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LakeStatus {
    /// Committed records.
    pub records: u64,
    /// Visible files.
    pub files: u64,
    /// Records taken in and not yet committed: the lag.
    pub pending_records: u64,
    /// Records behind no checkpoint yet.
    pub unsealed_records: u64,
    /// Records that are in no derived table yet: questions about them take longer.
    pub underived_records: u64,
    /// The last checkpoint's number; 0: none.
    pub checkpoint: u64,
    /// Commits that failed since the start.
    pub failed_commits: u64,
    /// Records that were shipped again and dropped since the start.
    pub duplicates: u64,
    /// Records that were written into files since the start, each as often as it was merged again.
    pub written_records: u64,
    /// Every source's last committed number.
    pub sources: Vec<(String, u64)>,
}

impl Shared {
    /// What a lake shares right after it was opened.
    pub(crate) fn new(
        (directory, key): (PathBuf, PublicKey),
        files: Vec<DataFile>,
        (position, retired): (Position, Option<SignedRetirement>),
        checkpoint: Option<Checkpoint>,
    ) -> Self {
        Self {
            directory,
            key,
            files: RwLock::new(Arc::new(files)),
            checkpoint: RwLock::new(checkpoint),
            position: RwLock::new(position),
            retired: RwLock::new(retired),
            erased: Vec::new(),
            pending: AtomicU64::new(0),
            derived: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            failed_commits: AtomicU64::new(0),
            duplicates: AtomicU64::new(0),
            written: AtomicU64::new(0),
        }
    }

    /// The same with the orders by which texts were erased.
    pub(crate) fn with_erased(self, erased: Vec<Erasure>) -> Self {
        Self { erased, ..self }
    }

    /// The visible files at this moment, all of whole commits (L3).
    #[must_use]
    pub fn files(&self) -> Arc<Vec<DataFile>> {
        Arc::clone(&self.files.read())
    }

    /// The proof of the records that went by rule.
    pub(crate) fn retired(&self) -> Option<SignedRetirement> {
        self.retired.read().clone()
    }

    /// The last checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint.read().clone()
    }

    /// The last checkpoint's number; 0: there is none.
    pub(crate) fn checkpoint_number(&self) -> u64 {
        self.checkpoint.read().as_ref().map_or(0, |last| last.number)
    }

    /// Where this source's chain is, as far as it is committed.
    pub(crate) fn head(&self, source: &str) -> ChainState {
        self.position.read().heads.get(source).copied().unwrap_or_default()
    }

    /// The committed position.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position.read().clone()
    }

    /// Shows what a commit did, all of it at once (L3).
    pub(crate) fn show(&self, change: &Change) {
        self.is_failing.store(false, Ordering::Relaxed);
        self.written
            .fetch_add(change.added().map_or(0, |added| added.file.count), Ordering::Relaxed);
        let mut files = self.files.write();
        let files = Arc::make_mut(&mut files);
        match change {
            Change::Append { added, position, .. } => {
                files.push(added.file.clone());
                self.position.write().clone_from(position);
            }
            Change::Merge { added, replaced } => {
                let from = files.partition_point(|file| file.first < added.file.first);
                files.splice(from..from + replaced.len(), [added.file.clone()]);
            }
            Change::Retire { retirement, left, replaced } => {
                *self.retired.write() = Some(retirement.clone());
                files.splice(..replaced.len(), left.iter().map(|left| left.file.clone()));
            }
            Change::Columns { .. } | Change::Erase { .. } => {}
        }
    }

    /// Whether records cannot be committed at this moment.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// The derived tables go up to this lake index.
    pub(crate) fn derived(&self, end: u64) {
        self.derived.store(end, Ordering::Relaxed);
    }

    pub(crate) fn commit_failed(&self) {
        self.is_failing.store(true, Ordering::Relaxed);
        self.failed_commits.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn checkpointed(&self, checkpoint: Checkpoint) {
        *self.checkpoint.write() = Some(checkpoint);
    }

    pub(crate) fn set_pending(&self, records: usize) {
        self.pending.store(records as u64, Ordering::Relaxed);
    }

    pub(crate) fn dropped_duplicates(&self, records: u64) {
        self.duplicates.fetch_add(records, Ordering::Relaxed);
    }

    /// The numbers at this moment.
    #[must_use]
    pub fn status(&self) -> LakeStatus {
        let position = self.position();
        let sealed = self.checkpoint.read().as_ref().map_or(0, |checkpoint| checkpoint.tree_size);
        LakeStatus {
            records: position.frontier.size(),
            files: self.files().len() as u64,
            pending_records: self.pending.load(Ordering::Relaxed),
            unsealed_records: position.frontier.size().saturating_sub(sealed),
            underived_records: position
                .frontier
                .size()
                .saturating_sub(self.derived.load(Ordering::Relaxed)),
            checkpoint: self.checkpoint_number(),
            failed_commits: self.failed_commits.load(Ordering::Relaxed),
            duplicates: self.duplicates.load(Ordering::Relaxed),
            written_records: self.written.load(Ordering::Relaxed),
            sources: position.heads.into_iter().map(|(source, head)| (source, head.seq)).collect(),
        }
    }
}
