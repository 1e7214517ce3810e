//! Applies approval events to the state. The functions are total, and depend only on the log (C1, C2).

pub(super) mod access;
pub(super) mod deployments;
pub(super) mod scripts;

use writ_model::{ApprovalId, Timestamp};

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::request::{ApprovalStatus, RequestSubject};
use crate::types::approvals::waiters::{
    Waiter, WaiterList, WaitingSession, is_recent_or_unfinished_run,
};
use crate::types::approvals::{Approval, Vote};

/// The number of ended approvals kept for listing. The same number of used approvals is kept. Older
/// ones remain only in the log.
pub const ENDED_APPROVALS_KEPT_MAX: usize = 1_000;
/// The maximum total number of sessions in the retained approvals of each kind (ended or used).
const ENDED_WAITERS_KEPT_MAX: usize = 20_000;

/// Applies an `ApprovalRequested` event, which adds a pending approval to the state.
pub(super) fn apply_requested(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ApprovalRequested { id, edge, request, excluded_voters, expires_at } =
        &envelope.event
    else {
        return;
    };

    evict_ended_approvals(state, envelope.at);

    let mut approval = Approval {
        id: id.clone(),
        request: (**request).clone(),
        waiters: WaiterList::default(),
        follow_up: None,
        excluded_voters: excluded_voters.clone(),
        status: ApprovalStatus::Pending,
        votes: Vec::new(),
        requested_at: envelope.at,
        expires_at: *expires_at,
        ended_reason: String::new(),
        confirmed_at: None,
        run: None,
        script_run: None,
        applied: None,
        slack_messages: Vec::new(),
    };

    // The session that sent the statement is the first to wait for the approval.
    if request.has_statement() {
        let session = WaitingSession::from_request(edge, request);
        approval.waiters.push(Waiter::new(session, envelope.at));
    }

    state.approvals.insert_mut(id.clone(), approval);
}

/// Moves the sessions that a voter did not see to the follow-up request `to`. They keep their
/// original request times.
pub(super) fn apply_sessions_moved(
    state: &mut ControlState,
    id: &ApprovalId,
    to: &ApprovalId,
    first_waiter: u32,
) {
    let first = usize::try_from(first_waiter).unwrap_or(usize::MAX);
    let Some(from) = state.approvals.get_mut(id) else { return };
    let seats = from.waiters.take_pending_from(first);
    from.follow_up = Some(to.clone());
    let Some(follow_up) = state.approvals.get_mut(to) else { return };
    if let Some(seat) = seats.iter().next() {
        follow_up.requested_at = seat.requested_at;
    }
    follow_up.waiters = seats;
}

/// Returns the approval, if the state still retains it.
fn approval_mut<'s>(state: &'s mut ControlState, id: &ApprovalId) -> Option<&'s mut Approval> {
    state.approvals.get_mut(id)
}

pub(super) fn apply_session_joined(
    state: &mut ControlState,
    at: Timestamp,
    id: &ApprovalId,
    session: &WaitingSession,
) {
    let Some(approval) = approval_mut(state, id) else { return };
    let mut seat = Waiter::new(session.clone(), at);
    if session.is_claim {
        seat.status = ApprovalStatus::Granted;
    }
    if approval.request.template().is_some() {
        approval
            .waiters
            .retain(|old| !old.session.is_claim || is_recent_or_unfinished_run(old, at));
    }
    approval.waiters.push(seat);
}

pub(super) fn apply_session_left(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ApprovalLeft { id, edge, key, reason } = &envelope.event else { return };
    let Some(approval) = approval_mut(state, id) else { return };
    approval.waiters.cancel_session(edge, key, reason);
    mark_used_if_done(approval);
}

pub(super) fn apply_voted(state: &mut ControlState, id: &ApprovalId, vote: &Vote) {
    if let Some(approval) = approval_mut(state, id) {
        approval.votes.push(vote.clone());
    }
}

pub(super) fn apply_granted(state: &mut ControlState, id: &ApprovalId, usable_until: Timestamp) {
    let Some(approval) = approval_mut(state, id) else { return };
    // Access has no session that would use its grant.
    let is_access = approval.request.access().is_some();
    approval.status = if is_access { ApprovalStatus::Used } else { ApprovalStatus::Granted };
    approval.expires_at = usable_until;
    approval.waiters.grant_all();

    // The decision on a copy takes effect by itself, and gives the statement no grant.
    if !approval.request.exposures().is_empty() {
        approval.status = ApprovalStatus::Used;
        approval.waiters.end_all(ApprovalStatus::Used, "");
    }
}

pub(super) fn apply_step_advanced(
    state: &mut ControlState,
    id: &ApprovalId,
    expires_at: Timestamp,
) {
    if let Some(approval) = approval_mut(state, id) {
        approval.expires_at = expires_at;
    }
}

