//! The options of the two-administrator rule, and the changes that wait for it (C7).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::approval::access::OBSERVE_GROUP;
use writ_model::config::PolicyFile;
use writ_model::{BindingDigest, GroupName, PrincipalId};

use crate::{GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA};

/// The groups that have rights in Writ itself, whatever the policy says.
pub(crate) const ALWAYS_GUARDED_GROUPS: [&str; 4] =
    [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA, OBSERVE_GROUP];

/// A configuration change, as its approvers see it. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The effects, such as "add user:dana to dba".
    pub actions: Vec<String>,
    /// The proposed policy set, if the change replaces the one in force.
    pub policies: Option<Vec<PolicyFile>>,
    /// The difference between these two sets, as a unified diff.
    pub diff: String,
    /// The output of `writ policy plan`. The requester supplies it, and nothing verifies it.
    pub plan: String,
    /// The command.
    pub proposal: Proposal,
}

/// The command that a request proposes. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The command and its old and new values. They are encrypted, because auditors read the log.
    pub sealed: String,
    /// True if the author must collect a secret after the approval.
    pub issues_secret: bool,
    /// The encrypted settings in the command. A repeated command reuses them, and so finds this request.
    pub sealed_settings: Vec<String>,
}

impl ConfigChange {
    /// Returns true if the last vote makes the change.
    #[must_use]
    pub fn applies_on_approval(&self) -> bool {
        !self.proposal.issues_secret
    }
}

/// A change that was refused for lack of an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnapprovedChange {
    /// The change, still without a diff, a plan and its encrypted command.
    pub change: ConfigChange,
    /// The old and new values. They include connection details, which only administrators may read.
    pub values: Vec<ChangedValue>,
    /// True if the approvers must log in again.
    pub step_up: bool,
    /// The principals that may not approve it, besides its author.
    pub excluded_voters: Vec<PrincipalId>,
    /// The digest of its author, and of each object before and after it.
    pub digest: BindingDigest,
}

/// One setting of an object, before and after a change. An empty text means that it is not set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedValue {
    /// The object, such as "database prod/shop".
    pub object: String,
    /// The setting's name, with dots between levels.
    pub setting: String,
    /// The value before the change.
    pub old: String,
    /// The value after it.
    pub new: String,
}

/// The options. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleOptions {
    /// The groups whose members one administrator may change. All others are guarded.
    pub open_groups: BTreeSet<GroupName>,
    /// True if requests for changes have `@step_up`.
    pub step_up: bool,
}

impl Default for RuleOptions {
    fn default() -> Self {
        Self {
            open_groups: ["analysts", "developers"].into_iter().flat_map(str::parse).collect(),
            step_up: false,
        }
    }
}
