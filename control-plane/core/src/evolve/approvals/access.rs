//! Applies the start and the end of temporary access.

use writ_model::Timestamp;
use writ_model::approval::access::TemporaryMembership;

use crate::event::Event;
use crate::state::ControlState;

/// Applies `AccessGranted` or `AccessRevoked`. No event marks the scheduled end of a membership.
pub(crate) fn evolve(state: &mut ControlState, at: Timestamp, event: &Event) {
    let (Event::AccessGranted { id, request, .. } | Event::AccessRevoked { id, request, .. }) =
        event
    else {
        return;
    };
    let Some(user) = state.principals.get_mut(id) else { return };
    user.temporary.retain(|it| at < it.until && it.request != *request);
    if let Event::AccessGranted { group, until, .. } = event {
        user.temporary.push(TemporaryMembership {
            request: request.clone(),
            group: group.clone(),
            until: *until,
        });
    }
}
