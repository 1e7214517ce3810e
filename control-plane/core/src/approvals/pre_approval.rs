//! Pre-approved changes (C4). A change is approved once, before it runs, and its grant is then used
//! one statement at a time.

use std::collections::BTreeSet;

use writ_model::pre_approval::{DEPENDENCIES_MAX, PreApproval, STATEMENTS_MAX};
use writ_model::{ApprovalId, DurationMs, EdgeId, EnvironmentName, Timestamp};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus};
use super::templates;
use super::validation::find_ticket;
use super::waiters::WaitingSession;
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// How long a pre-approval request waits for votes. No session is held open meanwhile.
pub const PRE_APPROVAL_TIMEOUT: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
pub use writ_model::pre_approval::VALIDITY_PERIOD as AHEAD_USABLE;

/// The position that an edge claims for a statement within a pre-approved change.
pub(crate) struct ChangePosition<'a> {
    pub(crate) change: &'a ApprovalId,
    pub(crate) number: u32,
    /// The number of following statements that are in the same query string.
    pub(crate) following_count: u32,
}

pub(crate) fn check_size_limits(ahead: &PreApproval) -> Result<(), Refusal> {
    let (statements, things) = (ahead.statements.0.len(), ahead.dependencies.0.len());
    if (1..=STATEMENTS_MAX).contains(&statements) && things <= DEPENDENCIES_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "a change must have 1 to {STATEMENTS_MAX} statements (it has {statements}) and depend on at most {DEPENDENCIES_MAX} objects (it depends on {things})"
    )))
}

impl ControlState {
    /// Returns the pending or granted, still unused request for the same change, so that a repeated
    /// request creates no duplicate.
    #[must_use]
    pub fn find_duplicate_change(
        &self,
        at: Timestamp,
        request: &ApprovalRequest,
    ) -> Option<&Approval> {
        let ahead = request.pre_approval.as_ref()?;
        let unused =
            |approval: &Approval| approval.waiters.count_with_status(ApprovalStatus::Used) == 0;
        self.approvals.values().find(|approval| {
            approval.status.can_expire()
                && approval.expires_at > at
                && approval.request.principal == request.principal
                && approval.request.database == request.database
                && approval.request.environment == request.environment
                && approval.request.pre_approval.as_ref() == Some(ahead)
                && approval.request.template == request.template
                && approval.request.steps() == request.steps()
                && approval.request.step_up == request.step_up
                && approval.request.confirm == request.confirm
                && approval.request.approve_in_slack == request.approve_in_slack
                && find_ticket(&request.ticket_patterns, &approval.request).ok()
                    == find_ticket(&request.ticket_patterns, request).ok()
                && approval.request.delegation == request.delegation
                && unused(approval)
        })
    }

    /// Returns the principal's previous request for the same change as `approval`, if that one was denied.
    #[must_use]
    pub fn find_preceding_denial(&self, approval: &Approval) -> Option<&Approval> {
        let request = &approval.request;
        request.pre_approval.as_ref()?;
        let earlier = self.approvals.values().filter(|other| {
            other.id != approval.id
                && other.request.principal == request.principal
                && other.request.database == request.database
                && other.request.environment == request.environment
                && other.request.pre_approval == request.pre_approval
        });
        earlier.max_by_key(|it| it.requested_at).filter(|it| it.status == ApprovalStatus::Denied)
    }

    /// Returns the pre-approved changes that may run in `environment`.
    pub fn approved_changes(
        &self,
        environment: &EnvironmentName,
    ) -> impl Iterator<Item = (&Approval, &PreApproval)> {
        let may_run = move |approval: &&Approval| {
            approval.status == ApprovalStatus::Granted
                && approval.request.environment == *environment
        };
        let with_change = |a: &'_ Approval| a.request.template.is_none();
        self.approvals
            .values()
            .filter(may_run)
            .filter(move |approval| with_change(approval))
            .filter_map(|approval| Some((approval, &**approval.request.pre_approval.as_ref()?)))
    }
}

impl Approval {
    /// Returns the positions of the change's statements that have run or are about to run.
    #[must_use]
    pub fn used_statement_positions(&self) -> BTreeSet<u32> {
        let taken = |status| matches!(status, ApprovalStatus::Granted | ApprovalStatus::Used);
        self.waiters
            .iter()
            .filter(|s| taken(s.status))
            .flat_map(|seat| seat.session.pre_approved_positions())
            .collect()
    }
}

/// Claims a statement's position in a pre-approved change. The statement gets its own grant, which
/// can be used immediately. A refusal says why the change does not cover it.
pub(crate) fn claim_pre_approved_statement(
    state: &ControlState,
    at: Timestamp,
    edge: &EdgeId,
    position: &ChangePosition<'_>,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let no = |why| Err(Refusal::NotCovered(position.change.to_string(), why));
    let Some(approval) = state.approvals.get(position.change) else {
        return no("the approval has ended");
    };
    let Some(ahead) = &approval.request.pre_approval else {
        return no("the approval is for a single statement, not for a change");
    };
    if let Some((_, seat)) = state.find_waiter(edge, &request.idempotency_key, None) {
        if seat.session.position == Some(position.number)
            && seat.session.binding_digest == request.binding_digest
        {
            return Ok(Vec::new());
        }
        return no("a different request was already made with the same statement id");
    }
    if approval.status != ApprovalStatus::Granted || approval.expires_at <= at {
        return no("the change is not granted or has expired");
    }
    let known = &approval.request;
    if (&known.database, &known.environment) != (&request.database, &request.environment) {
        return no("the approval is for another principal or another database");
    }
    if let Some(template) = &known.template {
        templates::template_run_refusal_reason(state, at, (approval, template), request)?
            .map_or(Ok(Vec::new()), no)?;
    } else if (&known.principal, &known.delegation) != (&request.principal, &request.delegation) {
        return no("the approval is for another principal or another database");
    } else {
        let count = u32::try_from(ahead.statements.0.len()).unwrap_or(u32::MAX);
        let last = position.number.saturating_add(position.following_count);
        if last >= count
            || approval.used_statement_positions().range(position.number..=last).next().is_some()
        {
            return no("this statement of the change has already run");
        }
    }
    if let Some(why) = find_unmet_term(state, at, approval, request) {
        return no(why);
    }
    let (position, following_count) = (Some(position.number), position.following_count);
    let who =
        WaitingSession { position, following_count, ..WaitingSession::from_request(edge, request) };
    Ok(vec![Event::ApprovalJoined { id: approval.id.clone(), session: Box::new(who) }])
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
    if state.first_incomplete_step(request, &state.valid_approvers(approval, at)).is_some() {
        Some("the rule that holds this statement requires different or additional approvers")
    } else if request.step_up && !known.step_up {
        Some("the rule that holds this statement requires a fresh login by its approvers")
    } else if request.confirm && !known.confirm && (known.template.is_none() || request.quorum == 0)
    {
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
