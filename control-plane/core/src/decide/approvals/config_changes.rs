//! Requests for configuration changes that need a second administrator (C7).

use writ_model::ApprovalId;

use super::access::{
    PLACEHOLDER_EDGE_NAME, admin_approval_terms, base_request_without_sql, parse_name,
};
use super::pending::check_pending_limits;
use super::validation::check_request;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::request::{ApprovalRequest, RequestSubject};
use crate::types::gate::UnapprovedChange;
use crate::types::refusal::Refusal;
use crate::views::approvals::format_truncated_name_list;

/// The number of actions that the reason names. It only counts the others.
const REASON_ACTIONS_MAX: usize = 1;
/// The rule that such requests name.
const TWO_ADMIN_RULE_ID: &str = "two-administrators";

/// The length to which the reason is cut. The request has the actions in full.
const REASON_CHARS_MAX: usize = 1_000;

/// Creates the approval request for a configuration change, and returns the events to log.
///
/// Some changes need a second administrator. Such a command is first refused, and the refusal
/// describes it as an `UnapprovedChange`, which is then submitted here by the same actor.
pub(super) fn decide_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    UnapprovedChange { change, digest, step_up, excluded_voters, values: _ }: &UnapprovedChange,
) -> Result<Vec<Event>, Refusal> {
    let ActorName::Principal(author) = actor else {
        return Err(Refusal::Invalid("only a principal can request a change".to_owned()));
    };

    // Repeating the command creates no second request for the same change.
    if state.find_pending_config_change(*digest, at).is_some() {
        return Ok(Vec::new());
    }
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }

    // The approvers are administrators, who must log in again if `step_up` is set. The list of the
    // change's actions, shortened, serves as the request's reason.
    let admin_terms = admin_approval_terms(state, author)?;
    let terms = writ_model::HoldTerms { step_up: *step_up, ..admin_terms };
    let actions = format_truncated_name_list(change.actions.clone(), REASON_ACTIONS_MAX);
    let reason = actions.chars().take(REASON_CHARS_MAX).collect();

    let rule = parse_name(TWO_ADMIN_RULE_ID)?;
    let subject = RequestSubject::Config(Box::new(change.clone()));
    let base = base_request_without_sql(state, id, author, rule, terms, *digest, subject)?;
    let request = Box::new(ApprovalRequest { reason, ..base });
    check_request(&request)?;

    // Requests normally come from an edge (proxy). This one does not, so it uses a placeholder
    // name.
    let edge = parse_name(PLACEHOLDER_EDGE_NAME)?;
    let requester = state.resolve_actor_chain(author)?;
    check_pending_limits(state, &edge, &request.environment, &requester)?;

    let expires_at = at.plus(request.expires);
    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge,
        request,
        excluded_voters: excluded_voters.clone(),
        expires_at,
    }])
}
