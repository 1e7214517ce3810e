//! The commands that the control plane accepts. Time and random ids are inputs (C2).

use writ_model::config::TokenKey;
use writ_model::{Principal, Timestamp};

use crate::event::ActorName;
use crate::{approvals, cluster, databases, fleet, identity, policy};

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

/// Any command. The commands of each subject are defined in that subject's module.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates the initial state. Only the system may submit this, and only once.
    Bootstrap {
        cluster: String,
        admin: Principal,
        token_key: TokenKey,
    },
    Identity(identity::Command),
    Policy(policy::Command),
    Databases(databases::Command),
    Fleet(fleet::Command),
    Approvals(approvals::Command),
    Cluster(cluster::Command),
}

impl From<identity::Command> for Command {
    fn from(command: identity::Command) -> Self {
        Self::Identity(command)
    }
}

impl From<policy::Command> for Command {
    fn from(command: policy::Command) -> Self {
        Self::Policy(command)
    }
}

impl From<databases::Command> for Command {
    fn from(command: databases::Command) -> Self {
        Self::Databases(command)
    }
}

impl From<fleet::Command> for Command {
    fn from(command: fleet::Command) -> Self {
        Self::Fleet(command)
    }
}

impl From<cluster::Command> for Command {
    fn from(command: cluster::Command) -> Self {
        Self::Cluster(command)
    }
}

impl From<approvals::Command> for Command {
    fn from(command: approvals::Command) -> Self {
        Self::Approvals(command)
    }
}
