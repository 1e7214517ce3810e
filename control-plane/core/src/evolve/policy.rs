//! Applies a new policy set.

use writ_model::config::PolicyFile;

use crate::event::EventEnvelope;
use crate::state::ControlState;
use crate::types::actor::ActorName;

/// Applies a `PoliciesApplied` event.
pub(super) fn store_policies(
    state: &mut ControlState,
    envelope: &EventEnvelope,
    files: &[PolicyFile],
) {
    state.policies = files.to_vec().into();
    if !matches!(envelope.actor, ActorName::Node(_)) {
        state.log.policies_changed_at = Some(envelope.at);
    }
}
