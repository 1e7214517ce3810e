//! Decides a command against the state, yielding events or a refusal. Authorization is checked
//! here, so that no caller can omit it.

pub(crate) mod approvals;
pub(crate) mod chain;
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
    events.extend(identity::administrator_rule::auto_enable_event(state, submission, &events));
    Ok(events)
}

/// Checks that `command` still makes the change that was voted on. `voted` are the events of the
/// vote. Returns the events of the change after the last vote, and no events before it.
///
/// Each vote decides the command again, in its author's name. A command that issues a secret is not
/// applied here: its author runs it again, so that nobody else receives the secret.
fn decide_approved_change(
    state: &ControlState,
    at: Timestamp,
    voted: &[Event],
    command: &Command,
) -> Result<Vec<Event>, Refusal> {
    // Find the request that the vote is on.
    let not_a_change = || Refusal::Invalid("the vote is not on a configuration change".to_owned());
    let mut approval_ids = voted.iter().filter_map(|event| event.approval_id());
    let approval = approval_ids.find_map(|id| state.approvals.get(id)).ok_or_else(not_a_change)?;
    let Approval { id, request, requested_at, .. } = approval;
    let change = request.config().ok_or_else(not_a_change)?;

    let outdated = |why: String| {
        Refusal::Conflict(format!(
            "{id} can no longer be approved, and nothing was applied: {why}; deny it, and ask its author for a new request"
        ))
    };

    // Decide the command again. A command that issues a secret is decided at the time of the
    // request, because the secret's lifetime was measured from then.
    let at = if change.applies_on_approval() { at } else { *requested_at };
    let submission = Submission {
        actor: ActorName::Principal(request.principal.clone()),
        at,
        command: command.clone(),
    };
    // The policy check is skipped, because the policy was compiled when it was requested.
    let events = decide_without_admin_approval(state, &submission, &|_| Ok(()))
        .map_err(|refusal| outdated(refusal.to_string()))?;

    // The change must still be exactly the one that was requested.
    let needed = gate::describe_change(state, &submission, &events)?;
    if needed.digest != request.binding_digest {
        const LISTED_ACTIONS_MAX: usize = 3;
        return Err(outdated(format!(
            "its objects have changed since it was requested ({})",
            format_truncated_name_list(change.actions.clone(), LISTED_ACTIONS_MAX)
        )));
    }

    // Only the last vote applies the change, and only if the change issues no secret.
    let is_granted = voted.iter().any(|event| matches!(event, Event::ApprovalGranted { .. }));
    if !is_granted || !change.applies_on_approval() {
        return Ok(Vec::new());
    }
    Ok(prepend_grant_use_events(state, at, id, &needed, events))
}
