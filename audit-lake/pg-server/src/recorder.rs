//! Writes the lake's own audit records: auditors' queries, refused logins and the retention rule.
//! No result is returned before its query's record is committed.
//!
//! An edge knows what the lake has acknowledged, and so detects a rollback of its records. Nobody
//! else knows the lake's own records. The end of their chain is therefore stored next to the keys,
//! so removing the newest ones leaves a gap (L1).

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex as Lock;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use writ_audit::chain::{ChainState, ChainedRecord};
use writ_audit::record::{
    ConnectionRefused, LakeQuery, Record, RecordBody, RecordGap, RetentionRule, SourceStarted,
};
use writ_lake_store::error::IngestError;
use writ_lake_store::ingest::peer::LAKE_PREFIX;
use writ_lake_store::ingest::{IngestHandle, IngestPort, PendingCommit, run_blocking};
use writ_model::ids::PrincipalId;
use writ_model::time::Timestamp;
use writ_node::Clock;
use writ_node::atomic_file::{self, FileAccess};

use super::refused_logins::RefusalLimiter;

/// The file that stores the end of the lake's own record chain.
const CHAIN_END_FILE: &str = "own_chain_end.json";
/// The number of bytes of queries that one principal may have recorded per [`QUOTA_PERIOD`].
const QUOTA_BYTES_MAX: usize = 64 * 1024 * 1024;
const QUOTA_PERIOD: Duration = Duration::from_secs(3_600);

/// The queued records, and the chain state after them.
type QueuedRecords = Result<(PendingCommit, ChainState), IngestError>;

/// The last record in the lake's own chain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OwnChainEnd {
    seq: u64,
    /// Its chain hash, in hexadecimal.
    chain: String,
    /// True if the lake shut down cleanly after this record.
    is_clean_shutdown: bool,
}

impl OwnChainEnd {
    fn from_state(state: ChainState) -> Self {
        Self { seq: state.seq, chain: hex::encode(state.chain.0), is_clean_shutdown: false }
    }

    /// Returns the range of records that are missing if the lake's chain is at `state`.
    fn missing_record_range(&self, state: ChainState) -> Option<RecordGap> {
        let other = state.seq == self.seq && hex::encode(state.chain.0) != self.chain;
        let first = if other { state.seq } else { state.seq + 1 };
        let reason =
            "they are not in the tables any more: these were put back to how they were before";
        (self.seq > 0 && first <= self.seq).then(|| RecordGap {
            first,
            last: self.seq,
            reason: reason.to_owned(),
        })
    }
}

/// Persists the end of the lake's own record chain.
#[derive(Debug)]
pub struct OwnChainEndFile {
    file: PathBuf,
    /// The current contents of the file.
    last: Lock<OwnChainEnd>,
}

impl OwnChainEndFile {
    /// Loads the file from the directory `private`, which only the lake writes.
    pub fn read(private: &Path) -> Arc<Self> {
        let file = private.join(CHAIN_END_FILE);
        let last = std::fs::read(&file).ok();
        let last = last.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        // A first start counts as following a clean shutdown.
        let last = Lock::new(
            last.unwrap_or(OwnChainEnd { is_clean_shutdown: true, ..OwnChainEnd::default() }),
        );
        Arc::new(Self { file, last })
    }

    /// Marks a clean shutdown.
    pub fn mark_clean_shutdown(&self) {
        let last = self.last.lock().clone();
        self.save_chain_end(OwnChainEnd { is_clean_shutdown: true, ..last });
    }

    fn save_chain_end(&self, end: OwnChainEnd) {
        let mut last = self.last.lock();
        // Later records may have been committed already.
        if end.seq < last.seq {
            return;
        }
        let kept = serde_json::to_vec(&end).unwrap_or_default();
        if let Err(error) = atomic_file::write(&self.file, &kept, FileAccess::Shared) {
            tracing::warn!(%error, path = %self.file.display(), "could not save the end of the lake's own record chain");
        }
        *last = end;
    }
}

