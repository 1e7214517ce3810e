//! Finds an approval request, and checks the status and the number of pending ones.

use writ_model::{Actor, ApprovalId, DurationMs, EdgeId, EnvironmentName, Timestamp};

use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::ApprovalStatus;
use crate::types::refusal::Refusal;

/// The longest time that a request may wait for votes.
pub const APPROVAL_TIMEOUT_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum number of pending requests.
const PENDING_APPROVALS_MAX: usize = 1_000;
/// The maximum number of pending requests per user and environment, including those of the user's
/// agents. Sessions that join an existing request do not count.
pub const PENDING_PER_USER_MAX: usize = 100;
/// The maximum number of pending requests per edge, so that one edge cannot starve the others.
pub const PENDING_PER_EDGE_MAX: usize = 900;

/// Checks that a new approval request stays within the limits on pending requests per person, per
/// edge (proxy) and in total. Otherwise one user or edge could fill the queue for everyone else.
pub(super) fn check_pending_limits(
    state: &ControlState,
    edge: &EdgeId,
    environment: &EnvironmentName,
    requester: &Actor,
) -> Result<(), Refusal> {
    // An AI agent acts for a person, who is the last in its chain. Its requests count for that
    // person.
    let person = requester.chain_ids().last().unwrap_or(&requester.principal.id);

    let mut total_count: usize = 0;
    let mut person_count: usize = 0;
    let mut edge_count: usize = 0;
    for approval in state.approvals.values() {
        if approval.status != ApprovalStatus::Pending {
            continue;
        }
        total_count += 1;

        // The excluded voters include everyone for whom the requester acts.
        let involves_person =
            approval.request.principal == *person || approval.excluded_voters.contains(person);
        // A compromised edge could file requests in any user's name. Counting per environment keeps
        // it from blocking that user in other environments.
        if involves_person && approval.request.environment == *environment {
            person_count += 1;
        }

        // A request counts for the edge of the session that created it.
        let first_waiter = approval.waiters.iter().next();
        if first_waiter.is_some_and(|waiter| waiter.session.edge == *edge) {
            edge_count += 1;
        }
    }

    if person_count >= PENDING_PER_USER_MAX {
        return Err(Refusal::Conflict(format!(
            "{person} and their agents have {person_count} pending requests, the limit per user; cancel some, or wait for the approvers"
        )));
    }
    if edge_count >= PENDING_PER_EDGE_MAX {
        return Err(Refusal::Conflict(format!(
            "{edge} has {edge_count} pending requests, the limit per edge; try again later, or use another edge"
        )));
    }
    if total_count >= PENDING_APPROVALS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {PENDING_APPROVALS_MAX} pending requests is reached; try again later"
        )));
    }
    Ok(())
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

/// Returns the refusal of a command that is not possible in `status`, which is the status of the
/// approval or of one of its sessions. The refusal tells the caller what to do next.
pub(super) fn wrong_status_refusal(approval: &Approval, status: ApprovalStatus) -> Refusal {
    let request = &approval.request;
    let is_deployment_or_script = request.deployment().is_some() || request.script().is_some();
    let is_config_change = request.config().is_some();

    let advice = match status {
        _ if is_deployment_or_script => "`writ approvals show` has the details",
        ApprovalStatus::Used if is_config_change => "the change was made",
        _ if is_config_change => "its author must run the command again",

        // The remaining advice is written for a request to run a statement.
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

    let reason_suffix = match approval.ended_reason.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };

    Refusal::ApprovalState {
        id: approval.id.to_string(),
        status: status.as_str(),
        reason: reason_suffix,
        next: advice,
    }
}
