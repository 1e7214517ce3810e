//! The run of an approved script (C4). One edge claims its start. That edge's session then claims a grant for each
//! statement that policy holds, and the edge reports what has committed.

use writ_model::approval::script::ScriptProgress;
use writ_model::{ApprovalId, EdgeId, Timestamp};

use super::pending::find_approval;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::approvals::later_runs::{is_same_sql, is_usable};
use crate::state::callers::require_edge_caller;
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus, RequestSubject};
use crate::types::refusal::Refusal;

/// Returns the reason why the `approval` of a SQL script does not cover `request`, or `None` if it
/// does.
///
/// An `edge` (proxy) asks in two situations: to start the script, and for each statement of the
/// running script that policy would otherwise hold for its own approval.
pub(super) fn find_claim_obstacle(
    approval: &Approval,
    at: Timestamp,
    edge: &EdgeId,
    request: &ApprovalRequest,
) -> Option<&'static str> {
    let approved = &approval.request;
    if approved.principal != request.principal || approved.delegation != request.delegation {
        return Some("only its requester can run the script");
    }

    // A statement is covered only in the session that is running the script. The approval has the
    // status `Used` from the script's start, unless it has been revoked or has ended.
    if request.subject == RequestSubject::HELD_STATEMENT {
        let is_from_runner = approval.script_runner().is_some_and(|runner| {
            runner.session.edge == *edge && runner.session.session == request.session
        });
        if is_from_runner && approval.status == ApprovalStatus::Used {
            return None;
        }
        return Some("the script's approval has ended");
    }

    // Otherwise the request is to start the script. It starts only once, and exactly as approved.
    if approval.script_run.is_some() {
        Some("the script has already been started")
    } else if !is_usable(approval, at) {
        Some("the script is not approved, or its approval has ended")
    } else if !is_same_sql(approved, request) {
        Some("the approval is for other SQL")
    } else if approved.subject != request.subject {
        Some("objects or rules that the script uses have changed since its request")
    } else {
        None
    }
}

/// Decides a report from the edge that runs a script.
pub(super) fn decide_report(
    state: &ControlState,
    actor: &ActorName,
    id: &ApprovalId,
    progress: ScriptProgress,
) -> Result<Vec<Event>, Refusal> {
    let (edge, _) = require_edge_caller(state, actor)?;
    let approval = find_approval(state, id)?;
    if approval.script_run.as_ref().is_some_and(|it| it.progress == progress) {
        return Ok(Vec::new());
    }

    if approval.script_runner().is_none_or(|it| it.session.edge != *edge) {
        return Err(Refusal::Conflict(format!("{id} is not a script that runs at this edge")));
    }
    Ok(vec![Event::ScriptReported { id: id.clone(), progress }])
}
