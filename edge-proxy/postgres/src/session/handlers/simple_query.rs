//! The simple query protocol. A Query is forwarded only after all earlier messages are answered.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{MeterPlan, Permit, ReadyRequest, RequestKind};
use writ_model::{Verdict, sqlstate};
use writ_postgres::decision::SEPARATE_STATEMENTS_RULE;

use crate::gate::{Gate, PostgresDecision};
use crate::session::admission::AdmissionOutcome;
use crate::session::freshness::probe::DecisionReadiness;
use crate::session::limits::metering::why_limits_unenforceable;
use crate::session::limits::row_counts;
use crate::session::login_change::routing::{self, RouteStage};
use crate::session::masking::{screened_write_back, zero_masks};
use crate::session::pipeline::{LimitCheck, StatementMessage};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::protocol::split_query::SplitQuery;
use crate::session::running::RunningStatement;
use crate::session::{Session, StepContext};
use crate::wire::write;

/// The SQL of a Query message.
pub(crate) enum QueryMessage<'m> {
    /// A whole message, in the client's encoding.
    Whole(&'m [u8]),
    /// One query of a split query string.
    Part(&'m str),
}

impl QueryMessage<'_> {
    fn text(&self) -> &[u8] {
        match self {
            Self::Whole(text) => text,
            Self::Part(text) => text.as_bytes(),
        }
    }
}

/// The decision on a Query, and a flag for metering.
pub(crate) struct QueryDecision {
    decision: Arc<PostgresDecision>,
    metered: bool,
}

impl<G: Gate> StatementMessage<G> for QueryMessage<'_> {
    const PROTOCOL: ProtocolKind = ProtocolKind::Simple;
    type Decided = QueryDecision;
    type Run = RunningStatement;
    type Permit = Permit;

    fn request_kind(&self) -> RequestKind {
        match self {
            Self::Whole(_) => RequestKind::Query,
            Self::Part(_) => RequestKind::Continuation,
        }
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
        session.freshness.is_name_resolution_current(&session.gate)
            || session.refresh_names_and_catalog(Some(self.text()), cx) == DecisionReadiness::Yes
    }

    #[inline(always)]
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<QueryDecision, Arc<PostgresDecision>>> {
        let decision = match self {
            Self::Whole(text) => session.decide(text, cx)?,
            Self::Part(text) => session.decide_decoded_sql(text.as_bytes(), cx)?,
        };

        // Before a Sync, and while replies are due, the state of the transaction is not known.
        let protocol = &mut session.protocol;
        let may_split =
            decision.is_refused_by(SEPARATE_STATEMENTS_RULE) && !protocol.replies.awaits_sync;
        if may_split
            && (!protocol.replies.check_all_answered_or_flush(cx)
                || protocol.start_split_query(&decision))
        {
            return None;
        }
        Some(Ok(QueryDecision { decision, metered: false }))
    }

    /// Makes the last checks on a simple query, and stores in `decided` whether it needs a "meter".
    /// A metered statement runs alone while the edge counts its rows, and can be stopped and rolled
    /// back.
    ///
    /// Returns `Kept` if the query may proceed, `Wait` if it must be checked again later, and
    /// `Refused` if it cannot run safely.
    #[inline(always)]
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decided: &mut QueryDecision,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        // The client must not overwrite real data with something that it made from a mask. A simple
        // query has no bind values, so only its SQL is checked for that.
        let decision = &decided.decision;
        let gate = &mut session.gate;
        let write_back_refusal =
            screened_write_back::refuse_redacted_write_back(gate, decision, &[]).or_else(|| {
                zero_masks::refuse_computed_number(&mut session.masking, gate, decision, &[])
            });
        if let Some(check) = write_back_refusal {
            return check;
        }

        // The statement may need another database role, and so another connection. If so, it waits
        // for the switch or is refused.
        let routed = routing::route_statement_to_login(session, decision, RouteStage::Start, cx);
        if let Some(check) = routed {
            return check;
        }

        // A meter is needed if policy or an approval limits the rows, if the changed rows must be
        // measured, or if concurrent DDL may force a rollback. A denied statement needs none.
        let policy = &decision.policy;
        let is_denied = matches!(policy.verdict, Verdict::Deny(_));
        let portal = None;
        decided.metered = !is_denied
            && (session.protocol.replies.needs_meter(
                &decision.facts,
                &policy.limits,
                portal,
                &session.gate,
                &session.freshness,
                &session.enforcer.usage,
            ) || decision.is_measured
                || session.enforcer.has_approved_row_limit(decision));
        if !decided.metered {
            return LimitCheck::Kept;
        }

        let refusal = session.protocol.replies.refuse_if_limits_unenforceable(
            decision,
            &mut session.gate,
            &session.lease,
        );
        if let Some(refused) = refusal {
            return LimitCheck::Refused(refused);
        }

        // The meter cannot roll back SQL that commits by itself, so such SQL is checked for
        // concurrent DDL in advance. A statement that needs an approval gets that check after the
        // approval.
        if matches!(policy.verdict, Verdict::Allow) {
            return session.recheck_self_committing_sql(decision, cx);
        }
        LimitCheck::Kept
    }

    fn admit(
        &self,
        session: &mut Session<G>,
        decided: &QueryDecision,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let meter = MeterPlan::Start { cursor: None, is_required: decided.metered };
        session.admit(&decided.decision, ProtocolKind::Simple, None, ready, meter, cx)
    }

    /// Sends a simple query to the server, preceded by any messages that the edge needs for itself.
    /// `permit` proves that the query may run, and `run` tracks it until its reply.
    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        QueryDecision { decision, .. }: QueryDecision,
        run: RunningStatement,
        _: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        // Tell the client if the query works on masks (placeholders) instead of real values.
        let no_bind_values = &[];
        session.masking.warn_mask_write_back(
            &decision,
            no_bind_values,
            &session.protocol,
            &mut session.enforcer,
            cx,
        );

        if session.enforcer.usage.is_metering(run.number) {
            // The query's rows are counted against a limit, so the edge must be able to roll it
            // back. Outside a transaction, it sends only BEGIN now, and the query once that is
            // answered.
            if session.protocol.replies.needs_implicit_tx(&decision) {
                return session.protocol.begin_implicit_tx(
                    permit,
                    run,
                    &mut session.lease,
                    &mut session.enforcer.usage,
                    cx,
                );
            }
            // Changed rows are counted by reading the server's counters before and after the query.
            row_counts::send_initial_row_count_probe(
                &decision,
                &mut session.protocol,
                &mut session.freshness,
                &mut session.enforcer.usage,
                cx,
            );
        }

        // A pooled connection may have other prepared statements than this session has, which
        // PREPARE and DEALLOCATE would notice. A simple query also drops the unnamed statement.
        session.lease.sync_statement_names(&decision.facts, &mut session.protocol, cx);
        session.lease.note_unnamed_dropped(&mut session.protocol.prepared);
        // Send the SQL as the edge has rewritten it, instead of the client's bytes.
        let sql = session.protocol.encoded_sql(&decision);
        write::query_frame(sql, cx.out.statement_buffer(permit));

        session.track_session_effects(&decision, cx);
        session.protocol.replies.push_query(run);
    }
}

