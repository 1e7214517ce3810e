//! The policy set, which is always replaced as a whole.

use writ_model::config::{PolicyFile, policy_digest};

use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::policy::{PolicyCheck, PolicySetCommand};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::refusal::Refusal;

/// The largest policy set, in bytes of text.
pub const POLICY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of files in a policy set.
const POLICY_FILES_MAX: usize = 1_000;

pub(super) fn decide(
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

/// Decides the replacement of all policies by `files`, which must pass `check`. Returns no event if
/// the policies are unchanged.
fn replace_policies(
    state: &ControlState,
    files: &[PolicyFile],
    check: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let bytes: usize = files.iter().map(|file| file.text.len()).sum();
    if bytes > POLICY_BYTES_MAX || files.len() > POLICY_FILES_MAX {
        return Err(Refusal::Invalid(format!(
            "a policy set can have at most {POLICY_FILES_MAX} files and {POLICY_BYTES_MAX} bytes; this one has {} and {bytes}",
            files.len()
        )));
    }

    // A lone carriage return ends a Cedar comment, but not a line of a diff. It could therefore
    // hide a rule from the approver.
    for file in files {
        let has_lone_carriage_return = file.text.lines().any(|line| line.contains('\r'));
        if has_lone_carriage_return {
            return Err(Refusal::Invalid(format!(
                "{} has a carriage return without a line feed; use LF or CRLF line endings",
                file.name
            )));
        }
    }

    check(files).map_err(Refusal::Policy)?;
    if *state.policies == files {
        return Ok(Vec::new());
    }
    Ok(vec![Event::PoliciesApplied { files: files.to_vec() }])
}
