//! Principals and their delegation chains.

pub mod lake_reach;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::approval::access::TemporaryMembership;
use crate::ids::{GroupName, PrincipalId};

/// The maximum length of a delegation chain, in principals.
pub const DELEGATION_DEPTH_MAX: usize = 8;

/// A user, a service or an agent, as the control plane knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The principal's id.
    pub id: PrincipalId,
    /// A human-readable name.
    pub display_name: String,
    /// The groups it is a direct member of.
    pub groups: BTreeSet<GroupName>,
    /// The principal on whose behalf an agent acts. `None` for users and services.
    pub on_behalf_of: Option<PrincipalId>,
    /// A disabled principal is refused everywhere and its sessions end.
    pub disabled: bool,
    /// The number of times that the principal's tokens were revoked. A token issued before the last
    /// revocation stays invalid, even if the principal is enabled again (C6).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub token_generation: u32,
    /// The groups that it has joined for a limited time. Some may have ended. See [`Actor::with_groups_at`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub temporary: Vec<TemporaryMembership>,
}

// Serde asks with a reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The principal of a session together with its delegation chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actor {
    /// The principal that connected.
    pub principal: Principal,
    /// The principals on whose behalf it acts, nearest first. Empty for users and services.
    pub chain: Vec<Principal>,
}

impl Actor {
    /// Returns the IDs in the delegation chain, nearest first.
    pub fn chain_ids(&self) -> impl Iterator<Item = &PrincipalId> {
        self.chain.iter().map(|p| &p.id)
    }

    /// Returns the sum of the token generations of the principal and its chain. The sum never
    /// decreases, and a token issued under a lower one is invalid.
    #[must_use]
    pub fn token_generation(&self) -> u64 {
        let all = std::iter::once(&self.principal).chain(&self.chain);
        all.map(|principal| u64::from(principal.token_generation)).sum()
    }

    /// Returns true if `id` is the principal or is in its delegation chain. Such a principal may
    /// not approve this actor's requests (C4).
    #[must_use]
    pub fn is_or_acts_for(&self, id: &PrincipalId) -> bool {
        self.principal.id == *id || self.chain_ids().any(|c| c == id)
    }
}
