//! `@confirm`: the person behind a requester answers for its exact statement before anybody votes.
//!
//! A confirmation is not a vote. It never counts towards a quorum.

use writ_model::config::resolve_delegated_actor;
use writ_model::{Actor, ApprovalId, DurationMs, PrincipalId, PrincipalKind, Timestamp};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus};
use super::decide::{APPROVAL_TIMEOUT_MAX, check_pending, find_approval, grant_events};
use super::step_up;
use crate::decide::{CommandContext, check_length};
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;

impl ApprovalRequest {
    /// Returns the principal at the end of the requester's chain, if the request needs confirmation.
    #[must_use]
    pub fn confirmer(&self) -> Option<&PrincipalId> {
        self.confirm.then(|| self.on_behalf_of.last().unwrap_or(&self.principal))
    }
}

impl Approval {
    /// Returns true if the request needs a confirmation that it does not have.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.request.confirm && self.confirmed_at.is_none()
    }

    /// Returns true if `actor` is the person who confirms this request.
    #[must_use]
    pub fn is_confirmer(&self, actor: &ActorName) -> bool {
        matches!(actor, ActorName::Principal(id) if self.request.confirmer() == Some(id))
    }
}

impl ControlState {
    /// Resolves the requester with its chain. Fails if one of them may not act, or if the request's
    /// delegation has ended or has other terms.
    pub(super) fn resolve_requester(
        &self,
        request: &ApprovalRequest,
        at: Timestamp,
    ) -> Result<Actor, Refusal> {
        let Some(named) = &request.delegation else {
            return Ok(self.resolve_actor_chain(&request.principal)?);
        };
        let known = self.find_active_delegation(&named.id, at).filter(|(given, it)| {
            given.token.principal == request.principal
                && given.token.audience == format!("edge/{}", request.environment)
                && request.on_behalf_of.iter().eq(it.terms.acts_for())
                && it.terms.purpose == named.purpose
        });
        let ended = || Refusal::Conflict(format!("delegation {} has ended", named.id));
        let person = known.ok_or_else(ended)?.1.terms.acts_for();
        Ok(resolve_delegated_actor(self, &request.principal, person)?)
    }
}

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

/// Decides a confirmation. `authenticated_at` is the time of the person's single sign-on, if any.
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
    if !approval.is_unconfirmed() {
        return Ok(Vec::new());
    }

    check_pending(approval, at)?;
    state.resolve_requester(&approval.request, at)?;
    step_up::check_fresh_login(approval, person, authenticated_at, at)?;

    // The approvers get their full time, however long the person took.
    let wait = DurationMs(approval.request.expires.0.min(APPROVAL_TIMEOUT_MAX.0));
    let expires_at = approval.expires_at.max(at.plus(wait));
    let confirmed = Event::ApprovalConfirmed { id: id.clone(), expires_at };
    let granted =
        if approval.request.quorum == 0 { grant_events(state, approval, at)? } else { Vec::new() };
    Ok([confirmed].into_iter().chain(granted).collect())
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

/// Applies an `ApprovalConfirmed` event.
pub(crate) fn apply_confirmed(
    state: &mut ControlState,
    at: Timestamp,
    id: &ApprovalId,
    expires_at: Timestamp,
) {
    let pending = state.approvals.get_mut(id).filter(|it| it.status == ApprovalStatus::Pending);
    if let Some(approval) = pending {
        approval.confirmed_at = Some(at);
        approval.expires_at = expires_at;
    }
}
