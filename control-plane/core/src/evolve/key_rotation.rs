//! Applies the steps of a key rotation.

use std::collections::BTreeSet;

use writ_model::config::TokenKey;

use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMap;
use crate::state::ControlState;
use crate::types::hash::EventHash;
use crate::types::key_rotation::{KeyRotation, StagedKeys};

/// Applies a `KeysStaged` event.
pub(super) fn apply_staged(state: &mut ControlState, token_key: &TokenKey, ca: EventHash) {
    let staged = StagedKeys { token_key_id: token_key.id.clone(), ca };
    if let Some(abandoned) = state.log.keys.staged.replace(staged) {
        state.token_keys.retain(|key| key.id != abandoned.token_key_id);
    }
    state.token_keys.push(token_key.clone());
}

/// Applies a `KeysRotated` event.
pub(super) fn apply_rotated(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::KeysRotated { token_key_id, overlap_ends } = &envelope.event else { return };

    // Keys that are already in an overlap keep their end, unless the new one is sooner.
    let before = &mut state.log.keys;
    let mut earlier_ends = std::mem::take(&mut before.earlier_ends);
    if let Some(running_overlap_ends) = before.overlap_ends {
        for key in &state.token_keys {
            if key.id != *token_key_id && before.current.as_ref() != Some(&key.id) {
                earlier_ends.entry(key.id.clone()).or_insert(running_overlap_ends);
            }
        }
    }
    earlier_ends.retain(|_, ends| *ends < *overlap_ends);

    state.log.keys = KeyRotation {
        version: state.log.keys.version.saturating_add(1),
        current: Some(token_key_id.clone()),
        rotated_at: Some(envelope.at),
        staged: None,
        overlap_ends: Some(*overlap_ends),
        earlier_ends,
        exposed_to: BTreeSet::new(),
    };
    // A holder of the previous keys could have issued these, and a new node receives all keys.
    state.log.nodes.invitations = PersistentMap::default();
}

/// Applies a `KeysRetired` event.
pub(super) fn apply_retired(state: &mut ControlState, only: &[String]) {
    let KeyRotation { version, current, staged, overlap_ends, earlier_ends, .. } =
        &mut state.log.keys;
    *version = version.saturating_add(1);

    if !only.is_empty() {
        earlier_ends.retain(|id, _| !only.contains(id));
        state.token_keys.retain(|key| !only.contains(&key.id));
        return;
    }

    *overlap_ends = None;
    earlier_ends.clear();
    let staged = staged.as_ref().map(|staged| &staged.token_key_id);
    state.token_keys.retain(|key| [current.as_ref(), staged].contains(&Some(&key.id)));
}

/// Abandons the staged keys when the control plane's nodes change. A new node may lack them, and a
/// removed node may hold them.
pub(super) fn abandon_staged_keys(state: &mut ControlState) {
    state.log.keys.staged = None;
}
