//! Handles FunctionCall, a call by OID that libpq uses for large objects. It is decided as the
//! equivalent SELECT (E1) and forwarded unchanged.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{MeterPlan, Permit, ReadyRequest, RequestKind};
use writ_model::{Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::session::admission::AdmissionOutcome;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::DecisionReadiness;
use crate::session::login_change::routing::{self, RouteStage};
use crate::session::pipeline::{LimitCheck, StatementMessage};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::running::RunningStatement;
use crate::session::{PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, BindParameters};
use crate::wire::write;

impl<G: Gate> StatementMessage<G> for frame::FunctionCall {
    const PROTOCOL: ProtocolKind = ProtocolKind::FunctionCall;
    type Decided = Arc<PostgresDecision>;
    type Run = RunningStatement;
    type Permit = Permit;

    fn request_kind(&self) -> RequestKind {
        RequestKind::Query
    }

    fn is_unblocked(
        &self,
        protocol: &mut ProtocolState,
        _: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool {
        protocol.replies.check_all_answered_or_flush(cx)
    }

    fn ensure_fresh(&self, session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool {
        session.refresh_names_and_catalog(None, cx) == DecisionReadiness::Yes
    }

    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<Arc<PostgresDecision>, Arc<PostgresDecision>>> {
        session.decide_function_call(self, cx).map(Ok)
    }

    fn check_limits(
        &self,
        session: &mut Session<G>,
        decision: &mut Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        // A call that would need metering was already refused.
        routing::route_statement_to_login(session, decision, RouteStage::Start, cx)
            .unwrap_or(LimitCheck::Kept)
    }

    fn admit(
        &self,
        session: &mut Session<G>,
        decision: &Arc<PostgresDecision>,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let bind = BindParameters { tail: &self.tail, types: &[] };
        session.admit(decision, ProtocolKind::FunctionCall, Some(bind), ready, MeterPlan::Skip, cx)
    }

    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        decision: Arc<PostgresDecision>,
        run: RunningStatement,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        cx.out.statement_buffer(permit).extend_from_slice(whole);
        session.track_session_effects(&decision, cx);
        session.protocol.replies.push_query(run);
    }
}

impl<G: Gate> Session<G> {
    /// Decides a call as the equivalent SELECT. Returns `None` if the decision is pending.
    fn decide_function_call(
        &mut self,
        call: &frame::FunctionCall,
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        let Some(text) = self.gate.function_call_text(call.oid, call.arguments) else {
            let what = "the OID in the fast-path function call is unknown";
            return Some(refuse_with_select_hint(&mut self.gate, what));
        };

        let decision = self.decide_decoded_sql(text.as_bytes(), cx)?;
        let Session { gate, enforcer, protocol, freshness, .. } = self;
        // Deciding loads the latest catalog, in which the function may have been renamed.
        if gate.function_call_text(call.oid, call.arguments) != Some(text) {
            return Some(refuse_with_select_hint(gate, "the function was renamed concurrently"));
        }

        Some(protocol.replies.refuse_masked_or_metered_call(
            decision,
            gate,
            freshness,
            &enforcer.usage,
        ))
    }
}

impl ReplyTracker {
    pub(crate) fn send_failing_function_call(
        &mut self,
        run: RunningStatement,
        cx: &mut StepContext<'_>,
    ) {
        write::failing_function_call(cx.out.control_buffer());
        self.push_query(run);
    }

    /// Checks a FunctionCall message, which calls a function by OID without any SQL. `decision` is
    /// policy's decision on the equivalent SELECT.
    ///
    /// The message is forwarded unchanged, so the edge can neither hide sensitive values in its
    /// result nor count its rows. Returns a refusal if the SELECT would need either (E2), and
    /// otherwise `decision` itself.
    fn refuse_masked_or_metered_call(
        &self,
        decision: Arc<PostgresDecision>,
        gate: &mut impl Gate,
        freshness: &FreshnessTracker,
        usage: &PostgresUsage,
    ) -> Arc<PostgresDecision> {
        if matches!(decision.policy.verdict, Verdict::Deny(_)) {
            return decision;
        }

        let needs_masking = decision.rewritten.is_some() || decision.screening.is_some();
        if needs_masking {
            let reason = "the result of a fast-path function call cannot be masked";
            return refuse_with_select_hint(gate, reason);
        }

        // A function that cannot be analyzed may change tables, whose rows would have to be
        // measured. The large-object functions are known to change none.
        let facts = &decision.facts;
        let is_opaque = !facts.opaque.is_empty();
        let may_change_tables =
            decision.is_measured && is_opaque && !calls_only_large_object_functions(&decision);
        let limits = &decision.policy.limits;
        if may_change_tables || self.needs_meter(facts, limits, None, gate, freshness, usage) {
            let reason = "the result of a fast-path function call cannot be counted against limits";
            return refuse_with_select_hint(gate, reason);
        }

        decision
    }
}

/// Returns true for the calls of a driver's large-object API. They change no table.
fn calls_only_large_object_functions(decision: &PostgresDecision) -> bool {
    decision.facts.functions.iter().all(|it| {
        it.starts_with("pg_catalog.lo_") || it == "pg_catalog.loread" || it == "pg_catalog.lowrite"
    })
}

fn refuse_with_select_hint(gate: &mut impl Gate, what: &str) -> Arc<PostgresDecision> {
    gate.refuse(sqlstate::REFUSED, what, "call the function with SELECT")
}
