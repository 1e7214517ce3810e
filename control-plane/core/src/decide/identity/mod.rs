//! Decides the commands for principals, groups and credentials.

pub(super) mod administrator_rule;
pub(super) mod delegations;
mod invitation;
mod key_confirmation;
mod password;
pub(super) mod principals;
mod provisioning;
mod review;
pub(super) mod tokens;

use std::collections::BTreeSet;

use writ_model::GroupName;

use crate::command::CommandContext;
use crate::command::identity::IdentityCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_human_admin};
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The groups whose members make decisions for others.
const PRIVILEGED_GROUPS: [&str; 2] = [GROUP_ADMINS, GROUP_DBA];

/// Checks a command about principals (users, services and agents) and their credentials, and
/// returns the events to append to the log. Each arm, or the function that it calls, checks the
/// caller's rights.
pub(super) fn decide(
    state: &ControlState,
    by: CommandContext<'_>,
    command: &IdentityCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = by;
    let require_admin = || require_group_member(state, actor, &[GROUP_ADMINS]);

    match command {
        IdentityCommand::AddPrincipal { principal } => {
            check_may_give_groups(state, actor, &principal.groups)?;
            principals::add_principal(state, principal)
        }
        // An identity provider can also enable users, through SCIM. The override events record that
        // an administrator has decided, so that SCIM no longer enables the user.
        IdentityCommand::DisablePrincipal { id } => {
            require_admin()?;
            let mut events = principals::disable(state, id)?;
            events.extend(provisioning::admin_override_events(state, id));
            Ok(events)
        }
        IdentityCommand::EnablePrincipal { id } => {
            require_admin()?;
            let mut events = principals::enable(state, id)?;
            events.extend(provisioning::admin_override_events(state, id));
            Ok(events)
        }
        IdentityCommand::SetGroups { id, groups } => {
            check_may_give_groups(state, actor, groups)?;
            let mut events = principals::set_groups(state, at, id, groups)?;
            // If SCIM also asserts a new membership, record that, so that SCIM can end it later.
            events.extend(provisioning::scim_assignment_event(state, id, groups));
            Ok(events)
        }
        IdentityCommand::SetPassword { id, salt, keys, environments } => {
            // C6: a service acts for whoever holds its token, so it may not hand out credentials.
            require_human_admin(state, actor)?;
            password::set(state, id, *salt, keys, environments)
        }
        IdentityCommand::RemovePassword { id, number } => {
            require_admin()?;
            password::remove(state, id, *number)
        }
        IdentityCommand::Invite { hash, principal, expires_at } => {
            invitation::invite(state, actor, at, *hash, principal, *expires_at)
        }
        IdentityCommand::UseInvitation { hash, key } => {
            invitation::redeem(state, actor, at, *hash, key)
        }
        IdentityCommand::UseLoginKey { invitation, proof } => {
            invitation::use_login_key(state, by, *invitation, *proof)
        }
        IdentityCommand::ConfirmLoginKey { id, fingerprint, is_single_sign_on } => {
            key_confirmation::confirm(state, by, id, fingerprint, *is_single_sign_on)
        }
        IdentityCommand::IssueToken { token } => match &token.delegation {
            Some(delegation) => delegations::start(state, by, token, delegation),
            None => invitation::issue_service_or_agent_token(state, actor, at, token),
        },
        IdentityCommand::RevokeToken { id } => tokens::revoke(state, actor, id),
        IdentityCommand::EndRun { id, exit_status } => {
            delegations::end_run(state, by, id, *exit_status)
        }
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

/// Checks that `actor` may put a principal into `groups`.
fn check_may_give_groups(
    state: &ControlState,
    actor: &ActorName,
    groups: &BTreeSet<GroupName>,
) -> Result<(), Refusal> {
    // C6: a service acts for whoever holds its token, so it may not hand out the right to decide for others.
    if has_privileged_group(groups.iter().map(GroupName::as_str)) {
        require_human_admin(state, actor)?;
    } else {
        require_group_member(state, actor, &[GROUP_ADMINS])?;
    }
    Ok(())
}
