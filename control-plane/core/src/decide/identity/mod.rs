//! Decides the commands for principals, groups and credentials.

pub(super) mod administrator_rule;
pub(super) mod delegations;
mod invitation;
mod password;
pub(super) mod principals;
mod provisioning;
mod review;
mod tokens;

use std::collections::BTreeSet;

use writ_model::GroupName;

use crate::command::CommandContext;
use crate::command::identity::IdentityCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_human_admin};
use crate::types::refusal::Refusal;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The groups whose members make decisions for others.
const PRIVILEGED_GROUPS: [&str; 2] = [GROUP_ADMINS, GROUP_DBA];

pub(super) fn decide(
    state: &ControlState,
    by: CommandContext<'_>,
    command: &IdentityCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = by;
    let administers = || require_group_member(state, actor, &[GROUP_ADMINS]).map(drop);
    // C6: a service acts for whoever holds its token, so it may not hand out credentials or the right to decide for others.
    let in_person = || require_human_admin(state, actor).map(drop);
    let gives_groups = |groups: &BTreeSet<GroupName>| match has_privileged_group(
        groups.iter().map(GroupName::as_str),
    ) {
        true => in_person(),
        false => administers(),
    };

    match command {
        IdentityCommand::AddPrincipal { principal } => {
            gives_groups(&principal.groups)?;
            principals::add_principal(state, principal)
        }
        IdentityCommand::DisablePrincipal { id } => {
            administers()?;
            Ok([principals::disable(state, id)?, provisioning::admin_override_events(state, id)]
                .concat())
        }
        IdentityCommand::EnablePrincipal { id } => {
            administers()?;
            Ok([principals::enable(state, id)?, provisioning::admin_override_events(state, id)]
                .concat())
        }
        IdentityCommand::SetGroups { id, groups } => {
            gives_groups(groups)?;
            let mut events = principals::set_groups(state, at, id, groups)?;
            events.extend(provisioning::scim_assignment_event(state, id, groups));
            Ok(events)
        }
        IdentityCommand::SetPassword { id, salt, keys, environments } => {
            in_person()?;
            password::set(state, id, *salt, keys, environments)
        }
        IdentityCommand::RemovePassword { id, number } => {
            administers()?;
            password::remove(state, id, *number)
        }
        IdentityCommand::Invite { hash, principal, expires_at } => {
            invitation::invite(state, actor, at, *hash, principal, *expires_at)
        }
        IdentityCommand::UseInvitation { hash, key } => {
            invitation::redeem(state, actor, at, *hash, key)
        }
        IdentityCommand::IssueToken { token } => match &token.delegation {
            Some(delegation) => delegations::start(state, by, token, &delegation.terms),
            None => invitation::issue_service_or_agent_token(state, actor, at, token),
        },
        IdentityCommand::RevokeToken { id } => tokens::revoke(state, actor, at, id),
        IdentityCommand::Review { accounts } => review::decide_access_review(state, by, accounts),
        IdentityCommand::NoteRefused { command, reason, unnamed } => {
            Ok(vec![Event::CommandRefused {
                command: command.clone(),
                reason: reason.clone(),
                unnamed: *unnamed,
            }])
        }
        IdentityCommand::EndTokens { id } => tokens::revoke_all(state, actor, id),
    }
}

/// Returns true if any of `groups` makes decisions for others.
fn has_privileged_group<'a>(mut groups: impl Iterator<Item = &'a str>) -> bool {
    groups.any(|group| PRIVILEGED_GROUPS.contains(&group))
}
