//! The policy set, which is always replaced as a whole.

use writ_model::config::{PolicyFile, policy_digest};

use crate::decide::{CommandContext, require_group_member};
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{EventEnvelope, GROUP_ADMINS};

/// The largest policy set, in bytes of text.
pub const POLICY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of files in a policy set.
pub const POLICY_FILES_MAX: usize = 1_000;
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
        /// The [`policy_digest`] of the set that the caller read.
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

pub(crate) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &PolicySetCommand,
    check: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS])?;
    match command {
        PolicySetCommand::ReplacePolicies { digest, .. }
            if *digest != policy_digest(&state.policies) =>
        {
            Err(Refusal::Conflict(format!(
                "the policy in force is no longer {digest}, so nothing was applied; see `writ policy history`, and plan again"
            )))
        }
        _ => replace_policies(state, command.files(), check),
    }
}

fn replace_policies(
    state: &ControlState,
    files: &[PolicyFile],
    check: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let bytes: usize = files.iter().map(|f| f.text.len()).sum();
    if bytes > POLICY_BYTES_MAX || files.len() > POLICY_FILES_MAX {
        return Err(Refusal::Invalid(format!(
            "a policy set can have at most {POLICY_FILES_MAX} files and {POLICY_BYTES_MAX} bytes; this one has {} and {bytes}",
            files.len()
        )));
    }

    // It ends a Cedar comment, but no line of a diff, and so could hide a rule from the approver.
    if let Some(file) = files.iter().find(|it| it.text.lines().any(|line| line.contains('\r'))) {
        return Err(Refusal::Invalid(format!(
            "{} has a carriage return without a line feed; use LF or CRLF line endings",
            file.name
        )));
    }

    check(files).map_err(Refusal::Policy)?;
    if *state.policies == files {
        return Ok(Vec::new());
    }
    Ok(vec![Event::PoliciesApplied { files: files.to_vec() }])
}

/// Applies a `PoliciesApplied` event.
pub(crate) fn store_policies(
    state: &mut ControlState,
    envelope: &EventEnvelope,
    files: &[PolicyFile],
) {
    state.policies = files.to_vec().into();
    if !matches!(envelope.actor, ActorName::Node(_)) {
        state.log.policies_changed_at = Some(envelope.at);
    }
}
