//! The sessions that wait in an approval request. Each has a `Waiter`, and gets its own single-use
//! grant once the quorum is reached (C4).

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use writ_model::{BindingDigest, DurationMs, EdgeId, SessionId, Timestamp};

use super::request::{ApprovalRequest, ApprovalStatus};

const HOUR: DurationMs = DurationMs::from_seconds(60 * 60);

/// The per-session part of an approval request. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingSession {
    /// The session's edge. Only this edge may use or cancel the session's grant.
    pub edge: EdgeId,
    /// The session.
    pub session: SessionId,
    /// The statement id. Repeating a request with the same key creates no second `Waiter`.
    pub idempotency_key: String,
    /// The digest that the session's grant is bound to.
    pub binding_digest: BindingDigest,
    /// The client's network address.
    pub client_address: String,
    /// The application name that the client reported.
    pub application_name: String,
    /// The planner's estimate at the time of the request, in whole rows.
    pub rows_estimate: Option<u64>,
    /// True if the session runs under an approval that was granted before it asked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_claim: bool,
}

impl WaitingSession {
    /// Extracts the per-session part of `request`.
    #[must_use]
    pub fn from_request(edge: &EdgeId, request: &ApprovalRequest) -> Self {
        Self {
            edge: edge.clone(),
            session: request.session.clone(),
            idempotency_key: request.idempotency_key.clone(),
            binding_digest: request.binding_digest,
            client_address: request.client_address.clone(),
            application_name: request.application_name.clone(),
            rows_estimate: request.rows_estimate,
            is_claim: false,
        }
    }

    /// Returns `request` with its per-session fields replaced by this session's.
    #[must_use]
    pub fn to_request(&self, request: &ApprovalRequest) -> ApprovalRequest {
        ApprovalRequest {
            session: self.session.clone(),
            idempotency_key: self.idempotency_key.clone(),
            binding_digest: self.binding_digest,
            client_address: self.client_address.clone(),
            application_name: self.application_name.clone(),
            rows_estimate: self.rows_estimate,
            ..request.clone()
        }
    }
}

/// A session in an approval request, with the status of its own grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// The session.
    pub session: WaitingSession,
    /// The time of the session's request.
    pub requested_at: Timestamp,
    /// The status of the session's grant.
    pub status: ApprovalStatus,
    /// The reason why it ended, for display. Empty while it is active.
    pub ended_reason: String,
    /// True while a statement runs under the grant, even a revoked one, until the edge reports that
    /// it has finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs: bool,
}

impl Waiter {
    pub(crate) fn new(session: WaitingSession, requested_at: Timestamp) -> Self {
        let status = ApprovalStatus::Pending;
        Self { session, requested_at, status, ended_reason: String::new(), runs: false }
    }

    fn has_edge_and_key(&self, edge: &EdgeId, key: &str) -> bool {
        self.session.edge == *edge && self.session.idempotency_key == key
    }
}

/// All sessions of a request. The list is copy-on-write, because the state is cloned for each
/// event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WaiterList(Arc<Vec<Waiter>>);

impl Serialize for WaiterList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for WaiterList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(|seats| Self(Arc::new(seats)))
    }
}

impl WaiterList {
    /// Iterates over the sessions in request order.
    pub fn iter(&self) -> impl Iterator<Item = &Waiter> {
        self.0.iter()
    }

