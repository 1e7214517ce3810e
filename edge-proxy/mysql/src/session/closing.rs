//! Cancels statements and ends sessions. A change that may have committed is never reported as a plain error (E10).

use std::sync::Arc;

use writ_audit::record::TextValue;
use writ_enforcement::{
    ActivitySnapshot, DiagnosticMessage, EndReason, LostAccess, RefreshInputs, SessionState,
    abandon_pending_admission,
};
use writ_model::{StatementKind, Verdict, sqlstate};

use super::exchange::{Exchange, ExchangeStep, SessionFailure, UndoScope};
use super::{MysqlSession, RequestForm, ServerSideState, SessionPhase, StatementRequest};
use crate::gate::MysqlGate;
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::wire::reply::IN_TRANSACTION;

impl Exchange {
    /// Returns true if the server is running something that can commit.
    fn may_commit(&self) -> bool {
        let Some(run) = &self.run else { return false };
        let facts = &run.decision.facts;
        let ends_transaction = facts.kinds.contains(&StatementKind::Transaction)
            || facts.settings.contains("autocommit");
        match self.undo {
            UndoScope::OwnTransaction => {
                self.is_awaiting(ExchangeStep::EnableAutocommit) && run.error_code().is_none()
            }
            UndoScope::Savepoint => false,
            UndoScope::None if self.is_awaiting(ExchangeStep::Commit) => true,
            UndoScope::None => {
                self.permit.is_none()
                    && (facts.may_write() || ends_transaction || !facts.opaque.is_empty())
            }
        }
    }
}

/// The reason for cancelling a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelCause {
    /// The client asked for it, or the session ends.
    Request,
    /// The statement has reached its `@statement_timeout`.
    Timeout,
}

/// See [`writ_enforcement::Enforcer::is_doing_long_work`].
#[must_use]
pub fn is_doing_long_work(session: &MysqlSession) -> bool {
    session.enforcer.is_doing_long_work(session.running_statement().map(|run| &**run.decision))
}

impl MysqlSession {
    pub(super) fn cancel_on_server(&mut self, cx: &mut MysqlStep<'_>) {
        self.cancels_in_flight += 1;
        cx.out.effects.push(MysqlEffect::CancelStatement);
    }

    /// Reports that a cancel request has reached the server, or has failed.
    pub fn on_cancel_sent(&mut self) {
        self.cancels_in_flight = self.cancels_in_flight.saturating_sub(1);
    }

    /// Cancels the statement that is running or waiting, if there is one.
    pub fn on_cancel(&mut self, cause: CancelCause, cx: &mut MysqlStep<'_>) {
        match &mut self.phase {
            SessionPhase::Exchanging(exchange) if exchange.is_awaiting(ExchangeStep::Statement) => {
                match (cause, &mut exchange.run) {
                    (CancelCause::Timeout, Some(run)) => run.has_timed_out = true,
                    (CancelCause::Timeout | CancelCause::Request, _) => {
                        exchange.is_cancelled = true
                    }
                }
                self.cancel_on_server(cx);
            }
            SessionPhase::Admitting(_) => {
                self.enforcer.admission.cancel_wait_for_record();
                cx.out
                    .effects
                    .extend(self.enforcer.admission.on_cancel().map(MysqlEffect::Admission));
            }
            SessionPhase::Idle
            | SessionPhase::Exchanging(_)
            | SessionPhase::Answering(_)
            | SessionPhase::Ended => {}
        }
    }

