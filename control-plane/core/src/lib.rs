//! The control plane's rules, as a pure state machine without I/O.
//!
//! Deciding a command against the state yields events or a refusal. Applying the events yields the
//! next state. Time and random ids are inputs (C2). The event log is hash-chained and has no gaps
//! (C1).
//!
//! The code is in layers. Each uses only the layers above it in this table, and gives a feature the
//! same module name.
//!
//! | Layer | Contents |
//! |---|---|
//! | `types` | The data that events carry and the state holds, and [`Refusal`] |
//! | `event` | [`Event`], its stored form and the hash chain |
//! | `state` | [`ControlState`] and the queries on it |
//! | `evolve` | [`ControlState::apply`], the only code that changes the state |
//! | `views` | Edge configurations, summaries, notifications and SCIM resources |
//! | `command` | [`Command`] and the commands of each feature |
//! | `decide` | [`decide()`]: the rules, and the check for a second administrator |
//!
//! The layers are private. This file exports their items by feature.

mod command;
mod decide;
mod event;
mod evolve;
pub mod persistent_map;
mod state;
mod types;
mod views;

pub use crate::views::groups::warn_of_misspelt_groups;
pub use command::fleet::SessionToEnd;
pub use command::policy::PolicyCheck;
pub use command::{Command, Submission};
pub use decide::approvals::join::{JOIN_TIME_LEFT_PERCENT_MIN, SESSIONS_JOINED_MAX};
pub use decide::chain::chain_events;
pub use decide::confusable_names::check_not_confusable;
pub use decide::decide;
pub use decide::dispatch::decide_commands_in_order;
pub use event::{
    ChainError, ChainLinks, EVENT_BYTES_MAX, Event, EventBody, EventEnvelope, EventReadError,
    LATEST_FORMAT_LEVEL, NewerLogError, RecordedEvent,
};
pub use persistent_map::PersistentMap;
pub use state::{ControlState, LogStatus, STATE_FORMAT};
pub use types::actor::{ActorName, NodeKind};
pub use types::approvals::request::{
    ApprovalRequest, ApprovalStatus, RequestDelegation, RequestSubject, TouchedColumn,
};
pub use types::approvals::waiters::{Waiter, WaiterList, WaitingSession};
pub use types::approvals::{Approval, Vote};
pub use types::databases::classifications::ClassifiedColumns;
pub use types::fleet::{DepartedNode, DepartedNodes, FleetNode, JoinToken, NodeDrain, host_names};
pub use types::gate::{ConfigChange, UnapprovedChange};
pub use types::hash::EventHash;
pub use types::identity::CredentialRegistry;
pub use types::identity::invitation::invitation_name;
pub use types::identity::tokens::IssuedToken;
pub use types::refusal::{Refusal, RefusalKind};
pub use types::restore::HeldConfigVersion;
pub use types::text::TEXT_BYTES_MAX;

/// May change everything in the control plane.
pub const GROUP_ADMINS: &str = "admins";
/// May approve held statements and correct classifications.
pub const GROUP_DBA: &str = "dba";
/// May read everything that the control plane lists.
pub const GROUP_AUDITORS: &str = "auditors";
/// The groups that every control plane starts with.
pub const INITIAL_GROUPS: [&str; 4] = [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA, "developers"];

/// Approval requests, votes, and the grants that they become (C4).
pub mod approvals {
    pub use crate::command::approvals::{
        ApprovalCommand, DeploymentCommand, PermittedAccess, PermittedDeployment, SlackVote,
    };
    pub use crate::decide::approvals::pending::{
        APPROVAL_TIMEOUT_MAX, PENDING_PER_EDGE_MAX, PENDING_PER_USER_MAX,
    };
    pub use crate::decide::approvals::step_up::LOGIN_AGE_MAX;
    pub use crate::evolve::approvals::ENDED_APPROVALS_KEPT_MAX;
    pub use crate::types::gate::Proposal;
    pub use crate::views::approvals as summary;
}

