//! The Raft state machine: the event log, and the state derived by folding it (C1).

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use tokio::sync::watch;
use writ_control_core::{ControlState, EventEnvelope, LATEST_FORMAT_LEVEL};
use writ_model::EventSeq;

use super::checkpoint::StateCheckpoint;
use super::store::{LOG_FAMILY, META_FAMILY, RaftStore, event_apply_error};
use super::{
    ApplyOutcome, DedupCache, DedupEntry, EventBatch, LogId, LoginChange, StoredMembership, Types,
    codec,
};

const APPLIED_KEY: &str = "applied";
const SNAPSHOT_KEY: &str = "snapshot";
/// The number of events read in one page.
const PAGE_EVENTS: usize = 1_024;
/// The number of Raft log entries scanned at startup to rebuild the deduplication cache.
const DEDUP_SCAN_ENTRIES: u64 = 512;

pub(super) type Snapshot = openraft::alias::SnapshotOf<Types, SnapshotRef>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// A Raft snapshot. It is only a position in the event log, because that log is never truncated.
#[derive(Debug, Clone)]
pub struct SnapshotRef {
    /// The store that holds the events.
    pub(super) store: Arc<RaftStore>,
    /// The last event in the snapshot.
    pub(super) last: EventSeq,
    /// The results of recent requests, as serialized by [`DedupCache`].
    pub(super) dedup_entries: Vec<u8>,
    /// The table of logins, if the snapshot came from another node. A sender reads it from `store`.
    pub(super) received_logins: Vec<LoginChange>,
}

/// A slot for the state that the writer computed while deciding a batch, so that the state machine
/// need not apply the same events again.
#[derive(Debug, Clone, Default)]
pub struct PreparedStateSlot(Arc<Mutex<Option<Arc<ControlState>>>>);

impl PreparedStateSlot {
    /// Stores the state that results from the batch about to be proposed.
    pub fn put(&self, state: Arc<ControlState>) {
        *self.0.lock() = Some(state);
    }

    /// Takes the stored state if it is the state after `last`. The hash covers all earlier events,
    /// and so identifies the state.
    fn take_if_matches_event(&self, last: &EventEnvelope) -> Option<Arc<ControlState>> {
        self.0.lock().take().filter(|state| state.last_hash == last.hash())
    }
}

/// The state machine, which applies batches and publishes each new state.
#[derive(Debug)]
pub struct EventStateMachine {
    store: Arc<RaftStore>,
    prepared: PreparedStateSlot,
    checkpoint: StateCheckpoint,
    last_unverified: EventSeq,
    dedup: DedupCache,
    applied: Option<LogId>,
    membership: StoredMembership,
    state: watch::Sender<Arc<ControlState>>,
}

impl EventStateMachine {
    /// Opens the Raft state machine: rebuilds the in-memory state from the events in `store`.
    ///
    /// A checkpoint is a saved copy of the state. If there is one, only the events after it are
    /// replayed.
    pub fn open(store: Arc<RaftStore>) -> io::Result<Self> {
        // Restore Raft's record of what has been applied.
        let mut applied = None;
        let mut membership = StoredMembership::default();
        if let Some(bytes) = store.get_meta(APPLIED_KEY)? {
            let position = codec::decode_applied_position(&bytes)?;
            // A snapshot's events are stored before the snapshot is installed. Any events beyond
            // the applied position are left from an interrupted transfer, and are discarded.
            store.delete_events_after(position.last_event)?;
            applied = position.last_log_id;
            membership = position.last_membership;
        }

        // In a cluster, reload the recent request results, so that retries are still recognized.
        let dedup = DedupCache::default();
        if membership.nodes().count() > 1 {
            let entries = read_dedup_entries(&store, applied)?;
            dedup.add(&entries);
        }

        // The events that the checkpoint covers are not read now. `last_unverified` tells a
        // background task how far it must verify them.
        let checkpoint = StateCheckpoint::new(store.path());
        let mut state = Self::load_checkpoint_or_empty_state(&checkpoint, &store);
        let last_unverified = state.last;
        checkpoint.set_checkpointed_event(last_unverified);

        // Replay the rest. If that was much, save a new checkpoint to speed up the next start.
        Self::replay_later_events(&store, &mut state)?;
        if checkpoint.claim_write_if_due(state.last) {
            checkpoint.write_or_warn(&state);
        }

        let (state, _) = watch::channel(Arc::new(state));
        let prepared = PreparedStateSlot::default();
        Ok(Self { store, prepared, checkpoint, last_unverified, dedup, applied, membership, state })
    }

