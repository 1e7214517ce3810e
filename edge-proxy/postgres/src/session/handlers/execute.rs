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
use crate::session::masking::MaskingState;
use crate::session::masking::rollback_oracle::must_wait_for_leak_budget;
use crate::session::pipeline::{LimitCheck, StatementMessage};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::running::{RunningStatement, record_statement_outcome};
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::frame::{self, BindParameters, server_tag};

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

    /// Decides whether the portal that this Execute message names may run.
    ///
    /// Returns `None` if the caller must try again after the next event, and `Some(Err(refusal))`
    /// if the message cannot be accepted. `Some(Ok(_))` has policy's decision, which can still be a
    /// denial, together with the portal's bind values and any approval that it has already used.
    #[inline(always)]
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<ExecuteDecision, Arc<PostgresDecision>>> {
        let Some(portal) = session.protocol.prepared.portals.get(self.portal) else {
            let reason = "no portal with this name was created by Bind";
            let hint = "use FETCH for a cursor, or bind again";
            return Some(Err(session.gate.refuse(sqlstate::UNKNOWN_PORTAL, reason, hint)));
        };
        let bind = Arc::clone(&portal.bind);
        let types = Arc::clone(&portal.types);
        let grant = portal.grant;

        // The decision from Bind is valid until policy, the catalog or the search path changes,
        // which changes the version. The exception is the SQL command EXECUTE, because the prepared
        // statement that it names can be replaced at any time.
        let is_decision_current =
            portal.version == session.gate.version() && portal.decision.facts.executes.is_empty();
        let decision = if is_decision_current {
            Arc::clone(&portal.decision)
        } else {
            let portal = portal.clone();
            // `?` returns if the new decision is pending. The `else` means that the portal is
            // unusable.
            let Some(revalidated) = session.revalidate_portal(&portal, cx)? else {
                let reason = "names, definitions or rules changed between Bind and Execute";
                return Some(Err(session.gate.refuse(sqlstate::REFUSED, reason, "bind again")));
            };
            revalidated
        };

        // The statement must not redefine anything that an open cursor could then run unchecked.
        let Session { gate, protocol, masking, .. } = session;
        let facts = &decision.facts;
        if let Some(refused) =
            refuse_redefinition_under_cursor(gate, facts, &protocol.replies, &mut masking.screening)
        {
            return Some(Err(refused));
        }

        // FETCH from a portal that Bind has created would bypass the checks of Execute, so it is
        // refused. If a message in flight may still drop that portal, wait for its reply first.
        if let Some(refused) = protocol.prepared.refuse_portal_fetch(facts, gate) {
            let first_pending = 0;
            if protocol.replies.awaits_reply_dropping_portals(first_pending, cx) {
                return None;
            }
            return Some(Err(refused));
        }

        Some(Ok(ExecuteDecision { decision, bind, types, grant, metered: false }))
    }

    /// Determines whether the statement needs a "meter", and stores the answer in `decided`. A
    /// metered statement runs alone while the edge counts its rows, and can be stopped and rolled
    /// back.
    ///
    /// Returns `Kept` if the statement may proceed, `Wait` if earlier replies must arrive first,
    /// and `Refused` if its limits cannot be enforced.
    #[inline(always)]
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decided: &mut ExecuteDecision,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        // The statement may need another database role, and so another connection. If so, it waits
        // for the switch or is refused.
        let decision = &decided.decision;
        if let Some(check) =
            routing::route_statement_to_login(session, decision, RouteStage::Execute, cx)
        {
            return check;
        }

        // A denied statement does not run, so it has no limits to enforce.
        if matches!(decision.policy.verdict, Verdict::Deny(_)) {
            return LimitCheck::Kept;
        }

        // A meter is needed if policy or an approval limits the rows, if the changed rows must be
        // measured, or if concurrent DDL may force a rollback. In a session with masks, an Execute
        // that reads user tables with a row limit needs one too: its portal can be suspended, and
        // resume after DDL has changed those tables.
        let Session { gate, enforcer, protocol, freshness, lease, .. } = session;
        let replies = &mut protocol.replies;
        let facts = &decision.facts;
        let limits = &decision.policy.limits;
        let may_resume_after_ddl = self.row_limit > 0 && is_exposed_to_ddl_race(gate, facts);
        let is_metered = may_resume_after_ddl
            || replies.needs_meter(
                facts,
                limits,
                Some(self.portal),
                gate,
                freshness,
                &enforcer.usage,
            )
            || decision.is_measured
            || enforcer.has_approved_row_limit(decision);
        decided.metered = is_metered;

        if is_metered && let Some((reason, hint)) = why_limits_unenforceable(facts, limits) {
            return LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, reason, hint));
        }

        let must_wait = replies.must_delay_execute(decision, is_metered, gate, lease, cx);
        if must_wait { LimitCheck::Wait } else { LimitCheck::Kept }
    }

    /// Obtains permission to send this Execute, which takes an audit record and any approval that
    /// policy requires. Also starts the "meter" that counts the statement's rows against its
    /// limits.
    ///
    /// The outcome says whether the message may go, must wait, or is refused.
    fn admit(
        &self,
        session: &mut Session<G>,
        decided: &ExecuteDecision,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let ExecuteDecision { decision, bind, types, grant, metered } = decided;
        let meter = MeterPlan::Start { cursor: Some(self.portal), is_required: *metered };

        // Planning can run functions, so some statements were already approved and recorded at
        // Bind. Their first Execute uses that permit, and only needs its meter.
        if session.protocol.has_recorded_binds()
            && let Some(AdmittedBind { permit, run }) =
                session.protocol.take_admission_recorded_at_bind(self.portal, decision, cx)
        {
            session.enforcer.start_meter(&run, meter, session.gate.budgets(), cx.now);
            return AdmissionOutcome::Go(permit, run);
        }

        // `grant` is set if an earlier Execute of this portal has used an approval. Fetching more
        // rows continues the same statement, so it needs no new one.
        let parameters = BindParameters { tail: bind, types };
        if let Some(used_grant) = *grant {
            let mut engine = session.admission_engine(ProtocolKind::Execute, Some(parameters), cx);
            return admit_fetch_under_used_grant(&mut engine, decision, used_grant, ready, meter);
        }

        session.admit(decision, ProtocolKind::Execute, Some(parameters), ready, meter, cx)
    }

    /// Sends the Execute `message` to the server, preceded by any messages that the edge needs for
    /// itself. `permit` proves that the statement may run, and `run` tracks it until its reply.
    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        ExecuteDecision { decision, .. }: ExecuteDecision,
        mut run: RunningStatement,
        message: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { enforcer, protocol, freshness, masking, lease, .. } = session;
        run.row_limit = self.row_limit;

        // To find out how many rows a statement changes, the edge reads the server's counters
        // before and after it. This sends the first reading, if one is needed.
        if enforcer.usage.is_metering(run.number) {
            let usage = &mut enforcer.usage;
            row_counts::send_initial_row_count_probe(&decision, protocol, freshness, usage, cx);
        }

        // Later Executes of this portal continue under the same approval.
        protocol.keep_approval_for_portal(self.portal, &permit);
        protocol.warn_if_portal_writes_masks(self.portal, &decision, masking, enforcer, cx);

        // The reply to Execute does not describe its columns. If its rows must be scanned for
        // sensitive values, the edge sends a Describe of its own.
        let replies = &mut protocol.replies;
        masking.screening.describe_portal_if_inspected(self.portal, &decision, replies, cx);

        // A pooled connection may have other prepared statements than this session has. Correct
        // that if the statement is a PREPARE or a DEALLOCATE, which would notice the difference.
        lease.sync_statement_names(&decision.facts, protocol, cx);

        cx.out.statement_buffer(permit).extend_from_slice(message);
        protocol.replies.mark_series_open();

        // Track what the statement changes in the session, and expect its reply.
        session.track_session_effects(&decision, cx);
        let Session { protocol, changes, .. } = session;
        // If it changes a setting, keep its bind values, which approvers of later statements must
        // see.
        if !decision.facts.settings.is_empty() {
            bound_settings::note_setting_values(
                &protocol.prepared,
                self.portal,
                &decision,
                changes,
            );
        }
        protocol.replies.pending.push_back(PendingReply::Execute(run));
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

