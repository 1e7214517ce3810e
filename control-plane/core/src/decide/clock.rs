//! Handles a step back of the leader's clock (ADR 35).
//!
//! The log cannot tell which of the two times is right, or since when the clock was wrong. Each short-lived grant may
//! therefore last too long, or may have expired already, so all of them end.

use writ_model::Timestamp;

use super::approvals::{access, deployments};
use super::key_rotation::void_unused_secrets;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::clock::STEP_BACK_TOLERANCE;

/// The reason recorded for the approvals and the deployments that end.
const REASON: &str = "the control plane's clock was set back; ask again";

/// Returns the events for a clock that shows `at` after it has shown `from`, or the time of the latest event.
pub(super) fn events_for_set_back(
    state: &ControlState,
    at: Timestamp,
    from: Timestamp,
) -> Vec<Event> {
    let from = from.max(state.log.clock.at);
    if from.since(at) <= STEP_BACK_TOLERANCE {
        return Vec::new();
    }
    let mut events = vec![Event::ClockSetBack { from }];

    for approval in state.approvals.values() {
        // A template stays, with a corrected expiry. Emergency access still needs its review.
        let stays = approval.request.template().is_some() || approval.awaits_review();
        if approval.status.can_expire() && !stays {
            events.push(Event::ApprovalCancelled {
                id: approval.id.clone(),
                reason: REASON.to_owned(),
            });
        }
        events.extend(deployments::end_events(approval, REASON));
    }

    for user in state.principals.values() {
        events.extend(user.temporary.iter().map(|it| access::revocation_event(&user.id, it)));
    }
    for (given, _) in state.active_delegations(at) {
        let id = given.token.id.clone();
        events.push(Event::TokenRevoked { id, expires_at: given.token.expires_at });
    }

    events.extend(void_unused_secrets(state));
    events
}