/// Writes the lake's own audit records.
pub struct LakeRecorder {
    ingest: IngestHandle,
    source: String,
    clock: Clock,
    rule: RetentionRule,
    /// The current chain state, or `None` if it must be fetched from ingestion.
    head: Mutex<Option<ChainState>>,
    /// The end of the chain when the previous process stopped, as far as this machine knows.
    previous_end: OwnChainEnd,
    /// The chain's sequence number when this process started.
    start_seq: OnceLock<u64>,
    chain_end_file: Arc<OwnChainEndFile>,
    /// For each principal, the start of its quota period and the bytes used in it.
    quotas: Lock<HashMap<PrincipalId, (Instant, usize)>>,
    refusals: Lock<RefusalLimiter>,
}

impl LakeRecorder {
    /// Creates the recorder for the lake named `lake`.
    pub fn new(
        ingest: IngestHandle,
        lake: &str,
        chain_end_file: &Arc<OwnChainEndFile>,
        clock: Clock,
        rule: RetentionRule,
    ) -> Arc<Self> {
        let source = format!("{LAKE_PREFIX}{lake}");
        let previous_end = chain_end_file.last.lock().clone();

        Arc::new(Self {
            ingest,
            source,
            clock,
            rule,
            head: Mutex::default(),
            previous_end,
            start_seq: OnceLock::new(),
            chain_end_file: Arc::clone(chain_end_file),
            quotas: Lock::default(),
            refusals: Lock::default(),
        })
    }

    /// Queues the records of the lake's start and of its retention rule, ahead of anything ingested
    /// later. The returned future waits for their commit.
    pub async fn record_startup(self: &Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        let recorder = Arc::clone(self);
        let written = self.queue_record(None).await;
        async move {
            if let Err(error) = recorder.wait_for_commit(written).await {
                tracing::warn!(%error, "could not record the retention rule; will retry with the next query");
            }
        }
    }

    /// Charges `bytes` to the quota of `id`. Returns false if the quota is exceeded.
    pub(super) fn try_charge_quota(&self, id: &PrincipalId, bytes: usize) -> bool {
        let mut shares = self.quotas.lock();
        shares.retain(|_, (since, _)| since.elapsed() < QUOTA_PERIOD);
        let (_, used) = shares.entry(id.clone()).or_insert_with(|| (Instant::now(), 0));
        *used = used.saturating_add(bytes);
        *used <= QUOTA_BYTES_MAX
    }

    /// Records a query. On success the record is committed, and its loss would be detected.
    pub(super) async fn record_query(&self, question: LakeQuery) -> Result<(), IngestError> {
        let written = self.queue_record(Some(RecordBody::Question(question))).await;
        self.wait_for_commit(written).await
    }

    /// Records a refused login, or only counts it if the rate limit is reached.
    pub(super) async fn record_or_count_refused_login(&self, refused: ConnectionRefused) {
        let recorded = self.refusals.lock().count_and_rate_limit_refusal(refused);
        self.commit_refused_login_record(recorded).await;
    }

    /// Records the number of refused logins that were only counted, and starts a new period.
    pub(super) async fn flush_refusal_summary(&self) {
        let rest = std::mem::take(&mut *self.refusals.lock()).into_suppressed_refusals_summary();
        self.commit_refused_login_record(rest).await;
    }

    async fn commit_refused_login_record(&self, refused: Option<ConnectionRefused>) {
        let Some(refused) = refused else { return };
        tracing::info!(peer = %refused.client_address, reason = ?refused.reason, "login refused");
        if let Err(error) = self
            .wait_for_commit(self.queue_record(Some(RecordBody::ConnectionRefused(refused))).await)
            .await
        {
            tracing::warn!(%error, "a refused login could not be recorded");
        }
    }