    /// Returns the state in `checkpoint`, or the empty state if that is missing or unusable.
    fn load_checkpoint_or_empty_state(
        checkpoint: &StateCheckpoint,
        store: &RaftStore,
    ) -> ControlState {
        let loaded = checkpoint.load().and_then(|state| validate_checkpoint(store, state));
        loaded.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::info!(%error, "the state checkpoint is unusable; replaying the whole log");
            }
            ControlState::default()
        })
    }

    /// Applies to `state` all stored events that follow it.
    fn replay_later_events(store: &RaftStore, state: &mut ControlState) -> io::Result<()> {
        loop {
            let next = EventSeq(state.last.0.saturating_add(1));
            let page = store.read_events(next, PAGE_EVENTS)?;
            if page.is_empty() {
                return Ok(());
            }
            for envelope in &page {
                state.apply(envelope).map_err(event_apply_error)?;
            }
        }
    }

    /// Returns a receiver of the current state and its changes.
    #[must_use]
    pub fn watch_state(&self) -> watch::Receiver<Arc<ControlState>> {
        self.state.subscribe()
    }

    /// Returns the last event that startup skipped. [`super::checkpoint::verify_hash_chain`] verifies the events up to it.
    #[must_use]
    pub fn last_unverified_event(&self) -> EventSeq {
        self.last_unverified
    }

    /// Returns the cache of recent request results.
    #[must_use]
    pub fn dedup_cache(&self) -> DedupCache {
        self.dedup.clone()
    }

    /// Returns the slot where the writer stores precomputed states.
    #[must_use]
    pub fn prepared_state_slot(&self) -> PreparedStateSlot {
        self.prepared.clone()
    }

    /// Applies a committed batch of events to `state`, and adds the events to the storage batch
    /// `write`. On an error, neither may be used.
    ///
    /// `batch.after` is the last event of the state from which the leader computed the batch. The
    /// batch is valid only on that state, so this returns `Superseded` and changes nothing if other
    /// events have been applied since.
    fn apply_batch(
        &self,
        state: &mut Arc<ControlState>,
        write: &mut WriteBatch,
        batch: &EventBatch,
    ) -> io::Result<ApplyOutcome> {
        if batch.after > state.last {
            // The proposer had applied the earlier events, so this node should have them too.
            // Continuing would silently lose events.
            return Err(io::Error::other(format!(
                "this node's event log ends at {}, but a replicated entry continues from {}; remove the node and join its machine again",
                state.last, batch.after
            )));
        }

        // The batch was decided on an older state: another batch has been applied since.
        if batch.after < state.last {
            return Ok(ApplyOutcome::Superseded);
        }

        // The leader computed the resulting state when it decided the batch. Use that state if it
        // is available, and apply the events otherwise.
        if let Some(last_event) = batch.events.last()
            && let Some(prepared_state) = self.prepared.take_if_matches_event(last_event)
        {
            *state = prepared_state;
        } else {
            let next_state = Arc::make_mut(state);
            for envelope in &batch.events {
                next_state.apply(envelope).map_err(event_apply_error)?;
            }
        }

        for envelope in &batch.events {
            self.store.put_event(write, envelope)?;
        }

        // Remember the commands' outcomes, so that this node can answer retries if it leads.
        self.dedup.add(&batch.dedup_entries);
        Ok(ApplyOutcome::Done)
    }

    /// Adds the applied position to `write`, with `last` as the last applied event.
    fn put_applied_position(&self, write: &mut WriteBatch, last: EventSeq) -> io::Result<()> {
        let bytes = codec::encode_applied_position(self.applied, &self.membership, last);
        write.put_cf(self.store.column_family(META_FAMILY)?, APPLIED_KEY, bytes);
        Ok(())
    }
}

impl RaftStateMachine<Types> for EventStateMachine {
    type SnapshotData = SnapshotRef;
    type SnapshotBuilder = EventSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let mut state = Arc::clone(&self.state.borrow());
            let mut write = WriteBatch::default();
            let mut answer = ApplyOutcome::Done;

