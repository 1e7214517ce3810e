//! Decides requests about a write of sensitive data into existing columns that lack its tags (E12).
//!
//! Such a request is decided once for all later writes. It gives its statement no grant: the edge decides the statement
//! again under the new classification.

use writ_model::{ApprovalId, DatabaseKey};

use super::pending::find_approval;
use crate::command::CommandContext;
use crate::decide::databases::flows::record_flows;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::approvals::eligibility::{require_eligible_voter, token_generation};
use crate::state::callers::require_group_member;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus};
use crate::types::approvals::{Approval, Vote};
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, GROUP_DBA};

fn database_key(state: &ControlState, request: &ApprovalRequest) -> Result<DatabaseKey, Refusal> {
    let database = state.database_in_environment(&request.environment, &request.database);
    let removed = || Refusal::Conflict(format!("database {} was removed", request.database));
    database.map(|(key, _)| key).ok_or_else(removed)
}

/// Returns the events that tag the targets of a request that is being granted. Other requests have none.
pub(super) fn tag_targets(
    state: &ControlState,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    if request.exposures().is_empty() {
        return Ok(Vec::new());
    }
    record_flows(state, &database_key(state, request)?, request.exposures(), &request.principal)
}

/// Declares the flows of the request `id` harmless, and closes the request if it is still open.
///
/// A second administrator may agree only after the statement has stopped waiting, so an expired request counts too.
pub(super) fn declare_harmless(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS, GROUP_DBA])?;
    check_length("the reason", reason)?;

    let approval = find_approval(state, id)?;
    let flows = approval.request.exposures().to_vec();
    if flows.is_empty() {
        return Err(Refusal::Invalid(format!(
            "{id} is not about a copy of sensitive data; approve it without --harmless"
        )));
    }

    let mut events = match approval.status {
        ApprovalStatus::Pending => close_request(state, (actor, at), approval, reason),
        ApprovalStatus::Expired | ApprovalStatus::Cancelled => Vec::new(),
        ApprovalStatus::Granted
        | ApprovalStatus::Used
        | ApprovalStatus::Denied
        | ApprovalStatus::Revoked => {
            return Err(Refusal::Conflict(format!("{id} was already decided")));
        }
    };

    let database = database_key(state, &approval.request)?;
    events.push(Event::FlowsDeclaredHarmless { database, flows, reason: reason.to_owned() });
    Ok(events)
}

/// Returns the events that close a pending request. Somebody who may classify columns needs no approver for that, but
/// cannot vote on their own request (C4).
fn close_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    approval: &Approval,
    reason: &str,
) -> Vec<Event> {
    let id = approval.id.clone();
    let Ok(approver) = require_eligible_voter(state, actor, at, approval) else {
        let reason = format!("{actor} declared the copy harmless, so the statement can run now");
        return vec![Event::ApprovalCancelled { id, reason }];
    };

    let vote = Vote {
        approver: approver.clone(),
        approve: true,
        reason: reason.to_owned(),
        at,
        sessions: None,
        generation: token_generation(state, approver),
        slack: None,
    };
    vec![
        Event::ApprovalVoted { id: id.clone(), vote },
        Event::ApprovalGranted { id, usable_until: at },
    ]
}
