//! Admits statements that can run code during planning.
//!
//! PostgreSQL plans a statement at Bind and evaluates immutable functions while doing so.
//! User-defined ones can read tables. Such a statement is therefore approved and recorded at Bind
//! (C4, E6), and its first Execute uses the same record.

use std::collections::VecDeque;
use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{MeterPlan, Permit, PreparePermit, ReadyRequest};
use writ_model::Verdict;

use super::admission::AdmissionOutcome;
use super::login_change::routing;
use super::running::RunningStatement;
use super::{Session, StepContext};
use crate::gate::{Gate, PostgresDecision};
use crate::session::PostgresEnforcer;
use crate::session::protocol::ProtocolState;
use crate::session::running::record_statement_outcome;
use crate::wire::frame::BindParameters;

/// The permit and the record that a bound statement keeps for its first Execute.
#[derive(Debug)]
pub(crate) struct AdmittedBind {
    pub(crate) permit: Permit,
    pub(crate) run: RunningStatement,
}

/// A statement that was recorded at Bind, and has not been executed yet.
#[derive(Debug)]
pub(crate) struct RecordedBind {
    pub(crate) portal: Box<[u8]>,
    pub(crate) admitted: AdmittedBind,
}

/// The statements recorded at Bind in the current series.
pub(crate) type RecordedBinds = VecDeque<RecordedBind>;

impl<G: Gate> Session<G> {
    /// Admits a Bind. The result has a `RunningStatement` if planning may run user-defined code.
    #[inline]
    pub(crate) fn admit_bind(
        &mut self,
        decision: &Arc<PostgresDecision>,
        bind: BindParameters<'_>,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<PreparePermit, Option<Box<AdmittedBind>>> {
        let facts = &decision.facts;
        let runs = !facts.functions.is_empty()
            && facts.may_run_user_code(crate::ENGINE)
            && !matches!(decision.policy.verdict, Verdict::Deny(_));
        if !runs && !routing::needs_approval_before_bind(&self.login, decision) {
            return match self.admit_for_prepare(decision, cx) {
                AdmissionOutcome::Go(permit, ()) => AdmissionOutcome::Go(permit, None),
                AdmissionOutcome::Refuse(run) => AdmissionOutcome::Refuse(run),
                AdmissionOutcome::Wait => AdmissionOutcome::Wait,
            };
        }
        self.admit_and_record_bind(decision, bind, ready, cx)
    }

    #[cold]
    fn admit_and_record_bind(
        &mut self,
        decision: &Arc<PostgresDecision>,
        bind: BindParameters<'_>,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<PreparePermit, Option<Box<AdmittedBind>>> {
        // No portal exists yet, so nothing has locked the objects that the approved statement uses.
        let protocol = match decision.policy.verdict {
            Verdict::Hold(_) => ProtocolKind::Parse,
            _ => ProtocolKind::Execute,
        };

        // The meter starts at the first Execute.
        match self.admit(decision, protocol, Some(bind), ready, MeterPlan::Skip, cx) {
            AdmissionOutcome::Go(permit, run) => {
                let prepare_permit = permit.to_prepare_permit();
                AdmissionOutcome::Go(prepare_permit, Some(Box::new(AdmittedBind { permit, run })))
            }
            AdmissionOutcome::Refuse(run) => AdmissionOutcome::Refuse(run),
            AdmissionOutcome::Wait => AdmissionOutcome::Wait,
        }
    }
}

impl ProtocolState {
    #[inline]
    pub(crate) fn has_recorded_binds(&self) -> bool {
        !self.recorded_binds.is_empty()
    }

    /// Admits the first Execute of a portal whose statement was recorded at Bind.
    pub(crate) fn take_admission_recorded_at_bind(
        &mut self,
        portal: &[u8],
        decision: &Arc<PostgresDecision>,
        cx: &StepContext<'_>,
    ) -> Option<AdmittedBind> {
        let planned = &mut self.recorded_binds;
        let is_it = |bind: &RecordedBind| {
            *bind.portal == *portal && Arc::ptr_eq(&bind.admitted.run.decision, decision)
        };
        let at = planned.iter().rposition(is_it)?;

        let mut admitted = planned.remove(at)?.admitted;
        admitted.run.started = cx.now;
        Some(admitted)
    }

    /// At the end of a series, writes the outcomes of statements that were recorded at Bind and
    /// never executed.
    #[inline]
    pub(crate) fn finish_unexecuted_binds(
        &mut self,
        gate: &impl Gate,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        if self.has_recorded_binds() {
            self.finish_binds_as_cancelled(gate, enforcer, cx);
        }
    }

    #[cold]
    fn finish_binds_as_cancelled(
        &mut self,
        gate: &impl Gate,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        while let Some(bind) = self.recorded_binds.pop_front() {
            let run = &bind.admitted.run;
            record_statement_outcome(gate, run, true, &mut self.prepared, enforcer, cx);
        }
    }
}
