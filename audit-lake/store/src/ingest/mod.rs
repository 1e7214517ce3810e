//! Record ingestion. A single writer owns the table: it validates each batch, and commits the
//! batches of all sources together.
//!
//! Order: receive → check → Parquet → commit → acknowledge.

mod intervals;
pub mod peer;
pub(crate) mod record_validation;
pub(crate) mod rewrite_task;
pub mod source_cache;
mod staged_bytes;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use intervals::URGENT_COMMIT_DELAY;
pub use intervals::{CHECKPOINT_INTERVAL, COMMIT_INTERVAL, CommitIntervals};
pub use staged_bytes::{COMMIT_BYTES_MAX, SOURCE_BYTES_MAX};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use writ_audit::chain::{ChainError, ChainState, ChainedRecord};
use writ_audit::merkle;
use writ_audit::record::Record;
use writ_model::ids::EnvironmentName;
use writ_model::time::Timestamp;
use writ_node::Clock;

use crate::checkpoints::sealing::CheckpointWriter;
use crate::delta::log_maintenance;
use crate::delta::table::{LakePosition, RecordsTable, TableChange};
use crate::error::{IngestError, StoreError};
use crate::ingest::peer::LAKE_PREFIX;
use crate::ingest::rewrite_task::RewriteTask;
use crate::ingest::source_cache::SourceCache;
use crate::ingest::staged_bytes::StagedBytes;
use crate::lake_state::LakeState;
use crate::records::row::RecordRow;
use crate::retention::{RetentionJob, RetentionScheduler};

/// The maximum number of batches queued for the writer, before backpressure applies.
pub const QUEUE_BATCHES_MAX: usize = 256;
/// The maximum size of the records queued for the writer, in KiB, before backpressure applies.
pub const QUEUE_KIB_MAX: u32 = 64 * 1024;
/// The number of staged records that triggers a commit.
pub const COMMIT_RECORDS_MAX: usize = 32_768;

/// The largest clock change between two commits that does not count as a clock jump, in
/// microseconds.
const CLOCK_JUMP_THRESHOLD_US: u64 = 600 * 1_000_000;

/// The interval at which an idle lake checks for expired records.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The sequence number up to which a source's records are committed.
pub type AckedSeq = u64;

/// The interface through which sources append records.
#[async_trait]
pub trait IngestPort: Send + Sync {
    /// Appends records of `source`, and returns once they are committed and durable. Duplicates are
    /// acknowledged and dropped. A gap is rejected with the expected sequence number.
    async fn append(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<AckedSeq, IngestError>;

    /// Returns the committed head of `source`. Sequence number 0 means that it has no records yet.
    async fn resume(&self, source: &str) -> Result<ChainState, IngestError>;
}

/// A request to append one source's records, queued for the writer.
pub struct QueuedAppend {
    source: String,
    /// The environment that the source serves, if known.
    environment: Option<EnvironmentName>,
    records: Vec<ChainedRecord>,
    /// The longest that its commit may wait for other records.
    max_delay: Duration,
    reply: oneshot::Sender<Result<AckedSeq, IngestError>>,
    /// Its share of the queue's size limit.
    _queue_permit: OwnedSemaphorePermit,
}

/// A handle to the writer that is cheap to clone. The writer stops when all handles are dropped.
#[derive(Clone)]
pub struct IngestHandle {
    appends: mpsc::Sender<QueuedAppend>,
    queue_capacity: Arc<Semaphore>,
    shared: Arc<LakeState>,
}

impl std::fmt::Debug for IngestHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IngestHandle").finish_non_exhaustive()
    }
}

/// A queued batch that is not yet committed.
#[derive(Debug)]
pub struct PendingCommit(oneshot::Receiver<Result<AckedSeq, IngestError>>);

impl PendingCommit {
    /// Waits for the commit.
    pub async fn wait_for_commit(self) -> Result<AckedSeq, IngestError> {
        self.0.await.map_err(|_| IngestError::Stopping)?
    }
}

impl IngestHandle {
    /// Returns the lake's shared state.
    pub fn lake_state(&self) -> &Arc<LakeState> {
        &self.shared
    }

    /// Queues a batch. Batches are processed in the order in which they are queued. `serves` is the
    /// only environment whose records the source may write.
    pub async fn submit(
        &self,
        source: &str,
        serves: Option<EnvironmentName>,
        framed: Vec<ChainedRecord>,
    ) -> Result<PendingCommit, IngestError> {
        self.enqueue(source, serves, framed, Duration::MAX).await
    }

