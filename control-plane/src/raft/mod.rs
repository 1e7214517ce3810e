//! The replicated log: openraft over RocksDB, behind our own types and our own bytes on disk.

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
use writ_control_core::{EventEnvelope, State};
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

/// What one log entry holds: the events of one command, for a state that ends at `after`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The last event that the leader had seen when it decided.
    pub after: EventSeq,
    /// What follows.
    pub events: Vec<EventEnvelope>,
    /// The requests that this answers, where they may be repeated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answered: Vec<Answer>,
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} events after {}", self.events.len(), self.after)
    }
}

/// What became of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// It is in the event log.
    Done,
    /// Something else came first: nothing of it is in the event log.
    Superseded,
}

openraft::declare_raft_types!(
    /// The types of this log.
    pub Types:
        D = Batch,
        R = Applied,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// The replicated log as it runs.
pub type Raft = openraft::Raft<Types, Machine>;

/// A running node.
pub struct Node {
    /// Its log.
    pub raft: Raft,
    /// What the log adds up to, now and whenever it changes.
    pub state: watch::Receiver<Arc<State>>,
    /// Where its writer leaves the states that it made.
    pub prepared: Prepared,
    /// The last event that its start did not read: those up to there are for [`check`].
    pub unchecked: EventSeq,
    /// Requests that were answered lately.
    pub answered: Answered,
    /// How new an event may be.
    pub known_to_all: KnownToAll,
    /// What it hears of the others.
    pub contact: Contact,
    /// Its copy of the log.
    pub store: Arc<Store>,
}

type LogId = openraft::alias::LogIdOf<Types>;
type Entry = openraft::alias::EntryOf<Types>;
type Vote = openraft::alias::VoteOf<Types>;
type Membership = openraft::Membership<u64, openraft::BasicNode>;
type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