impl ReplyTracker {
    /// Refuses a query whose limits cannot be enforced in this form.
    fn refuse_if_limits_unenforceable(
        &self,
        decision: &PostgresDecision,
        gate: &mut impl Gate,
        lease: &ConnectionLease,
    ) -> Option<Arc<PostgresDecision>> {
        let (what, next) = self.why_query_limits_unenforceable(decision, lease)?;
        Some(gate.refuse(sqlstate::REFUSED, what, next))
    }

    fn why_query_limits_unenforceable(
        &self,
        decision: &PostgresDecision,
        lease: &ConnectionLease,
    ) -> Option<(&'static str, &'static str)> {
        let facts = &decision.facts;
        if let Some(why) = why_limits_unenforceable(facts, &decision.policy.limits) {
            return Some(why);
        }

        if self.has_unfinished_series_work() && self.needs_implicit_tx(decision) {
            return Some((
                "changed rows cannot be counted in the middle of an extended-query series",
                "send Sync first",
            ));
        }

        // Another session's statement with the same name cannot be closed while a statement is
        // metered.
        (facts.changes_prepared_statements() && !lease.is_dedicated()).then_some((
            "limits cannot be enforced for PREPARE and DEALLOCATE on pooled connections",
            "use the driver's prepared statements instead",
        ))
    }
}

impl ProtocolState {
    /// Starts to run a query string in parts. Returns false if it cannot be split.
    #[cold]
    fn start_split_query(&mut self, decision: &PostgresDecision) -> bool {
        let Ok(text) = std::str::from_utf8(&decision.text) else { return false };
        match writ_postgres::split_query_string(text) {
            Some(parts) if self.split_query.is_none() => {
                self.split_query = Some(Box::new(SplitQuery::new(parts)));
                true
            }
            _ => false,
        }
    }

    pub(crate) fn send_failing_query(
        &mut self,
        run: RunningStatement,
        lease: &mut ConnectionLease,
        cx: &mut StepContext<'_>,
    ) {
        lease.note_unnamed_dropped(&mut self.prepared);
        write::query_frame(write::FAILING_SUBSTITUTE_SQL, cx.out.control_buffer());
        self.replies.push_query(run);
    }
}
