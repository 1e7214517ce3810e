//! The commands for the control plane's own nodes and settings.

use std::collections::BTreeSet;

use writ_model::Timestamp;

use super::key_rotation::KeyCommand;
use crate::types::hash::EventHash;

/// A command that acts on the control plane's own nodes.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ClusterCommand {
    /// Invites a node. Only the system may submit this: the new node receives all keys, so the
    /// inviter must already hold them.
    InviteNode {
        hash: EventHash,
        expires_at: Timestamp,
    },
    /// Adds an invited node. `highest_node_id` is the highest node id known to the Raft log.
    JoinNode {
        hash: EventHash,
        address: String,
        highest_node_id: u64,
    },
    RemoveNode {
        id: u64,
    },
    /// Raises the log level to this version's. Earlier versions can no longer start on the log.
    FinalizeUpgrade,
    /// Turns the two-administrator rule on or off.
    SetAdministratorRule {
        enabled: bool,
    },
    /// Changes options of that rule. `None` keeps an option's value.
    SetRuleOptions {
        open_groups: Option<BTreeSet<writ_model::GroupName>>,
        step_up: Option<bool>,
    },
    /// Records that the leader's clock went back from `from` to the time of this command. Only the system may submit this.
    SetClockBack {
        from: Timestamp,
    },
    /// Performs a step of a key rotation.
    #[serde(skip)]
    Keys(KeyCommand),
}
