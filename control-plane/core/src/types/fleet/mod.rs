//! The fleet of edges and lakes: join tokens, enrolled nodes and departed nodes.
//!
//! An unknown node may simply be newer than this state. Only the event that removed or replaced a
//! node proves to it that it must shut down.

pub mod host_names;
pub mod workloads;

use serde::{Deserialize, Serialize};
use writ_model::{EdgeId, EnvironmentName, EventSeq, Timestamp};

use super::actor::{ActorName, NodeKind};
use super::hash::EventHash;
use crate::persistent_map::PersistentMap;

/// An outstanding join token. Only its hash is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The kind of node that it enrols.
    pub kind: NodeKind,
    /// The environment that it enrols into. `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// The node that the token may re-enrol with a different key. The token is valid for no other
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<EdgeId>,
    /// The issuer.
    pub issued_by: ActorName,
}

/// An enrolled edge or lake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetNode {
    /// Edge or lake.
    pub kind: NodeKind,
    /// The environment that it serves. `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// Names and addresses in its certificate.
    pub host_names: Vec<String>,
    /// The expiry time of its newest certificate.
    pub certificate_expires_at: Timestamp,
    /// The SHA-256 of the public key that the name is bound to.
    pub key: EventHash,
    /// True if the lake's records under this name differ from the node's own.
    pub diverged: bool,
    /// Set while the edge is drained and accepts no new sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<NodeDrain>,
}

impl FleetNode {
    /// Returns true if the node's name is bound to the key with this SHA-256.
    #[must_use]
    pub fn is_bound_to_key(&self, key: &EventHash) -> bool {
        self.key == *key
    }
}

/// An edge's drain, until it is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    /// The event that ordered the drain.
    pub event: EventSeq,
    /// The actor that started the drain.
    pub started_by: ActorName,
    /// The time at which the remaining sessions are terminated.
    pub deadline: Timestamp,
    /// The reason given. May be empty.
    pub reason: String,
}

/// A key that has lost its node name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartedNode {
    /// The node.
    pub name: EdgeId,
    /// The SHA-256 of its public key.
    pub key: EventHash,
    /// True if another key took over the name.
    pub replaced: bool,
    /// The environment that the node served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<EnvironmentName>,
}

/// The retained departures, by the sequence number of their event.
pub type DepartedNodes = PersistentMap<EventSeq, DepartedNode>;
