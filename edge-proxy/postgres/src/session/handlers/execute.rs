//! The Execute message, at which a statement of the extended query protocol is admitted.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{
    MeterPlan, Permit, ReadyRequest, RequestKind, UsedGrant, admit_fetch_under_used_grant,
};
use writ_model::{Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::session::admission::AdmissionOutcome;
use crate::session::bind_admission::AdmittedBind;
use crate::session::freshness::probe::DecisionReadiness;
use crate::session::handlers::bound_settings;
use crate::session::handlers::deferred_execution::{
    portal_resolves_names_at_run_time, refuse_redefinition_under_cursor,
};
use crate::session::limits::metering::{is_exposed_to_ddl_race, why_limits_unenforceable};
use crate::session::limits::row_counts;
use crate::session::login_change::routing::{self, RouteStage};
use crate::session::masking::rollback_oracle::must_wait_for_leak_budget;
use crate::session::pipeline::{LimitCheck, StatementMessage};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::running::RunningStatement;
use crate::session::{Session, StepContext};
use crate::wire::frame::{self, BindParameters};

/// An Execute message.
pub(crate) struct ExecuteMessage<'m> {
    portal: &'m [u8],
    /// The maximum number of rows, or 0 for no limit.
    row_limit: u32,
}

impl<'m> ExecuteMessage<'m> {
    /// Parses an Execute message's body. Returns `None` if it is malformed.
    #[inline]
    pub(crate) fn parse(body: &'m [u8]) -> Option<Self> {
        let (portal, row_limit) = frame::read_execute(body)?;
        Some(Self { portal, row_limit: u32::try_from(row_limit).unwrap_or(0) })
    }
}

