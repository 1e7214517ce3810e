//! Decides approval commands (C4): who may vote, when a request is granted, and when a grant may be
//! used.

use std::collections::BTreeSet;

use writ_model::approval::LATER_RUN_PERIOD;
use writ_model::{
    Actor, ApprovalId, BindingDigest, DurationMs, EdgeId, EnvironmentName, PrincipalId, Timestamp,
};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus, RequestSubject};
use super::validation::{accept_request, check_request};
use super::votes::{ApprovingVote, decide_approve_vote, decide_deny_vote};
use super::waiters::{Waiter, WaitingSession};
use super::{
    ApprovalCommand, access, config_changes, confirmation, deployments, join, later_runs, observe,
    scripts, slack_votes, templates,
};
use crate::decide::{
    CommandContext, check_length, require_edge_caller, require_group_member, require_system_caller,
};
use crate::event::{ActorName, Event};
use crate::fleet::FleetNode;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The longest time that a request may wait for votes.
pub const APPROVAL_TIMEOUT_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// How long a grant stays usable after the deciding vote. This is short, because the edge is
/// waiting and uses the grant immediately.
pub const GRANT_LIFETIME: DurationMs = DurationMs::from_seconds(60);
/// The maximum number of pending requests.
pub const PENDING_APPROVALS_MAX: usize = 1_000;
/// The maximum number of pending requests per user and environment, including those of the user's
/// agents. Sessions that join an existing request do not count.
pub const PENDING_PER_USER_MAX: usize = 100;
/// The maximum number of pending requests per edge, so that one edge cannot starve the others.
pub const PENDING_PER_EDGE_MAX: usize = 900;
/// The largest quorum that a request may require.
pub const QUORUM_MAX: u32 = 16;
/// The maximum number of columns in a request.
pub const TOUCHED_COLUMNS_MAX: usize = 10_000;
/// The maximum size of a client's application name, in bytes. This is PostgreSQL's limit for a
/// startup message.
pub const CLIENT_TEXT_BYTES_MAX: usize = 10_000;
/// The maximum total size of the names in one of a request's lists, in bytes. Ten thousand columns
/// with typical names use half of it.
pub const NAME_LIST_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &ApprovalCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        ApprovalCommand::RequestApproval { id, request } => {
            request_approval(state, actor, at, id, request)
        }
        ApprovalCommand::ClaimGrant { id, request } => {
            let (edge, _) = require_environment_edge(state, actor, request)?;
            check_request(request)?;
            later_runs::claim_grant(state, at, edge, id, request)
        }
        ApprovalCommand::ReportScript { id, progress } => {
            scripts::decide_report(state, actor, id, *progress)
        }
        ApprovalCommand::Vote {
            id,
            approve: true,
            sessions,
            reason,
            follow_up,
            authenticated_at,
        } => {
            let sessions = *sessions;
            let authenticated_at = *authenticated_at;
            let vote =
                ApprovingVote { id, reason, sessions, follow_up, authenticated_at, slack: None };
            decide_approve_vote(state, actor, at, &vote)
        }
        ApprovalCommand::VoteInSlack(vote) => slack_votes::decide(state, (actor, at), vote),
        ApprovalCommand::Vote { id, approve: false, reason, .. } => {
            decline_or_deny(state, (actor, at), id, reason)
        }
        ApprovalCommand::Confirm { id, authenticated_at } => {
            confirmation::confirm(state, (actor, at), id, *authenticated_at)
        }
        ApprovalCommand::UseGrant { id, key, binding_digest } => {
            use_grant(state, actor, at, &GrantUsage { id, key, binding_digest })
        }
        ApprovalCommand::FinishApproval { id, key } => {
            finish_statements(state, actor, id.as_ref(), key)
        }
        ApprovalCommand::CancelApproval { id, key, reason } => {
            withdraw_waiting_session(state, actor, id, key, reason)
        }
        ApprovalCommand::RevokeApproval { id, reason } => revoke(state, (actor, at), id, reason),
        ApprovalCommand::RequestAccess { id, request } => {
            access::decide_request(state, (actor, at), id, request)
        }
        ApprovalCommand::Deployment { id, command } => {
            deployments::decide(state, (actor, at), id, command)
        }
        ApprovalCommand::RequestChange { id, change } => {
            config_changes::decide_request(state, (actor, at), id, change)
        }
        ApprovalCommand::ObserveService { id, service, duration, reason } => {
            observe::decide_request(state, (actor, at), id, service, *duration, reason)
        }
        ApprovalCommand::SuspendTemplate { id } => {
            templates::suspend_outdated_template(state, actor, id)
        }
        ApprovalCommand::ExpireDue => {
            require_system_caller(actor).map(|()| expire_due_approvals(state, at))
        }
    }
}

