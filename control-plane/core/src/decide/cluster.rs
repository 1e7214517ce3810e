//! Membership of the control plane's own nodes: invitations, joins and removals.
//!
//! Node ids are never reused, because a node that returns without its log must not vote under its
//! old id.

use writ_model::{DurationMs, Timestamp};

use super::chain::level_raised_event;
use super::gate::options;
use super::identity::administrator_rule;
use super::key_rotation;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::cluster::ClusterCommand;
use crate::event::{Event, LATEST_FORMAT_LEVEL};
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_system_caller};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;

/// The maximum lifetime of a node's invitation.
const INVITATION_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum length of a node's address, in bytes: a 253-character host name and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// Decides a command for the control plane's own nodes, its keys or its two-administrator rule.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &ClusterCommand,
) -> Result<Vec<Event>, Refusal> {
    let nodes = &state.log.nodes;
    match command {
        ClusterCommand::InviteNode { hash, expires_at } => {
            require_system_caller(actor)?;
            invite_node(state, at, *hash, *expires_at)
        }
        ClusterCommand::JoinNode { hash, address, highest_node_id } => {
            require_system_caller(actor)?;
            check_invitation(state, at, hash)?;
            check_address(address)?;

            // Ids are never reused, so the new one exceeds every id in the event log and in Raft.
            let id = nodes.last.max(*highest_node_id).saturating_add(1);
            Ok(vec![Event::ControlNodeJoined { hash: *hash, id, address: address.clone() }])
        }
        ClusterCommand::RemoveNode { id } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            // Removing a node again changes nothing.
            if nodes.removed.contains(id) {
                return Ok(Vec::new());
            }
            Ok(vec![Event::ControlNodeRemoved { id: *id }])
        }
        ClusterCommand::FinalizeUpgrade => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            Ok(upgrade_format_level_event(state).into_iter().collect())
        }
        ClusterCommand::SetAdministratorRule { enabled } => {
            administrator_rule::set_rule(state, (actor, at), *enabled)
        }
        ClusterCommand::SetRuleOptions { open_groups, step_up } => {
            options::set_options(state, actor, open_groups.as_ref(), *step_up)
        }
        ClusterCommand::SetClockBack { from } => {
            require_system_caller(actor)?;
            Ok(super::clock::events_for_set_back(state, at, *from))
        }
        ClusterCommand::Keys(command) => key_rotation::decide(state, (actor, at), command),
    }
}

/// Returns the events that issue the invitation with this `hash` for a new control plane node.
fn invite_node(
    state: &ControlState,
    at: Timestamp,
    hash: EventHash,
    expires_at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    if expires_at > at.plus(INVITATION_LIFETIME_MAX) {
        return Err(Refusal::Invalid(
            "a node's invitation is valid for at most 24 hours".to_owned(),
        ));
    }

    // A cluster starts at this version's log level. Raising it later requires an administrator.
    let mut events = Vec::new();
    if state.log.nodes.is_untouched() {
        events.extend(upgrade_format_level_event(state));
    }
    events.push(Event::ControlNodeInvited { hash, expires_at });
    Ok(events)
}

/// Checks that the node's invitation with this `hash` is unused and has not expired.
fn check_invitation(state: &ControlState, at: Timestamp, hash: &EventHash) -> Result<(), Refusal> {
    let Some(expires_at) = state.log.nodes.invitations.get(hash) else {
        return Err(Refusal::JoinToken("is unknown or was already used"));
    };
    if *expires_at <= at {
        return Err(Refusal::JoinToken("has expired"));
    }
    Ok(())
}

/// Checks that a node's address has a port, without which the other nodes cannot connect to it.
fn check_address(address: &str) -> Result<(), Refusal> {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none() || address.len() > ADDRESS_BYTES_MAX {
        return Err(Refusal::Invalid(format!("invalid address `{address}`; expected host:port")));
    }
    Ok(())
}

fn upgrade_format_level_event(state: &ControlState) -> Option<Event> {
    (state.log.level < LATEST_FORMAT_LEVEL).then(|| level_raised_event(LATEST_FORMAT_LEVEL))
}
