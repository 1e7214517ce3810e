//! Statements in flight, and their outcome records.

use writ_enforcement::EndReason;
use writ_model::facts::SessionEffect;
use writ_model::{StatementFacts, sqlstate};

use super::StepContext;
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::PostgresEnforcer;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::prepared_names::PreparedNames;

/// A recorded statement with its decision.
pub(crate) type RunningStatement = writ_enforcement::RunningStatement<PostgresDecision>;

impl ProtocolState {
    /// Records every statement still in flight as cancelled when the session ends.
    pub(crate) fn record_in_flight_as_cancelled(
        &mut self,
        reason: EndReason,
        gate: &impl Gate,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        // The error that ended the session is also the running statement's error.
        let put_out = matches!(reason, EndReason::Killed | EndReason::Revoked | EndReason::Drained);
        self.finish_unexecuted_binds(gate, enforcer, cx);

        while let Some(pending) = self.replies.pending.pop_front() {
            if let Some(mut run) = pending.into_running() {
                if put_out {
                    run.note_error(sqlstate::ADMIN_SHUTDOWN.0.as_bytes());
                }
                record_statement_outcome(gate, &run, true, &mut self.prepared, enforcer, cx);
            }
        }
    }
}

/// Writes the outcome of `run`.
#[inline]
pub(crate) fn record_statement_outcome(
    gate: &impl Gate,
    run: &RunningStatement,
    cancelled: bool,
    prepared: &mut PreparedNames,
    enforcer: &mut PostgresEnforcer,
    cx: &mut StepContext<'_>,
) {
    enforcer.record_outcome_and_charge(run, cancelled, gate.budgets(), cx.journal, cx.now);
    if !cancelled && run.error_code().is_none() {
        prepared.note_deallocated(&run.decision.facts);
        cx.out.effects.extend(run.decision.stop_request.map(Effect::Stop));
    } else if run.is_refused_for_audit
        && run.decision.facts.session.contains(&SessionEffect::TransactionEnd)
    {
        // E4: a failed COMMIT ends its transaction in PostgreSQL, so a driver may send no ROLLBACK. The locks would stay.
        cx.out.effects.extend((!cancelled).then_some(Effect::EndIfStillFailed));
    }
}

impl PreparedNames {
    /// Removes the session's statements after a successful DEALLOCATE, on whichever connection they
    /// were prepared.
    #[inline]
    pub(crate) fn note_deallocated(&mut self, facts: &StatementFacts) {
        for name in &facts.deallocates {
            match name {
                Some(name) => drop(self.statements.remove(name.as_bytes())),
                // DEALLOCATE ALL does not affect the unnamed statement.
                None => self.statements.retain(<[u8]>::is_empty),
            }
        }
    }
}
