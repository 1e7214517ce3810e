//! The extended query protocol. SQL is decided at Parse, decided again at Bind if the configuration
//! has changed, and admitted at each Execute.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{
    DecisionVersion, PreparePermit, ReadyRequest, RequestKind, try_refuse_statement,
};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::CursorUse;
use writ_model::{StatementFacts, Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::omitted_masks;
use crate::session::admission::AdmissionOutcome;
use crate::session::bind_admission::{AdmittedBind, RecordedBind};
use crate::session::freshness::probe::DecisionReadiness;
use crate::session::handlers::bound_settings;
use crate::session::handlers::client::MessageOutcome;
use crate::session::login_change::routing::{self, RouteStage};
use crate::session::masking::{hash_parameters, screened_write_back, zero_masks};
use crate::session::pipeline::{LimitCheck, StatementMessage};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::prepared_names::{
    Portal, PreparedStatement, REFUSAL_STATEMENT_NAME, truncate_portal_name,
};
use crate::session::protocol::replies::ReplyTracker;
use crate::session::running::RunningStatement;
use crate::session::{PREPARED_MAX, Session, StepContext};
use crate::wire::frame::{self, BindParameters};
use crate::wire::write::{self, NO_HINT};

/// A prepared statement, revalidated for reuse.
#[derive(Debug)]
pub(crate) struct RevalidatedStatement {
    prepared: PreparedStatement,
    /// True if the server has different SQL under this name, or none.
    needs_prepare: bool,
    /// True if the statement was decided again.
    was_decided_again: bool,
    /// The decision on the bind values, if the statement's own is provisional.
    bind_decision: Option<Arc<PostgresDecision>>,
}

impl RevalidatedStatement {
    /// Replaces the statement with one that omits the assignments whose values are masks.
    #[cold]
    fn omit_mask_assignments(&mut self, gate: &mut impl Gate, tail: &[u8], cx: &StepContext<'_>) {
        let prepared = &mut self.prepared;
        let bind = BindParameters { tail, types: prepared.known_parameter_types() };
        let values =
            omitted_masks::find_parameters_holding_masks(&prepared.decision.mask_write_backs, bind);
        let decision = omitted_masks::rewrite_for_bind_values(
            gate,
            Arc::clone(&prepared.decision),
            &values,
            cx.now,
        );
        if !Arc::ptr_eq(&decision, &prepared.decision) {
            // No gate has this stamp, so the next Bind starts from the client's SQL again.
            prepared.decision = decision;
            prepared.version = DecisionVersion(u64::MAX);
            self.needs_prepare = true;
            self.was_decided_again = true;
        }
    }

    fn decision(&self) -> &Arc<PostgresDecision> {
        self.bind_decision.as_ref().unwrap_or(&self.prepared.decision)
    }
}

impl<G: Gate> StatementMessage<G> for frame::ParseMessage<'_> {
    const PROTOCOL: ProtocolKind = ProtocolKind::Parse;
    type Decided = Arc<PostgresDecision>;
    type Run = ();
    type Permit = PreparePermit;

    fn defined_name(&self) -> &[u8] {
        self.name
    }

    fn request_kind(&self) -> RequestKind {
        RequestKind::Prepare
    }

    fn is_unblocked(
        &self,
        protocol: &mut ProtocolState,
        lease: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let unsettled =
            !self.name.is_empty() && protocol.replies.is_pooled_statement_pending(self.name, lease);
        !unsettled && !protocol.replies.awaits_deallocate(self.name, cx)
    }

    fn ensure_fresh(&self, session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool {
        session.freshness.is_name_resolution_current(&session.gate)
            || session.refresh_names_and_catalog(Some(self.text), cx) == DecisionReadiness::Yes
    }

    #[inline(always)]
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<Arc<PostgresDecision>, Arc<PostgresDecision>>> {
        let of_users = |oid: &u32| *oid >= FIRST_USER_OID;
        // The OIDs follow a two-byte count.
        let (oids, _) = self.types.get(2..).unwrap_or_default().as_chunks();
        let mut types = oids.iter().copied().map(u32::from_be_bytes).filter(of_users);
        if let Some(name) = session.gate.find_type_with_code(&mut types) {
            // E2: the SQL does not show that this code runs.
            let what = format!(
                "a parameter has the type {name}, which runs user-defined code on its input"
            );
            let next = format!("omit the parameter's type, and write $1::{name} in the SQL");
            return Some(Ok(session.gate.refuse(sqlstate::REFUSED, &what, &next)));
        }
        let decision = session.decide(self.text, cx)?;
        Some(Ok(bound_settings::decide_at_parse(&mut session.gate, decision, cx.now)))
    }

    #[inline(always)]
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decision: &mut Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        routing::route_statement_to_login(session, decision, RouteStage::Parse, cx).unwrap_or_else(
            || {
                check_statement_or_portal_limit(
                    &mut session.gate,
                    session.protocol.prepared.statements.len(),
                    "prepared statements",
                )
            },
        )
    }

    fn admit(
        &self,
        session: &mut Session<G>,
        decision: &Arc<PostgresDecision>,
        _: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<PreparePermit, ()> {
        session.admit_for_prepare(decision, cx)
    }

    /// Forwards the admitted Parse `message`, and remembers its prepared statement.
    fn send(
        self,
        session: &mut Session<G>,
        permit: PreparePermit,
        decision: Arc<PostgresDecision>,
        (): (),
        message: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, protocol, lease, .. } = session;
        let types = self.types.into();
        let version = gate.version();
        let prepared = PreparedStatement { decision, types, described_types: None, version };

        // A pooled connection may already have this statement. The Parse is then not forwarded.
        let is_handled = lease.handle_pooled_parse(self.name, &prepared, protocol, cx);
        if is_handled {
            return;
        }

        // Forward the client's bytes if possible. The message is rebuilt if the edge has changed
        // the SQL, for example to mask columns, or if non-ASCII text needs encoding.
        let is_unchanged = prepared.decision.changed_sql().is_none() && self.text.is_ascii();
        if is_unchanged {
            cx.out.prepare_buffer(permit).extend_from_slice(message);
        } else {
            let sql = protocol.encoded_sql(&prepared.decision);
            write::parse_frame(self.name, sql, self.types, cx.out.prepare_buffer(permit));
        }
        protocol.replies.mark_series_open();

        // The statement is stored now, and that is undone if the server rejects the Parse.
        let undo = protocol.prepared.set_statement(self.name, Some(prepared));
        protocol.replies.pending.push_back(PendingReply::Parse(undo, None));
    }
}

