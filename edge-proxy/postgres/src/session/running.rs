//! Statements in flight, and their outcome records.

use writ_enforcement::EndReason;
use writ_model::sqlstate;

use super::{Session, StepContext};
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;

/// A recorded statement with its decision.
pub(crate) type RunningStatement = writ_enforcement::RunningStatement<PostgresDecision>;

impl<G: Gate> Session<G> {
    /// Writes the outcome of `run`.
    pub(crate) fn finish(
        &mut self,
        run: &RunningStatement,
        cancelled: bool,
        cx: &mut StepContext<'_>,
    ) {
        self.enforcer.finish(run, cancelled, self.gate.budgets(), cx.journal, cx.now);
        if !cancelled && run.error_code().is_none() {
            self.note_deallocated(&run.decision.facts);
            cx.out.effects.extend(run.decision.stops.map(Effect::Stop));
        }
    }

    /// Records every statement still in flight as cancelled when the session ends.
    pub(crate) fn finish_abandoned(&mut self, cx: &mut StepContext<'_>) {
        // The error that ended the session is also the running statement's error.
        let put_out =
            matches!(self.ended, Some(EndReason::Killed | EndReason::Revoked | EndReason::Drained));
        self.finish_bound(cx);
        while let Some(pending) = self.replies.pending.pop_front() {
            if let Some(mut run) = pending.into_run() {
                if put_out {
                    run.note_error(sqlstate::ADMIN_SHUTDOWN.0.as_bytes());
                }
                self.finish(&run, true, cx);
            }
        }
    }
}
