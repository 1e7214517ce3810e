//! Applies the events of a script's run.

use writ_model::ApprovalId;
use writ_model::approval::script::{ScriptProgress, ScriptRun, ScriptStatus};

use crate::state::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::waiters::Waiter;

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