impl<G: Gate> StatementMessage<G> for frame::BindMessage<'_> {
    const PROTOCOL: ProtocolKind = ProtocolKind::Parse;
    type Decided = RevalidatedStatement;
    type Run = Option<Box<AdmittedBind>>;
    type Permit = PreparePermit;

    fn defined_name(&self) -> &[u8] {
        self.portal
    }

    fn request_kind(&self) -> RequestKind {
        RequestKind::Continuation
    }

    fn is_unblocked(
        &self,
        protocol: &mut ProtocolState,
        _: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool {
        !protocol.replies.is_statement_pending(self.statement)
            && !protocol.replies.awaits_deallocate(self.statement, cx)
    }

    fn ensure_fresh(&self, session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool {
        if session.freshness.is_name_resolution_current(&session.gate) {
            return true;
        }

        let prepared = session.protocol.prepared.statements.get(self.statement);
        let decision = prepared.map(|prepared| Arc::clone(&prepared.decision));
        let text = decision.as_ref().map(|decision| &*decision.text);
        session.refresh_names_and_catalog(text, cx) == DecisionReadiness::Yes
    }

    /// Looks up the prepared statement that this Bind message names, and checks that policy still
    /// permits it.
    ///
    /// Returns `None` if the caller must try again after the next event, `Some(Err(refusal))` if
    /// the Bind is refused, and `Some(Ok(_))` with the statement and its current decision
    /// otherwise.
    #[inline(always)]
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<RevalidatedStatement, Arc<PostgresDecision>>> {
        // Only a statement from Parse can be bound. A name that SQL's PREPARE has used is refused.
        let names = &session.protocol.prepared;
        let is_prepared_by_sql = names.by_sql.contains_key(self.statement);
        let stored = if is_prepared_by_sql { None } else { names.statements.get(self.statement) };
        let Some(prepared) = stored.cloned() else {
            let refused = names.refuse_unknown_statement_name(self.statement, &mut session.gate);
            return Some(Err(refused));
        };

        // Policy may have changed since Parse. `?` returns if the new decision is pending.
        let mut revalidated = match session.revalidate_prepared(self.statement, prepared, cx)? {
            Ok(revalidated) => revalidated,
            Err(refused) => return Some(Err(refused)),
        };

        // Two things are known only from the bind values (`self.tail`). One is which setting a call
        // of `set_config($1, …)` changes.
        let gate = &mut session.gate;
        let decision = &revalidated.prepared.decision;
        revalidated.bind_decision =
            bound_settings::decide_at_bind(gate, decision, self.tail, cx.now);
        // The other is whether the client writes back a mask (a placeholder that it was shown in
        // place of a real value). Such an assignment is left out, so that the real value survives.
        if !decision.mask_write_backs.is_empty() {
            revalidated.omit_mask_assignments(gate, self.tail, cx);
        }
        Some(Ok(revalidated))
    }

    #[inline(always)]
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decided: &mut RevalidatedStatement,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        screened_write_back::refuse_redacted_write_back(
            &mut session.gate,
            decided.decision(),
            self.tail,
        )
        .or_else(|| {
            hash_parameters::refuse_real_value(&mut session.gate, decided.decision(), self.tail)
        })
        .or_else(|| {
            let Session { masking, gate, .. } = &mut *session;
            zero_masks::refuse_computed_number(masking, gate, decided.decision(), self.tail)
        })
        .or_else(|| {
            routing::route_statement_to_login(session, decided.decision(), RouteStage::Start, cx)
        })
        .unwrap_or_else(|| {
            check_statement_or_portal_limit(
                &mut session.gate,
                session.protocol.prepared.portals.len(),
                "portals",
            )
        })
    }

    fn admit(
        &self,
        session: &mut Session<G>,
        decided: &RevalidatedStatement,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<PreparePermit, Option<Box<AdmittedBind>>> {
        let bind =
            BindParameters { tail: self.tail, types: decided.prepared.known_parameter_types() };
        session.admit_bind(decided.decision(), bind, ready, cx)
    }

    /// Sends the Bind `message` to the server, and remembers the portal that it creates.
    ///
    /// `revalidated` is the prepared statement with its current decision. A statement normally gets
    /// its approval and its audit record at Execute. If planning it can run functions, it has got
    /// them already, and `admitted` holds the result.
    fn send(
        self,
        session: &mut Session<G>,
        permit: PreparePermit,
        revalidated: RevalidatedStatement,
        admitted: Option<Box<AdmittedBind>>,
        message: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, enforcer, protocol, lease, .. } = session;
        let types = Arc::clone(revalidated.prepared.known_parameter_types());
        // Storing the statement also prepares it again, if the server has outdated SQL or none.
        let decision = protocol.store_revalidated(self.statement, revalidated, lease, cx);

        // Bind plans the statement, which may run functions. If it can leave state in a pooled
        // connection, the session must keep ("pin") that connection from now on.
        lease.pin_if_stateful(&decision.facts);
        cx.out.prepare_buffer(permit).extend_from_slice(message);
        protocol.replies.mark_series_open();

        if self.portal.is_empty() {
            // The old unnamed portal is gone even if the Bind fails, so stop counting its rows.
            enforcer.usage.forget_cursor(self.portal);
        } else {
            // FETCH from this portal would bypass the checks of Execute, so remember to refuse it.
            protocol.prepared.bound_portals.insert(truncate_portal_name(self.portal).into());
        }

        // Keep an early admission for the portal's first Execute, and its approval for the later
        // ones.
        let mut grant = None;
        if let Some(mut admitted) = admitted {
            grant = admitted.permit.grant();
            admitted.run.decision = Arc::clone(&decision);
            let recorded = RecordedBind { portal: self.portal.into(), admitted: *admitted };
            protocol.recorded_binds.push_back(recorded);
        }

        // The portal keeps the inputs of its decision, so that Execute can detect a change.
        let portal = Portal {
            decision,
            version: gate.version(),
            generation: protocol.prepared.generation,
            names: Arc::clone(gate.names()),
            bind: self.tail.into(),
            types,
            grant,
        };
        // The row limits apply to all Executes of the portal together, as they do for a cursor.
        let with_hold = false;
        enforcer.usage.open_cursor(self.portal, &portal.decision.policy.limits, with_hold);
        // The portal is stored now, and `undo` reverts that if the server rejects the Bind.
        let undo = protocol.prepared.set_portal(self.portal, Some(portal));
        protocol.replies.pending.push_back(PendingReply::Bind(undo));
    }
}