    /// Checks whether a change of policy or identities has revoked the access of the statement that
    /// is running. Returns the reason if so, and `None` if the statement may go on or none is
    /// running.
    pub fn find_lost_access(&mut self, cx: &mut MysqlStep<'_>) -> Option<LostAccess> {
        let SessionPhase::Exchanging(exchange) = &self.phase else { return None };
        let run = exchange.run.as_ref()?;
        let request = exchange.request.as_ref()?;
        let old_decision = Arc::clone(&run.decision);
        let unmasked_columns = exchange.unmasked_columns.clone();
        let mut request_copy = copy_for_decision(request);

        // Switch to the latest configuration, which fails if the user may no longer connect.
        if let Err(error) = self.gate.refresh_inputs(cx.now) {
            return Some(LostAccess::Session(error));
        }
        // The statement returns the real values of these columns, so none of them may be masked
        // now.
        if let Some(column) = unmasked_columns.iter().find(|column| self.gate.is_masked(column)) {
            return Some(LostAccess::MaskedColumn(column.clone()));
        }

        // Ask policy about the statement again.
        let new_decision = self.decide(&mut request_copy, cx.now);
        let Verdict::Deny(denial) = &new_decision.policy.verdict else { return None };
        // The new denial may have another cause than lost access. DDL changes the very definitions
        // that it is judged by, changed facts mean that the statement was analyzed differently, and
        // another SQLSTATE means a failure other than a refusal. None of these stops the statement.
        let is_ddl = !old_decision.facts.ddl.kinds.is_empty();
        let is_refused = new_decision.sqlstate == sqlstate::REFUSED;
        if is_ddl || new_decision.facts != old_decision.facts || !is_refused {
            return None;
        }
        Some(LostAccess::Denied(denial.reason.clone()))
    }

    /// Cancels the running statement (C4), and ends the session as soon as its outcome is known. Returns true if the
    /// session waits for that. Call [`Self::end`] if it takes too long.
    pub fn begin_closing(
        &mut self,
        error: DiagnosticMessage,
        reason: EndReason,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        let must_wait =
            matches!(&self.phase, SessionPhase::Exchanging(exchange) if exchange.may_commit());
        if !must_wait {
            self.end(&error, reason, cx);
        } else if self.closing.replace(Box::new(SessionFailure { error, reason })).is_none() {
            self.on_cancel(CancelCause::Request, cx);
        }
        must_wait
    }

    /// Reports that the client's connection has ended. `unread` has the bytes of a command that it did not complete.
    /// Returns the error to pass to [`Self::begin_closing`].
    pub fn on_client_closed(&mut self, unread: &[u8], cx: &mut MysqlStep<'_>) -> DiagnosticMessage {
        if self.wants_command() && !unread.is_empty() {
            let reason = "the connection ended inside a packet";
            let error =
                DiagnosticMessage::error(sqlstate::PROTOCOL_VIOLATION, reason, "connect again");
            self.sequence = 1;
            self.end_for_bad_packet(&error, cx);
        }
        DiagnosticMessage::fatal(
            sqlstate::CONNECTION_FAILURE,
            "the client has closed the connection",
            "",
        )
    }

    /// Ends the session because the connection to the server has ended.
    pub fn on_server_closed(&mut self, cx: &mut MysqlStep<'_>) {
        // Clients and pools reconnect if they find an idle connection closed, but not if it has an error for them.
        if matches!(self.phase, SessionPhase::Idle) {
            return self.end_silently(EndReason::UpstreamGone, cx);
        }

        let error = DiagnosticMessage::fatal(
            sqlstate::CONNECTION_FAILURE,
            "the connection to the database was lost",
            "connect again",
        );
        self.end(&error, EndReason::UpstreamGone, cx);
    }

    /// Ends the session immediately, and sends `error` to the client as a fatal error. A statement
    /// that is in progress is cancelled, and its outcome is written to the audit log.
    pub fn end(&mut self, error: &DiagnosticMessage, reason: EndReason, cx: &mut MysqlStep<'_>) {
        let mut error = DiagnosticMessage { severity: "FATAL", ..error.clone() };
        // A statement that is still running is recorded as cancelled.
        let is_cancelled = true;

        match std::mem::replace(&mut self.phase, SessionPhase::Ended) {
            SessionPhase::Ended => return,
            // An idle client reads the error as the reply to its next command, and the first packet
            // of a reply has the sequence number 1.
            SessionPhase::Idle if reason != EndReason::Protocol && !self.queries.has_more() => {
                self.sequence = 1
            }
            SessionPhase::Idle | SessionPhase::Admitting(_) => {}
            // The edge itself is answering a statement, such as KILL.
            SessionPhase::Answering(run) => self.record_outcome(&run, is_cancelled, cx),
            // A command is in progress on the server.
            SessionPhase::Exchanging(mut exchange) => {
                let is_server_connected = reason != EndReason::UpstreamGone;
                if exchange.is_awaiting(ExchangeStep::Statement) && is_server_connected {
                    self.cancel_on_server(cx);
                }

                // A client takes a plain error to mean that nothing has changed. If the server may
                // still commit, the error must say that the outcome is unknown (E10).
                if exchange.may_commit() {
                    let hint = "the statement may or may not have committed; check before you run it again";
                    error.code = sqlstate::OUTCOME_UNKNOWN;
                    error.hint = hint.to_owned();
                }

                if let Some(mut run) = exchange.run.take() {
                    run.refusal = Some(Box::new(error.clone()));
                    self.record_outcome(&run, is_cancelled, cx);
                }
            }
        }

        self.send_error(&error, cx);
        self.end_silently(reason, cx);
    }

