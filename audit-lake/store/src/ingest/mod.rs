//! Record ingestion. A single writer owns the table: it validates each batch, and commits the
//! batches of all sources together.
//!
//! Order: receive → check → Parquet → commit → acknowledge.

mod intervals;
pub mod peer;
pub(crate) mod record_validation;
pub(crate) mod rewrite_task;
pub mod source_cache;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use intervals::SOON;
pub use intervals::{CHECKPOINT_INTERVAL, COMMIT_INTERVAL, CommitIntervals};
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
use crate::lake_state::LakeState;
use crate::records::row::RecordRow;
use crate::retention::{RetentionJob, RetentionScheduler};

/// The maximum number of batches queued for the writer, before backpressure applies.
pub const QUEUE_BATCHES_MAX: usize = 256;
/// The maximum size of the records queued for the writer, in KiB, before backpressure applies.
pub const QUEUE_KIB_MAX: u32 = 64 * 1024;
/// The number of staged records that triggers a commit.
pub const COMMIT_RECORDS_MAX: usize = 32_768;

/// The size of staged records that triggers a commit, in bytes. A commit holds several copies of
/// them in memory.
pub const COMMIT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size of one source's staged records that triggers a commit, in bytes. An edge sends at most
/// twice this much unacknowledged, so a lagging edge would never catch up if the lake waited for
/// the commit interval.
pub const SOURCE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The largest clock change between two commits that does not count as a clock jump, in
/// microseconds.
const CLOCK_SET_US: u64 = 600 * 1_000_000;

/// The interval at which an idle lake checks for expired records.
const IDLE: Duration = Duration::from_secs(60);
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
    serves: Option<EnvironmentName>,
    framed: Vec<ChainedRecord>,
    /// The longest that its commit may wait for other records.
    patience: Duration,
    reply: oneshot::Sender<Result<AckedSeq, IngestError>>,
    /// Its share of the queue's size limit.
    _room: OwnedSemaphorePermit,
}

/// A handle to the writer that is cheap to clone. The writer stops when all handles are dropped.
#[derive(Clone)]
pub struct IngestHandle {
    appends: mpsc::Sender<QueuedAppend>,
    room: Arc<Semaphore>,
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
    pub async fn committed(self) -> Result<AckedSeq, IngestError> {
        self.0.await.map_err(|_| IngestError::Stopping)?
    }
}

impl IngestHandle {
    /// Returns the lake's shared state.
    pub fn shared(&self) -> &Arc<LakeState> {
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
        self.queue(source, serves, framed, Duration::MAX).await
    }

