//! Approvals for SQL that runs after its request: a statement that could not wait, a script or a template (C4).
//!
//! Each run claims a single-use grant under the earlier approval. The control plane decides the claim, so an approval
//! is used at most once on all edges.

use writ_model::{ApprovalId, EdgeId, Timestamp};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus, RequestSubject};
use super::join::SESSIONS_JOINED_MAX;
use super::validation::find_ticket;
use super::waiters::WaitingSession;
use super::{scripts, templates};
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// Returns true if the same principal asks to run the same SQL in the same database.
pub(super) fn is_same_sql(known: &ApprovalRequest, request: &ApprovalRequest) -> bool {
    known.principal == request.principal
        && known.environment == request.environment
        && known.database == request.database
        && known.statement_text == request.statement_text
        && known.bind_summary == request.bind_summary
        && known.merge_digest == request.merge_digest
}

impl ControlState {
    /// Returns the open request that `request` repeats, if no session waits for either.
    #[must_use]
    pub fn find_duplicate_request(
        &self,
        at: Timestamp,
        request: &ApprovalRequest,
    ) -> Option<&Approval> {
        if !request.runs_later() {
            return None;
        }

        self.approvals.values().find(|approval| {
            let known = &approval.request;
            let is_open = match approval.status {
                ApprovalStatus::Pending => true,
                // A granted statement that did not cover its repetition never will.
                ApprovalStatus::Granted => {
                    known.subject != RequestSubject::RETRIED_STATEMENT
                        && find_unmet_term(self, at, approval, request).is_none()
                }
                _ => false,
            };
            is_open
                && approval.expires_at > at
                && is_same_sql(known, request)
                && known.subject == request.subject
                && known.delegation == request.delegation
                && has_same_terms(known, request)
                && approval.waiters.count_with_status(ApprovalStatus::Used) == 0
        })
    }

    /// Returns the principal's previous request for the same SQL as `approval`, if that one was denied.
    #[must_use]
    pub fn find_preceding_denial(&self, approval: &Approval) -> Option<&Approval> {
        let request = &approval.request;
        if !request.runs_later() {
            return None;
        }

        let earlier = self.approvals.values().filter(|other| {
            other.id != approval.id
                && other.request.subject == request.subject
                && is_same_sql(&other.request, request)
        });
        earlier.max_by_key(|it| it.requested_at).filter(|it| it.status == ApprovalStatus::Denied)
    }
}

fn has_same_terms(known: &ApprovalRequest, request: &ApprovalRequest) -> bool {
    let patterns = &request.ticket_patterns;
    known.steps() == request.steps()
        && known.step_up == request.step_up
        && known.confirm == request.confirm
        && known.approve_in_slack == request.approve_in_slack
        && find_ticket(patterns, known).ok() == find_ticket(patterns, request).ok()
}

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

/// Gives `request` its own grant under the template or script `id`. A refusal says why that does not cover it.
pub(super) fn claim_grant(
    state: &ControlState,
    at: Timestamp,
    edge: &EdgeId,
    id: &ApprovalId,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let refuse = |reason| Err(Refusal::NotCovered(id.to_string(), reason));
    let Some(approval) = state.approvals.get(id) else { return refuse("the approval has ended") };

    if let Some((_, waiter)) = state.find_waiter(edge, &request.idempotency_key, None) {
        if waiter.session.is_claim && waiter.session.binding_digest == request.binding_digest {
            return Ok(Vec::new());
        }
        return refuse("a different request was already made with the same statement id");
    }

    let known = &approval.request;
    if known.database != request.database || known.environment != request.environment {
        return refuse("the approval is for another database");
    }

    let obstacle = match &known.subject {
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
    match obstacle.or_else(|| find_unmet_term(state, at, approval, request)) {
        Some(reason) => refuse(reason),
        None => Ok(vec![claim_event(approval, edge, request)]),
    }
}

pub(super) fn is_usable(approval: &Approval, at: Timestamp) -> bool {
    approval.status == ApprovalStatus::Granted && at < approval.expires_at
}

fn claim_event(approval: &Approval, edge: &EdgeId, request: &ApprovalRequest) -> Event {
    let session = WaitingSession { is_claim: true, ..WaitingSession::from_request(edge, request) };
    Event::ApprovalJoined { id: approval.id.clone(), session: Box::new(session) }
}

/// Returns a term of the rules that hold `request` now which `approval` does not meet.
fn find_unmet_term(
    state: &ControlState,
    at: Timestamp,
    approval: &Approval,
    request: &ApprovalRequest,
) -> Option<&'static str> {
    let known = &approval.request;
    let has_slack_vote = approval.votes.iter().any(|it| it.slack.is_some());
    let needs_confirmation = request.confirm && (known.template().is_none() || request.quorum == 0);

    if state.first_incomplete_step(request, &state.valid_approvers(approval, at)).is_some() {
        Some("the rule that holds this statement requires different or additional approvers")
    } else if request.step_up && !known.step_up {
        Some("the rule that holds this statement requires a fresh login by its approvers")
    } else if needs_confirmation && !known.confirm {
        Some("the rule that holds this statement requires a confirmation")
    } else if find_ticket(&request.ticket_patterns, known).is_err() {
        Some(
            "the rule that holds this statement requires a ticket reference that the approval lacks",
        )
    } else if has_slack_vote && request.quorum > 0 && !request.approve_in_slack {
        Some("the rule that holds this statement does not accept approvals in Slack")
    } else {
        None
    }
}
