//! The parts of the state that hold credentials and the past status of users.

pub mod administrator_rule;
pub mod delegations;
pub mod holders;
pub mod invitation;
pub mod password;
pub mod review;
pub mod tokens;

use serde::{Deserialize, Serialize};
use writ_model::PrincipalId;

use self::administrator_rule::AdministratorRule;
use self::holders::CredentialHolders;
use self::invitation::{Invitation, LoginKey};
use self::tokens::TokenRegistry;
use super::federation::Federation;
use super::fleet::workloads::WorkloadHistory;
use super::hash::EventHash;
use crate::persistent_map::PersistentMap;

/// The credentials that principals log in with: invitations, login keys, tokens and accounts at
/// trusted issuers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialRegistry {
    /// Outstanding invitations, by hash.
    pub invitations: PersistentMap<EventHash, Invitation>,
    /// Each person's keys, the oldest first.
    pub keys: PersistentMap<PrincipalId, Vec<LoginKey>>,
    /// The people who have held others' credentials.
    pub holders: CredentialHolders,
    /// The tokens issued to services and agents.
    pub tokens: TokenRegistry,
    /// Identity providers, workload rules and users' external accounts.
    pub federation: Federation,
    /// The enrollments of Kubernetes pods, by node name.
    pub workloads: PersistentMap<writ_model::EdgeId, WorkloadHistory>,
}

/// The past status of users, and the two-administrator rule that follows from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserHistory {
    /// Users who could log in when their keys were removed. Entries are never removed, so that a
    /// single administrator cannot re-invite such a user and impersonate them.
    pub people: PersistentMap<PrincipalId, ()>,
    /// The two-administrator rule.
    pub rule: AdministratorRule,
}
