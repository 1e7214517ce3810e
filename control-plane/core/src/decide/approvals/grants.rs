//! The events that grant an approval request (C4).

use writ_model::approval::LATER_RUN_PERIOD;
use writ_model::{DurationMs, Timestamp};

use super::pending::APPROVAL_TIMEOUT_MAX;
use super::{access, exposures, observe, templates};
use crate::event::Event;
use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::RequestSubject;
use crate::types::refusal::Refusal;

/// How long a grant stays usable after the deciding vote. This is short, because the edge is
/// waiting and uses the grant immediately.
const GRANT_LIFETIME: DurationMs = DurationMs::from_seconds(60);

/// Returns the events that grant an approval request once it has all of its votes. The grant can be
/// used for a limited time, which depends on what was requested.
pub(super) fn grant_events(
    state: &ControlState,
    approval: &Approval,
    at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let id = &approval.id;
    let request = &approval.request;

    // A statement's session normally waits, and uses the grant at once. If it cannot wait, or if
    // the request is for a script, the user must come back to run it, which needs more time.
    let usable_for = match &request.subject {
        RequestSubject::Statement { cannot_wait: false } => GRANT_LIFETIME,
        RequestSubject::Statement { cannot_wait: true } | RequestSubject::Script(_) => {
            LATER_RUN_PERIOD
        }
        RequestSubject::Template(template) => template.lifetime,
        // A deployment may have to wait for another deployment.
        RequestSubject::Deployment(_) => writ_model::approval::deployment::DURATION_MAX,
        RequestSubject::Access(access) => access.duration,
        RequestSubject::Config(_) => APPROVAL_TIMEOUT_MAX,
    };

    // If the request is for a template (a pre-approved statement), it replaces the earlier
    // versions.
    let mut events = templates::end_replaced_versions(state, approval);
    events.push(Event::ApprovalGranted { id: id.clone(), usable_until: at.plus(usable_for) });
    events.extend(exposures::tag_targets(state, request)?);

    // Temporary access starts with its grant, provided that the policy and the requester's groups
    // have not changed. Emergency access has already started, and this grant only completes its
    // review.
    if request.access().is_some() && !approval.awaits_review() {
        access::check_policy_and_groups_unchanged(state, request)?;
        observe::check_requester_still_admin(state, request)?;
        events.extend(access::grant_event(id, request, at));
    }
    Ok(events)
}