impl<G: Gate> StatementMessage<G> for ExecuteMessage<'_> {
    const PROTOCOL: ProtocolKind = ProtocolKind::Execute;
    type Decided = ExecuteDecision;
    type Run = RunningStatement;
    type Permit = Permit;

    fn request_kind(&self) -> RequestKind {
        RequestKind::Execute
    }

    fn is_unblocked(
        &self,
        protocol: &mut ProtocolState,
        _: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool {
        !protocol.is_portal_pending(self.portal, cx)
    }

    fn ensure_fresh(&self, session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool {
        // The statement's own names were resolved at Bind, but the functions that it calls resolve
        // theirs when they run.
        session.freshness.is_name_resolution_current(&session.gate)
            || !portal_resolves_names_at_run_time(
                &session.protocol.prepared,
                self.portal,
                &mut session.masking.screening,
            )
            || session.refresh_names_and_catalog(None, cx) == DecisionReadiness::Yes
    }

    #[inline(always)]
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<ExecuteDecision, Arc<PostgresDecision>>> {
        let Some(portal) = session.protocol.prepared.portals.get(self.portal) else {
            let what = "no portal with this name was created by Bind";
            let next = "use FETCH for a cursor, or bind again";
            return Some(Err(session.gate.refuse(sqlstate::UNKNOWN_PORTAL, what, next)));
        };

        let bind = Arc::clone(&portal.bind);
        let types = Arc::clone(&portal.types);
        let grant = portal.grant;

        let is_decision_current =
            portal.version == session.gate.version() && portal.decision.facts.executes.is_empty();
        let decision = if is_decision_current {
            Some(Arc::clone(&portal.decision))
        } else {
            let portal = portal.clone();
            session.revalidate_portal(&portal, cx)?
        };
        let Some(decision) = decision else {
            let what = "names, definitions or rules changed between Bind and Execute";
            return Some(Err(session.gate.refuse(sqlstate::REFUSED, what, "bind again")));
        };

        if let Some(refused) = refuse_redefinition_under_cursor(
            &mut session.gate,
            &decision.facts,
            &session.protocol.replies,
            &mut session.masking.screening,
        ) {
            return Some(Err(refused));
        }

        let fetch_refusal =
            session.protocol.prepared.refuse_portal_fetch(&decision.facts, &mut session.gate);
        if let Some(refused) = fetch_refusal {
            if session.protocol.replies.awaits_reply_dropping_portals(0, cx) {
                return None;
            }
            return Some(Err(refused));
        }

        Some(Ok(ExecuteDecision { decision, bind, types, grant, metered: false }))
    }

    #[inline(always)]
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decided: &mut ExecuteDecision,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        if let Some(check) =
            routing::route_statement_to_login(session, &decided.decision, RouteStage::Execute, cx)
        {
            return check;
        }

        let facts = &decided.decision.facts;
        let policy = &decided.decision.policy;
        if matches!(policy.verdict, Verdict::Deny(_)) {
            return LimitCheck::Kept;
        }

        // A suspended portal resumes even if its names have been redefined in the meantime.
        let may_resume_after_ddl =
            self.row_limit > 0 && is_exposed_to_ddl_race(&session.gate, facts);
        decided.metered = may_resume_after_ddl
            || session.protocol.replies.needs_meter(
                facts,
                &policy.limits,
                Some(self.portal),
                &session.gate,
                &session.freshness,
                &session.enforcer.usage,
            )
            || decided.decision.is_measured
            || session.enforcer.has_approved_row_limit(&decided.decision);

        if decided.metered
            && let Some((what, next)) = why_limits_unenforceable(facts, &policy.limits)
        {
            return LimitCheck::Refused(session.gate.refuse(sqlstate::REFUSED, what, next));
        }

        let must_wait = session.protocol.replies.must_delay_execute(
            &decided.decision,
            decided.metered,
            &session.gate,
            &session.lease,
            cx,
        );
        if must_wait { LimitCheck::Wait } else { LimitCheck::Kept }
    }

    fn admit(
        &self,
        session: &mut Session<G>,
        decided: &ExecuteDecision,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let ExecuteDecision { decision, bind, types, grant, metered } = decided;
        let meter = MeterPlan::Start { cursor: Some(self.portal), is_required: *metered };
        if session.protocol.has_recorded_binds()
            && let Some(AdmittedBind { permit, run }) =
                session.protocol.take_admission_recorded_at_bind(self.portal, decision, cx)
        {
            session.enforcer.start_meter(&run, meter, session.gate.budgets(), cx.now);
            return AdmissionOutcome::Go(permit, run);
        }

        let bind = BindParameters { tail: bind, types };
        if let Some(grant) = *grant {
            let mut engine = session.admission_engine(ProtocolKind::Execute, Some(bind), cx);
            admit_fetch_under_used_grant(&mut engine, decision, grant, ready, meter)
        } else {
            session.admit(decision, ProtocolKind::Execute, Some(bind), ready, meter, cx)
        }
    }

    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        ExecuteDecision { decision, .. }: ExecuteDecision,
        mut run: RunningStatement,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        run.row_limit = self.row_limit;
        if session.enforcer.usage.is_metering(run.number) {
            row_counts::send_initial_row_count_probe(
                &decision,
                &mut session.protocol,
                &mut session.freshness,
                &mut session.enforcer.usage,
                cx,
            );
        }

        if let Some(portal) = session.protocol.prepared.portals.get_mut(self.portal) {
            portal.grant = permit.grant();
        }

        if !decision.mask_write_backs.is_empty() || decision.rewritten.is_some() {
            let portal = session.protocol.prepared.portals.get(self.portal);
            let bind = portal.map(|portal| Arc::clone(&portal.bind));
            session.masking.warn_mask_write_back(
                &decision,
                &bind.unwrap_or_default(),
                &session.protocol,
                &mut session.enforcer,
                cx,
            );
        }

        session.masking.screening.describe_portal_if_inspected(
            self.portal,
            &decision,
            &mut session.protocol.replies,
            cx,
        );

        session.lease.sync_statement_names(&decision.facts, &mut session.protocol, cx);
        cx.out.statement_buffer(permit).extend_from_slice(whole);
        session.protocol.replies.mark_series_open();

        session.track_session_effects(&decision, cx);
        if !decision.facts.settings.is_empty() {
            bound_settings::note_setting_values(
                &session.protocol.prepared,
                self.portal,
                &decision,
                &mut session.changes,
            );
        }
        session.protocol.replies.pending.push_back(PendingReply::Execute(run));
    }
}

/// The decision and bind values for an Execute.
pub(crate) struct ExecuteDecision {
    decision: Arc<PostgresDecision>,
    /// The Bind message's formats and values.
    bind: Arc<[u8]>,
    types: Arc<[u8]>,
    /// Set if the portal's approval grant has already been used.
    grant: Option<UsedGrant>,
    metered: bool,
}

impl ReplyTracker {
    /// Returns true if an Execute must wait for the pending replies, either because it is metered
    /// and its rows must not mix with others, or because its admission depends on those replies.
    #[inline(always)]
    fn must_delay_execute(
        &mut self,
        decision: &PostgresDecision,
        metered: bool,
        gate: &impl Gate,
        lease: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool {
        // An error in an earlier series must not end this statement's measurement.
        let counts =
            metered && (self.has_statement_in_flight() || self.is_transaction_status_pending());
        let waits = counts
            || must_wait_for_leak_budget(gate, decision, self, cx)
            || lease.are_statement_names_pending(&decision.facts, self, cx);
        if waits {
            self.flush(cx);
        }
        waits
    }
}