    /// Returns the number of sessions that ever joined.
    #[must_use]
    pub fn joined_count(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of sessions with this status.
    #[must_use]
    pub fn count_with_status(&self, status: ApprovalStatus) -> usize {
        self.iter().filter(|seat| seat.status == status).count()
    }

    /// Returns the number of sessions that are waiting for votes or have an unused grant.
    #[must_use]
    pub fn pending_or_granted_count(&self) -> usize {
        self.iter().filter(|seat| seat.status.can_expire()).count()
    }

    /// Returns the session on `edge` with idempotency key `key`.
    #[must_use]
    pub fn find(&self, edge: &EdgeId, key: &str) -> Option<&Waiter> {
        self.0.iter().find(|seat| seat.has_edge_and_key(edge, key))
    }

    /// Returns the first pending session after `seen` other pending ones, with its index.
    #[must_use]
    pub fn nth_pending(&self, seen: usize) -> Option<(usize, &Waiter)> {
        let waiting = |(_, seat): &(usize, &Waiter)| seat.status == ApprovalStatus::Pending;
        self.0.iter().enumerate().filter(waiting).nth(seen)
    }

    /// Returns the largest row estimate of any session.
    #[must_use]
    pub fn max_row_estimate(&self) -> Option<u64> {
        self.iter().filter_map(|seat| seat.session.rows_estimate).max()
    }

    pub(crate) fn push(&mut self, seat: Waiter) {
        Arc::make_mut(&mut self.0).push(seat);
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&Waiter) -> bool) {
        Arc::make_mut(&mut self.0).retain(keep);
    }

    /// Removes and returns the pending sessions from index `first` onwards.
    pub(crate) fn take_pending_from(&mut self, first: usize) -> Self {
        let all = Arc::make_mut(&mut self.0);
        let tail = all.split_off(first.min(all.len()));
        let (moved, stay): (Vec<_>, Vec<_>) =
            tail.into_iter().partition(|seat| seat.status == ApprovalStatus::Pending);
        all.extend(stay);
        Self(Arc::new(moved))
    }

    pub(crate) fn grant_all(&mut self) {
        self.set_status_where(|s| s == ApprovalStatus::Pending, ApprovalStatus::Granted, "");
    }

    /// Ends all pending and granted sessions. A revocation also ends those that have used their
    /// grant.
    pub(crate) fn end_all(&mut self, status: ApprovalStatus, reason: &str) {
        let running = status == ApprovalStatus::Revoked;
        let ends = |s: ApprovalStatus| s.can_expire() || (running && s == ApprovalStatus::Used);
        self.set_status_where(ends, status, reason);
    }

    fn set_status_where(
        &mut self,
        which: impl Fn(ApprovalStatus) -> bool,
        status: ApprovalStatus,
        reason: &str,
    ) {
        for seat in Arc::make_mut(&mut self.0).iter_mut().filter(|seat| which(seat.status)) {
            seat.status = status;
            reason.clone_into(&mut seat.ended_reason);
        }
    }

    fn get_mut(&mut self, edge: &EdgeId, key: &str) -> Option<&mut Waiter> {
        Arc::make_mut(&mut self.0).iter_mut().find(|seat| seat.has_edge_and_key(edge, key))
    }

    /// Cancels one waiting session.
    pub(crate) fn cancel_session(&mut self, edge: &EdgeId, key: &str, reason: &str) {
        if let Some(seat) = self.get_mut(edge, key) {
            seat.status = ApprovalStatus::Cancelled;
            reason.clone_into(&mut seat.ended_reason);
        }
    }

    /// Marks a session's grant as used. The statement counts as running until the edge reports its end.
    pub(crate) fn mark_used(&mut self, edge: &EdgeId, key: &str) {
        if let Some(seat) = self.get_mut(edge, key) {
            seat.status = ApprovalStatus::Used;
            seat.ended_reason.clear();
            seat.runs = true;
        }
    }

    /// Records that the session's statement has finished.
    pub(crate) fn mark_finished(&mut self, edge: &EdgeId, key: &str) {
        if let Some(seat) = self.get_mut(edge, key) {
            seat.runs = false;
        }
    }
}

/// Returns true if `seat` is a run that still counts towards the rate, or has not finished.
pub(crate) fn is_recent_or_unfinished_run(seat: &Waiter, at: Timestamp) -> bool {
    seat.runs || at < seat.requested_at.plus(HOUR)
}
