//! The replicated log: openraft on RocksDB, with Writ's own types and on-disk format.

mod answered;
mod checkpoint;
mod codec;
mod greetings;
mod hand_over;
mod log;
mod machine;
mod network;
mod serve;
mod start;
mod store;
mod succession;
mod synced;
#[cfg(test)]
mod tests;
mod wire;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use writ_control_core::{EventEnvelope, ControlState};
use writ_model::EventSeq;

pub use crate::contact::Contact;
pub use crate::versions::KnownToAll;
pub use answered::{Answer, Answered};
pub use checkpoint::check;
pub(crate) use hand_over::hand_over;
pub use log::LogStore;
pub use machine::{Machine, Prepared, SnapshotRef};
pub use network::Network;
pub(crate) use serve::Replication;
pub(crate) use start::{Threads, shorten, start};
pub use store::{Durability, PAGE_BYTES_MAX, Store, StoreError};

/// The payload of one Raft entry: the events of one or more commands, decided on the state that
/// ends at `after`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The last event that the leader had seen when it decided.
    pub after: EventSeq,
    /// The events that follow `after`.
    pub events: Vec<EventEnvelope>,
    /// The results of the retryable requests in this batch, for deduplication.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answered: Vec<Answer>,
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} events after {}", self.events.len(), self.after)
    }
}

/// The result of applying a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The batch is in the event log.
    Done,
    /// Another batch was applied first, so none of this batch is in the event log.
    Superseded,
}

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub Types:
        D = Batch,
        R = Applied,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// A handle to the running Raft instance.
pub type Raft = openraft::Raft<Types, Machine>;

/// The handles of a running Raft node.
pub struct Node {
    /// The Raft instance.
    pub raft: Raft,
    /// The current state and its changes.
    pub state: watch::Receiver<Arc<ControlState>>,
    /// The slot where the writer stores precomputed states.
    pub prepared: Prepared,
    /// The last event that startup skipped. [`check`] verifies the events up to it.
    pub unchecked: EventSeq,
    /// The results of recent requests.
    pub answered: Answered,
    /// The highest event level that all other nodes support.
    pub known_to_all: KnownToAll,
    /// This node's observations of its peers.
    pub contact: Contact,
    /// The node's copy of the log.
    pub store: Arc<Store>,
}

type LogId = openraft::alias::LogIdOf<Types>;
type Entry = openraft::alias::EntryOf<Types>;
type Vote = openraft::alias::VoteOf<Types>;
type Membership = openraft::Membership<u64, openraft::BasicNode>;
type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
