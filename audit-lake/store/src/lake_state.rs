//! The shared state of a running lake: the visible files, the last checkpoint and the counters.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use writ_audit::chain::ChainState;
use writ_audit::checkpoint::Checkpoint;
use writ_audit::erasure::SignedErasure;
use writ_audit::keys::CheckpointKeys;
use writ_audit::merkle::MerkleFrontier;
use writ_audit::retirement::SignedRetirement;

use crate::delta::table::{DataFile, LakePosition, TableChange};

/// The state shared by the writer, the SQL sessions and the metrics.
#[derive(Debug)]
pub struct LakeState {
    /// The lake's directory.
    pub directory: PathBuf,
    /// The lake's public checkpoint key.
    pub key: CheckpointKeys,
    files: RwLock<Arc<Vec<DataFile>>>,
    checkpoint: RwLock<Option<Checkpoint>>,
    /// The tree of the last checkpoint, if this process has written one.
    sealed_tree: RwLock<Option<MerkleFrontier>>,
    position: RwLock<LakePosition>,
    retirement: RwLock<Option<SignedRetirement>>,
    /// The erasure orders. They do not change while the lake runs.
    pub(crate) erasures: Vec<SignedErasure>,
    pending: AtomicU64,
    /// The lake index after the last record that is in the derived tables.
    derived_end: AtomicU64,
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
    /// Records received but not yet committed: the ingest lag.
    pub pending_records: u64,
    /// Records not yet covered by a checkpoint.
    pub unsealed_records: u64,
    /// Records not yet in the derived tables. Queries over them are slower.
    pub underived_records: u64,
    /// The last checkpoint's number; 0: none.
    pub checkpoint: u64,
    /// Commits that failed since the start.
    pub failed_commits: u64,
    /// Records that were shipped again and dropped since the start.
    pub duplicates: u64,
    /// Records written to files since the start, counting each rewrite by a merge.
    pub written_records: u64,
    /// Every source's last committed number.
    pub sources: Vec<(String, u64)>,
}

impl LakeState {
    /// Creates the state of a newly opened lake.
    pub fn new(
        directory: PathBuf,
        key: &CheckpointKeys,
        files: Vec<DataFile>,
        position: LakePosition,
        retired: Option<SignedRetirement>,
        checkpoint: Option<Checkpoint>,
    ) -> Self {
        Self {
            directory,
            key: key.clone(),
            files: RwLock::new(Arc::new(files)),
            checkpoint: RwLock::new(checkpoint),
            sealed_tree: RwLock::default(),
            position: RwLock::new(position),
            retirement: RwLock::new(retired),
            erasures: Vec::new(),
            pending: AtomicU64::new(0),
            derived_end: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            failed_commits: AtomicU64::new(0),
            duplicates: AtomicU64::new(0),
            written: AtomicU64::new(0),
        }
    }

    /// Sets the erasure orders.
    pub fn with_erasures(self, erasures: Vec<SignedErasure>) -> Self {
        Self { erasures, ..self }
    }

    /// Returns the currently visible files. They always reflect whole commits (L3).
    #[must_use]
    pub fn files(&self) -> Arc<Vec<DataFile>> {
        Arc::clone(&self.files.read())
    }

    /// Returns the signed proof for the records that retention has deleted.
    pub(crate) fn retirement(&self) -> Option<SignedRetirement> {
        self.retirement.read().clone()
    }

    /// The last checkpoint.
    #[must_use]
    pub fn latest_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint.read().clone()
    }

    /// Returns the tree of the last checkpoint, if this process has written one.
    pub(crate) fn sealed_tree(&self) -> Option<MerkleFrontier> {
        self.sealed_tree.read().clone()
    }

    /// The last checkpoint's number; 0: there is none.
    pub(crate) fn checkpoint_number(&self) -> u64 {
        self.checkpoint.read().as_ref().map_or(0, |last| last.number)
    }

    /// Returns the committed head of a source's chain.
    pub fn source_chain_head(&self, source: &str) -> ChainState {
        self.position.read().heads.get(source).copied().unwrap_or_default()
    }

    /// The committed position.
    #[must_use]
    pub fn position(&self) -> LakePosition {
        self.position.read().clone()
    }

    /// Atomically publishes a committed change (L3).
    pub(crate) fn publish_change(&self, change: &TableChange) {
        self.is_failing.store(false, Ordering::Relaxed);
        let written_records = change.added_file().map_or(0, |added| added.file.count);
        self.written.fetch_add(written_records, Ordering::Relaxed);

        let mut files = self.files.write();
        let files = Arc::make_mut(&mut files);
        match change {
            TableChange::Append { added, position, .. } => {
                files.push(added.file.clone());
                self.position.write().clone_from(position);
            }
            TableChange::Merge { added, replaced } => {
                let from = files.partition_point(|file| file.first < added.file.first);
                files.splice(from..from + replaced.len(), [added.file.clone()]);
            }
            TableChange::Retire { retirement, remainder, replaced } => {
                *self.retirement.write() = Some(retirement.clone());
                let remainder_file = remainder.as_ref().map(|remainder| remainder.file.clone());
                files.splice(..replaced.len(), remainder_file);
            }
            TableChange::Erase { .. } => {}
        }
    }

    /// Returns true if the last commit failed.
    pub fn has_last_commit_failed(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Notes that the derived tables cover the records before lake index `end`.
    pub(crate) fn set_derived_end_index(&self, end: u64) {
        self.derived_end.store(end, Ordering::Relaxed);
    }

    pub(crate) fn record_failed_commit(&self) {
        self.is_failing.store(true, Ordering::Relaxed);
        self.failed_commits.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn set_checkpoint(&self, checkpoint: Checkpoint, tree: MerkleFrontier) {
        *self.checkpoint.write() = Some(checkpoint);
        *self.sealed_tree.write() = Some(tree);
    }

    pub(crate) fn set_pending_record_count(&self, records: usize) {
        self.pending.store(records as u64, Ordering::Relaxed);
    }

    pub(crate) fn add_to_duplicate_count(&self, records: u64) {
        self.duplicates.fetch_add(records, Ordering::Relaxed);
    }

    /// Returns the current status.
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
                .saturating_sub(self.derived_end.load(Ordering::Relaxed)),
            checkpoint: self.checkpoint_number(),
            failed_commits: self.failed_commits.load(Ordering::Relaxed),
            duplicates: self.duplicates.load(Ordering::Relaxed),
            written_records: self.written.load(Ordering::Relaxed),
            sources: position.heads.into_iter().map(|(source, head)| (source, head.seq)).collect(),
        }
    }
}
