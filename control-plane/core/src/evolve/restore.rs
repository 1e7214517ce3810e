//! Records that the log was restored from an older backup.

use writ_model::{EventSeq, Timestamp};

use crate::persistent_map::PersistentMap;
use crate::state::ControlState;
use crate::state::restore::recently_lost_events;
use crate::types::restore::LostEvents;

/// Applies a `LogRestored` event: the events after the backup were not recovered.
pub(super) fn apply_log_restored(state: &mut ControlState, at: Timestamp) {
    // These invitations may have been used since the backup.
    state.log.nodes.invitations = PersistentMap::default();
    state.log.node_ahead = None;
    state.log.lost = Some(LostEvents { event: EventSeq(0), detected_at: at });
}

/// Applies an `EpochPassed` event: a node proved that it knows later events.
pub(super) fn apply_epoch_passed(state: &mut ControlState, at: Timestamp, event: EventSeq) {
    let lost = recently_lost_events(state, at).unwrap_or(LostEvents { event, detected_at: at });
    state.log.lost = Some(LostEvents { event: lost.event.max(event), ..lost });
}
