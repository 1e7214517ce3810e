//! The commands for principals, groups and credentials.

use std::collections::BTreeSet;

use writ_model::config::TokenKey;
use writ_model::{EnvironmentName, GroupName, Principal, PrincipalId, Timestamp};

use crate::types::hash::EventHash;
use crate::types::identity::password::{Salt, SealedKeys};
use crate::types::identity::review::ReviewedAccount;
use crate::types::identity::tokens::IssuedToken;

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
    /// Logs the caller in with the key that `invitation` registered. `proof` is the hash of a verified proof.
    UseLoginKey {
        invitation: EventHash,
        proof: EventHash,
    },
    /// Confirms that the user `id` has the login key with `fingerprint`. `is_single_sign_on` is true if the caller's
    /// token comes from an identity provider.
    ConfirmLoginKey {
        id: PrincipalId,
        fingerprint: String,
        is_single_sign_on: bool,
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
    /// Ends a run, and records how its program has exited.
    EndRun {
        id: writ_model::DelegationId,
        exit_status: i32,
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
