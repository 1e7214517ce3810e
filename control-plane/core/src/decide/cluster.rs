//! Membership of the control plane's own nodes: invitations, joins and removals.
//!
//! Node ids are never reused, because a node that returns without its log must not vote under its
//! old id.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{
    CommandContext, level_raised_event, require_group_member, require_system_caller,
};
use crate::envelope::EventEnvelope;
use crate::event::{Event, EventHash, LATEST_FORMAT_LEVEL};
use crate::identity::administrator_rule;
use crate::key_rotation::{self, KeyCommand};
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum lifetime of a node's invitation.
pub const INVITATION_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum length of a node's address, in bytes: a 253-character host name and a port.
const ADDRESS_BYTES_MAX: usize = 260;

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
    /// Performs a step of a key rotation.
    #[serde(skip)]
    Keys(KeyCommand),
}

/// The control plane's node ids and outstanding invitations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlNodes {
    /// The last node id assigned, or 0 if none was. The first node's id is not assigned here.
    pub last: u64,
    /// The expiry times of outstanding join tokens, by token hash.
    pub invitations: PersistentMap<EventHash, Timestamp>,
    /// The ids of permanently removed nodes.
    pub removed: BTreeSet<u64>,
}

impl ControlNodes {
    /// Returns true if `id` was assigned to a node that has not been removed.
    #[must_use]
    pub fn is_admitted(&self, id: u64) -> bool {
        (1..=self.last).contains(&id) && !self.removed.contains(&id)
    }

    /// Returns true if the control plane has only ever had its first node, and none is invited.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.last == 0 && self.invitations.is_empty() && self.removed.is_empty()
    }
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &ClusterCommand,
) -> Result<Vec<Event>, Refusal> {
    let nodes = &state.log.nodes;
    match command {
        ClusterCommand::InviteNode { hash, expires_at } => {
            require_system_caller(actor)?;
            if *expires_at > at.plus(INVITATION_LIFETIME_MAX) {
                return Err(Refusal::Invalid(
                    "a node's invitation is valid for at most 24 hours".to_owned(),
                ));
            }

            // A cluster starts at this version's log level. Raising it later requires an
            // administrator.
            let raised =
                if nodes.is_untouched() { upgrade_format_level_event(state) } else { None };
            let invited = Event::ControlNodeInvited { hash: *hash, expires_at: *expires_at };
            Ok(raised.into_iter().chain([invited]).collect())
        }
        ClusterCommand::JoinNode { hash, address, highest_node_id } => {
            require_system_caller(actor)?;
            let ends = nodes.invitations.get(hash);
            let ends = ends.ok_or(Refusal::JoinToken("is unknown or was already used"))?;
            if *ends <= at {
                return Err(Refusal::JoinToken("has expired"));
            }

            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none() || address.len() > ADDRESS_BYTES_MAX {
                return Err(Refusal::Invalid(format!(
                    "invalid address `{address}`; expected host:port"
                )));
            }

            let id = nodes.last.max(*highest_node_id).saturating_add(1);
            Ok(vec![Event::ControlNodeJoined { hash: *hash, id, address: address.clone() }])
        }
        ClusterCommand::RemoveNode { id } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            let is_news = !nodes.removed.contains(id);
            Ok(is_news.then_some(Event::ControlNodeRemoved { id: *id }).into_iter().collect())
        }
        ClusterCommand::FinalizeUpgrade => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            Ok(upgrade_format_level_event(state).into_iter().collect())
        }
        ClusterCommand::SetAdministratorRule { enabled } => {
            administrator_rule::set_rule(state, actor, *enabled)
        }
        ClusterCommand::SetRuleOptions { open_groups, step_up } => {
            crate::gate::options::set_options(state, actor, open_groups.as_ref(), *step_up)
        }
        ClusterCommand::Keys(command) => key_rotation::decide(state, (actor, at), command),
    }
}

fn upgrade_format_level_event(state: &ControlState) -> Option<Event> {
    (state.log.level < LATEST_FORMAT_LEVEL).then(|| level_raised_event(LATEST_FORMAT_LEVEL))
}

pub(crate) fn apply_node_invited(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ControlNodeInvited { hash, expires_at } = &envelope.event else { return };
    let invitations = &mut state.log.nodes.invitations;
    invitations.retain(|_, ends| *ends > envelope.at);
    invitations.insert_mut(*hash, *expires_at);
}

pub(crate) fn apply_node_joined(state: &mut ControlState, hash: &EventHash, id: u64) {
    state.log.nodes.invitations.remove_mut(hash);
    crate::fleet::workloads::record_token_use(state, hash, Some(id));
    state.log.nodes.last = state.log.nodes.last.max(id);
    key_rotation::abandon_staged_keys(state);
}

pub(crate) fn apply_node_removed(state: &mut ControlState, id: u64) {
    state.log.nodes.removed.insert(id);
    state.log.keys.exposed_to.insert(id);
    key_rotation::abandon_staged_keys(state);
}
