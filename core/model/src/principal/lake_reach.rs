//! The audit records that a principal may read.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Principal;
use crate::config::EdgeConfig;
use crate::ids::{GroupName, PrincipalKind};

/// Members of any of these may read the whole lake.
pub const READER_GROUPS: [&str; 2] = ["auditors", "admins"];
/// The prefix of groups whose members may read one environment, such as `auditors-prod`.
pub const ENVIRONMENT_READER_PREFIX: &str = "auditors-";

/// The records that a restricted principal may read: the union of these sets.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PrincipalReach {
    /// The environments that it audits.
    pub environments: BTreeSet<String>,
    /// The databases that one of its groups owns, as `ENVIRONMENT/NAME`.
    pub databases: BTreeSet<String>,
    /// The user whose own records it may read, including those of agents that acted for the user.
    pub person: Option<String>,
}

impl PrincipalReach {
    /// Returns a principal's reach, or `None` if it may read everything.
    pub fn for_principal(principal: &Principal, config: &EdgeConfig) -> Option<Self> {
        let groups = || principal.groups.iter().map(GroupName::as_str);
        if groups().any(|group| READER_GROUPS.contains(&group)) {
            return None;
        }
        let audits = groups().filter_map(|group| group.strip_prefix(ENVIRONMENT_READER_PREFIX));
        let owns = principal.groups.iter().filter_map(|group| config.owners.get(group)).flatten();
        let is_person = principal.id.kind() == PrincipalKind::User;
        Some(Self {
            environments: audits.filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            databases: owns.map(ToString::to_string).collect(),
            person: is_person.then(|| principal.id.to_string()),
        })
    }

    /// Returns true if the principal may read nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if this includes everything in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        self.environments.is_superset(&other.environments)
            && self.databases.is_superset(&other.databases)
            && (other.person.is_none() || self.person == other.person)
    }
}