    /// Queues records with a short commit delay, because a client is waiting for them.
    pub async fn submit_urgent(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<PendingCommit, IngestError> {
        self.enqueue(source, None, framed, URGENT_COMMIT_DELAY).await
    }

    async fn enqueue(
        &self,
        source: &str,
        environment: Option<EnvironmentName>,
        records: Vec<ChainedRecord>,
        max_delay: Duration,
    ) -> Result<PendingCommit, IngestError> {
        let (reply, answer) = oneshot::channel();
        let bytes: usize = records.iter().map(|frame| frame.bytes.len()).sum();
        let kib = u32::try_from(bytes / 1024).unwrap_or(u32::MAX).min(QUEUE_KIB_MAX);
        let room = Arc::clone(&self.queue_capacity).acquire_many_owned(kib).await;
        let _queue_permit = room.map_err(|_| IngestError::Stopping)?;
        let source = source.to_owned();
        let append = QueuedAppend { source, environment, records, max_delay, reply, _queue_permit };
        self.appends.send(append).await.map_err(|_| IngestError::Stopping)?;
        Ok(PendingCommit(answer))
    }
}

#[async_trait]
impl IngestPort for IngestHandle {
    async fn append(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<AckedSeq, IngestError> {
        self.submit(source, None, framed).await?.wait_for_commit().await
    }

    async fn resume(&self, source: &str) -> Result<ChainState, IngestError> {
        Ok(self.shared.source_chain_head(source))
    }
}

/// Validated records that continue their source's chain.
struct ValidatedBatch {
    /// The source's chain head after these records.
    head: ChainState,
    new_records: Vec<ChainedRecord>,
    records: Vec<Record>,
}

/// The only task that writes to the table.
pub struct IngestWriter {
    table: RecordsTable,
    shared: Arc<LakeState>,
    checkpoints: CheckpointWriter,
    clock: Clock,
    intervals: CommitIntervals,
    sources: SourceCache,
    rewrite: RewriteTask,
    retention: RetentionScheduler,
    maintenance: Option<JoinHandle<()>>,
    committed: LakePosition,
    /// The receive time of the last committed records.
    received_at: Timestamp,
    staged: LakePosition,
    rows: Vec<RecordRow>,
    rows_bytes: StagedBytes,
    pending_acks: Vec<(oneshot::Sender<Result<AckedSeq, IngestError>>, AckedSeq)>,
    commit_at: Option<Instant>,
    checkpoint_at: Option<Instant>,
}

/// The state and dependencies from which a writer is built.
pub struct WriterParts {
    /// The table to which the writer commits records.
    pub table: RecordsTable,
    /// The lake's committed position.
    pub position: LakePosition,
    /// The state shared with the SQL sessions and the metrics.
    pub shared: Arc<LakeState>,
    /// The cached state of each source.
    pub sources: SourceCache,
    /// The writer of signed checkpoints.
    pub checkpoints: CheckpointWriter,
    /// The source of the current time.
    pub clock: Clock,
    /// The intervals between commits and between checkpoints.
    pub intervals: CommitIntervals,
    /// The receive time of the last committed records.
    pub received_at: Timestamp,
    /// The scheduler of checks for expired records.
    pub retention: RetentionScheduler,
}

/// Creates the ingest handle and the writer. The caller runs [`IngestWriter::run`] in a separate task.
pub fn create_writer(
    parts: WriterParts,
) -> (IngestHandle, IngestWriter, mpsc::Receiver<QueuedAppend>) {
    let WriterParts { table, position, shared, sources, checkpoints, clock, intervals, .. } = parts;

    // The queue is limited both in the number of batches and in their total size.
    let (appends, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
    let queue_capacity = Arc::new(Semaphore::new(QUEUE_KIB_MAX as usize));
    let ingest = IngestHandle { appends, queue_capacity, shared: Arc::clone(&shared) };

    // Records that an earlier run left unsealed get a checkpoint at once.
    let has_unsealed_records = shared.status().unsealed_records > 0;
    let checkpoint_at = has_unsealed_records.then(Instant::now);

    let writer = IngestWriter {
        table,
        shared,
        checkpoints,
        clock,
        intervals,
        sources,
        rewrite: RewriteTask::default(),
        retention: parts.retention,
        maintenance: None,
        staged: position.clone(),
        committed: position,
        received_at: parts.received_at,
        rows: Vec::new(),
        rows_bytes: StagedBytes::default(),
        pending_acks: Vec::new(),
        commit_at: None,
        checkpoint_at,
    };

    (ingest, writer, receiver)
}

/// Runs blocking disk I/O without stalling the other tasks on this thread.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Waits until `at`, or forever if it is `None`.
async fn wait_for_deadline(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

impl IngestWriter {
    /// Runs until every [`IngestHandle`] is dropped, then commits and seals the remaining records.
    pub async fn run(mut self, mut queue: mpsc::Receiver<QueuedAppend>) -> Result<(), StoreError> {
        self.start_retention_if_due();

        loop {
            // The queue is polled last, so that a stream of appends cannot delay a deadline.
            tokio::select! {
                biased;
                () = wait_for_deadline(self.commit_at) => {
                    run_blocking(|| self.commit_staged_and_reply());
                }
                () = wait_for_deadline(self.checkpoint_at) => {
                    run_blocking(|| self.write_checkpoint_or_reschedule());
                }
                () = tokio::time::sleep(IDLE_CHECK_INTERVAL) => self.start_retention_if_due(),
                change = self.rewrite.wait_for_table_change() => {
                    run_blocking(|| self.on_rewrite_finished(change));
                }
                append = queue.recv() => match append {
                    Some(append) => self.handle_append(append),
                    None => break,
                },
            }
        }

        // Every handle is gone. Commit the staged records, and let the background tasks finish.
        run_blocking(|| self.commit_staged_and_reply());
        let last_change = self.rewrite.wait_if_running().await;
        if let Some(maintenance) = self.maintenance.take() {
            // The task logs its own errors.
            let _ended = maintenance.await;
        }

        run_blocking(|| {
            self.commit_rewrite(last_change);
            self.write_checkpoint()
        })
    }

    fn handle_append(&mut self, append: QueuedAppend) {
        let QueuedAppend { source, environment, records, max_delay, reply, _queue_permit } = append;
        match self.validate_and_stage(&source, environment, records) {
            Err(error) => {
                tracing::warn!(%source, %error, "batch refused");
                // A sender that went away will ship again.
                let _gone = reply.send(Err(error));
            }
            Ok(seq) => self.pending_acks.push((reply, seq)),
        }
        if self.rows.is_empty() {
            // Nothing new: all of it is committed already.
            self.reply_to_waiters(&Ok(()));
        } else if self.rows.len() >= COMMIT_RECORDS_MAX || self.rows_bytes.has_reached_limit() {
            run_blocking(|| self.commit_staged_and_reply());
        } else {
            let due = Instant::now() + self.intervals.commit.min(max_delay);
            self.commit_at = Some(self.commit_at.map_or(due, |at| at.min(due)));
        }
        self.shared.set_pending_record_count(self.rows.len());
    }

    /// Validates a whole batch, then stages all of it (L1).
    fn validate_and_stage(
        &mut self,
        source: &str,
        serves: Option<EnvironmentName>,
        framed: Vec<ChainedRecord>,
    ) -> Result<AckedSeq, IngestError> {
        if self.table.has_in_doubt_commit() {
            let settled = run_blocking(|| self.resolve_in_doubt_commit());
            settled.inspect_err(|error| tracing::error!(%error, "commit failed again"))?;
        }
        record_validation::check_stream_limit(&self.staged.heads, source)?;
        self.check_duplicates_match(source, &framed)?;
        let batch = self.validate_new_records(source, framed)?;
        if let Some(serves) = serves {
            self.check_may_write_environment(source, &serves, &batch.records)?;
        }
        Ok(self.stage_batch(source, batch))
    }

    /// C6: checks that an edge writes only for the environment that it serves. Environments that it
    /// has written for before are allowed too, because a moved edge still ships the rest of its
    /// spool.
    fn check_may_write_environment(
        &self,
        source: &str,
        serves: &EnvironmentName,
        records: &[Record],
    ) -> Result<(), IngestError> {
        let foreign = |record: &&Record| {
            let claimed = record.body.environment().filter(|claimed| *claimed != serves.as_str());
            claimed
                .is_some_and(|claimed| !self.sources.has_written_for_environment(source, claimed))
        };
        match records.iter().find(foreign) {
            None => Ok(()),
            Some(record) => Err(IngestError::NotItsEnvironment {
                source_name: source.to_owned(),
                seq: record.seq,
                claimed: record.body.environment().unwrap_or_default().to_owned(),
                enrolled: serves.clone(),
            }),
        }
    }

    /// Checks that the records in `framed` that the lake already has equal the stored ones.
    ///
    /// A source sends records again if it missed their acknowledgement, and the lake acknowledges
    /// them without storing them. A different record under the same number would thus be lost (L1).
    fn check_duplicates_match(
        &self,
        source: &str,
        framed: &[ChainedRecord],
    ) -> Result<(), IngestError> {
        let head = self.staged.heads.get(source).copied().unwrap_or_default();

        // A record is a duplicate if the source's head has already reached its number. The last
        // duplicate's chain hash covers all earlier records, so only that one is compared.
        let Some(duplicate) = framed.iter().rev().find(|frame| frame.seq <= head.seq) else {
            return Ok(());
        };

        let stored_chain = if head.seq == duplicate.seq {
            Some(head.chain)
        } else {
            self.sources.chain_hash_at(source, duplicate.seq)
        };
        // We keep only recent chain hashes, and this one is too old. We refuse the batch, so the
        // source calls `resume` and compares the lake's head itself.
        let Some(stored_chain) = stored_chain else {
            // Too old to compare here. The source compares it when it calls `resume`.
            let error = ChainError::Hole { expected: head.seq + 1, found: duplicate.seq };
            return Err(IngestError::Chain { source_name: source.to_owned(), error });
        };

        if stored_chain != duplicate.chain {
            return Err(IngestError::Forked {
                source_name: source.to_owned(),
                seq: duplicate.seq,
                committed: stored_chain,
                shipped: duplicate.chain,
            });
        }
        Ok(())
    }

    /// Drops the records that the lake already has, and validates the rest.
    fn validate_new_records(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<ValidatedBatch, IngestError> {
        let mut head = self.staged.heads.get(source).copied().unwrap_or_default();
        let known = head.seq;
        let before = framed.len();
        let new_records: Vec<ChainedRecord> =
            framed.into_iter().filter(|f| f.seq > known).collect();
        self.shared.add_to_duplicate_count((before - new_records.len()) as u64);
        let mut records = Vec::with_capacity(new_records.len());
        for frame in &new_records {
            // The version determines which bytes the chain covers.
            record_validation::check_version(source, frame)?;
            head.verify_and_advance(frame.as_ref())
                .map_err(|error| IngestError::Chain { source_name: source.to_owned(), error })?;
            records.push(record_validation::decode_and_validate(source, frame)?);
        }
        Ok(ValidatedBatch { head, new_records, records })
    }

    fn stage_batch(&mut self, source: &str, batch: ValidatedBatch) -> AckedSeq {
        let ValidatedBatch { head, new_records, records } = batch;
        if !new_records.is_empty() {
            self.staged.heads.insert(source.to_owned(), head);
        }
        if !source.starts_with(LAKE_PREFIX)
            && let Some(newest) = records.iter().map(|record| record.at).max()
        {
            self.retention.clock_mut().observe_source_time(newest);
        }
        self.rows_bytes.add(source, new_records.iter().map(|frame| frame.bytes.len()).sum());
        for (frame, record) in new_records.into_iter().zip(&records) {
            let index = self.staged.frontier.size();
            self.staged.frontier.push(merkle::leaf_hash(&frame.bytes));
            let at = ChainState { seq: frame.seq, chain: frame.chain };
            self.sources.add_record(source, at, record.body.environment());
            self.rows.push(RecordRow::new(index, record, frame.bytes, &frame.chain.0));
        }
        head.seq
    }

    fn commit_staged_and_reply(&mut self) {
        self.commit_at = None;
        if self.rows.is_empty() {
            return;
        }
        let result = self.write_staged_rows();
        self.shared.set_pending_record_count(0);
        if let Err(error) = &result {
            tracing::error!(%error, "commit failed");
            self.staged = self.committed.clone();
            self.sources.roll_back_to(&self.committed.heads);
        }
        self.reply_to_waiters(&result.map_err(IngestError::from));
        self.start_maintenance();
    }

    /// Writes the staged rows (those received since the last commit) to a new data file, and
    /// commits it. This moves the table from the position `self.committed` to `self.staged`.
    fn write_staged_rows(&mut self) -> Result<(), StoreError> {
        self.rows_bytes = StagedBytes::default();
        let mut rows = std::mem::take(&mut self.rows);

        let now = self.retention.clock_mut().corrected_receive_time((self.clock)());
        let has_clock_jumped = now.0.abs_diff(self.received_at.0) > CLOCK_JUMP_THRESHOLD_US;

        // A signed checkpoint has one time, which must be valid for all records that it seals.
        // After a clock jump, no time fits both the earlier records and these, so we seal the
        // earlier ones first. If that fails, another attempt is scheduled at once.
        if has_clock_jumped && let Err(error) = self.write_checkpoint() {
            self.checkpoint_at = Some(Instant::now());
            return Err(error);
        }

        // All rows of a commit have the same receive time.
        self.received_at = now;
        for row in &mut rows {
            row.received_at = Some(now.0);
        }
        let first_index = self.committed.frontier.size();
        let added = self.table.write_data_file(first_index, &rows)?;

        // The commit names only the sources whose chain has advanced.
        let mut sources = std::collections::BTreeSet::new();
        for (source, staged_head) in &self.staged.heads {
            if self.committed.heads.get(source) != Some(staged_head) {
                sources.insert(source.clone());
            }
        }
        let position = self.staged.clone();
        let new_environments = self.sources.uncommitted_environments().clone();

        self.commit_change(TableChange::Append { added, position, sources, new_environments })?;
        self.sources.mark_environments_committed();
        Ok(())
    }

    /// Commits a change and publishes it. A failed commit may still have taken effect, so the table
    /// is checked.
    fn commit_change(&mut self, change: TableChange) -> Result<(), StoreError> {
        self.resolve_in_doubt_commit()?;
        match self.table.commit(change, self.shared.checkpoint_number(), (self.clock)()) {
            Ok(change) => {
                self.publish_change(&change);
                Ok(())
            }
            Err(error) => {
                self.shared.record_failed_commit();
                if self.resolve_in_doubt_commit()? { Ok(()) } else { Err(error) }
            }
        }
    }

    /// Resolves a commit whose outcome is unknown, and returns true if it took effect. Ingest is
    /// blocked until this succeeds.
    fn resolve_in_doubt_commit(&mut self) -> Result<bool, StoreError> {
        let happened = self.table.resolve_in_doubt_commit()?;
        if let Some(change) = &happened {
            self.publish_change(change);
            if matches!(change, TableChange::Append { .. }) {
                // Nothing has been staged since.
                self.staged = self.committed.clone();
            }
        }
        Ok(happened.is_some())
    }

    fn publish_change(&mut self, change: &TableChange) {
        self.shared.publish_change(change);
        if let TableChange::Append { position, .. } = change {
            self.committed.clone_from(position);
            let checkpoint_at = Instant::now() + self.intervals.checkpoint;
            self.checkpoint_at.get_or_insert(checkpoint_at);
        }
    }

    /// Starts background retention, compaction and snapshots, which keep queries and startup fast.
    fn start_maintenance(&mut self) {
        self.start_retention_if_due();
        self.rewrite.start_merge_if_due(self.table.directory(), &self.shared.files());
        if self.maintenance.as_ref().is_none_or(JoinHandle::is_finished)
            && let Some(log) = self.table.take_due_snapshot()
        {
            let table = self.table.directory().to_owned();
            let now = (self.clock)();
            self.maintenance =
                Some(tokio::task::spawn_blocking(move || log_maintenance::run(&table, &log, now)));
        }
    }

    /// Starts deleting expired records, if that is due.
    fn start_retention_if_due(&mut self) {
        let at = (self.clock)();
        if self.rewrite.is_idle()
            && let Some((cutoff, rule)) = self.retention.cutoff_if_due(at)
        {
            self.rewrite.start_retention(RetentionJob {
                table: self.table.directory().to_owned(),
                files: self.shared.files(),
                start_position: self.table.first_retained_position(),
                cutoff,
                rule,
                lake: self.checkpoints.lake.clone(),
                at,
                key: Arc::clone(&self.checkpoints.key),
            });
        }
    }

    fn on_rewrite_finished(&mut self, change: Option<TableChange>) {
        self.commit_rewrite(change);
        self.start_maintenance();
    }

    /// Commits the result of a background merge or retention run.
    fn commit_rewrite(&mut self, merged: Option<TableChange>) {
        if let Some(change) = merged
            && let Err(error) = self.commit_change(change)
        {
            tracing::error!(%error, "a merged file could not be committed");
            self.rewrite.skip_failed_merge();
        }
    }

    fn reply_to_waiters(&mut self, result: &Result<(), IngestError>) {
        for (reply, seq) in self.pending_acks.drain(..) {
            let _gone = reply.send(result.clone().map(|()| seq));
        }
    }

    fn write_checkpoint_or_reschedule(&mut self) {
        if let Err(error) = self.write_checkpoint() {
            tracing::error!(%error, "checkpoint failed");
            self.checkpoint_at = Some(Instant::now() + self.intervals.checkpoint);
        }
    }

    fn write_checkpoint(&mut self) -> Result<(), StoreError> {
        self.checkpoint_at = None;
        self.checkpoints.seal(&self.shared, &self.committed, self.received_at)
    }
}