impl ProtocolState {
    /// Stores the approval that `permit` rests on, if any, in the portal `name`. Further Executes
    /// of the portal continue under that approval.
    #[inline]
    fn keep_approval_for_portal(&mut self, name: &[u8], permit: &Permit) {
        if let Some(portal) = self.prepared.portals.get_mut(name) {
            portal.grant = permit.grant();
        }
    }

    /// Warns the client if the portal `name` may write masks instead of real values.
    #[inline]
    fn warn_if_portal_writes_masks(
        &self,
        name: &[u8],
        decision: &PostgresDecision,
        masking: &mut MaskingState,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        if !decision.mask_write_backs.is_empty() || decision.rewritten.is_some() {
            let portal = self.prepared.portals.get(name);
            let bind = portal.map(|portal| Arc::clone(&portal.bind)).unwrap_or_default();
            masking.warn_mask_write_back(decision, &bind, self, enforcer, cx);
        }
    }

    /// Ends the oldest pending Execute, and records its outcome. `tag` is the type of the message
    /// that completes it, and `command` is its command tag.
    #[inline]
    pub(super) fn complete_execute(
        &mut self,
        tag: u8,
        command: &[u8],
        gate: &impl Gate,
        masking: &mut MaskingState,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        let completed = self.replies.pending.pop_front();
        let Some(mut run) = completed.and_then(PendingReply::into_running) else { return };
        run.note_command_tag(command, frame::command_tag_row_count(command));
        if tag == server_tag::PORTAL_SUSPENDED {
            // A portal is suspended after exactly as many rows as it was asked for.
            run.rows = run.rows.saturating_add(u64::from(run.row_limit));
        }

        masking.screening.forget_closed_cursors(&run.decision.facts, &mut enforcer.usage);
        self.drop_portals_if_tx_ended(&run);
        self.replies.series.note_statement_completed(&run.decision.facts);

        let is_cancelled = false;
        record_statement_outcome(gate, &run, is_cancelled, &mut self.prepared, enforcer, cx);
    }
}
