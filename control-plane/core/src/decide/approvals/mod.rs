//! Decides approval commands (C4): who may vote, when a request is granted, and when a grant may be
//! used.

pub(super) mod access;
mod config_changes;
mod confirmation;
pub(super) mod deployments;
mod exposures;
mod grants;
pub(crate) mod join;
mod later_runs;
mod observe;
pub(crate) mod pending;
mod scripts;
mod slack_votes;
pub(crate) mod step_up;
mod templates;
mod validation;
mod votes;

use std::collections::BTreeSet;

use writ_model::{ApprovalId, BindingDigest, EdgeId, PrincipalId, Timestamp};

use self::pending::{
    APPROVAL_TIMEOUT_MAX, check_pending_limits, find_approval, wrong_status_refusal,
};
use self::validation::{accept_request, check_request};
use self::votes::{ApprovingVote, decide_approve_vote, decide_deny_vote};
use crate::command::CommandContext;
use crate::command::approvals::ApprovalCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_edge_caller, require_group_member, require_system_caller};
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus, RequestSubject};
use crate::types::approvals::waiters::{Waiter, WaitingSession};
use crate::types::fleet::FleetNode;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// Decides an approval command, and returns the events that carry it out.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &ApprovalCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        // Edges send these commands for the SQL that policy holds.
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

        // People decide a request with these commands.
        &ApprovalCommand::Vote {
            ref id,
            approve: true,
            sessions,
            ref reason,
            ref follow_up,
            authenticated_at,
        } => {
            let vote =
                ApprovingVote { id, reason, sessions, follow_up, authenticated_at, slack: None };
            decide_approve_vote(state, actor, at, &vote)
        }
        ApprovalCommand::Vote { id, approve: false, reason, .. } => {
            decline_or_deny(state, (actor, at), id, reason)
        }
        ApprovalCommand::DeclareHarmless { id, reason } => {
            exposures::declare_harmless(state, (actor, at), id, reason)
        }
        ApprovalCommand::VoteInSlack(vote) => slack_votes::decide(state, (actor, at), vote),
        ApprovalCommand::Confirm { id, authenticated_at } => {
            confirmation::confirm(state, (actor, at), id, *authenticated_at)
        }

        // These commands use a grant, or end a request.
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

        // These commands are for requests that have no SQL.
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

        // These commands end approvals that are outdated or overdue.
        ApprovalCommand::SuspendTemplate { id } => {
            templates::suspend_outdated_template(state, actor, id)
        }
        ApprovalCommand::ExpireDue => {
            require_system_caller(actor)?;
            Ok(expire_due_approvals(state, at))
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

/// Handles the request of an edge (proxy) for the approval of SQL that policy holds back, and
/// returns the events to log. The request gets the ID `id`, unless an existing approval serves it.
fn request_approval(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    id: &ApprovalId,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let (edge, _) = require_environment_edge(state, actor, request)?;
    let request = accept_request(request.clone())?;

    // An edge may retry, so a request that it has already sent succeeds without events.
    if is_resent_request(state, edge, &request)? {
        return Ok(Vec::new());
    }

    check_database_in_environment(state, &request)?;
    let requester = state.resolve_requester(&request, at)?;
    confirmation::check_has_human_confirmer(&request, &requester)?;

    // The statement may be approved already, or its session may join a pending request.
    if let Some(events) = reuse_existing_approval(state, at, edge, &request) {
        return Ok(events);
    }

    check_pending_limits(state, edge, &request.environment, &requester)?;
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }

    // Neither the requester nor anyone for whom it acts may vote.
    let mut involved: BTreeSet<PrincipalId> = request.on_behalf_of.iter().cloned().collect();
    involved.extend(requester.chain_ids().cloned());

    // A statement's session waits for the decision, so its rule sets the timeout. No session waits
    // for a script or a template, so those get the longest one.
    let timeout = match request.subject {
        RequestSubject::Statement { .. } => request.expires.min(APPROVAL_TIMEOUT_MAX),
        _ => APPROVAL_TIMEOUT_MAX,
    };

    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge: edge.clone(),
        request,
        excluded_voters: involved.into_iter().collect(),
        expires_at: at.plus(timeout),
    }])
}

