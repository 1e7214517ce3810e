//! Nodes that were removed or replaced, each with the event that did it.
//!
//! An unknown node may simply be newer than this state. Only such an event proves to a node that it
//! must shut down.

use serde::{Deserialize, Serialize};
use writ_model::{EdgeId, EnvironmentName, EventSeq};

use crate::event::EventHash;
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::state::ControlState;

/// The maximum number of departures kept. The oldest are evicted first. Those nodes are still
/// refused, but are not told that the refusal is permanent.
pub const DEPARTURES_MAX: usize = 10_000;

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

impl ControlState {
    /// Returns the event by which `key` lost `name`. Returns `None` if the key never had the name,
    /// still has it, or the departure was evicted.
    #[must_use]
    pub fn find_node_departure(
        &self,
        name: &EdgeId,
        key: &EventHash,
    ) -> Option<(EventSeq, &DepartedNode)> {
        let found = |(_, gone): &(&EventSeq, &DepartedNode)| gone.name == *name && gone.key == *key;
        self.departed_nodes.iter().rev().find(found).map(|(event, gone)| (*event, gone))
    }
}

/// Returns true if `name` belonged to a different key in a different environment. That node's
/// records are stored under the name, and a new holder could add to them (C6).
pub(crate) fn was_name_in_other_environment(
    state: &ControlState,
    name: &EdgeId,
    key: &EventHash,
    environment: Option<&EnvironmentName>,
) -> bool {
    let others =
        state.departed_nodes.values().filter(|gone| gone.name == *name && gone.key != *key);
    others.into_iter().any(|gone| gone.environment.as_ref() != environment)
}

/// Records the departure of the current holder of `name`. `comes` is the key that holds the name
/// next, if any. Call this before the event changes `state.nodes`.
pub(crate) fn record_departure(
    state: &mut ControlState,
    event: EventSeq,
    name: &EdgeId,
    comes: Option<EventHash>,
) {
    if let Some(key) = comes {
        state.departed_nodes.retain(|_, gone| gone.name != *name || gone.key != key);
    }
    let Some(node) = state.nodes.get(name) else { return };
    let key = node.key;
    if comes != Some(key) {
        let environment = node.environment.clone();
        let gone = DepartedNode { name: name.clone(), key, replaced: comes.is_some(), environment };
        state.departed_nodes.insert_mut(event, gone);
    }
    if state.departed_nodes.size() > DEPARTURES_MAX {
        state.departed_nodes.remove_first();
    }
}
