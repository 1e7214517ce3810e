//! The replicated log: openraft on RocksDB, with Writ's own types and on-disk format.

mod checkpoint;
pub(crate) mod cluster_view;
mod codec;
mod election_backoff;
mod fast_failover;
pub(crate) mod feature_level;
mod leadership_transfer;
mod log;
mod login_table;
pub(crate) mod member_identity;
mod network;
mod open_error;
pub(crate) mod peer_connector;
mod peer_probes;
pub(crate) mod peer_tracker;
mod replication_service;
mod request_dedup;
mod start;
mod state_machine;
mod store;
mod sync_watermark;
#[cfg(test)]
mod tests;
mod wire;

use std::fmt;
use std::sync::Arc;

pub use checkpoint::verify_hash_chain;
pub(crate) use leadership_transfer::transfer_leadership;
pub use log::LogStore;
pub use login_table::LoginChange;
pub use network::PeerNetwork;
pub use open_error::OpenError;
pub(crate) use replication_service::ReplicationHandler;
pub use request_dedup::{DedupCache, DedupEntry};
use serde::{Deserialize, Serialize};
pub(crate) use start::{RaftRuntime, snapshot_and_purge, start};
pub use state_machine::{EventStateMachine, PreparedStateSlot, SnapshotRef};
pub use store::{Durability, PAGE_BYTES_MAX, RaftStore, StoreError};
use tokio::sync::watch;
use writ_control_core::{ControlState, EventEnvelope};
use writ_model::EventSeq;

pub use feature_level::PeerFeatureLevel;
pub use peer_tracker::PeerTracker;

/// The payload of one Raft entry: the events of one or more commands, decided on the state that
/// ends at `after`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventBatch {
    /// The last event that the leader had seen when it decided.
    pub after: EventSeq,
    /// The events that follow `after`.
    pub events: Vec<EventEnvelope>,
    /// The results of the retryable requests in this batch, for deduplication.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dedup_entries: Vec<DedupEntry>,
    /// The writes to the table of logins. They take effect even if the events are superseded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub login_changes: Vec<LoginChange>,
}

impl EventBatch {
    /// Returns a batch that has only `events`, which follow the event `after`.
    #[must_use]
    pub fn new(after: EventSeq, events: Vec<EventEnvelope>) -> Self {
        Self { after, events, dedup_entries: Vec::new(), login_changes: Vec::new() }
    }
}

impl fmt::Display for EventBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} events after {}", self.events.len(), self.after)
    }
}

/// The result of applying a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplyOutcome {
    /// The batch is in the event log.
    Done,
    /// Another batch was applied first, so none of this batch is in the event log.
    Superseded,
}

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub Types:
        D = EventBatch,
        R = ApplyOutcome,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// A handle to the running Raft instance.
pub type Raft = openraft::Raft<Types, EventStateMachine>;

/// The handles of a running Raft node.
pub struct RaftNode {
    /// The Raft instance.
    pub raft: Raft,
    /// The current state and its changes.
    pub state: watch::Receiver<Arc<ControlState>>,
    /// The slot where the writer stores precomputed states.
    pub prepared: PreparedStateSlot,
    /// The last event that startup skipped. [`check`] verifies the events up to it.
    pub last_unverified: EventSeq,
    /// The results of recent requests.
    pub dedup: DedupCache,
    /// The highest event level that all other nodes support.
    pub peer_level: PeerFeatureLevel,
    /// This node's observations of its peers.
    pub peers: PeerTracker,
    /// The node's copy of the log.
    pub store: Arc<RaftStore>,
}

type LogId = openraft::alias::LogIdOf<Types>;
type RaftEntry = openraft::alias::EntryOf<Types>;
type RaftVote = openraft::alias::VoteOf<Types>;
type Membership = openraft::Membership<u64, openraft::BasicNode>;
type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
