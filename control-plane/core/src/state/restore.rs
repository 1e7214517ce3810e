//! Compares the log with the configuration that a node holds, to detect a restored backup.

use writ_model::{EventSeq, Timestamp};

use super::ControlState;
use crate::types::restore::{HeldConfigVersion, LostEvents};

/// Returns the known loss, if it was detected within `NODE_REPORT_WINDOW`.
pub(crate) fn recently_lost_events(state: &ControlState, at: Timestamp) -> Option<LostEvents> {
    state.log.lost.and_then(|lost| lost.if_within_report_window(at))
}

/// Returns true if `held` is newer than both the log and the earlier reports of other nodes.
pub(crate) fn is_newest_version(
    state: &ControlState,
    at: Timestamp,
    held: HeldConfigVersion,
) -> bool {
    let says_more = |event: EventSeq| match state.log.lost {
        None => true,
        Some(lost) => lost.if_within_report_window(at).is_some_and(|lost| event > lost.event),
    };
    let is_another = held.epoch == state.epoch && held.event.is_some();
    held.epoch > state.epoch || is_another || held.event.is_some_and(says_more)
}

/// Returns true if `held` would change the log although no restore is declared. Anybody with a copy of the keys could
/// have signed it (C6).
#[must_use]
pub fn needs_restore_declaration(
    state: &ControlState,
    at: Timestamp,
    held: HeldConfigVersion,
) -> bool {
    is_newest_version(state, at, held) && recently_lost_events(state, at).is_none()
}

/// Returns true while a node that is ahead of the log waits for a declared restore.
#[must_use]
pub fn awaits_restore_declaration(state: &ControlState) -> bool {
    state.log.node_ahead.as_ref().is_some_and(|it| state.nodes.contains_key(it))
}
