//! Handles a log that was restored from an older backup. Lost events may have ended approvals and
//! credentials that the backup still considers valid, so those are withdrawn (C4, C6).

use writ_model::Timestamp;

use super::approvals::access;
use super::key_rotation::{self, void_unused_secrets};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::restore::{awaits_restore_declaration, needs_restore_declaration};
use crate::types::restore::{HeldConfigVersion, UNDECLARED_RESTORE_REASON};

/// The reason recorded for approvals that a restore cancels.
const CANCELLATION_REASON: &str = "the control plane was restored from an older copy; ask again";

/// Returns the events for the first sign that the log is an older copy. They only reduce access.
pub(super) fn events_for_node_ahead_of_log(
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
pub(super) fn events_for_declared_restore(state: &ControlState) -> Vec<Event> {
    [Event::LogRestored {}].into_iter().chain(revoke_open_grants(state)).collect()
}

/// Returns events that end all open approvals, temporary access, invitations and join tokens. Any of them may have
/// been used, denied or revoked after the backup. The same holds for the overlap of a key rotation.
fn revoke_open_grants(state: &ControlState) -> Vec<Event> {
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