    /// Queues records with a short commit delay, because a client is waiting for them.
    pub async fn submit_soon(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<PendingCommit, IngestError> {
        self.queue(source, None, framed, SOON).await
    }

    async fn queue(
        &self,
        source: &str,
        serves: Option<EnvironmentName>,
        framed: Vec<ChainedRecord>,
        patience: Duration,
    ) -> Result<PendingCommit, IngestError> {
        let (reply, answer) = oneshot::channel();
        let bytes: usize = framed.iter().map(|frame| frame.bytes.len()).sum();
        let kib = u32::try_from(bytes / 1024).unwrap_or(u32::MAX).min(QUEUE_KIB_MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(kib).await;
        let _room = room.map_err(|_| IngestError::Stopping)?;
        let source = source.to_owned();
        let append = QueuedAppend { source, serves, framed, patience, reply, _room };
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
        self.submit(source, None, framed).await?.committed().await
    }

    async fn resume(&self, source: &str) -> Result<ChainState, IngestError> {
        Ok(self.shared.head(source))
    }
}

/// Validated records that continue their source's chain.
struct ValidatedBatch {
    /// The source's chain head after these records.
    head: ChainState,
    fresh: Vec<ChainedRecord>,
    records: Vec<Record>,
}

/// The size of the staged records' canonical bytes, in total and per source.
#[derive(Default)]
struct StagedBytes {
    all: usize,
    of_sources: HashMap<String, usize>,
    /// The largest size of any one source.
    most: usize,
}

impl StagedBytes {
    fn add(&mut self, source: &str, bytes: usize) {
        let its = self.of_sources.entry(source.to_owned()).or_default();
        *its += bytes;
        self.most = self.most.max(*its);
        self.all += bytes;
    }

    fn fill_a_commit(&self) -> bool {
        self.all >= COMMIT_BYTES_MAX || self.most >= SOURCE_BYTES_MAX
    }
}

/// The only task that writes to the table.
pub struct IngestWriter {
    table: RecordsTable,
    shared: Arc<LakeState>,
    sealing: CheckpointWriter,
    clock: Clock,
    cadence: CommitIntervals,
    known: SourceCache,
    merging: RewriteTask,
    retiring: RetentionScheduler,
    upkeep: Option<JoinHandle<()>>,
    committed: LakePosition,
    /// The receive time of the last committed records.
    received: Timestamp,
    staged: LakePosition,
    rows: Vec<RecordRow>,
    rows_bytes: StagedBytes,
    waiting: Vec<(oneshot::Sender<Result<AckedSeq, IngestError>>, AckedSeq)>,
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
    pub known: SourceCache,
    /// The writer of signed checkpoints.
    pub sealing: CheckpointWriter,
    /// The source of the current time.
    pub clock: Clock,
    /// The intervals between commits and between checkpoints.
    pub cadence: CommitIntervals,
    /// The receive time of the last committed records.
    pub received: Timestamp,
    /// The scheduler of checks for expired records.
    pub retiring: RetentionScheduler,
}

/// Creates the ingest handle and the writer. The caller runs [`IngestWriter::run`] in a separate task.
pub fn writer(parts: WriterParts) -> (IngestHandle, IngestWriter, mpsc::Receiver<QueuedAppend>) {
    let WriterParts { table, position, shared, known, sealing, clock, cadence, .. } = parts;
    let (appends, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
    let room = Arc::new(Semaphore::new(QUEUE_KIB_MAX as usize));
    let ingest = IngestHandle { appends, room, shared: Arc::clone(&shared) };
    let unsealed = shared.status().unsealed_records > 0;
    let writer = IngestWriter {
        table,
        shared,
        sealing,
        clock,
        cadence,
        known,
        merging: RewriteTask::default(),
        retiring: parts.retiring,
        upkeep: None,
        staged: position.clone(),
        committed: position,
        received: parts.received,
        rows: Vec::new(),
        rows_bytes: StagedBytes::default(),
        waiting: Vec::new(),
        commit_at: None,
        checkpoint_at: unsealed.then(Instant::now),
    };
    (ingest, writer, receiver)
}

/// Runs blocking disk I/O without stalling the other tasks on this thread.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Waits until `at`, or forever if it is `None`.
async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

impl IngestWriter {
    /// Runs until every [`IngestHandle`] is dropped, then commits and seals the remaining records.
    pub async fn run(mut self, mut queue: mpsc::Receiver<QueuedAppend>) -> Result<(), StoreError> {
        self.let_go();
        loop {
            tokio::select! {
                biased;
                () = until(self.commit_at) => blocking(|| self.commit()),
                () = until(self.checkpoint_at) => blocking(|| self.checkpoint_or_log()),
                () = tokio::time::sleep(IDLE) => self.let_go(),
                merged = self.merging.next() => blocking(|| self.merged(merged)),
                append = queue.recv() => match append {
                    Some(append) => self.receive(append),
                    None => break,
                },
            }
        }
        blocking(|| self.commit());
        let merged = self.merging.finish().await;
        if let Some(upkeep) = self.upkeep.take() {
            // The task logs its own errors.
            let _ended = upkeep.await;
        }
        blocking(|| {
            self.put_in_place(merged);
            self.checkpoint()
        })
    }

    fn receive(&mut self, append: QueuedAppend) {
        let QueuedAppend { source, serves, framed, patience, reply, _room } = append;
        match self.take(&source, serves, framed) {
            Err(error) => {
                tracing::warn!(%source, %error, "batch refused");
                // A sender that went away will ship again.
                let _gone = reply.send(Err(error));
            }
            Ok(seq) => self.waiting.push((reply, seq)),
        }
        if self.rows.is_empty() {
            // Nothing new: all of it is committed already.
            self.answer(&Ok(()));
        } else if self.rows.len() >= COMMIT_RECORDS_MAX || self.rows_bytes.fill_a_commit() {
            blocking(|| self.commit());
        } else {
            let due = Instant::now() + self.cadence.commit.min(patience);
            self.commit_at = Some(self.commit_at.map_or(due, |at| at.min(due)));
        }
        self.shared.set_pending(self.rows.len());
    }

    /// Validates a whole batch, then stages all of it (L1).
    fn take(
        &mut self,
        source: &str,
        serves: Option<EnvironmentName>,
        framed: Vec<ChainedRecord>,
    ) -> Result<AckedSeq, IngestError> {
        if self.table.is_in_doubt() {
            let settled = blocking(|| self.settle());
            settled.inspect_err(|error| tracing::error!(%error, "commit failed again"))?;
        }
        record_validation::check_streams(&self.staged.heads, source)?;
        self.check_known(source, &framed)?;
        let batch = self.read(source, framed)?;
        if let Some(serves) = serves {
            self.check_environment(source, &serves, &batch.records)?;
        }
        Ok(self.stage(source, batch))
    }

    /// C6: checks that an edge writes only for the environment that it serves. Environments that it
    /// has written for before are allowed too, because a moved edge still ships the rest of its
    /// spool.
    fn check_environment(
        &self,
        source: &str,
        serves: &EnvironmentName,
        records: &[Record],
    ) -> Result<(), IngestError> {
        let foreign = |record: &&Record| {
            let said = record.body.environment().filter(|said| *said != serves.as_str());
            said.is_some_and(|said| !self.known.has_served(source, said))
        };
        match records.iter().find(foreign) {
            None => Ok(()),
            Some(record) => Err(IngestError::NotItsEnvironment {
                source_name: source.to_owned(),
                seq: record.seq,
                said: record.body.environment().unwrap_or_default().to_owned(),
                serves: serves.clone(),
            }),
        }
    }

    /// Checks that re-shipped records equal the stored ones. Acknowledging a different record would
    /// lose it (L1).
    fn check_known(&self, source: &str, framed: &[ChainedRecord]) -> Result<(), IngestError> {
        let head = self.staged.heads.get(source).copied().unwrap_or_default();
        // The last duplicate's chain hash covers all earlier records.
        let Some(last) = framed.iter().rev().find(|frame| frame.seq <= head.seq) else {
            return Ok(());
        };
        let there = Some(head).filter(|head| head.seq == last.seq).map(|head| head.chain);
        match there.or_else(|| self.known.chain_at(source, last.seq)) {
            Some(there) if there == last.chain => Ok(()),
            Some(there) => Err(IngestError::Forked {
                source_name: source.to_owned(),
                seq: last.seq,
                committed: there,
                shipped: last.chain,
            }),
            // Too old to compare here. The source compares it when it calls `resume`.
            None => {
                let error = ChainError::Hole { expected: head.seq + 1, found: last.seq };
                Err(IngestError::Chain { source_name: source.to_owned(), error })
            }
        }
    }

    /// Drops the records that the lake already has, and validates the rest.
    fn read(
        &self,
        source: &str,
        framed: Vec<ChainedRecord>,
    ) -> Result<ValidatedBatch, IngestError> {
        let mut head = self.staged.heads.get(source).copied().unwrap_or_default();
        let known = head.seq;
        let before = framed.len();
        let fresh: Vec<ChainedRecord> = framed.into_iter().filter(|f| f.seq > known).collect();
        self.shared.dropped_duplicates((before - fresh.len()) as u64);
        let mut records = Vec::with_capacity(fresh.len());
        for frame in &fresh {
            head.accept(frame.as_ref())
                .map_err(|error| IngestError::Chain { source_name: source.to_owned(), error })?;
            records.push(record_validation::decode(source, frame)?);
        }
        Ok(ValidatedBatch { head, fresh, records })
    }

    fn stage(&mut self, source: &str, batch: ValidatedBatch) -> AckedSeq {
        let ValidatedBatch { head, fresh, records } = batch;
        if !fresh.is_empty() {
            self.staged.heads.insert(source.to_owned(), head);
        }
        if !source.starts_with(LAKE_PREFIX)
            && let Some(newest) = records.iter().map(|record| record.at).max()
        {
            self.retiring.calendar().hear(newest);
        }
        self.rows_bytes.add(source, fresh.iter().map(|frame| frame.bytes.len()).sum());
        for (frame, record) in fresh.into_iter().zip(&records) {
            let index = self.staged.frontier.size();
            self.staged.frontier.push(merkle::leaf(&frame.bytes));
            let at = ChainState { seq: frame.seq, chain: frame.chain };
            self.known.note(source, at, record.body.environment());
            self.rows.push(RecordRow::new(index, record, frame.bytes, &frame.chain.0));
        }
        head.seq
    }

    fn commit(&mut self) {
        self.commit_at = None;
        if self.rows.is_empty() {
            return;
        }
        let result = self.write();
        self.shared.set_pending(0);
        if let Err(error) = &result {
            tracing::error!(%error, "commit failed");
            self.staged = self.committed.clone();
            self.known.back_to(&self.committed.heads);
        }
        self.answer(&result.map_err(IngestError::from));
        self.tidy_up();
    }

    fn write(&mut self) -> Result<(), StoreError> {
        self.rows_bytes = StagedBytes::default();
        let mut rows = std::mem::take(&mut self.rows);
        let now = self.retiring.calendar().received((self.clock)());
        if now.0.abs_diff(self.received.0) > CLOCK_SET_US {
            // A checkpoint's time is the receive time of its last records, and must be valid for
            // all that it seals.
            self.checkpoint().inspect_err(|_| self.checkpoint_at = Some(Instant::now()))?;
        }
        self.received = now;
        rows.iter_mut().for_each(|row| row.received_at = Some(self.received.0));
        let added = self.table.put(self.committed.frontier.size(), &rows)?;
        let before = &self.committed.heads;
        let moved =
            self.staged.heads.iter().filter(|(name, head)| before.get(*name) != Some(*head));
        let sources = moved.map(|(name, _)| name.clone()).collect();
        let (position, served) = (self.staged.clone(), self.known.to_say().clone());
        self.change(TableChange::Append { added, position, sources, served })?;
        self.known.said();
        Ok(())
    }

    /// Commits a change and publishes it. A failed commit may still have taken effect, so the table
    /// is checked.
    fn change(&mut self, change: TableChange) -> Result<(), StoreError> {
        self.settle()?;
        match self.table.commit(change, self.shared.checkpoint_number(), (self.clock)()) {
            Ok(change) => {
                self.show(&change);
                Ok(())
            }
            Err(error) => {
                self.shared.commit_failed();
                if self.settle()? { Ok(()) } else { Err(error) }
            }
        }
    }

    /// Resolves a commit whose outcome is unknown, and returns true if it took effect. Ingest is
    /// blocked until this succeeds.
    fn settle(&mut self) -> Result<bool, StoreError> {
        let happened = self.table.settle()?;
        if let Some(change) = &happened {
            self.show(change);
            if matches!(change, TableChange::Append { .. }) {
                // Nothing has been staged since.
                self.staged = self.committed.clone();
            }
        }
        Ok(happened.is_some())
    }

    fn show(&mut self, change: &TableChange) {
        self.shared.show(change);
        if let TableChange::Append { position, .. } = change {
            self.committed.clone_from(position);
            let checkpoint_at = Instant::now() + self.cadence.checkpoint;
            self.checkpoint_at.get_or_insert(checkpoint_at);
        }
    }

    /// Starts background retention, compaction and snapshots, which keep queries and startup fast.
    fn tidy_up(&mut self) {
        self.let_go();
        self.merging.begin(self.table.directory(), &self.shared.files());
        if self.upkeep.as_ref().is_none_or(JoinHandle::is_finished)
            && let Some(log) = self.table.next_snapshot()
        {
            let (table, now) = (self.table.directory().to_owned(), (self.clock)());
            self.upkeep =
                Some(tokio::task::spawn_blocking(move || log_maintenance::run(&table, &log, now)));
        }
    }

    /// Starts deleting expired records, if that is due.
    fn let_go(&mut self) {
        let at = (self.clock)();
        if self.merging.is_idle()
            && let Some((before, rule)) = self.retiring.due(at)
        {
            self.merging.retire(RetentionJob {
                table: self.table.directory().to_owned(),
                files: self.shared.files(),
                begin: self.table.begin(),
                before,
                rule,
                lake: self.sealing.lake.clone(),
                at,
                key: Arc::clone(&self.sealing.key),
            });
        }
    }

    fn merged(&mut self, change: Option<TableChange>) {
        self.put_in_place(change);
        self.tidy_up();
    }

    /// Commits the result of a background merge or retention run.
    fn put_in_place(&mut self, merged: Option<TableChange>) {
        if let Some(change) = merged
            && let Err(error) = self.change(change)
        {
            tracing::error!(%error, "a merged file could not be committed");
            self.merging.give_up();
        }
    }

    fn answer(&mut self, result: &Result<(), IngestError>) {
        for (reply, seq) in self.waiting.drain(..) {
            let _gone = reply.send(result.clone().map(|()| seq));
        }
    }

    fn checkpoint_or_log(&mut self) {
        if let Err(error) = self.checkpoint() {
            tracing::error!(%error, "checkpoint failed");
            self.checkpoint_at = Some(Instant::now() + self.cadence.checkpoint);
        }
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.checkpoint_at = None;
        self.sealing.seal(&self.shared, &self.committed, self.received)
    }
}