impl<G: Gate> Session<G> {
    /// Admits or refuses a message that executes nothing yet. A held statement may be prepared,
    /// because nothing runs before its Execute.
    pub(crate) fn admit_for_prepare(
        &mut self,
        decision: &Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<PreparePermit, ()> {
        if let Some(permit) = PreparePermit::new(decision) {
            return AdmissionOutcome::Go(permit, ());
        }

        let mut engine = self.admission_engine(ProtocolKind::Parse, None, cx);
        match try_refuse_statement(&mut engine, decision) {
            Some(run) => AdmissionOutcome::Refuse(run),
            None => AdmissionOutcome::Wait,
        }
    }

    /// Brings the policy decision on the prepared statement `name` up to date before it is used,
    /// and determines whether the server must prepare it again.
    ///
    /// Returns `None` if the caller must try again after the next event, `Some(Err(denial))` if
    /// policy now denies the statement, and `Some(Ok(_))` otherwise.
    fn revalidate_prepared(
        &mut self,
        name: &[u8],
        prepared: PreparedStatement,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<RevalidatedStatement, Arc<PostgresDecision>>> {
        // The old decision is valid until policy, the catalog or the search path changes, which
        // changes the version. The exception is the SQL command EXECUTE, because the statement that
        // it names can be replaced at any time (E1).
        let version = self.gate.version();
        let executes_prepared = !prepared.decision.facts.executes.is_empty();
        if prepared.version == version && !executes_prepared {
            // With pooling, the session may now be on a connection that lacks the statement.
            let needs_prepare = !self.lease.backend_has_statement(name, &prepared);
            return Some(Ok(RevalidatedStatement {
                prepared,
                needs_prepare,
                was_decided_again: false,
                bind_decision: None,
            }));
        }

        // Repeat both steps of the decision that was made at Parse.
        let on_text = self.decide_with_estimate(&prepared.decision.text, cx)?;
        let on_text = self.merge_prepared_decisions(on_text, cx)?;
        let fresh = bound_settings::decide_at_parse(&mut self.gate, on_text, cx.now);
        if matches!(fresh.policy.verdict, Verdict::Deny(_)) {
            return Some(Err(fresh));
        }

        // The new decision may call for other SQL, such as other masks. The server must then
        // prepare the statement again, as it must if this connection lacks it.
        let has_new_sql = fresh.sql_to_send() != prepared.decision.sql_to_send();
        let renewed = PreparedStatement { decision: fresh, version, ..prepared };
        let needs_prepare = has_new_sql || !self.lease.backend_has_statement(name, &renewed);
        Some(Ok(RevalidatedStatement {
            prepared: renewed,
            needs_prepare,
            was_decided_again: true,
            bind_decision: None,
        }))
    }

    /// Prepares the session's statement `name` on its current connection, if that lacks it. With
    /// pooling, the client may have prepared it on another one.
    ///
    /// Returns `Some(Ok(()))` once that is done, `Some(Err(refusal))` if the statement is unknown
    /// or now denied, and `None` if the caller must try again later or the session has ended.
    pub(super) fn ensure_prepared(
        &mut self,
        name: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<Result<(), Arc<PostgresDecision>>> {
        let Session { gate, protocol, lease, .. } = self;
        let Some(prepared) = protocol.prepared.statements.get(name).cloned() else {
            let refused = protocol.prepared.refuse_unknown_statement_name(name, gate);
            return Some(Err(refused));
        };
        if lease.backend_has_statement(name, &prepared) {
            return Some(Ok(()));
        }

        // The statement may have been prepared long ago. It is sent only after a decision under
        // the current names, catalog and configuration (E1).
        let readiness = self.refresh_names_and_catalog(Some(&*prepared.decision.text), cx);
        if readiness == DecisionReadiness::Wait {
            return None;
        }
        let Session { gate, enforcer, protocol, freshness, .. } = self;
        if let Err(end) = freshness.refresh_config(gate, enforcer, &protocol.replies, cx.now) {
            self.end(end, cx);
            return None;
        }

        match self.revalidate_prepared(name, prepared, cx)? {
            Ok(renewed) => {
                // Storing the statement also prepares it on this connection.
                drop(self.protocol.store_revalidated(name, renewed, &mut self.lease, cx));
                Some(Ok(()))
            }
            Err(refused) => Some(Err(refused)),
        }
    }

    pub(crate) fn refuse_extended_query(
        &mut self,
        decision: &Arc<PostgresDecision>,
        protocol: ProtocolKind,
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let mut engine = self.admission_engine(protocol, None, cx);
        if let Some(run) = try_refuse_statement(&mut engine, decision) {
            self.protocol.replies.send_failing_parse(run, cx);
        }
        MessageOutcome::Taken
    }
}

impl PreparedNames {
    /// Refuses FETCH from a portal created by Bind, because it would bypass the admission of
    /// Execute (E1).
    #[inline]
    pub(crate) fn refuse_portal_fetch(
        &self,
        facts: &StatementFacts,
        gate: &mut impl Gate,
    ) -> Option<Arc<PostgresDecision>> {
        let bound = |cursor: &CursorUse| match cursor {
            CursorUse::Fetch(name) => {
                self.bound_portals.contains(truncate_portal_name(name.as_bytes()))
            }
            _ => false,
        };
        if !facts.cursors.iter().any(bound) {
            return None;
        }
        Some(gate.refuse(
            sqlstate::REFUSED,
            "FETCH and MOVE are not supported on a portal that was created by Bind",
            "use Execute for it, or DECLARE a cursor",
        ))
    }

    fn refuse_unknown_statement_name(
        &self,
        name: &[u8],
        gate: &mut impl Gate,
    ) -> Arc<PostgresDecision> {
        if self.by_sql.contains_key(name) {
            return gate.refuse(
                sqlstate::UNKNOWN_STATEMENT,
                "no prepared statement with this name was created by Parse",
                "run it with EXECUTE, or prepare it by Parse under another name",
            );
        }
        // Drivers that re-prepare automatically match PostgreSQL's exact wording.
        let words = match name {
            [] => "unnamed prepared statement does not exist".to_owned(),
            name => {
                format!("prepared statement \"{}\" does not exist", String::from_utf8_lossy(name))
            }
        };
        gate.refuse(sqlstate::UNKNOWN_STATEMENT, &words, NO_HINT)
    }
}

impl ReplyTracker {
    /// Sends a Parse that fails in place of the refused message, so that the server raises the
    /// error and skips to Sync (E4).
    pub(crate) fn send_failing_parse(&mut self, run: RunningStatement, cx: &mut StepContext<'_>) {
        write::parse_frame(
            REFUSAL_STATEMENT_NAME,
            write::FAILING_SUBSTITUTE_SQL,
            &[],
            cx.out.control_buffer(),
        );
        self.mark_series_open();
        self.pending.push_back(PendingReply::Parse(UndoRecord::Nothing, Some(run)));
    }
}

impl ProtocolState {
    /// Stores a revalidated statement, and prepares it again if the server has different SQL or
    /// none.
    #[inline]
    fn store_revalidated(
        &mut self,
        name: &[u8],
        renewed: RevalidatedStatement,
        lease: &mut ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> Arc<PostgresDecision> {
        let RevalidatedStatement { prepared, needs_prepare, was_decided_again, bind_decision } =
            renewed;
        let undo = match was_decided_again {
            true => self.prepared.set_statement(name, Some(prepared.clone())),
            false => UndoRecord::Nothing,
        };
        if needs_prepare {
            lease.reprepare_on_backend(name, &prepared, undo, self, cx);
        }
        bind_decision.unwrap_or(prepared.decision)
    }
}

/// Refuses another prepared statement or portal if `count` has reached the limit.
#[inline(always)]
fn check_statement_or_portal_limit(gate: &mut impl Gate, count: usize, what: &str) -> LimitCheck {
    if count < PREPARED_MAX {
        return LimitCheck::Kept;
    }
    let what = format!("the session has {PREPARED_MAX} {what}");
    let next = "close those that are not needed";
    LimitCheck::Refused(gate.refuse(sqlstate::TOO_LARGE, &what, next))
}
