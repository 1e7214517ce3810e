//! Temporary access: a group membership that was approved for a limited time.

use serde::{Deserialize, Serialize};

use crate::{Actor, ApprovalId, DurationMs, GroupName, Principal, PrincipalKind, Timestamp};

/// The longest temporary access that a policy can allow.
pub const DURATION_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

/// The group whose temporary members are in observe mode. It has that effect only on services.
pub const OBSERVE_GROUP: &str = "observe-mode";
/// The longest time for which a service can be put in observe mode.
pub const OBSERVE_DURATION_MAX: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

/// The access that a user requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedAccess {
    /// The group to join.
    pub group: GroupName,
    /// The length of the membership, counted from its approval.
    pub duration: DurationMs,
    /// True for break-glass access, which starts at once and is reviewed afterwards.
    pub emergency: bool,
}

/// A membership that counts in the edges' decisions until it ends. It gives no rights in the control
/// plane or in the lake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporaryMembership {
    /// The request that granted it.
    pub request: ApprovalId,
    /// The group.
    pub group: GroupName,
    /// The first moment at which it no longer counts.
    pub until: Timestamp,
}

impl Principal {
    /// Returns true for a service that is in observe mode, or was until recently. [`Actor::with_groups_at`] removes
    /// memberships that have ended.
    #[must_use]
    pub fn is_in_observe_mode(&self) -> bool {
        self.id.kind() == PrincipalKind::Service
            && self.temporary.iter().any(|it| it.group.as_str() == OBSERVE_GROUP)
    }

    fn join_temporary_groups(&mut self, now: Timestamp) {
        self.temporary.retain(|it| now < it.until);
        self.groups.extend(self.temporary.iter().map(|it| it.group.clone()));
    }
}

impl Actor {
    /// Returns the actor with the groups that it has at `now`, including temporary ones.
    #[must_use]
    pub fn with_groups_at(mut self, now: Timestamp) -> Self {
        self.principal.join_temporary_groups(now);
        self.chain.iter_mut().for_each(|principal| principal.join_temporary_groups(now));
        self
    }

    /// Returns true if a membership that [`Actor::with_groups_at`] added has ended by `now`.
    #[inline]
    #[must_use]
    pub fn has_expired_membership(&self, now: Timestamp) -> bool {
        let has_lost = |one: &Principal| one.temporary.iter().any(|it| it.until <= now);
        has_lost(&self.principal) || self.chain.iter().any(has_lost)
    }
}
