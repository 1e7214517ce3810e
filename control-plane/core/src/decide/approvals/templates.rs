//! Approved templates (C4). A template is a request that stays granted until it expires. Each run gets
//! a single-use grant under it, so its rate and its revocation hold on all edges at once.

use writ_model::approval::template::{SUSPENDED_REASON, Template};
use writ_model::{ApprovalId, Timestamp};

use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_edge_caller;
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::approvals::waiters::is_recent_or_unfinished_run;
use crate::types::refusal::Refusal;

/// Returns the reason why a template does not cover a run, if it does not.
pub(super) fn template_run_refusal_reason(
    state: &ControlState,
    at: Timestamp,
    approval: &Approval,
    template: &Template,
    request: &ApprovalRequest,
) -> Result<Option<&'static str>, Refusal> {
    let runs = approval
        .waiters
        .iter()
        .filter(|seat| seat.session.is_claim && is_recent_or_unfinished_run(seat, at));
    Ok(if !template.is_usable_by(&state.resolve_requester(request, at)?) {
        Some("the template is for other principals")
    } else if runs.count() >= template.runs_per_hour as usize {
        Some("the template has reached its number of runs per hour")
    } else {
        None
    })
}

/// Returns the events that end the earlier versions of a template that is about to be granted.
pub(super) fn end_replaced_versions(state: &ControlState, new: &Approval) -> Vec<Event> {
    let reason = format!("replaced by {}", new.id);
    let ended =
        |old: &Approval| Event::ApprovalCancelled { id: old.id.clone(), reason: reason.clone() };
    state.templates_replaced_by(new).map(ended).collect()
}

/// Decides an edge's report that the objects of a template have changed.
pub(super) fn suspend_outdated_template(
    state: &ControlState,
    actor: &ActorName,
    id: &ApprovalId,
) -> Result<Vec<Event>, Refusal> {
    let (_, node) = require_edge_caller(state, actor)?;
    let is_its_own = node
        .environment
        .iter()
        .flat_map(|it| state.approved_templates(it))
        .any(|(it, _)| it.id == *id);
    let suspended =
        || Event::ApprovalCancelled { id: id.clone(), reason: SUSPENDED_REASON.to_owned() };
    Ok(is_its_own.then(suspended).into_iter().collect())
}
