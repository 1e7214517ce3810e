//! Decides votes (C4).

use writ_model::{ApprovalId, PrincipalId, Timestamp};

use super::grants::grant_events;
use super::pending::{APPROVAL_TIMEOUT_MAX, check_pending, find_approval};
use super::{access, join, step_up};
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::approvals::eligibility::{require_eligible_voter, token_generation};
use crate::types::actor::ActorName;
use crate::types::approvals::request::ApprovalStatus;
use crate::types::approvals::{Approval, Vote};
use crate::types::notifications::slack::SlackAccount;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The arguments of an approving vote.
pub(super) struct ApprovingVote<'a> {
    pub(super) id: &'a ApprovalId,
    pub(super) reason: &'a str,
    pub(super) sessions: Option<u32>,
    pub(super) follow_up: &'a ApprovalId,
    pub(super) authenticated_at: Option<Timestamp>,
    pub(super) slack: Option<&'a SlackAccount>,
}

/// Returns the events that record an approving vote on a request.
///
/// A request is approved in one or more steps, each of which needs votes from its own approvers. If
/// this vote completes a step, the request passes to the next one or, after the last, is granted.
pub(super) fn decide_approve_vote(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    ballot: &ApprovingVote<'_>,
) -> Result<Vec<Event>, Refusal> {
    let (approval, approver) =
        require_pending_and_voter(state, actor, at, ballot.id, ballot.reason)?;
    step_up::check_fresh_login(approval, approver, ballot.authenticated_at, at)?;

    // More database sessions can join a request while the voter reads it. The vote covers only
    // those that the voter saw, and the others move to a follow-up request (C4).
    let seen_sessions = join::count_sessions_covered_by_vote(approval, ballot.sessions)?;
    let mut events =
        join::move_uncovered_sessions(state, approval, seen_sessions, ballot.follow_up)?;

    let covered_sessions =
        seen_sessions.min(approval.waiters.count_with_status(ApprovalStatus::Pending));
    let vote = Vote {
        approver: approver.clone(),
        approve: true,
        reason: ballot.reason.to_owned(),
        at,
        sessions: u32::try_from(covered_sessions).ok(),
        generation: token_generation(state, approver),
        slack: ballot.slack.cloned(),
    };
    events.push(Event::ApprovalVoted { id: approval.id.clone(), vote });

    // The request is granted if no step is incomplete once this vote is counted.
    let mut approvers = state.valid_approvers(approval, at);
    let step_before_vote = state.first_incomplete_step(&approval.request, &approvers);
    approvers.push(approver);
    let step_after_vote = state.first_incomplete_step(&approval.request, &approvers);
    let Some((next_index, next_step)) = step_after_vote else {
        events.extend(grant_events(state, approval, at)?);
        return Ok(events);
    };

    // If the vote has completed an earlier step, the next approvers get their full time.
    let has_advanced = step_before_vote.is_some_and(|(index, _)| index < next_index);
    if has_advanced {
        let wait = approval.request.expires.min(APPROVAL_TIMEOUT_MAX);
        events.push(Event::ApprovalAdvanced {
            id: approval.id.clone(),
            approvers: next_step.approvers,
            expires_at: approval.expires_at.max(at.plus(wait)),
        });
    }

    Ok(events)
}

/// Records a denying vote. One such vote denies the request. `slack` is the voter's account if the
/// vote was cast in Slack.
pub(super) fn decide_deny_vote(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    reason: &str,
    slack: Option<&SlackAccount>,
) -> Result<Vec<Event>, Refusal> {
    let (approval, approver) = require_pending_and_voter(state, actor, at, id, reason)?;
    let vote = Vote {
        approver: approver.clone(),
        approve: false,
        reason: reason.to_owned(),
        at,
        sessions: None,
        generation: token_generation(state, approver),
        slack: slack.cloned(),
    };

    let stated_reason = if reason.is_empty() { "no reason given" } else { reason };
    let denial_reason = format!("denied by {approver}: {stated_reason}");
    let mut events = vec![
        Event::ApprovalVoted { id: id.clone(), vote },
        Event::ApprovalDenied { id: id.clone(), reason: denial_reason },
    ];

    // Emergency access has already started, so its denial also ends it.
    events.extend(access::early_end_event(state, approval, at));
    Ok(events)
}

/// Returns the approval and the voter, or an error unless the request is still open and `actor` may
/// vote on it.
fn require_pending_and_voter<'s, 'a>(
    state: &'s ControlState,
    actor: &'a ActorName,
    at: Timestamp,
    id: &ApprovalId,
    reason: &str,
) -> Result<(&'s Approval, &'a PrincipalId), Refusal> {
    check_length("the reason", reason)?;
    let approval = find_approval(state, id)?;
    let approver = require_eligible_voter(state, actor, at, approval)?;
    check_pending(approval, at)?;
    Ok((approval, approver))
}
