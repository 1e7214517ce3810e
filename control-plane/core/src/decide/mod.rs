//! Decides a command against the state, yielding events or a refusal. Authorization is checked
//! here, so that no caller can omit it.

pub(crate) mod approvals;
pub(crate) mod chain;
mod clock;
mod cluster;
pub(crate) mod confusable_names;
mod databases;
pub(crate) mod dispatch;
mod federation;
pub(crate) mod fleet;
pub(crate) mod gate;
mod identity;
mod key_rotation;
mod monitoring;
mod notifications;
pub(crate) mod policy;
mod restore;
mod reviews;

use writ_model::Timestamp;

use self::dispatch::decide_without_admin_approval;
use self::gate::grants::prepend_grant_use_events;
use crate::command::policy::PolicyCheck;
use crate::command::{Command, Submission};
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::refusal::Refusal;
use crate::views::approvals::format_truncated_name_list;

/// Returns the events that a command causes. The list is empty if the command would change nothing.
pub fn decide(
    state: &ControlState,
    submission: &Submission,
    check_policies: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let events = decide_without_admin_approval(state, submission, check_policies)?;
    let mut events = gate::enforce_approval(state, submission, events)?;
    if let Command::ApproveChange { change, .. } = &submission.command {
        events.extend(decide_approved_change(state, submission.at, &events, change)?);
    }
    events.extend(identity::tokens::revoke_dependents(state, submission.at, &events));
    events.extend(identity::administrator_rule::administrator_changes(state, &events));
    events.extend(identity::administrator_rule::auto_enable_event(state, submission, &events));
    Ok(events)
}

/// Handles an approving vote on a configuration change that needs a second administrator.
///
/// `command` is the requested change, and `vote_events` are the events of the vote itself. The
/// state may have changed since the request, so this fails unless `command` still has exactly the
/// requested effect.
///
/// Returns the events that make the change if this vote completes the approval. Returns no events
/// if more votes are needed, or if the command issues a secret such as a token. The author then
/// runs the command again, so that the voter does not receive the secret.
fn decide_approved_change(
    state: &ControlState,
    at: Timestamp,
    vote_events: &[Event],
    command: &Command,
) -> Result<Vec<Event>, Refusal> {
    // Find the request that the vote is on.
    let not_a_change = || Refusal::Invalid("the vote is not on a configuration change".to_owned());
    let mut approval_ids = vote_events.iter().filter_map(|event| event.approval_id());
    let approval = approval_ids.find_map(|id| state.approvals.get(id)).ok_or_else(not_a_change)?;
    let Approval { id, request, requested_at, .. } = approval;
    let change = request.config().ok_or_else(not_a_change)?;

    let outdated = |why: String| {
        Refusal::Conflict(format!(
            "{id} can no longer be approved, and nothing was applied: {why}; deny it, and ask its author for a new request"
        ))
    };

    // Compute the events that the command would cause, in its author's name. A command that issues
    // a secret (`applies_on_approval` is false) is evaluated at the time of the request, because
    // the secret's lifetime was measured from then.
    let at = if change.applies_on_approval() { at } else { *requested_at };
    let submission = Submission {
        actor: ActorName::Principal(request.principal.clone()),
        at,
        command: command.clone(),
    };
    // The policy check is skipped, because the policy was compiled when it was requested.
    let change_events = decide_without_admin_approval(state, &submission, &|_| Ok(()))
        .map_err(|refusal| outdated(refusal.to_string()))?;

    // The change must still be exactly the one that was requested.
    let current_change = gate::describe_change(state, &submission, &change_events)?;
    if current_change.digest != request.binding_digest {
        const LISTED_ACTIONS_MAX: usize = 3;
        return Err(outdated(format!(
            "its objects have changed since it was requested ({})",
            format_truncated_name_list(change.actions.clone(), LISTED_ACTIONS_MAX)
        )));
    }

    // The vote that completes the approval emits `ApprovalGranted`. Only that vote makes the
    // change, and marks the approval as used.
    let is_granted = vote_events.iter().any(|event| matches!(event, Event::ApprovalGranted { .. }));
    if !is_granted || !change.applies_on_approval() {
        return Ok(Vec::new());
    }
    Ok(prepend_grant_use_events(state, at, id, &current_change, change_events))
}
