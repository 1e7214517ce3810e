//! Who there is, and how they get in.

use std::collections::BTreeSet;

use writ_model::config::TokenKey;
use writ_model::{EnvironmentName, GroupName, Principal, PrincipalId, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{By, needs};
use crate::event::{Event, EventHash};
use crate::refusal::Refusal;
use crate::state::State;

pub mod administrators;
pub mod givers;
pub mod invitation;
pub mod password;
pub mod people;
pub mod review;
pub mod tokens;

use invitation::IssuedToken;
use password::{Salt, SealedKeys};
use review::ReviewedAccount;

/// What can be asked about people and programs.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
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
    /// `keys` are sealed: nobody reads them in the log. `environments`: where it opens databases; none: in the only one.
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
    /// Lets a person in on one machine.
    Invite {
        hash: EventHash,
        principal: PrincipalId,
        expires_at: Timestamp,
    },
    /// `invitation`: its name, as [`invitation::invitation_name`] has it.
    ConfirmInvitation {
        invitation: String,
    },
    UseInvitation {
        hash: EventHash,
        key: TokenKey,
    },
    /// For an agent or a service, by who answers for it.
    IssueToken {
        token: IssuedToken,
    },
    /// Ends one token of a program, by its own id.
    RevokeToken {
        id: String,
    },
    /// Signs for accounts as they were shown.
    Review {
        accounts: Vec<ReviewedAccount>,
    },
    /// Notes that the actor was refused a command.
    NoteRefused {
        command: String,
        reason: String,
        unnamed: u64,
    },
    /// Ends every token that a principal has, with its sessions.
    EndTokens {
        id: PrincipalId,
    },
}

pub(crate) fn decide(state: &State, by: By<'_>, command: &Command) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = by;
    let administers = || needs(state, actor, &[GROUP_ADMINS]).map(drop);
    // C6: a service acts for whoever holds its token, so it may not hand out credentials or the right to decide for others.
    let in_person = || administrators::in_person(state, actor, at).map(drop);
    let gives_groups = |groups: &BTreeSet<GroupName>| match administrators::are_deciding(
        groups.iter().map(GroupName::as_str),
    ) {
        true => in_person(),
        false => administers(),
    };
    match command {
        Command::AddPrincipal { principal } => {
            gives_groups(&principal.groups)?;
            people::add_principal(state, principal)
        }
        Command::DisablePrincipal { id } => {
            administers()?;
            people::disable(state, id)
        }
        Command::EnablePrincipal { id } => {
            administers()?;
            people::enable(state, id)
        }
        Command::SetGroups { id, groups } => {
            gives_groups(groups)?;
            people::set_groups(state, at, id, groups)
        }
        Command::SetPassword { id, salt, keys, environments } => {
            in_person()?;
            password::set(state, id, (*salt, keys), environments)
        }
        Command::RemovePassword { id, number } => {
            administers()?;
            password::remove(state, id, *number)
        }
        Command::Invite { hash, principal, expires_at } => {
            invitation::invite(state, by, *hash, principal, *expires_at)
        }
        Command::ConfirmInvitation { invitation } => invitation::confirm(state, by, invitation),
        Command::UseInvitation { hash, key } => invitation::redeem(state, by, *hash, key),
        Command::IssueToken { token } => invitation::issue_token(state, by, token),
        Command::RevokeToken { id } => tokens::revoke(state, actor, at, id),
        Command::Review { accounts } => review::review(state, by, accounts),
        Command::NoteRefused { command, reason, unnamed } => Ok(vec![Event::CommandRefused {
            command: command.clone(),
            reason: reason.clone(),
            unnamed: *unnamed,
        }]),
        Command::EndTokens { id } => tokens::end_all(state, actor, id),
    }
}