    pub(super) fn end_silently(&mut self, reason: EndReason, cx: &mut MysqlStep<'_>) {
        let request = StatementRequest::new(Arc::default(), RequestForm::Query);
        abandon_pending_admission(&mut self.engine(&request, cx), "the session has ended");
        self.phase = SessionPhase::Ended;
        cx.out.effects.push(MysqlEffect::End(reason));
    }

    /// Returns true if the session has no statement and no open transaction, so that ending it loses nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.wants_command() && !self.queries.has_more() && self.server.status & IN_TRANSACTION == 0
    }

    /// Describes what the session is doing, for the list of active sessions. The description
    /// includes at most `text_bytes_max` bytes of the current statement's SQL.
    #[must_use]
    pub fn activity(&self, text_bytes_max: usize) -> ActivitySnapshot {
        // A "held" statement waits for an approval, and a "recording" one for its audit record.
        let held = self.enforcer.admission.held();
        let run = self.running_statement();
        let is_in_transaction = self.server.status & IN_TRANSACTION != 0;
        let state = match (held, run) {
            (Some(held), _) => SessionState::Held { request: held.id().cloned() },
            (_, Some(_)) if self.enforcer.admission.is_pending() => SessionState::Recording,
            (_, Some(run)) => SessionState::Running { forwarded_at: run.started },
            _ if is_in_transaction || self.server.has_table_locks => SessionState::InTransaction,
            _ => SessionState::Idle,
        };

        // The SQL may contain sensitive values, so show only the form that the audit record has.
        // The text stays empty if the record omits the SQL.
        let held_decision = held.map(|held| held.decision());
        let running_decision = run.map(|run| &*run.decision);
        let mut text = String::new();
        if let Some(decision) = held_decision.or(running_decision) {
            let _ = decision.profile.map_profile(|profile| {
                if let TextValue::Clear(sql) = &profile.text {
                    let end = sql.floor_char_boundary(text_bytes_max);
                    text = sql.get(..end).unwrap_or_default().to_owned();
                }
            });
        }

        ActivitySnapshot { state, statement_count: self.statement_count(), text }
    }
}

/// Returns a copy of `request` that can be decided without changing the original. A decision needs
/// no bound values, so the copy has none.
fn copy_for_decision(request: &StatementRequest) -> StatementRequest {
    let form = match request.form {
        RequestForm::Execute(id, _) => RequestForm::Execute(id, Default::default()),
        RequestForm::Query | RequestForm::Prepare => RequestForm::Query,
    };
    let mut copy = StatementRequest::new(Arc::clone(&request.text), form);
    copy.undone = request.undone.clone();
    copy
}

/// Returns the error for a session that holds real values which are now masked for its principal.
pub(super) fn lost_access_error(
    server: &ServerSideState,
    gate: &MysqlGate,
) -> Option<DiagnosticMessage> {
    let column = server.retained_columns.iter().find(|it| gate.is_masked(it))?;
    let reason = format!(
        "column {column} is now masked for you, and this session's variables or temporary tables may hold its values"
    );
    Some(DiagnosticMessage::fatal(sqlstate::ADMIN_SHUTDOWN, reason, "connect again"))
}
