//! The commands that replace the policy set.

use writ_model::config::PolicyFile;

/// A callback that compiles a policy set and describes any errors. It is injected so that this
/// crate does not depend on a policy language.
pub type PolicyCheck<'a> = &'a dyn Fn(&[PolicyFile]) -> Result<(), String>;

/// A command that acts on the policy set.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum PolicySetCommand {
    /// Replaces the whole policy set.
    ApplyPolicies {
        /// All files of the new policy set.
        files: Vec<PolicyFile>,
    },
    /// Replaces the whole policy set, unless somebody has changed it since the caller read it.
    ReplacePolicies {
        /// All files of the new policy set.
        files: Vec<PolicyFile>,
        /// The [`writ_model::config::policy_digest`] of the set that the caller read.
        digest: String,
    },
}

impl PolicySetCommand {
    /// Returns the files of the new policy set.
    #[must_use]
    pub fn files(&self) -> &[PolicyFile] {
        let (Self::ApplyPolicies { files } | Self::ReplacePolicies { files, .. }) = self;
        files
    }
}