            // Apply the entry to a private copy of the state, and collect its writes.
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(batch) => {
                    self.store.put_login_changes(&mut write, &batch.login_changes)?;
                    answer = self.apply_batch(&mut state, &mut write, batch)?;
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                }
            }

            self.applied = Some(entry.log_id);
            self.put_applied_position(&mut write, state.last)?;
            // Not synced: events and position are one write, and the Raft log can always repeat it.
            self.store.write(write)?;

            // If the entry added events, publish the new state and write a checkpoint when due.
            let has_new_events = state.last != self.state.borrow().last;
            if has_new_events {
                if self.checkpoint.claim_write_if_due(state.last) {
                    let checkpoint = self.checkpoint.clone();
                    let state = Arc::clone(&state);
                    tokio::task::spawn_blocking(move || checkpoint.write_or_warn(&state));
                }
                self.state.send_replace(state);
            }

            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> EventSnapshotBuilder {
        EventSnapshotBuilder {
            store: Arc::clone(&self.store),
            applied: self.applied,
            membership: self.membership.clone(),
            last: self.state.borrow().last,
            dedup: self.dedup.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotRef,
    ) -> io::Result<()> {
        // Compute the new state from the snapshot's events, on a thread that may block.
        let old_state = Arc::clone(&self.state.borrow());
        let store = Arc::clone(&self.store);
        let source = snapshot.clone();
        let apply_events = move || apply_snapshot_events(&store, old_state, &source);
        let state = tokio::task::spawn_blocking(apply_events).await.map_err(io::Error::other)??;

        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.dedup.merge_serialized(&snapshot.dedup_entries);

        // One atomic write: after a crash the node has either the old log or the new one.
        let mut write = WriteBatch::default();
        self.store.put_login_table(&mut write, &snapshot.received_logins)?;
        self.put_applied_position(&mut write, state.last)?;
        write.put_cf(
            self.store.column_family(META_FAMILY)?,
            SNAPSHOT_KEY,
            encode_snapshot_metadata(meta, state.last),
        );
        self.store.write(write)?;

        // Publish the new state only once it is on the disk.
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || store.sync()).await.map_err(io::Error::other)??;

        self.state.send_replace(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let Some(bytes) = self.store.get_meta(SNAPSHOT_KEY)? else { return Ok(None) };
        let codec::AppliedPosition { last_log_id, last_membership, last_event: last } =
            codec::decode_applied_position(&bytes)?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        let store = Arc::clone(&self.store);
        let dedup_entries = self.dedup.to_bytes();
        let snapshot = SnapshotRef { store, last, dedup_entries, received_logins: Vec::new() };
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

/// Returns `state` advanced to the end of a Raft snapshot, and makes sure that `store` has the
/// events up to there.
///
/// A snapshot is not a copy of the state. It refers to a store of events and a last event. That
/// store is `store` itself if the events were already received into it, and then nothing needs to
/// be written.
fn apply_snapshot_events(
    store: &RaftStore,
    mut state: Arc<ControlState>,
    snapshot: &SnapshotRef,
) -> io::Result<Arc<ControlState>> {
    let is_same_store = std::ptr::eq(store, &*snapshot.store);

    // The committed events are a prefix of the leader's, so only the missing ones are read.
    while state.last < snapshot.last {
        let first_missing = EventSeq(state.last.0.saturating_add(1));
        let page = snapshot.store.read_events(first_missing, PAGE_EVENTS)?;
        if page.is_empty() {
            return Err(io::Error::other("the snapshot is missing events"));
        }

        let mut batch = WriteBatch::default();
        for envelope in &page {
            // The snapshot's store may also have events that are newer than the snapshot.
            if envelope.seq > snapshot.last {
                break;
            }
            Arc::make_mut(&mut state).apply(envelope).map_err(event_apply_error)?;
            store.put_event(&mut batch, envelope)?;
        }

        if !is_same_store {
            store.write(batch)?;
        }
    }

    Ok(state)
}

/// Reads the request results from the newest applied entries.
fn read_dedup_entries(store: &RaftStore, applied: Option<LogId>) -> io::Result<Vec<DedupEntry>> {
    let Some(LogId { index: last, .. }) = applied else { return Ok(Vec::new()) };
    let mut answers = Vec::new();
    for row in store.iter_rows_from(LOG_FAMILY, last.saturating_sub(DEDUP_SCAN_ENTRIES))? {
        let (index, bytes) = row?;
        if index > last {
            break;
        }
        if let EntryPayload::Normal(batch) = codec::decode_entry(&bytes)?.payload {
            answers.extend(batch.dedup_entries);
        }
    }
    Ok(answers)
}

/// Returns `state` if it was derived from the log in `store` and this version supports its level.
fn validate_checkpoint(store: &RaftStore, state: ControlState) -> io::Result<ControlState> {
    let invalid = |reason: &str| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    if state.log.level > LATEST_FORMAT_LEVEL {
        return invalid("the checkpoint was written by a newer version");
    }
    match store.event_hash(state.last)? {
        Some(hash) if hash == state.last_hash => Ok(state),
        _ => invalid("the checkpoint belongs to a different log"),
    }
}

fn encode_snapshot_metadata(meta: &SnapshotMeta, last: EventSeq) -> Vec<u8> {
    codec::encode_applied_position(meta.last_log_id, &meta.last_membership, last)
}

/// Builds a snapshot of the state machine's position at the time the builder was created.
#[derive(Debug)]
pub struct EventSnapshotBuilder {
    store: Arc<RaftStore>,
    applied: Option<LogId>,
    membership: StoredMembership,
    last: EventSeq,
    dedup: DedupCache,
}

impl RaftSnapshotBuilder<Types> for EventSnapshotBuilder {
    type SnapshotData = SnapshotRef;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        self.store.put_meta(SNAPSHOT_KEY, &encode_snapshot_metadata(&meta, self.last))?;
        // The log before it may be purged once this returns.
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || store.sync()).await.map_err(io::Error::other)??;
        let store = Arc::clone(&self.store);
        let dedup_entries = self.dedup.to_bytes();
        let snapshot =
            SnapshotRef { store, last: self.last, dedup_entries, received_logins: Vec::new() };
        Ok(Snapshot { meta, snapshot })
    }
}