/// Decides a negative vote: the request's confirmer declines it, and anyone else denies it.
fn decline_or_deny(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    let approval = find_approval(state, id)?;
    if approval.is_confirmer(actor) {
        confirmation::decline(approval, (actor, at), reason)
    } else {
        decide_deny_vote(state, (actor, at), id, reason, None)
    }
}

/// Returns the calling edge, or an error unless it serves the request's environment.
fn require_environment_edge<'s, 'a>(
    state: &'s ControlState,
    actor: &'a ActorName,
    request: &ApprovalRequest,
) -> Result<(&'a EdgeId, &'s FleetNode), Refusal> {
    let (edge, node) = require_edge_caller(state, actor)?;
    if node.environment.as_ref() == Some(&request.environment) && request.has_statement() {
        return Ok((edge, node));
    }
    Err(Refusal::Forbidden {
        actor: actor.to_string(),
        required: format!("environment {}", request.environment),
    })
}

fn request_approval(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    id: &ApprovalId,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let (edge, _) = require_environment_edge(state, actor, request)?;
    let request = accept_request(request.clone())?;

    let who = WaitingSession::from_request(edge, &request);
    if let Some((known, seat)) = state.find_waiter(edge, &request.idempotency_key, None) {
        let is_same_claim =
            seat.session.is_claim && seat.session.binding_digest == request.binding_digest;
        if is_same_claim || join::is_same_request(&known.request, &seat.session, &request) {
            return Ok(Vec::new());
        }
        return Err(Refusal::Conflict(format!(
            "approval {} was requested under this key for another statement",
            known.id
        )));
    }

    if state.database_in_environment(&request.environment, &request.database).is_none() {
        let (_, database) = state.find_database(&request.database)?;
        return Err(Refusal::Conflict(format!(
            "database {} is in environment {}",
            database.name, database.environment
        )));
    }

    let requester = state.resolve_requester(&request, at)?;
    confirmation::check_has_human_confirmer(&request, &requester)?;

    if let Some(claim) = later_runs::claim_approved_retry(state, at, edge, &request) {
        return Ok(vec![claim]);
    }
    if let Some(open) = join::find_joinable_request(state, at, &who, &request) {
        return Ok(vec![Event::ApprovalJoined { id: open.id.clone(), session: Box::new(who) }]);
    }
    if state.find_duplicate_request(at, &request).is_some() {
        return Ok(Vec::new());
    }

    check_pending_limits(state, edge, &request.environment, &requester)?;
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }

    let mut involved: BTreeSet<PrincipalId> = request.on_behalf_of.iter().cloned().collect();
    involved.extend(requester.chain_ids().cloned());
    // Nobody waits for a script or a template.
    let expires = match request.subject {
        RequestSubject::Statement { .. } => request.expires.min(APPROVAL_TIMEOUT_MAX),
        _ => APPROVAL_TIMEOUT_MAX,
    };

    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge: edge.clone(),
        request,
        excluded_voters: involved.into_iter().collect(),
        expires_at: at.plus(expires),
    }])
}

/// Checks the limits on pending requests, so that no user or edge can fill the queue for everyone
/// else.
pub(super) fn check_pending_limits(
    state: &ControlState,
    edge: &EdgeId,
    environment: &EnvironmentName,
    requester: &Actor,
) -> Result<(), Refusal> {
    let person = requester.chain_ids().last().unwrap_or(&requester.principal.id);
    let mut all = 0;
    let mut own = 0;
    let mut here = 0;
    for approval in state.approvals.values().filter(|a| a.status == ApprovalStatus::Pending) {
        all += 1;
        let theirs =
            approval.request.principal == *person || approval.excluded_voters.contains(person);
        // Count per environment: a compromised edge could file requests in any user's name.
        own += usize::from(theirs && approval.request.environment == *environment);
        here += usize::from(
            approval.waiters.iter().next().is_some_and(|seat| seat.session.edge == *edge),
        );
    }

    if own >= PENDING_PER_USER_MAX {
        return Err(Refusal::Conflict(format!(
            "{person} and their agents have {own} pending requests, the limit per user; cancel some, or wait for the approvers"
        )));
    }
    if here >= PENDING_PER_EDGE_MAX {
        return Err(Refusal::Conflict(format!(
            "{edge} has {here} pending requests, the limit per edge; try again later, or use another edge"
        )));
    }
    if all >= PENDING_APPROVALS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {PENDING_APPROVALS_MAX} pending requests is reached; try again later"
        )));
    }
    Ok(())
}