/// The control plane's own nodes.
pub mod cluster {
    pub use crate::command::cluster::ClusterCommand;
    pub use crate::types::clock::STEP_BACK_TOLERANCE;
    pub use crate::types::cluster::ControlNodes;
}

/// Environments, their databases, and column classifications.
pub mod databases {
    pub use crate::command::databases::DatabaseCommand;
    pub use crate::types::databases::login_methods;
}

/// Logins through an OpenID Connect provider, or with a workload's JWT (C6).
pub mod federation {
    pub use crate::command::federation::FederationCommand;
    pub use crate::types::federation::provider::IdentityProvider;
    pub use crate::types::federation::{ExternalAccount, Federation, claims, trust};
}

/// Edges and lakes: their enrolment, and operator commands.
pub mod fleet {
    pub use crate::command::fleet::FleetCommand;
    pub use crate::decide::fleet::operations::DRAIN_DURATION_MAX;
    pub use crate::decide::fleet::reconcile::missing_object_names;
    pub use crate::types::fleet::{host_names, workloads};
}

/// The check for a second administrator (C7).
pub mod gate {
    pub use crate::decide::gate::needs_approval;
    pub use crate::types::gate::{ChangedValue, RuleOptions};
}

/// Principals, groups and credentials.
pub mod identity {
    pub use crate::command::identity::IdentityCommand;
    pub use crate::types::identity::{
        UserHistory, administrator_rule, delegations, holders, invitation, password, review, tokens,
    };
}

/// Rotation of the CA and the signing keys (C6).
///
/// A rotation has three steps:
///
/// 1. **Stage.** Edges and lakes learn the new token key, and each control plane node receives the
///    private keys. No token is signed with the new key yet.
/// 2. **Activate.** The new keys sign. The previous keys stay trusted for an overlap.
/// 3. **Retire.** The previous keys are no longer trusted.
pub mod key_rotation {
    pub use crate::command::key_rotation::KeyCommand;
    pub use crate::types::key_rotation::{KeyRotation, OVERLAP_MAX, OVERLAP_MIN, StagedKeys};
}

/// Detection rules, their alerts, and the disclosure index.
pub mod monitoring {
    pub use crate::command::monitoring::MonitoringCommand;
    pub use crate::types::monitoring::{
        MonitoringState, alerts, detection_principal, disclosures, rules,
    };
}

/// Notification channels and Slack accounts.
pub mod notifications {
    pub use crate::command::notifications::{NotificationCommand, SlackCommand};
    pub use crate::types::notifications::{
        Channel, ChannelCursor, ChannelFilter, ChannelKind, NotificationKind, NotificationState,
        slack,
    };
    pub use crate::views::notifications as message;
}

/// The policy set.
pub mod policy {
    pub use crate::command::policy::PolicySetCommand;
    pub use crate::decide::policy::POLICY_BYTES_MAX;
}

/// A log that was restored from an older backup.
pub mod restore {
    pub use crate::state::restore::{awaits_restore_declaration, needs_restore_declaration};
    pub use crate::types::restore::{LostEvents, UNDECLARED_RESTORE_REASON};
}

/// Access reviews of memberships.
pub mod reviews {
    pub use crate::command::reviews::ReviewCommand;
    pub use crate::types::reviews::{
        ItemStatus, Membership, MembershipUsage, Need, ReviewDecision, ReviewItem, ReviewSettings,
        ReviewState,
    };
}

/// SCIM 2.0 provisioning.
pub mod scim {
    pub use crate::command::federation::{ScimCommand, ScimWrite};
    pub use crate::types::federation::scim::schema::{self, Attributes, scim_refusal};
    pub use crate::types::federation::scim::{ScimDirectory, ScimGroup, ScimResource, ScimUser};
    pub use crate::views::scim as query;
}
