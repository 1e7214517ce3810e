//! The two-administrator rule as a stored setting (C7).

use serde::{Deserialize, Serialize};
use writ_model::PrincipalId;

use crate::persistent_map::PersistentMap;

/// The name of the first user if the installation names nobody. It stands for no person.
pub const BOOTSTRAP_USER: &str = "admin";

/// The reason for which the setting got its value. This is part of the log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleChangeCause {
    /// A second person became an administrator who has logged in.
    SecondAdministrator,
    /// An administrator's command.
    Command,
    /// A command on a control plane machine.
    Recovery,
}

/// The stored setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdministratorRule {
    /// True if guarded changes need two administrators.
    pub enabled: bool,
    /// The users who have logged in through an identity provider. SCIM alone does not add a user here.
    pub(crate) signed_in: PersistentMap<PrincipalId, ()>,
}

/// A change of who is an administrator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdministratorChange {
    /// The principal joined the group `admins`.
    Joined,
    /// The principal left that group.
    Left,
    /// A member of that group was enabled.
    Enabled,
    /// A member of that group was disabled.
    Disabled,
}
