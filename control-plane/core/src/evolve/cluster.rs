//! Applies the invitations, joins and removals of the control plane's own nodes.

use super::{fleet, key_rotation};
use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::hash::EventHash;

pub(super) fn apply_node_invited(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ControlNodeInvited { hash, expires_at } = &envelope.event else { return };
    let invitations = &mut state.log.nodes.invitations;
    invitations.retain(|_, ends| *ends > envelope.at);
    invitations.insert_mut(*hash, *expires_at);
}

pub(super) fn apply_node_joined(state: &mut ControlState, hash: &EventHash, id: u64) {
    state.log.nodes.invitations.remove_mut(hash);
    fleet::record_token_use(state, hash, Some(id));
    state.log.nodes.last = state.log.nodes.last.max(id);
    state.log.nodes.joined.insert(id);
    key_rotation::abandon_staged_keys(state);
}

pub(super) fn apply_node_removed(state: &mut ControlState, id: u64) {
    state.log.nodes.joined.remove(&id);
    state.log.nodes.removed.insert(id);
    state.log.keys.exposed_to.insert(id);
    key_rotation::abandon_staged_keys(state);
}
