//! The control plane's state: a fold over the log's events that is identical on every node (C1).

pub(crate) mod approvals;
pub(crate) mod callers;
mod databases;
mod federation;
pub(crate) mod fleet;
mod gate;
mod identity;
mod key_rotation;
pub(crate) mod monitoring;
mod notifications;
pub(crate) mod restore;
mod reviews;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::config::{
    Database, Environment, PolicyFile, PrincipalLookup, TokenKey, resolve_actor,
};
use writ_model::time::ClockSetBack;
use writ_model::{
    Actor, ApprovalId, DatabaseKey, EdgeId, EnvironmentName, Epoch, EventSeq, GroupName, Principal,
    PrincipalId, Timestamp,
};

use crate::event::FIRST_FORMAT_LEVEL;
use crate::persistent_map::{CopyOnWrite, PersistentMap};
use crate::types::approvals::Approval;
use crate::types::clock::LogClock;
use crate::types::cluster::ControlNodes;
use crate::types::databases::classifications::ClassifiedColumns;
use crate::types::fleet::{DepartedNodes, FleetNode, JoinToken};
use crate::types::gate::RuleOptions;
use crate::types::hash::EventHash;
use crate::types::identity::password::ServicePasswords;
use crate::types::identity::{CredentialRegistry, UserHistory};
use crate::types::key_rotation::KeyRotation;
use crate::types::monitoring::MonitoringState;
use crate::types::notifications::NotificationState;
use crate::types::restore::LostEvents;
use crate::types::reviews::ReviewState;

/// The format version of [`ControlState`]. Saved states with another version are unusable. Increment it
/// whenever the same log would yield a different state or a different serialization.
pub const STATE_FORMAT: u32 = 1;

/// Metadata about the log itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStatus {
    /// The log level, which limits the events that may be written. See
    /// [`crate::Event::min_format_level`].
    pub level: u32,
    /// The time of the events.
    pub clock: LogClock,
    /// The latest report that the lake holds events from a different copy of this log.
    pub diverged: Option<String>,
    /// The node that proved a newer configuration, until a restore is declared.
    pub node_ahead: Option<EdgeId>,
    /// The events lost when the log was restored from a backup.
    pub lost: Option<LostEvents>,
    /// The time of the last policy change, unless it was recovered from a node.
    pub policies_changed_at: Option<Timestamp>,
    /// The control plane nodes that replicate the log.
    pub nodes: ControlNodes,
    /// The rotation of the keys that those nodes share.
    pub keys: KeyRotation,
    /// The cryptographic modules that the nodes have reported.
    pub crypto_modules: std::collections::BTreeSet<String>,
    /// The channels that consume the log.
    pub notifications: NotificationState,
    /// The detections that examine the audit log, their alerts, and the disclosure index.
    pub monitoring: MonitoringState,
    /// The access reviews of memberships.
    pub reviews: ReviewState,
}

impl Default for LogStatus {
    fn default() -> Self {
        Self {
            level: FIRST_FORMAT_LEVEL,
            crypto_modules: Default::default(),
            clock: LogClock::default(),
            diverged: None,
            node_ahead: None,
            lost: None,
            policies_changed_at: None,
            nodes: ControlNodes::default(),
            keys: KeyRotation::default(),
            notifications: NotificationState::default(),
            monitoring: MonitoringState::default(),
            reviews: ReviewState::default(),
        }
    }
}

/// The control plane's entire state. It is cloned for each batch of events, and clones share
/// unchanged data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    /// The cluster's name; empty before the first event.
    pub cluster: String,
    /// The sequence number of the last event.
    pub last: EventSeq,
    /// Its hash.
    pub last_hash: EventHash,
    /// The current epoch.
    pub epoch: Epoch,
    /// Users, services and agents.
    pub principals: PersistentMap<PrincipalId, Principal>,
    /// The passwords of services.
    pub passwords: PersistentMap<PrincipalId, ServicePasswords>,
    /// Invitations, login keys, tokens and trusted issuers.
    pub credentials: CredentialRegistry,
    /// The past status of users, for the two-administrator rule.
    pub user_history: UserHistory,
    /// All groups.
    pub groups: CopyOnWrite<BTreeSet<GroupName>>,
    /// All environments.
    pub environments: PersistentMap<EnvironmentName, Environment>,
    /// The options of the two-administrator rule.
    pub rule_options: RuleOptions,
    /// All databases.
    pub databases: PersistentMap<DatabaseKey, Database>,
    /// The column classifications of each database.
    pub classifications: PersistentMap<DatabaseKey, ClassifiedColumns>,
    /// The policy set.
    pub policies: CopyOnWrite<Vec<PolicyFile>>,
    /// Keys that verify tokens.
    pub token_keys: Vec<TokenKey>,
    /// Outstanding join tokens, by hash.
    pub join_tokens: PersistentMap<EventHash, JoinToken>,
    /// Enrolled nodes.
    pub nodes: PersistentMap<EdgeId, FleetNode>,
    /// Nodes that were removed or replaced.
    pub departed_nodes: DepartedNodes,
    /// Metadata about the log.
    pub log: LogStatus,
    /// All active approvals, and the most recent ended ones.
    pub approvals: PersistentMap<ApprovalId, Approval>,
}

impl PrincipalLookup for ControlState {
    fn principal(&self, id: &PrincipalId) -> Option<&Principal> {
        self.principals.get(id)
    }

    fn is_revoked(&self, token: &str) -> bool {
        self.credentials.tokens.revoked.contains_key(token)
    }

    fn clock_set_backs(&self) -> &[ClockSetBack] {
        &self.log.clock.set_backs
    }
}

impl ControlState {
    /// Resolves a principal with everyone it acts for.
    pub fn resolve_actor_chain(
        &self,
        id: &PrincipalId,
    ) -> Result<Actor, writ_model::config::ActorError> {
        resolve_actor(self, id)
    }

    /// Returns true if `id` is enabled, and it and every principal it acts for are direct members
    /// of one of `groups`. An agent never has more rights than those it acts for.
    #[must_use]
    pub fn is_member(&self, id: &PrincipalId, groups: &[&str]) -> bool {
        let is_one =
            |one: &Principal| one.groups.iter().any(|group| groups.contains(&group.as_str()));
        self.resolve_actor_chain(id)
            .is_ok_and(|actor| is_one(&actor.principal) && actor.chain.iter().all(is_one))
    }
}