    /// Waits until the queued records are committed.
    async fn wait_for_commit(&self, written: QueuedRecords) -> Result<(), IngestError> {
        let committed = async {
            let (pending, state) = written?;
            pending.wait_for_commit().await?;
            Ok(state)
        };
        match committed.await {
            Ok(state) => {
                // Do not block the runtime, whose threads also serve the edges.
                run_blocking(|| self.chain_end_file.save_chain_end(OwnChainEnd::from_state(state)));
                Ok(())
            }
            Err(error) => {
                // A failed commit also fails all later records, so the next write resumes from the
                // lake's state.
                *self.head.lock().await = None;
                Err(error)
            }
        }
    }

    /// Appends `body`, if given, to the lake's own audit records, and queues it for commit. Returns
    /// the pending commit and the new head of the chain.
    ///
    /// The records form a hash chain, so each must be built on the head: the sequence number and
    /// hash of the record before it. `self.head` caches the head, and its lock keeps the records in
    /// order.
    async fn queue_record(&self, body: Option<RecordBody>) -> QueuedRecords {
        let mut head = self.head.lock().await;
        let mut bodies = Vec::new();
        let mut chain_head = match *head {
            Some(chain_head) => chain_head,
            // The head is unknown at startup and after a failure, so we ask ingestion for it. The
            // records that announce this process's start go first, unless they are stored.
            None => {
                let chain_head = self.ingest.resume(&self.source).await?;
                bodies = self.pending_startup_records(chain_head);
                chain_head
            }
        };
        bodies.extend(body);

        let now = (self.clock)();
        let mut records = Vec::new();
        for body in bodies {
            records.push(self.append_record_to_hash_chain(&mut chain_head, now, body));
        }

        // The submission can fail or be cancelled, and we would then not know where the chain ends.
        // So the cached head is cleared until the records are queued.
        *head = None;
        let pending = self.ingest.submit_urgent(&self.source, records).await?;
        *head = Some(chain_head);
        Ok((pending, chain_head))
    }

    /// Returns the audit records that announce this process's start, or nothing if they have
    /// already been stored.
    ///
    /// The lake's own records form a hash chain, and `state` is where that chain ends in the lake's
    /// tables. This machine also saves the end in a file, which reveals records that the tables
    /// have lost.
    fn pending_startup_records(&self, state: ChainState) -> Vec<RecordBody> {
        // The start has been recorded if the chain has grown since the first call.
        let start_seq = *self.start_seq.get_or_init(|| state.seq);
        if state.seq > start_seq {
            return Vec::new();
        }

        // If the file shows no records but the tables have some, another machine wrote them. We
        // then cannot know whether that lake shut down cleanly.
        let was_written_elsewhere = self.previous_end.seq == 0 && state.seq > 0;
        let started = SourceStarted {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            environment: String::new(),
            was_clean_shutdown: self.previous_end.is_clean_shutdown && !was_written_elsewhere,
        };
        let mut bodies = vec![RecordBody::SourceStarted(started)];

        // The tables have lost records if their chain does not reach the end that was saved here.
        let mut saved_end = self.chain_end_file.last.lock();
        if let Some(gap) = saved_end.missing_record_range(state) {
            tracing::error!(%gap, "some of the lake's own records are missing from its tables");
            bodies.push(RecordBody::Gap(gap));
            // Continue the chain from the lake's state.
            *saved_end = OwnChainEnd::from_state(state);
        }

        // Each start also records the retention rule that is in force.
        bodies.push(RecordBody::Retention(self.rule.clone()));
        bodies
    }

    fn append_record_to_hash_chain(
        &self,
        state: &mut ChainState,
        at: Timestamp,
        body: RecordBody,
    ) -> ChainedRecord {
        let record = Record { source: self.source.clone(), seq: state.seq + 1, at, body };
        let bytes = record.to_bytes(writ_node::random::bytes());
        let (seq, chain) = state.append(&bytes);
        ChainedRecord { seq, bytes, chain }
    }
}
