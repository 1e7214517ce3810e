//! Principals, groups and credentials.

use std::collections::BTreeSet;

use writ_model::config::TokenKey;
use writ_model::{EnvironmentName, GroupName, Principal, PrincipalId, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{CommandContext, require_group_member};
use crate::event::{Event, EventHash};
use crate::federation::memberships;
use crate::refusal::Refusal;
use crate::scim;
use crate::state::ControlState;

pub mod administrator_rule;
pub mod administrators;
pub mod delegations;
pub mod holders;
pub mod invitation;
pub mod password;
pub mod principals;
pub mod review;
pub mod tokens;

use invitation::IssuedToken;
use password::{Salt, SealedKeys};
use review::ReviewedAccount;

/// A command that acts on principals or their credentials.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum IdentityCommand {
    AddPrincipal {
        principal: Principal,
    },
    DisablePrincipal {
        id: PrincipalId,
    },
    EnablePrincipal {
        id: PrincipalId,
    },
    SetGroups {
        id: PrincipalId,
        groups: BTreeSet<GroupName>,
    },
    /// Adds a password to a service. `keys` are encrypted, so they cannot be read from the log.
    /// `environments` lists where the password is valid, and may be empty if there is only one
    /// environment.
    SetPassword {
        id: PrincipalId,
        salt: Salt,
        keys: SealedKeys,
        environments: BTreeSet<EnvironmentName>,
    },
    RemovePassword {
        id: PrincipalId,
        number: u32,
    },
    /// Invites a user to log in from one machine.
    Invite {
        hash: EventHash,
        principal: PrincipalId,
        expires_at: Timestamp,
    },
    UseInvitation {
        hash: EventHash,
        key: TokenKey,
    },
    /// Issues a token for an agent or a service that the caller is responsible for, or starts a
    /// delegation.
    IssueToken {
        token: IssuedToken,
    },
    /// Revokes one token of a service or agent, by token id.
    RevokeToken {
        id: String,
    },
    /// Signs off an access review of the accounts as they were shown.
    Review {
        accounts: Vec<ReviewedAccount>,
    },
    /// Records that a command of the actor was refused.
    NoteRefused {
        command: String,
        reason: String,
        unnamed: u64,
    },
    /// Revokes all of a principal's tokens and ends its sessions.
    EndTokens {
        id: PrincipalId,
    },
}

pub(crate) fn decide(
    state: &ControlState,
    by: CommandContext<'_>,
    command: &IdentityCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = by;
    let administers = || require_group_member(state, actor, &[GROUP_ADMINS]).map(drop);
    // C6: a service acts for whoever holds its token, so it may not hand out credentials or the right to decide for others.
    let in_person = || administrators::require_human_admin(state, actor).map(drop);
    let gives_groups = |groups: &BTreeSet<GroupName>| match administrators::has_privileged_group(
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
            Ok([principals::disable(state, id)?, scim::admin_override_events(state, id)].concat())
        }
        IdentityCommand::EnablePrincipal { id } => {
            administers()?;
            Ok([principals::enable(state, id)?, scim::admin_override_events(state, id)].concat())
        }
        IdentityCommand::SetGroups { id, groups } => {
            gives_groups(groups)?;
            let mut events = principals::set_groups(state, at, id, groups)?;
            events.extend(memberships::scim_assignment_event(state, id, groups));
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