/// Returns true if `edge` has already sent `request` under the same idempotency key. Fails if it
/// has used the key for another statement.
fn is_resent_request(
    state: &ControlState,
    edge: &EdgeId,
    request: &ApprovalRequest,
) -> Result<bool, Refusal> {
    let Some((earlier, waiter)) = state.find_waiter(edge, &request.idempotency_key, None) else {
        return Ok(false);
    };

    let is_same_claim =
        waiter.session.is_claim && waiter.session.binding_digest == request.binding_digest;
    if is_same_claim || join::is_same_request(&earlier.request, &waiter.session, request) {
        return Ok(true);
    }
    Err(Refusal::Conflict(format!(
        "approval {} was requested under this key for another statement",
        earlier.id
    )))
}

/// Checks that the request's database is in its environment. The refusal says where it is instead.
fn check_database_in_environment(
    state: &ControlState,
    request: &ApprovalRequest,
) -> Result<(), Refusal> {
    if state.database_in_environment(&request.environment, &request.database).is_some() {
        return Ok(());
    }
    let (_, database) = state.find_database(&request.database)?;
    Err(Refusal::Conflict(format!(
        "database {} is in environment {}",
        database.name, database.environment
    )))
}

/// Returns the events that serve `request` with an existing approval, or `None` if it needs a new
/// one. The statement may already be approved, its session may join a pending request, or an open
/// request may ask for the same thing.
fn reuse_existing_approval(
    state: &ControlState,
    at: Timestamp,
    edge: &EdgeId,
    request: &ApprovalRequest,
) -> Option<Vec<Event>> {
    if let Some(claim) = later_runs::claim_approved_retry(state, at, edge, request) {
        return Some(vec![claim]);
    }

    let session = WaitingSession::from_request(edge, request);
    if let Some(joinable) = join::find_joinable_request(state, at, &session, request) {
        let id = joinable.id.clone();
        return Some(vec![Event::ApprovalJoined { id, session: Box::new(session) }]);
    }

    if state.find_duplicate_request(at, request).is_some() {
        return Some(Vec::new());
    }
    None
}

/// The arguments of a command that uses a grant.
struct GrantUsage<'a> {
    id: &'a ApprovalId,
    key: &'a str,
    binding_digest: &'a BindingDigest,
}