/// Returns the events that grant a request which has all of its votes.
pub(super) fn grant_events(
    state: &ControlState,
    approval: &Approval,
    at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let id = &approval.id;
    let request = &approval.request;
    let usable = match &request.subject {
        RequestSubject::Statement { cannot_wait: false } => GRANT_LIFETIME,
        RequestSubject::Statement { cannot_wait: true } | RequestSubject::Script(_) => {
            LATER_RUN_PERIOD
        }
        RequestSubject::Template(template) => template.lifetime,
        // It may have to wait for another deployment.
        RequestSubject::Deployment(_) => writ_model::approval::deployment::DURATION_MAX,
        RequestSubject::Access(access) => access.duration,
        RequestSubject::Config(_) => APPROVAL_TIMEOUT_MAX,
    };

    let mut events = templates::end_replaced_versions(state, approval);
    events.push(Event::ApprovalGranted { id: id.clone(), usable_until: at.plus(usable) });
    // Emergency access has already started.
    if request.access().is_some() && !approval.awaits_review() {
        access::check_policy_and_groups_unchanged(state, request)?;
        observe::check_requester_still_admin(state, request)?;
        events.extend(access::grant_event(id, request, at));
    }
    Ok(events)
}

pub(super) fn check_pending(approval: &Approval, at: Timestamp) -> Result<(), Refusal> {
    // C4: an overdue request takes no votes, even before its expiry is logged.
    if approval.status == ApprovalStatus::Pending && approval.expires_at <= at {
        return Err(wrong_status_refusal(approval, ApprovalStatus::Expired));
    }
    if approval.status != ApprovalStatus::Pending {
        return Err(wrong_status_refusal(approval, approval.status));
    }
    Ok(())
}

/// The arguments of a command that uses a grant.
struct GrantUsage<'a> {
    id: &'a ApprovalId,
    key: &'a str,
    binding_digest: &'a BindingDigest,
}

fn use_grant(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    used: &GrantUsage<'_>,
) -> Result<Vec<Event>, Refusal> {
    let approval = find_approval(state, used.id)?;
    let seat = require_waiter_of_calling_edge(state, actor, approval, used.key)?;

    // C4: a session's grant is used at most once, before it expires, and only for exactly what was
    // approved.
    if seat.status != ApprovalStatus::Granted {
        return Err(wrong_status_refusal(approval, seat.status));
    }
    if approval.expires_at <= at && approval.script_run.is_none() {
        return Err(wrong_status_refusal(approval, ApprovalStatus::Expired));
    }
    if seat.session.binding_digest != *used.binding_digest {
        let why = "the statement, its session or the basis of the decision has changed";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }
    if !seat.session.is_claim
        && !matches!(approval.request.subject, RequestSubject::Statement { .. })
    {
        let why = "a template or a script runs only under a claim";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }

    state.resolve_requester(&approval.request, at)?;
    if state
        .first_incomplete_step(&approval.request, &state.valid_approvers(approval, at))
        .is_some()
    {
        let why = "one of its approvers is no longer eligible to approve it";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }

    Ok(vec![Event::ApprovalUsed {
        id: approval.id.clone(),
        binding_digest: *used.binding_digest,
        key: seat.session.idempotency_key.clone(),
    }])
}

/// Records that statements which ran under a grant at the calling edge have finished: one
/// session's, or all of them if `id` is `None`.
fn finish_statements(
    state: &ControlState,
    actor: &ActorName,
    id: Option<&ApprovalId>,
    key: &str,
) -> Result<Vec<Event>, Refusal> {
    let (edge, _) = require_edge_caller(state, actor)?;
    let finished = |approval: &Approval, seat: &Waiter| Event::ApprovalFinished {
        id: approval.id.clone(),
        key: seat.session.idempotency_key.clone(),
    };
    if let Some(id) = id {
        let approval = find_approval(state, id)?;
        let seat = require_waiter_of_calling_edge(state, actor, approval, key)?;
        return Ok(seat.runs.then(|| finished(approval, seat)).into_iter().collect());
    }
    let ran = |seat: &&Waiter| seat.runs && seat.session.edge == *edge;
    let of = |a| Approval::running_sessions(a).filter(ran).map(move |seat| finished(a, seat));
    Ok(state.approvals.values().flat_map(of).collect())
}

