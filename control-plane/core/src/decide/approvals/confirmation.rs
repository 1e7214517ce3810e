//! `@confirm`: the person behind a requester answers for its exact statement before anybody votes.
//!
//! A confirmation is not a vote. It never counts towards a quorum.

use writ_model::{Actor, ApprovalId, DurationMs, PrincipalKind, Timestamp};

use super::grants::grant_events;
use super::pending::{APPROVAL_TIMEOUT_MAX, check_pending, find_approval};
use super::step_up;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// Checks that a request which needs confirmation has a user to give it.
pub(super) fn check_has_human_confirmer(
    request: &ApprovalRequest,
    requester: &Actor,
) -> Result<(), Refusal> {
    let last = requester.chain_ids().last().unwrap_or(&requester.principal.id);
    match request.confirmer() {
        Some(named) if named != last || last.kind() != PrincipalKind::User => {
            Err(Refusal::Invalid(format!(
                "a rule requires confirmation by a person, and {} acts for no user",
                request.principal
            )))
        }
        _ => Ok(()),
    }
}

/// Handles a person's confirmation of a statement that they or their agent sent, and returns the
/// events to log. A confirmation is not a vote. It comes first, and any approvers vote afterwards.
///
/// `authenticated_at` is the time of the person's single sign-on, if any.
pub(super) fn confirm(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    authenticated_at: Option<Timestamp>,
) -> Result<Vec<Event>, Refusal> {
    let approval = find_approval(state, id)?;
    let Some(person) = approval.request.confirmer() else {
        return Err(Refusal::Invalid(format!("{id} needs no confirmation")));
    };
    if !approval.is_confirmer(actor) {
        return Err(Refusal::NotTheConfirmer(person.to_string()));
    }
    // A repeated confirmation changes nothing.
    if !approval.is_unconfirmed() {
        return Ok(Vec::new());
    }

    // The request must still be open, and its requester must still be allowed to act.
    check_pending(approval, at)?;
    state.resolve_requester(&approval.request, at)?;
    step_up::check_fresh_login(approval, person, authenticated_at, at)?;

    // The approvers' time starts only now, so the expiry is extended however long the person took.
    let wait = DurationMs(approval.request.expires.0.min(APPROVAL_TIMEOUT_MAX.0));
    let expires_at = approval.expires_at.max(at.plus(wait));
    let mut events = vec![Event::ApprovalConfirmed { id: id.clone(), expires_at }];

    // A request that needs no votes is granted by the confirmation alone.
    if approval.request.quorum == 0 {
        events.extend(grant_events(state, approval, at)?);
    }
    Ok(events)
}

/// Ends a request because its person does not want the statement to run.
pub(super) fn decline(
    approval: &Approval,
    (actor, at): CommandContext<'_>,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;
    check_pending(approval, at)?;
    let reason = if reason.is_empty() { "no reason given" } else { reason };
    let reason = format!("declined by {actor}: {reason}");
    Ok(vec![Event::ApprovalDenied { id: approval.id.clone(), reason }])
}