/// Consumes the grant of one waiting database session, so that the calling edge (proxy) can run its
/// statement. Each session that waits in an approved request has its own single-use grant.
fn use_grant(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    usage: &GrantUsage<'_>,
) -> Result<Vec<Event>, Refusal> {
    let approval = find_approval(state, usage.id)?;
    let waiter = require_waiter_of_calling_edge(state, actor, approval, usage.key)?;

    // The grant must be unused and unexpired, and must be for exactly what was approved (C4).
    if waiter.status != ApprovalStatus::Granted {
        return Err(wrong_status_refusal(approval, waiter.status));
    }
    // A script that has started may continue past the expiry of its approval.
    if approval.expires_at <= at && approval.script_run.is_none() {
        return Err(wrong_status_refusal(approval, ApprovalStatus::Expired));
    }

    // The digest covers the statement, its session and the inputs of the policy decision.
    if waiter.session.binding_digest != *usage.binding_digest {
        let why = "the statement, its session or the basis of the decision has changed";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }

    // The session that proposed a template or a script has no right to run it. Each run must make
    // its own claim on the approval, which checks that the run is covered.
    let is_for_statement = matches!(approval.request.subject, RequestSubject::Statement { .. });
    if !is_for_statement && !waiter.session.is_claim {
        let why = "a template or a script runs only under a claim";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }

    // The requester and the approvers must still have the rights that they had at the vote.
    state.resolve_requester(&approval.request, at)?;
    let approvers = state.valid_approvers(approval, at);
    if state.first_incomplete_step(&approval.request, &approvers).is_some() {
        let why = "one of its approvers is no longer eligible to approve it";
        return Err(Refusal::NotCovered(approval.id.to_string(), why));
    }

    Ok(vec![Event::ApprovalUsed {
        id: approval.id.clone(),
        binding_digest: *usage.binding_digest,
        key: waiter.session.idempotency_key.clone(),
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

/// Withdraws the calling edge's session with the idempotency key `key` from a request. Withdrawing
/// the last session cancels the request.
fn withdraw_waiting_session(
    state: &ControlState,
    actor: &ActorName,
    id: &ApprovalId,
    key: &str,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    let approval = find_approval(state, id)?;
    let waiter = require_waiter_of_calling_edge(state, actor, approval, key)?;
    if !waiter.status.can_expire() {
        // Already used or ended, so there is nothing to cancel.
        return Ok(Vec::new());
    }

    // The request remains if another session still needs it, or if a session has used it.
    let has_other_sessions = approval.waiters.pending_or_granted_count() > 1;
    let was_used = approval.waiters.count_with_status(ApprovalStatus::Used) > 0;
    let id = id.clone();
    let reason = reason.to_owned();
    if has_other_sessions || was_used {
        let WaitingSession { edge, idempotency_key: key, .. } = waiter.session.clone();
        return Ok(vec![Event::ApprovalLeft { id, edge, key, reason }]);
    }
    Ok(vec![Event::ApprovalCancelled { id, reason }])
}

/// Revokes the approval request `id`, and returns the events to log. They also end any temporary
/// access or deployment (run of a migration tool) that the request has started.
fn revoke(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    let approval = find_approval(state, id)?;
    check_may_revoke(state, actor, &approval.request)?;

    // Nothing is left to revoke once the request has ended or has had its full effect.
    let is_change_applied =
        approval.request.config().is_some() && approval.status == ApprovalStatus::Used;
    let has_deployment_ended = approval.run.is_some() && !approval.is_deploying();
    if approval.status.is_final() || is_change_applied || has_deployment_ended {
        return Err(wrong_status_refusal(approval, approval.status));
    }

    let reason = format!("revoked by {actor}: {reason}");
    let deployment_end_events = deployments::end_events(approval, &reason);
    let mut events = Vec::new();
    // Emergency access must still be reviewed after it ends, so its request stays pending.
    if !approval.awaits_review() {
        events.push(Event::ApprovalRevoked { id: id.clone(), reason });
    }
    events.extend(access::early_end_event(state, approval, at));
    events.extend(deployment_end_events);
    Ok(events)
}

/// Checks that `actor` may revoke `request`. Its approvers and administrators may. So may DBAs,
/// unless it is for a configuration change.
fn check_may_revoke(
    state: &ControlState,
    actor: &ActorName,
    request: &ApprovalRequest,
) -> Result<(), Refusal> {
    // A requester may revoke their own request if there is no session to cancel it.
    let is_requester =
        matches!(actor, ActorName::Principal(caller) if *caller == request.principal);
    if is_requester && request.subject != RequestSubject::HELD_STATEMENT {
        return Ok(());
    }

    let mut groups = request.approver_groups();
    groups.push(GROUP_ADMINS);
    if request.config().is_none() {
        groups.push(GROUP_DBA);
    }
    groups.sort_unstable();
    groups.dedup();
    require_group_member(state, actor, &groups)?;
    Ok(())
}

fn expire_due_approvals(state: &ControlState, at: Timestamp) -> Vec<Event> {
    let due = state.approvals.values().filter(|a| a.status.can_expire() && a.expires_at <= at);
    due.map(|a| Event::ApprovalExpired { id: a.id.clone() }).collect()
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