/// Applies an `ApprovalUsed` event, which records that a granted approval was acted on.
///
/// An approval covers a configuration change, a deployment or SQL. Several database sessions can
/// wait for the same SQL approval. Each of these "waiters" uses the approval separately.
pub(super) fn apply_grant_used(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ApprovalUsed { id, key, .. } = &envelope.event else { return };
    let Some(approval) = approval_mut(state, id) else { return };

    // For SQL, the event comes from the edge proxy that has the session. `key` identifies the
    // waiter, which is marked as having used the approval.
    if let ActorName::Node(edge) = &envelope.actor
        && let Some(waiter) = approval.waiters.find(edge, key)
    {
        let waiter = waiter.clone();
        approval.waiters.mark_used(edge, &waiter.session.idempotency_key);

        let starts_script = approval.request.script().is_some() && approval.script_run.is_none();
        if starts_script {
            scripts::apply_started(approval, &waiter);
        }

        // A script, or a statement that its client sends again after the approval, is approved for
        // one run only (C4). The other waiters are therefore cancelled.
        let is_retried = approval.request.subject == RequestSubject::RETRIED_STATEMENT;
        if starts_script || is_retried {
            approval
                .waiters
                .end_all(ApprovalStatus::Cancelled, "another session has used the approval");
        }
    }

    // A configuration change remembers the log position at which it was made.
    let is_config_change = approval.request.config().is_some();
    approval.applied = if is_config_change { Some((envelope.seq, envelope.epoch)) } else { None };

    // One use completes a configuration change or a deployment. An approval for SQL is complete
    // only when no session waits for it any more, which `mark_used_if_done` checks.
    if is_config_change || approval.request.deployment().is_some() {
        approval.status = ApprovalStatus::Used;
    }
    mark_used_if_done(approval);
}

pub(super) fn apply_statement_finished(
    state: &mut ControlState,
    actor: &ActorName,
    id: &ApprovalId,
    key: &str,
) {
    if let ActorName::Node(edge) = actor
        && let Some(approval) = approval_mut(state, id)
    {
        approval.waiters.mark_finished(edge, key);
        scripts::apply_finished(approval);
    }
}

pub(super) fn apply_expired(state: &mut ControlState, id: &ApprovalId) {
    let is_template = approval_mut(state, id).is_some_and(|it| it.request.template().is_some());
    let reason = match approval_mut(state, id).map(|approval| approval.status) {
        Some(ApprovalStatus::Granted) if is_template => "the template has expired",
        Some(ApprovalStatus::Granted) => "the grant was not used in time",
        _ => "nobody decided in time",
    };
    apply_ended(state, id, ApprovalStatus::Expired, reason);
}

pub(super) fn apply_ended(
    state: &mut ControlState,
    id: &ApprovalId,
    status: ApprovalStatus,
    reason: &str,
) {
    let Some(approval) = approval_mut(state, id) else { return };
    approval.waiters.end_all(status, reason);
    reason.clone_into(&mut approval.ended_reason);
    approval.status = status;
    mark_used_if_done(approval);
}

/// Marks the approval as used once no session is waiting and at least one has used its grant. Those
/// statements may still be running and can be revoked.
fn mark_used_if_done(approval: &mut Approval) {
    // A template ends as expired, cancelled or revoked, whether or not it was used.
    let is_used = approval.waiters.count_with_status(ApprovalStatus::Used) > 0
        && approval.request.template().is_none();
    if approval.waiters.pending_or_granted_count() == 0 && is_used {
        approval.status = ApprovalStatus::Used;
    }
}

/// Evicts the oldest ended approvals. The choice depends only on the log (C1).
///
/// An approval with a running statement is never evicted, so that it can always be revoked (C4).
/// Used approvals have their own quota, so that unused requests cannot displace their results.
fn evict_ended_approvals(state: &mut ControlState, at: Timestamp) {
    evict_oldest_over_limit(state, at, |status| status == ApprovalStatus::Used);
    evict_oldest_over_limit(state, at, |status| {
        !status.can_expire() && status != ApprovalStatus::Used
    });
}

/// Returns true if a statement may still be running under `approval` at a live edge. A removed edge
/// ends its sessions. An edge that let its certificate expire is presumed gone.
fn may_have_running_statement(state: &ControlState, approval: &Approval, at: Timestamp) -> bool {
    approval.running_sessions().any(|seat| {
        state.nodes.get(&seat.session.edge).is_some_and(|edge| edge.certificate_expires_at > at)
    })
}

/// Removes the oldest ended approvals until their number, and the number of their waiters, are
/// within the limits. Only approvals whose status satisfies `is_among` are counted or removed.
fn evict_oldest_over_limit(
    state: &mut ControlState,
    at: Timestamp,
    is_among: impl Fn(ApprovalStatus) -> bool,
) {
    // An approval stays while its statement, its deployment or its group membership is active.
    let mut ended: Vec<(Timestamp, ApprovalId, usize)> = Vec::new();
    let mut total_waiters: usize = 0;
    for approval in state.approvals.values() {
        let may_evict = is_among(approval.status)
            && !may_have_running_statement(state, approval, at)
            && !approval.is_deploying()
            && state.membership_granted_by(approval, at).is_none();
        if may_evict {
            let waiter_count = approval.waiters.joined_count();
            total_waiters += waiter_count;
            ended.push((approval.requested_at, approval.id.clone(), waiter_count));
        }
    }

    let mut total_approvals = ended.len();
    if total_approvals <= ENDED_APPROVALS_KEPT_MAX && total_waiters <= ENDED_WAITERS_KEPT_MAX {
        return;
    }

    // The tuples start with the time of the request, so the oldest come first.
    ended.sort();
    for (_, id, waiter_count) in ended {
        if total_approvals <= ENDED_APPROVALS_KEPT_MAX && total_waiters <= ENDED_WAITERS_KEPT_MAX {
            return;
        }
        state.approvals.remove_mut(&id);
        total_approvals = total_approvals.saturating_sub(1);
        total_waiters = total_waiters.saturating_sub(waiter_count);
    }
}

/// Applies an `ApprovalConfirmed` event.
pub(super) fn apply_confirmed(
    state: &mut ControlState,
    at: Timestamp,
    id: &ApprovalId,
    expires_at: Timestamp,
) {
    let pending = state.approvals.get_mut(id).filter(|it| it.status == ApprovalStatus::Pending);
    if let Some(approval) = pending {
        approval.confirmed_at = Some(at);
        approval.expires_at = expires_at;
    }
}