/// Withdraws one session from a request. Withdrawing the last session cancels the request.
fn withdraw_waiting_session(
    state: &ControlState,
    actor: &ActorName,
    id: &ApprovalId,
    key: &str,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    let approval = find_approval(state, id)?;
    let seat = require_waiter_of_calling_edge(state, actor, approval, key)?;
    if !seat.status.can_expire() {
        // Already used or ended, so there is nothing to cancel.
        return Ok(Vec::new());
    }

    let id = id.clone();
    let reason = reason.to_owned();
    if approval.waiters.pending_or_granted_count() > 1
        || approval.waiters.count_with_status(ApprovalStatus::Used) > 0
    {
        let WaitingSession { edge, idempotency_key: key, .. } = seat.session.clone();
        return Ok(vec![Event::ApprovalLeft { id, edge, key, reason }]);
    }
    Ok(vec![Event::ApprovalCancelled { id, reason }])
}

fn revoke(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    let approval = find_approval(state, id)?;

    let mut groups = approval.request.approver_groups();
    let is_change = approval.request.config().is_some();
    groups.push(GROUP_ADMINS);
    groups.extend((!is_change).then_some(GROUP_DBA));
    groups.sort_unstable();
    groups.dedup();
    // A requester may revoke their own request if there is no session to cancel it.
    let own = approval.request.subject != RequestSubject::HELD_STATEMENT
        && matches!(actor, ActorName::Principal(id) if *id == approval.request.principal);
    if !own {
        require_group_member(state, actor, &groups)?;
    }

    let is_applied = is_change && approval.status == ApprovalStatus::Used;
    if approval.status.is_final()
        || is_applied
        || (approval.run.is_some() && !approval.is_deploying())
    {
        return Err(wrong_status_refusal(approval, approval.status));
    }

    let reason = format!("revoked by {actor}: {reason}");
    let stopped = deployments::end_events(approval, &reason);
    let revoked = Event::ApprovalRevoked { id: id.clone(), reason };
    // Ending emergency access does not replace its review.
    let revoked = if approval.awaits_review() { None } else { Some(revoked) };
    Ok(revoked
        .into_iter()
        .chain(access::early_end_event(state, approval, at))
        .chain(stopped)
        .collect())
}

fn expire_due_approvals(state: &ControlState, at: Timestamp) -> Vec<Event> {
    let due = state.approvals.values().filter(|a| a.status.can_expire() && a.expires_at <= at);
    due.map(|a| Event::ApprovalExpired { id: a.id.clone() }).collect()
}

pub(super) fn find_approval<'s>(
    state: &'s ControlState,
    id: &ApprovalId,
) -> Result<&'s Approval, Refusal> {
    state.approvals.get(id).ok_or_else(|| Refusal::NotFound {
        kind: "approval",
        name: id.to_string(),
        list: "writ approvals list --all",
    })
}

/// Returns the approval's `Waiter` for `key`, or an error unless the session belongs to the calling
/// edge.
fn require_waiter_of_calling_edge<'s>(
    state: &ControlState,
    actor: &ActorName,
    approval: &'s Approval,
    key: &str,
) -> Result<&'s Waiter, Refusal> {
    let (edge, _) = require_edge_caller(state, actor)?;
    approval.waiters.find(edge, key).ok_or_else(|| Refusal::Forbidden {
        actor: actor.to_string(),
        required: format!(
            "approval {}: an edge may act only for its own sessions in it",
            approval.id
        ),
    })
}

fn wrong_status_refusal(approval: &Approval, status: ApprovalStatus) -> Refusal {
    let next = match status {
        _ if approval.request.deployment().is_some() || approval.request.script().is_some() => {
            "`writ approvals show` has the details"
        }
        ApprovalStatus::Used if approval.request.config().is_some() => "the change was made",
        _ if approval.request.config().is_some() => "its author must run the command again",
        ApprovalStatus::Pending => "it needs more votes first",
        ApprovalStatus::Granted => {
            "the edge is about to use it; revoke it with `writ approvals revoke`"
        }
        // An edge that cancels a request because something changed makes a new one automatically.
        ApprovalStatus::Cancelled => {
            "`writ approvals list` shows whether a new request is pending; if not, run the statement again"
        }
        _ => "run the statement again to request a new one",
    };

    let why = match approval.ended_reason.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };

    Refusal::ApprovalState {
        id: approval.id.to_string(),
        status: status.as_str(),
        reason: why,
        next,
    }
}
