//! The commands that the control plane accepts. Time and random ids are inputs (C2).

pub(crate) mod approvals;
pub(crate) mod cluster;
pub(crate) mod databases;
pub(crate) mod federation;
pub(crate) mod fleet;
pub(crate) mod identity;
pub(crate) mod key_rotation;
pub(crate) mod monitoring;
pub(crate) mod notifications;
pub(crate) mod policy;
pub(crate) mod reviews;

use writ_model::config::TokenKey;
use writ_model::{Principal, Timestamp};

use crate::types::actor::ActorName;

/// A command with its actor and time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Submission {
    /// The caller, already authenticated.
    pub actor: ActorName,
    /// The time according to the leader's clock.
    pub at: Timestamp,
    /// The command.
    pub command: Command,
}

/// Any command. The commands of each feature are defined in that feature's module.
///
/// A command is serialized only while it waits for approval, so this is not part of the log format.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Command {
    /// Creates the initial state. Only the system may submit this, and only once.
    Bootstrap {
        cluster: String,
        admin: Principal,
        token_key: TokenKey,
    },
    Identity(identity::IdentityCommand),
    Federation(federation::FederationCommand),
    Policy(policy::PolicySetCommand),
    Databases(databases::DatabaseCommand),
    Fleet(fleet::FleetCommand),
    Approvals(approvals::ApprovalCommand),
    Cluster(cluster::ClusterCommand),
    Notifications(notifications::NotificationCommand),
    Monitoring(monitoring::MonitoringCommand),
    Review(reviews::ReviewCommand),
    #[serde(skip)]
    Slack(notifications::SlackCommand),
    /// Casts an approving `vote` on the request for `change`. The last vote also makes the change.
    ApproveChange {
        vote: approvals::ApprovalCommand,
        change: Box<Command>,
    },
    /// Applies all of these commands in one epoch, or none of them.
    Batch(Vec<Command>),
}

impl Command {
    /// Returns true if a repeated request may be given this command's earlier result.
    ///
    /// That is safe only if the request determines the command. C6: a login depends on what the
    /// provider says now, and a refusal on the caller's rights now, so they are decided every time.
    #[must_use]
    pub fn can_reuse_result_on_retry(&self) -> bool {
        use federation::FederationCommand::{EndLogin, LogInUser, LogInWorkload};
        !matches!(
            self,
            Self::Federation(LogInUser { .. } | LogInWorkload { .. } | EndLogin { .. })
                | Self::Identity(
                    identity::IdentityCommand::NoteRefused { .. }
                        | identity::IdentityCommand::UseLoginKey { .. }
                )
        )
    }
}

impl From<identity::IdentityCommand> for Command {
    fn from(command: identity::IdentityCommand) -> Self {
        Self::Identity(command)
    }
}

impl From<federation::FederationCommand> for Command {
    fn from(command: federation::FederationCommand) -> Self {
        Self::Federation(command)
    }
}

impl From<policy::PolicySetCommand> for Command {
    fn from(command: policy::PolicySetCommand) -> Self {
        Self::Policy(command)
    }
}

impl From<databases::DatabaseCommand> for Command {
    fn from(command: databases::DatabaseCommand) -> Self {
        Self::Databases(command)
    }
}

impl From<fleet::FleetCommand> for Command {
    fn from(command: fleet::FleetCommand) -> Self {
        Self::Fleet(command)
    }
}

impl From<cluster::ClusterCommand> for Command {
    fn from(command: cluster::ClusterCommand) -> Self {
        Self::Cluster(command)
    }
}

impl From<approvals::ApprovalCommand> for Command {
    fn from(command: approvals::ApprovalCommand) -> Self {
        Self::Approvals(command)
    }
}

impl From<notifications::NotificationCommand> for Command {
    fn from(command: notifications::NotificationCommand) -> Self {
        Self::Notifications(command)
    }
}

/// The actor and the time of a command.
pub(crate) type CommandContext<'a> = (&'a ActorName, Timestamp);
