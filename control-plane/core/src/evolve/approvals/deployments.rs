//! Applies the events of a deployment's run.

use writ_model::Timestamp;
use writ_model::approval::deployment::{DeploymentReport, DeploymentRun};

use crate::event::Event;
use crate::state::ControlState;

/// Applies an event of a deployment's run.
pub(crate) fn evolve(state: &mut ControlState, at: Timestamp, event: &Event) {
    let Some(approval) = event.approval_id().and_then(|id| state.approvals.get_mut(id)) else {
        return;
    };
    let run: &mut DeploymentRun = approval.run.get_or_insert_default();
    match event {
        Event::DeploymentStarted { until, .. } => run.until = *until,
        Event::DeploymentEnded { reason, .. } => {
            run.ended_at = Some(at);
            approval.ended_reason = reason.clone();
        }
        Event::DeploymentReported { report, .. } => {
            run.report = Some(DeploymentReport::clone(report))
        }
        _ => {}
    }
}
