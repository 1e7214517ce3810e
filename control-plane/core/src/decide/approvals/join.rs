//! Merges sessions that wait with the same statement into one request, without approving more
//! sessions than a voter saw (C4).

use writ_model::{ApprovalId, Timestamp};

use super::pending::APPROVAL_TIMEOUT_MAX;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus};
use crate::types::approvals::waiters::WaitingSession;
use crate::types::refusal::Refusal;

/// The maximum number of sessions that ever join one request. The next session starts a new
/// request, which later ones join.
pub const SESSIONS_JOINED_MAX: usize = 500;
/// The share of its timeout that a request must have left to be joined, in percent. A joining
/// session thus waits at least this share of the policy's timeout.
pub const JOIN_TIME_LEFT_PERCENT_MIN: u64 = 50;

/// Returns a pending request that the session may join instead of creating its own.
///
/// A request that has a vote cannot be joined, so that the scope of a vote never grows.
pub(super) fn find_joinable_request<'s>(
    state: &'s ControlState,
    at: Timestamp,
    who: &WaitingSession,
    request: &ApprovalRequest,
) -> Option<&'s Approval> {
    // A confirmation is for one run of a statement.
    if request.merge_digest.is_none() || request.confirm || request.runs_later() {
        return None;
    }

    let expires = request.expires.0.min(APPROVAL_TIMEOUT_MAX.0);
    let time_left_min = expires.saturating_mul(JOIN_TIME_LEFT_PERCENT_MIN) / 100;
    state
        .approvals
        .values()
        .filter(|a| a.status == ApprovalStatus::Pending && a.votes.is_empty())
        .filter(|a| a.request.merge_digest == request.merge_digest)
        .filter(|a| a.waiters.joined_count() < SESSIONS_JOINED_MAX)
        .filter(|a| a.expires_at > at && a.expires_at.since(at).0 >= time_left_min)
        // The digest comes from the edge, so also compare everything that approvers are shown.
        .find(|a| is_same_request(&a.request, who, request))
}

/// Returns true if `request` matches everything that `known` shows to approvers. The epoch may
/// differ (E5), because the digests cover the basis of the decision. So may the estimate of the
/// table's size.
pub(super) fn is_same_request(
    known: &ApprovalRequest,
    who: &WaitingSession,
    request: &ApprovalRequest,
) -> bool {
    let ApprovalRequest { epoch, table_rows, .. } = *request;
    ApprovalRequest { epoch, table_rows, ..who.to_request(known) } == *request
}

/// Returns the number of waiting sessions that an approving vote covers. The voter may omit the
/// number only if at most one session is waiting.
pub(super) fn count_sessions_covered_by_vote(
    approval: &Approval,
    stated_count: Option<u32>,
) -> Result<usize, Refusal> {
    let waiting = approval.waiters.count_with_status(ApprovalStatus::Pending);
    match stated_count {
        None if waiting > 1 => Err(Refusal::HowMany { id: approval.id.to_string(), waiting }),
        None => Ok(1),
        Some(0) => Err(Refusal::Invalid("an approval must cover at least one session".to_owned())),
        Some(stated_count) => Ok(usize::try_from(stated_count).unwrap_or(usize::MAX)),
    }
}

/// Returns the events that move the sessions which a voter has not seen to a new request.
///
/// Several database sessions can wait in one approval request, and more can join while the voter
/// reads it. The vote covers only the first `seen`. The others move to the request `follow_up`,
/// which has no votes and the same expiry time.
pub(super) fn move_uncovered_sessions(
    state: &ControlState,
    approval: &Approval,
    seen: usize,
    follow_up: &ApprovalId,
) -> Result<Vec<Event>, Refusal> {
    let Some((first_index, first_waiter)) = approval.waiters.nth_pending(seen) else {
        // The voter has seen every waiting session.
        return Ok(Vec::new());
    };
    if state.approvals.contains_key(follow_up) {
        return Err(Refusal::Conflict(format!("approval {follow_up} already exists; try again")));
    }

    // The first uncovered session becomes the requester of the new request.
    let requested = Event::ApprovalRequested {
        id: follow_up.clone(),
        edge: first_waiter.session.edge.clone(),
        request: Box::new(first_waiter.session.to_request(&approval.request)),
        excluded_voters: approval.excluded_voters.clone(),
        expires_at: approval.expires_at,
    };
    let moved = Event::ApprovalMoved {
        id: approval.id.clone(),
        to: follow_up.clone(),
        first_waiter: u32::try_from(first_index).unwrap_or(u32::MAX),
    };

    Ok(vec![requested, moved])
}
