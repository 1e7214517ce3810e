//! Membership of the control plane's own nodes: invitations, joins and removals.
//!
//! Node ids are never reused, because a node that returns without its log must not vote under its
//! old id.

use writ_model::DurationMs;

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
use crate::types::refusal::Refusal;

/// The maximum lifetime of a node's invitation.
const INVITATION_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum length of a node's address, in bytes: a 253-character host name and a port.
const ADDRESS_BYTES_MAX: usize = 260;

pub(super) fn decide(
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
            options::set_options(state, actor, open_groups.as_ref(), *step_up)
        }
        ClusterCommand::Keys(command) => key_rotation::decide(state, (actor, at), command),
    }
}

fn upgrade_format_level_event(state: &ControlState) -> Option<Event> {
    (state.log.level < LATEST_FORMAT_LEVEL).then(|| level_raised_event(LATEST_FORMAT_LEVEL))
}
