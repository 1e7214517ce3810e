//! The run of an approved script (C4). One edge claims its start. That edge's session then claims a grant for each
//! statement that policy holds, and the edge reports what has committed.

use writ_model::approval::script::{ScriptProgress, ScriptRun, ScriptStatus};
use writ_model::{ApprovalId, EdgeId, Timestamp};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus, RequestSubject};
use super::decide::find_approval;
use super::later_runs::{is_same_sql, is_usable};
use super::waiters::Waiter;
use crate::decide::require_edge_caller;
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;

impl Approval {
    /// Returns the session that has started the script, while the script runs.
    pub(super) fn script_runner(&self) -> Option<&Waiter> {
        let run = self.script_run.as_ref()?;
        if run.progress.status != ScriptStatus::Running {
            return None;
        }

        self.waiters.iter().find(|waiter| {
            let claim = &waiter.session;
            claim.is_claim && claim.edge == run.edge && claim.session == run.session
        })
    }
}

/// Returns the reason why a script's approval does not cover its start, or a statement of its run.
pub(super) fn find_claim_obstacle(
    approval: &Approval,
    at: Timestamp,
    edge: &EdgeId,
    request: &ApprovalRequest,
) -> Option<&'static str> {
    let known = &approval.request;
    if known.principal != request.principal || known.delegation != request.delegation {
        return Some("only its requester can run the script");
    }

    if request.subject == RequestSubject::HELD_STATEMENT {
        let is_of_run = approval
            .script_runner()
            .is_some_and(|it| it.session.edge == *edge && it.session.session == request.session);
        let may_continue = is_of_run && approval.status == ApprovalStatus::Used;
        return (!may_continue).then_some("the script's approval has ended");
    }

    if approval.script_run.is_some() {
        Some("the script has already been started")
    } else if !is_usable(approval, at) {
        Some("the script is not approved, or its approval has ended")
    } else if !is_same_sql(known, request) {
        Some("the approval is for other SQL")
    } else if known.subject != request.subject {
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

pub(super) fn apply_started(approval: &mut Approval, runner: &Waiter) {
    approval.script_run = Some(Box::new(ScriptRun {
        edge: runner.session.edge.clone(),
        session: runner.session.session.clone(),
        progress: ScriptProgress::default(),
    }));
}

pub(crate) fn apply_reported(state: &mut ControlState, id: &ApprovalId, progress: ScriptProgress) {
    if let Some(run) = state.approvals.get_mut(id).and_then(|it| it.script_run.as_mut()) {
        run.progress = progress;
    }
}

/// Marks the outcome as unknown if the script's edge has finished with it, but has reported no end.
pub(super) fn apply_finished(approval: &mut Approval) {
    let is_lost = approval.script_runner().is_some_and(|it| !it.runs);
    if let Some(run) = approval.script_run.as_mut()
        && is_lost
    {
        run.progress.status = ScriptStatus::Unknown;
    }
}
