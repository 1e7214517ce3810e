//! Past policy sets and group memberships, folded from the control plane's events.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use writ_model::approval::access::TemporaryMembership;
use writ_model::config::PolicyFile;
use writ_model::{ApprovalId, GroupName, Principal, PrincipalId, Timestamp};

/// The events that change the inputs of decisions, or approve such a change.
#[allow(missing_docs)] // the log's own names
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum DecisionInputEvent {
    PoliciesApplied { files: Vec<PolicyFile> },
    PrincipalAdded { principal: Principal },
    PrincipalGroupsSet { id: PrincipalId, groups: BTreeSet<GroupName> },
    PrincipalDisabled { id: PrincipalId },
    AccessGranted { id: PrincipalId, request: ApprovalId, group: GroupName, until: Timestamp },
    AccessRevoked { id: PrincipalId, request: ApprovalId },
    ApprovalVoted { id: ApprovalId, vote: Vote },
    ApprovalUsed { id: ApprovalId },
}

impl DecisionInputEvent {
    /// The names of these events in the log.
    pub const KINDS: [&str; 8] = [
        "policies_applied",
        "principal_added",
        "principal_groups_set",
        "principal_disabled",
        "access_granted",
        "access_revoked",
        "approval_voted",
        "approval_used",
    ];
}

/// The part of a vote that the history keeps.
#[derive(Debug, Deserialize)]
pub struct Vote {
    approver: PrincipalId,
}

/// One policy set, without the default pack.
#[derive(Debug, Clone, Default)]
pub struct PolicyVersion {
    /// The first epoch with this set.
    pub epoch: u64,
    /// The time of the change, in microseconds since the Unix epoch.
    pub applied_at: i64,
    /// Its author.
    pub applied_by: String,
    /// Its approvers.
    pub approved_by: Vec<PrincipalId>,
    /// The files.
    pub files: Vec<PolicyFile>,
}

/// The policy sets and the principals of all epochs.
#[derive(Debug, Clone)]
pub struct PolicyHistory {
    /// In order. Version 0 is the default pack alone.
    pub versions: Vec<PolicyVersion>,
    /// The states of each principal, by the epoch in which they began.
    principals: BTreeMap<PrincipalId, BTreeMap<u64, Principal>>,
    /// The voters of the approvals that have not been used yet.
    voters: BTreeMap<ApprovalId, Vec<PrincipalId>>,
    /// The time and the actor of the last use of an approval, with its voters.
    last_used: Option<((i64, String), Vec<PrincipalId>)>,
}

impl Default for PolicyHistory {
    fn default() -> Self {
        Self {
            versions: vec![PolicyVersion::default()],
            principals: Default::default(),
            voters: Default::default(),
            last_used: Default::default(),
        }
    }
}

impl PolicyHistory {
    /// Adds the next event of the log, with its epoch, its time and its actor.
    pub fn apply_event(
        &mut self,
        change: DecisionInputEvent,
        epoch: u64,
        at_micros: i64,
        actor: String,
    ) {
        use DecisionInputEvent as E;
        match change {
            // These events record the versions of the policy, and who approved each.
            E::ApprovalVoted { id, vote } => self.voters.entry(id).or_default().push(vote.approver),
            E::ApprovalUsed { id } => {
                let voters = self.voters.remove(&id);
                self.last_used = voters.map(|voters| ((at_micros, actor), voters));
            }
            E::PoliciesApplied { files } => {
                let approved_by = self.take_approvers(at_micros, &actor);
                self.versions.push(PolicyVersion {
                    epoch,
                    applied_at: at_micros,
                    applied_by: actor,
                    approved_by,
                    files,
                });
            }

            // Each of these events records a new state of a principal, starting at `epoch`.
            E::PrincipalAdded { principal } => {
                let id = principal.id.clone();
                self.principals.insert(id, BTreeMap::from([(epoch, principal)]));
            }
            E::PrincipalGroupsSet { id, groups } => {
                self.update_principal(&id, epoch, |principal| principal.groups = groups);
            }
            E::PrincipalDisabled { id } => {
                self.update_principal(&id, epoch, |principal| principal.temporary.clear());
            }
            E::AccessRevoked { id, request } => {
                self.update_principal(&id, epoch, |principal| {
                    principal.temporary.retain(|membership| membership.request != request);
                });
            }
            E::AccessGranted { id, request, group, until } => {
                self.update_principal(&id, epoch, |principal| {
                    // A new grant also discards the memberships that have expired.
                    principal.temporary.retain(|membership| membership.until.0 > at_micros);
                    principal.temporary.push(TemporaryMembership { request, group, until });
                });
            }
        }
    }

    /// Takes the approvers of the change that `actor` made at this time. A command that uses an
    /// approval logs that use first, with the same time and actor.
    fn take_approvers(&mut self, at_micros: i64, actor: &str) -> Vec<PrincipalId> {
        match self.last_used.take() {
            Some(((used_at, used_by), voters)) if used_at == at_micros && used_by == actor => {
                voters
            }
            _ => Vec::new(),
        }
    }

    fn update_principal(
        &mut self,
        id: &PrincipalId,
        epoch: u64,
        change: impl FnOnce(&mut Principal),
    ) {
        if let Some(mut principal) = self.principal_at_epoch(id, u64::MAX).cloned() {
            change(&mut principal);
            self.principals.entry(id.clone()).or_default().insert(epoch, principal);
        }
    }

    /// Returns a principal as it was in `epoch`.
    #[must_use]
    pub fn principal_at_epoch(&self, id: &PrincipalId, epoch: u64) -> Option<&Principal> {
        Some(self.principals.get(id)?.range(..=epoch).next_back()?.1)
    }

    /// Returns the number of the version that was in force in `epoch`.
    #[must_use]
    pub fn version_at_epoch(&self, epoch: u64) -> usize {
        self.versions.partition_point(|it| it.epoch <= epoch).saturating_sub(1)
    }

    /// Returns the number of the version in force.
    #[must_use]
    pub fn current_version(&self) -> usize {
        self.versions.len() - 1
    }
}
