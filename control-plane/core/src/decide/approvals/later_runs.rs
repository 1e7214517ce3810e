//! Approvals for SQL that runs after its request: a statement that could not wait, a script or a template (C4).
//!
//! Each run claims a single-use grant under the earlier approval. The control plane decides the claim, so an approval
//! is used at most once on all edges.

use writ_model::{ApprovalId, EdgeId, Timestamp};

use super::join::SESSIONS_JOINED_MAX;
use super::{scripts, templates};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::approvals::later_runs::{find_unmet_term, is_same_sql, is_usable};
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, RequestSubject};
use crate::types::approvals::waiters::WaitingSession;
use crate::types::refusal::Refusal;

/// Returns the event that gives a statement its grant, if the identical statement could not wait and has since been approved.
pub(super) fn claim_approved_retry(
    state: &ControlState,
    at: Timestamp,
    edge: &EdgeId,
    request: &ApprovalRequest,
) -> Option<Event> {
    if request.merge_digest.is_none()
        || !matches!(request.subject, RequestSubject::Statement { .. })
    {
        return None;
    }

    let approval = state.approvals.values().find(|approval| {
        let known = &approval.request;
        known.subject == RequestSubject::RETRIED_STATEMENT
            && is_usable(approval, at)
            && is_same_sql(known, request)
            && known.delegation == request.delegation
            && approval.waiters.joined_count() < SESSIONS_JOINED_MAX
            && find_unmet_term(state, at, approval, request).is_none()
    })?;
    Some(claim_event(approval, edge, request))
}

/// Handles a claim, in which an `edge` (proxy) says that `request` needs no new vote because the
/// earlier approval `id` covers it. That approval must be for a template (a statement with
/// parameters) or a script.
///
/// Returns the event that gives the session a single-use grant. A refusal says why the approval
/// does not cover the request.
pub(super) fn claim_grant(
    state: &ControlState,
    at: Timestamp,
    edge: &EdgeId,
    id: &ApprovalId,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let refuse = |reason| Err(Refusal::NotCovered(id.to_string(), reason));
    let Some(approval) = state.approvals.get(id) else { return refuse("the approval has ended") };

    // An edge may retry, so a claim with the same key and the same digest succeeds without events.
    if let Some((_, waiter)) = state.find_waiter(edge, &request.idempotency_key, None) {
        if waiter.session.is_claim && waiter.session.binding_digest == request.binding_digest {
            return Ok(Vec::new());
        }
        return refuse("a different request was already made with the same statement id");
    }

    let approved = &approval.request;
    if approved.database != request.database || approved.environment != request.environment {
        return refuse("the approval is for another database");
    }

    // Templates and scripts each have their own conditions for a run.
    let obstacle = match &approved.subject {
        RequestSubject::Template(_) if !is_usable(approval, at) => {
            Some("the template is not granted or has expired")
        }
        RequestSubject::Template(template) => {
            templates::template_run_refusal_reason(state, at, approval, template, request)?
        }
        RequestSubject::Script(_) => scripts::find_claim_obstacle(approval, at, edge, request),
        RequestSubject::Statement { .. }
        | RequestSubject::Deployment(_)
        | RequestSubject::Access(_)
        | RequestSubject::Config(_) => Some("the approval is not for a template or a script"),
    };
    if let Some(reason) = obstacle {
        return refuse(reason);
    }

    // The rules that require an approval for this statement may ask for more than the earlier
    // approval had to meet.
    if let Some(reason) = find_unmet_term(state, at, approval, request) {
        return refuse(reason);
    }
    Ok(vec![claim_event(approval, edge, request)])
}

fn claim_event(approval: &Approval, edge: &EdgeId, request: &ApprovalRequest) -> Event {
    let session = WaitingSession { is_claim: true, ..WaitingSession::from_request(edge, request) };
    Event::ApprovalJoined { id: approval.id.clone(), session: Box::new(session) }
}
