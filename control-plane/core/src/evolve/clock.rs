//! Corrects the deadlines that outlast a step back of the leader's clock. Other events end the short-lived grants.

use writ_model::Timestamp;
use writ_model::time::ClockSetBack;

use crate::event::EventEnvelope;
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::state::ControlState;
use crate::types::identity::invitation::LOGIN_KEY_LIFETIME;

/// Applies a `ClockSetBack` event.
pub(super) fn apply_set_back(state: &mut ControlState, envelope: &EventEnvelope, from: Timestamp) {
    let step = state.log.clock.set_back(envelope.epoch, from, envelope.at);
    state.log.nodes.invitations = PersistentMap::default();
    if step.wrong_since.is_none() {
        return;
    }

    correct_credentials(state, step);
    correct_short_deadlines(state, step);
    clamp_past_times(state, step.to);
}

/// Moves back the expiry of what lasts for days, as the verifier of a token does.
fn correct_credentials(state: &mut ControlState, step: ClockSetBack) {
    state.credentials.keys.update_all(|keys| {
        for key in keys {
            let issued_at = key.expires_at.minus(LOGIN_KEY_LIFETIME);
            key.expires_at = key.expires_at.minus(step.correction_for(issued_at));
        }
    });

    state.credentials.tokens.outstanding.update_all(|given| {
        let correction = step.correction_for(given.at);
        given.at = given.at.minus(correction);
        given.token.expires_at = given.token.expires_at.minus(correction);
    });

    state.approvals.update_all(|approval| {
        if approval.status.can_expire() {
            let correction = step.correction_for(approval.requested_at);
            approval.requested_at = approval.requested_at.minus(correction);
            approval.expires_at = approval.expires_at.minus(correction);
        }
    });

    // A review that began in the future would be due too late.
    let reviews = &mut state.log.reviews;
    if reviews.latest.is_some_and(|(_, started_at)| started_at > step.to) {
        reviews.items.update_all(|items| {
            for item in items.values_mut() {
                item.due_at = item.due_at.minus(step.step());
            }
        });
    }
}

/// Moves back the deadlines whose start is not recorded.
fn correct_short_deadlines(state: &mut ControlState, step: ClockSetBack) {
    let step = step.step();
    let keys = &mut state.log.keys;
    for overlap_ends in keys.earlier_ends.values_mut().chain(&mut keys.overlap_ends) {
        *overlap_ends = overlap_ends.minus(step);
    }
    state
        .log
        .notifications
        .slack_links
        .update_all(|link| link.expires_at = link.expires_at.minus(step));
    state.nodes.update_all(|node| {
        if let Some(drain) = &mut node.drain {
            drain.deadline = drain.deadline.minus(step);
        }
    });
}

/// Moves the times from which a period is measured out of the future.
fn clamp_past_times(state: &mut ControlState, now: Timestamp) {
    let log = &mut state.log;
    let review_start = log.reviews.latest.as_mut().map(|(_, started_at)| started_at);
    let restore = log.lost.as_mut().map(|lost| &mut lost.detected_at);
    let times =
        [review_start, restore, log.policies_changed_at.as_mut(), log.keys.rotated_at.as_mut()];

    for time in times.into_iter().flatten().chain(log.notifications.silent_edges.values_mut()) {
        *time = now.min(*time);
    }
    log.monitoring.searches.update_all(|(started_at, _)| *started_at = now.min(*started_at));
}
