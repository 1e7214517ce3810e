//! Handles a log that was restored from an older backup. Lost events may have ended approvals and
//! credentials that the backup still considers valid, so those are withdrawn (C4, C6).

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, Epoch, EventSeq, Timestamp};

use crate::approvals::access;
use crate::event::Event;
use crate::key_rotation;
use crate::persistent_map::PersistentMap;
use crate::state::ControlState;

/// How long after a restore is first detected nodes may still report newer events. A node that
/// reports later may be months out of date.
const NODE_REPORT_WINDOW: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The reason recorded for approvals that a restore cancels.
const CANCELLATION_REASON: &str = "the control plane was restored from an older copy; ask again";

/// The problem that the cluster's status shows until a restore is declared. The log stores this text, and the state
/// machine compares it.
pub const UNDECLARED_RESTORE_REASON: &str = "a node has a newer configuration than this log, and gets no updates; if you started the control plane from an older copy, run `writ cluster declare-restore` on its machines; otherwise rotate the keys and remove the node";

/// The configuration version that a node has proved it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldConfigVersion {
    /// The configuration's epoch.
    pub epoch: Epoch,
    /// The last event that the configuration reflects, if this log lacks that event or has a
    /// different one in its position. `None` if unknown.
    pub event: Option<EventSeq>,
    /// The time at which the control plane signed the configuration.
    pub signed_at: Timestamp,
}

/// The events that this log is known to have lost in a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostEvents {
    /// The latest event that a node has proved it knows, or 0 if no node has reported yet.
    pub event: EventSeq,
    /// The time at which the loss was detected.
    pub detected_at: Timestamp,
}

impl LostEvents {
    /// Returns `self` if nodes may still report newer events at `at`.
    fn if_within_report_window(self, at: Timestamp) -> Option<Self> {
        (at < self.detected_at.plus(NODE_REPORT_WINDOW)).then_some(self)
    }
}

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

/// Returns the events for the first sign that the log is an older copy. They only reduce access.
pub(crate) fn events_for_node_ahead_of_log(
    state: &ControlState,
    at: Timestamp,
    node: &writ_model::EdgeId,
    held: HeldConfigVersion,
    is_declared: bool,
) -> Vec<Event> {
    let reported =
        Event::RecordsDiverged { name: node.clone(), reason: UNDECLARED_RESTORE_REASON.to_owned() };
    match is_declared {
        _ if !needs_restore_declaration(state, at, held) => Vec::new(),
        true => events_for_declared_restore(state),
        false if awaits_restore_declaration(state) => Vec::new(),
        false => [reported].into_iter().chain(revoke_open_grants(state)).collect(),
    }
}

/// Returns the events of a declared restore that has lost events.
pub(crate) fn events_for_declared_restore(state: &ControlState) -> Vec<Event> {
    [Event::LogRestored {}].into_iter().chain(revoke_open_grants(state)).collect()
}

/// Returns events that end all open approvals, temporary access, invitations and join tokens. Any of them may have
/// been used, denied or revoked after the backup. The same holds for the overlap of a key rotation.
pub(crate) fn revoke_open_grants(state: &ControlState) -> Vec<Event> {
    let memberships = state
        .principals
        .values()
        .flat_map(|user| user.temporary.iter().map(|it| access::revocation_event(&user.id, it)));
    let open = state.approvals.values().filter(|it| it.status.can_expire() && !it.awaits_review());
    let cancelled = open.map(|approval| Event::ApprovalCancelled {
        id: approval.id.clone(),
        reason: CANCELLATION_REASON.to_owned(),
    });
    cancelled
        .chain(memberships)
        .chain(void_unused_secrets(state))
        .chain(key_rotation::retire_previous_keys_event(state))
        .collect()
}

/// Returns events that void all unused invitations and join tokens.
pub(crate) fn void_unused_secrets(state: &ControlState) -> Vec<Event> {
    let invitations = state.credentials.invitations.keys();
    let invitations = invitations.map(|hash| Event::InvitationWithdrawn { hash: *hash });
    let tokens = state.join_tokens.keys().map(|hash| Event::JoinTokenUsed { hash: *hash });
    invitations.chain(tokens).collect()
}

/// Applies a `LogRestored` event: the events after the backup were not recovered.
pub(crate) fn apply_log_restored(state: &mut ControlState, at: Timestamp) {
    // These invitations may have been used since the backup.
    state.log.nodes.invitations = PersistentMap::default();
    state.log.node_ahead = None;
    state.log.lost = Some(LostEvents { event: EventSeq(0), detected_at: at });
}

/// Applies an `EpochPassed` event: a node proved that it knows later events.
pub(crate) fn apply_epoch_passed(state: &mut ControlState, at: Timestamp, event: EventSeq) {
    let lost = recently_lost_events(state, at).unwrap_or(LostEvents { event, detected_at: at });
    state.log.lost = Some(LostEvents { event: lost.event.max(event), ..lost });
}
