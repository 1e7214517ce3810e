//! Requests for observe mode. It is a service's temporary membership in one built-in group, so edges end it
//! by their own clocks, and it shares the inbox and the rules for votes with temporary access.

use writ_model::approval::access::{OBSERVE_DURATION_MAX, OBSERVE_GROUP, RequestedAccess};
use writ_model::{ApprovalId, DurationMs, PrincipalId, PrincipalKind, Timestamp};

use super::access::{
    PLACEHOLDER_EDGE_NAME, admin_approval_terms, build_access_request, grant_event, parse_name,
};
use super::pending::check_pending_limits;
use super::validation::accept_request;
use crate::command::CommandContext;
use crate::command::approvals::PermittedAccess;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_human_admin;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::refusal::Refusal;

/// Handles an administrator's request to put `service` in observe mode for `duration`, and returns
/// the events to log. In that mode, the service's statements run without waiting for approval.
///
/// While the two-administrator rule is on, the request waits for another administrator (C7).
pub(super) fn decide_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    service: &PrincipalId,
    duration: DurationMs,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    let administrator = require_human_admin(state, actor)?;
    check_arguments(service, duration, reason)?;
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }
    check_no_open_request(state, at, service)?;

    // Observe mode is a temporary membership in a built-in group, so this builds a request for
    // access in the service's name, on behalf of the administrator.
    let permitted = PermittedAccess {
        access: RequestedAccess { group: parse_name(OBSERVE_GROUP)?, duration, emergency: false },
        reason: reason.to_owned(),
        rule: parse_name(OBSERVE_GROUP)?,
        terms: admin_approval_terms(state, administrator)?,
        basis: state.policy_and_groups_digest(service),
    };
    let mut request = build_access_request(state, id, service, &permitted)?;
    request.on_behalf_of.push(administrator.clone());
    let request = accept_request(request)?;

    // Requests normally come from an edge (proxy). This one does not, so it uses a placeholder
    // name.
    let edge = parse_name(PLACEHOLDER_EDGE_NAME)?;
    let requester = state.resolve_actor_chain(service)?;
    check_pending_limits(state, &edge, &request.environment, &requester)?;

    // Without the two-administrator rule, the request is granted and takes effect at once.
    let start_event =
        if state.needs_two_administrators() { None } else { grant_event(id, &request, at) };
    let excluded_voters = vec![administrator.clone()];
    let expires_at = at.plus(request.expires);
    let requested =
        Event::ApprovalRequested { id: id.clone(), edge, request, excluded_voters, expires_at };

    let mut events = vec![requested];
    if let Some(start_event) = start_event {
        events.push(Event::ApprovalGranted { id: id.clone(), usable_until: at.plus(duration) });
        events.push(start_event);
    }
    Ok(events)
}

/// Checks that observe mode is requested for a service, with a reason and an acceptable duration.
fn check_arguments(
    service: &PrincipalId,
    duration: DurationMs,
    reason: &str,
) -> Result<(), Refusal> {
    if service.kind() != PrincipalKind::Service {
        return Err(Refusal::Invalid(format!(
            "observe mode is only for services, and {service} is not one"
        )));
    }
    let has_valid_duration = (DurationMs(1)..=OBSERVE_DURATION_MAX).contains(&duration);
    if reason.trim().is_empty() || !has_valid_duration {
        let longest = OBSERVE_DURATION_MAX.describe();
        return Err(Refusal::Invalid(format!(
            "observe mode needs a reason, and can last at most {longest}"
        )));
    }
    Ok(())
}

/// Checks that `service` has no open request for observe mode.
fn check_no_open_request(
    state: &ControlState,
    at: Timestamp,
    service: &PrincipalId,
) -> Result<(), Refusal> {
    let duplicate = state.approvals.values().find(|approval| {
        let is_open = approval.status.can_expire() && at < approval.expires_at;
        is_open && approval.request.is_for_observe_mode() && approval.request.principal == *service
    });
    if let Some(duplicate) = duplicate {
        let open_id = &duplicate.id;
        return Err(Refusal::Conflict(format!(
            "{open_id} already requests observe mode for {service}; wait for it, or withdraw it with `writ approvals revoke {open_id}`"
        )));
    }
    Ok(())
}

/// Fails if the administrator who requested observe mode no longer is one.
pub(super) fn check_requester_still_admin(
    state: &ControlState,
    request: &ApprovalRequest,
) -> Result<(), Refusal> {
    if !request.is_for_observe_mode() {
        return Ok(());
    }

    let requester = request.on_behalf_of.first();
    match requester.filter(|id| !state.is_member(id, &[crate::GROUP_ADMINS])) {
        Some(id) => Err(Refusal::Conflict(format!(
            "{id} is no longer an administrator; request observe mode again"
        ))),
        None => Ok(()),
    }
}
