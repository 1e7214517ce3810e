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

pub(crate) fn prepend_grant_use_events(
    state: &ControlState,
    at: Timestamp,
    id: &ApprovalId,
    needed: &UnapprovedChange,
    events: Vec<Event>,
) -> Vec<Event> {
    let used =
        Event::ApprovalUsed { id: id.clone(), binding_digest: needed.digest, key: id.to_string() };

    // Otherwise they would show a wrong diff, and could be used after a rollback.
    let is_outdated = |it: &&Approval| {
        it.id != *id
            && needed.change.policies.is_some()
            && it.request.config().is_some_and(|it| it.policies.is_some())
    };
    let cancelled = state.open_config_change_requests(at).filter(is_outdated).map(|it| {
        Event::ApprovalCancelled {
            id: it.id.clone(),
            reason: format!("{id} changed the policy first"),
        }
    });

    [used].into_iter().chain(cancelled).chain(events).collect()
}
