//! Uses the grant of a second administrator for the change that it covers (C7).

use writ_model::{ApprovalId, Timestamp};

use crate::event::Event;
use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::ApprovalStatus;
use crate::types::gate::UnapprovedChange;
use crate::types::refusal::Refusal;

/// Returns `events` with the use of the granted request for `needed`. Fails if there is none.
pub(super) fn consume_grant(
    state: &ControlState,
    at: Timestamp,
    needed: UnapprovedChange,
    events: Vec<Event>,
) -> Result<Vec<Event>, Refusal> {
    let covers = |it: &&Approval| {
        it.request.binding_digest == needed.digest
            && it.status == ApprovalStatus::Granted
            && state.first_incomplete_step(&it.request, &state.valid_approvers(it, at)).is_none()
    };
    let Some(Approval { id, .. }) = state.open_config_change_requests(at).find(covers) else {
        return Err(Refusal::NeedsApproval(Box::new(needed)));
    };
    Ok(prepend_grant_use_events(state, at, id, &needed, events))
}

/// Returns the `events` of an approved configuration change, preceded by an event that marks
/// approval `id` as used. `needed` describes the change that needed this approval.
pub(crate) fn prepend_grant_use_events(
    state: &ControlState,
    at: Timestamp,
    id: &ApprovalId,
    needed: &UnapprovedChange,
    events: Vec<Event>,
) -> Vec<Event> {
    let mut all_events = vec![Event::ApprovalUsed {
        id: id.clone(),
        binding_digest: needed.digest,
        key: id.to_string(),
    }];

    // Other open requests to change the policy were made against the policy that is now replaced.
    // They would show a wrong diff, and could be used after a rollback, so they are cancelled.
    if needed.change.policies.is_some() {
        for other in state.open_config_change_requests(at) {
            let changes_policy =
                other.request.config().is_some_and(|change| change.policies.is_some());
            if other.id != *id && changes_policy {
                let reason = format!("{id} changed the policy first");
                all_events.push(Event::ApprovalCancelled { id: other.id.clone(), reason });
            }
        }
    }

    all_events.extend(events);
    all_events
}
