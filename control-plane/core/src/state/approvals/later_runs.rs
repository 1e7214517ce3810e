//! Compares a request with earlier approvals of the same SQL (C4).

use writ_model::Timestamp;
use writ_model::approval::ticket;

use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus, RequestSubject};
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns an earlier, still usable approval that asks for the same thing as `request`, or
    /// `None` if there is none.
    ///
    /// This applies only to SQL that runs some time after its approval, with no session waiting for
    /// it. The sender of such SQL may submit it several times.
    #[must_use]
    pub fn find_duplicate_request(
        &self,
        at: Timestamp,
        request: &ApprovalRequest,
    ) -> Option<&Approval> {
        // Only a request for SQL that runs after the approval can be a duplicate.
        if !request.runs_later() {
            return None;
        }

        self.approvals.values().find(|approval| {
            let earlier = &approval.request;
            let is_open = match approval.status {
                ApprovalStatus::Pending => true,
                // The policy may have changed, so a granted approval must meet the requirements of
                // the new request. A retried statement is one that the client sends again after the
                // approval. If that led to a new request, the approval did not cover it and never
                // will.
                ApprovalStatus::Granted => {
                    earlier.subject != RequestSubject::RETRIED_STATEMENT
                        && find_unmet_term(self, at, approval, request).is_none()
                }
                _ => false,
            };

            // The decision on a copy applies to any statement, so one request is enough.
            if !request.exposures().is_empty() {
                return is_open && approval.expires_at > at && is_same_copy(earlier, request);
            }

            // The earlier request must be unexpired and unused, and must ask for the same thing.
            is_open
                && approval.expires_at > at
                && is_same_sql(earlier, request)
                && earlier.subject == request.subject
                && earlier.delegation == request.delegation
                && has_same_terms(earlier, request)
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

/// Returns true if the same principal asks to run the same SQL in the same database.
pub(crate) fn is_same_sql(known: &ApprovalRequest, request: &ApprovalRequest) -> bool {
    known.principal == request.principal
        && known.environment == request.environment
        && known.database == request.database
        && known.statement_text == request.statement_text
        && known.bind_summary == request.bind_summary
        && known.merge_digest == request.merge_digest
        && known.exposures() == request.exposures()
}

fn is_same_copy(known: &ApprovalRequest, request: &ApprovalRequest) -> bool {
    known.principal == request.principal
        && known.environment == request.environment
        && known.database == request.database
        && known.subject == request.subject
        && known.exposures() == request.exposures()
}

fn has_same_terms(known: &ApprovalRequest, request: &ApprovalRequest) -> bool {
    let patterns = &request.ticket_patterns;
    known.steps() == request.steps()
        && known.step_up == request.step_up
        && known.confirm == request.confirm
        && known.approve_in_slack == request.approve_in_slack
        && find_ticket(patterns, known).ok() == find_ticket(patterns, request).ok()
}

pub(crate) fn is_usable(approval: &Approval, at: Timestamp) -> bool {
    approval.status == ApprovalStatus::Granted && at < approval.expires_at
}

/// Checks whether an earlier `approval` is good enough for the new `request`.
///
/// `request` carries the requirements of the policy rule that now makes the statement wait for
/// approval. They may be stricter than when `approval` was granted. Returns a message about the
/// first unmet requirement, or `None` if all are met.
pub(crate) fn find_unmet_term(
    state: &ControlState,
    at: Timestamp,
    approval: &Approval,
    request: &ApprovalRequest,
) -> Option<&'static str> {
    let earlier_request = &approval.request;

    let approvers = state.valid_approvers(approval, at);
    if state.first_incomplete_step(request, &approvers).is_some() {
        return Some(
            "the rule that holds this statement requires different or additional approvers",
        );
    }
    if request.step_up && !earlier_request.step_up {
        return Some("the rule that holds this statement requires a fresh login by its approvers");
    }

    // A rule can require votes from approvers, a confirmation from the person behind the requester,
    // or both. A template is a statement approved in advance for many runs. Its approval waives the
    // confirmation, unless the confirmation is all that the rule requires.
    let needs_votes = request.quorum > 0;
    let is_confirmation_waived = needs_votes && earlier_request.template().is_some();
    if request.confirm && !is_confirmation_waived && !earlier_request.confirm {
        return Some("the rule that holds this statement requires a confirmation");
    }

    if find_ticket(&request.ticket_patterns, earlier_request).is_err() {
        return Some(
            "the rule that holds this statement requires a ticket reference that the approval lacks",
        );
    }

    // A vote that was cast in Slack is acceptable only if the rule allows that.
    let has_slack_vote = approval.votes.iter().any(|vote| vote.slack.is_some());
    if needs_votes && has_slack_vote && !request.approve_in_slack {
        return Some("the rule that holds this statement does not accept approvals in Slack");
    }

    None
}

/// Returns the ticket references for `patterns` that the requester gave: in the SQL's first comments, or else in the reason.
pub(crate) fn find_ticket(
    patterns: &[String],
    request: &ApprovalRequest,
) -> Result<Option<String>, Refusal> {
    let (found, hint) = match request.has_statement() {
        true => (
            ticket::find_references_in_sql(patterns, &request.statement_text),
            ticket::COMMENT_HINT,
        ),
        false => (ticket::find_references(patterns, &request.reason), "put it into the reason"),
    };
    found.map_err(|problem| Refusal::Invalid(format!("{problem}; {hint}")))
}
