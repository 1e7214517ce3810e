//! Sends one client command to the server, with the edge's own statements before and after it.
//!
//! The last packet of the reply waits until every step is done. The client therefore learns of a change only after it is
//! within its limits, and of DDL only after the catalog has it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use writ_enforcement::{
    AuthorizationError, DiagnosticMessage, EndReason, EngineDecision, Permit, PreparePermit,
};
use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::{ColumnRef, DurationMs, StatementKind, sqlstate};
use writ_mysql::catalog::MysqlCatalog;

use super::{MysqlSession, RequestForm, Run, SessionPhase, StatementRequest, measurement};
use crate::disclosure::{DisclosureReader, ReplyForm};
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::screening::{ResultScreen, ScreenedColumns};
use crate::settings::{READ_ONLY_STATEMENT, SETTINGS_QUERY, lock_timeout_statement};
use crate::wire::command;
use crate::wire::packet::{PACKET_BYTES_MAX, PacketError, put_packet, read_packet};
use crate::wire::reply::{ReplyReader, clear_plan_flags, set_transaction_flags};

/// One round trip to the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeStep {
    /// The client's statement.
    Statement,
    /// The client's command, if it has only this byte.
    Command(u8),
    /// The client's prepare command.
    Prepare,
    /// Prepares a statement whose masks have changed.
    PrepareAgain,
    /// Lets a change be undone. Its reply also shows whether a transaction is open, which an error leaves unknown.
    Savepoint,
    /// Starts the edge's own transaction. Unlike `START TRANSACTION`, this keeps table locks.
    DisableAutocommit,
    /// Ends the edge's own transaction, and commits whatever was not rolled back.
    EnableAutocommit,
    Rollback,
    RollbackToSavepoint,
    MakeReadOnly,
    /// Undoes a change of the lock timeouts, as far as it exceeds this limit.
    CapLockTimeout(DurationMs),
    ReadSettings,
    RestoreSettings,
    /// Finds out whether a deployment's statement would discard data.
    CheckData,
    /// Commits as the statement would, which runs on another connection.
    Commit,
    /// This and the following steps need no reply from the server.
    ReloadCatalog,
    UseMainLogin,
    LeaveMainLogin,
}

/// The way in which a change can be undone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum UndoScope {
    #[default]
    None,
    Savepoint,
    OwnTransaction,
}

/// The reply that the server is sending.
#[derive(Debug)]
pub(super) struct AwaitedReply {
    pub(super) step: ExchangeStep,
    pub(super) reader: ReplyReader,
    sequence: u8,
}

#[derive(Default)]
pub(super) struct Exchange {
    pub(super) request: Option<Box<StatementRequest>>,
    pub(super) run: Option<Run>,
    /// `None` once the statement is sent.
    pub(super) permit: Option<Permit>,
    pub(super) steps: VecDeque<ExchangeStep>,
    pub(super) awaited: Option<AwaitedReply>,
    pub(super) undo: UndoScope,
    pub(super) screen: Option<ResultScreen>,
    pub(super) disclosures: Option<DisclosureReader>,
    /// The last packet of the reply to the client.
    pub(super) last_packet: Option<Vec<u8>>,
    /// The last row of the edge's own query.
    pub(super) own_row: Option<Vec<String>>,
    /// The catalog under which the statement was decided, until its reply is known to match it.
    pub(super) decided_under: Option<Arc<MysqlCatalog>>,
    /// The columns whose real values the statement reads.
    pub(super) unmasked_columns: BTreeSet<ColumnRef>,
    /// True once the catalog was read again to confirm the reply.
    pub(super) has_reloaded: bool,
    pub(super) has_restored_settings: bool,
    pub(super) has_sent_packets: bool,
    pub(super) is_cancelled: bool,
    /// True if the statement is admitted again afterwards: after its data check, or after a rollback that policy holds.
    pub(super) runs_again: bool,
    /// The status of the session's own connection, if the statement runs on one of the main login.
    pub(super) own_status: Option<u16>,
}

impl Exchange {
    pub(super) fn without_statement(steps: impl IntoIterator<Item = ExchangeStep>) -> SessionPhase {
        SessionPhase::Exchanging(Box::new(Self {
            steps: steps.into_iter().collect(),
            ..Self::default()
        }))
    }

    pub(super) fn for_data_check(request: Box<StatementRequest>) -> SessionPhase {
        let steps = [ExchangeStep::CheckData].into();
        SessionPhase::Exchanging(Box::new(Self {
            request: Some(request),
            steps,
            runs_again: true,
            ..Self::default()
        }))
    }

    pub(super) fn is_awaiting(&self, step: ExchangeStep) -> bool {
        self.awaited.as_ref().is_some_and(|it| it.step == step)
    }
}

impl MysqlSession {
    pub(super) fn start_prepare(&mut self, request: Box<StatementRequest>, _: PreparePermit) {
        let exchange = Exchange {
            request: Some(request),
            steps: [ExchangeStep::Prepare].into(),
            ..Exchange::default()
        };
        self.phase = SessionPhase::Exchanging(Box::new(exchange));
    }

    pub(super) fn start_statement(
        &mut self,
        request: Box<StatementRequest>,
        permit: Permit,
        run: Run,
    ) {
        let decision = Arc::clone(&run.decision);
        let mut exchange = Box::<Exchange>::default();
        let facts = &decision.facts;
        if let RequestForm::Execute(id, _) = &request.form
            && let Some(prepared) = self.prepared.get(id)
            && prepared.sent.forwarded_text() != decision.forwarded_text()
        {
            exchange.steps.push_back(ExchangeStep::PrepareAgain);
        }

        if self.gate.moves_to_main_login(&decision) {
            if !decision.session.shows_triggers {
                exchange.steps.push_back(ExchangeStep::Commit);
            }
            exchange.steps.push_back(ExchangeStep::UseMainLogin);
        }

        let needs_savepoint = self.enforcer.usage.is_metering(run.number)
            && self.can_undo(&decision)
            && (self.enforcer.has_approved_row_limit(&decision)
                || measurement::may_need_undo(&decision));
        if needs_savepoint {
            exchange.steps.push_back(ExchangeStep::Savepoint);
        }
        exchange.steps.push_back(ExchangeStep::Statement);

        let mut screening = decision.screening.clone();
        if let Some(rules) = &screening {
            self.server.screened_tags.extend(&rules.masked_tags);
        }
        // Variables and earlier results may hold values that an earlier statement read.
        let reads_session_state =
            decision.session.uses_variables || decision.session.reads_earlier_values;
        if reads_session_state && !self.server.screened_tags.is_empty() {
            let rules = screening.get_or_insert_with(ScreenedColumns::default);
            rules.masked_tags.clone_from(&self.server.screened_tags);
        }

        let form = ReplyForm {
            is_binary: request.values().is_some(),
            is_utf8: !self.server.names.is_latin1,
            has_exact_origins: decision.has_exact_origins,
        };
        exchange.screen = screening.map(|rules| ResultScreen::new(rules, form.is_binary));
        exchange.disclosures =
            decision.disclosure.clone().map(|plan| DisclosureReader::new(plan, form));

        exchange.unmasked_columns = self.gate.columns_read_unmasked(facts);
        if facts.rows.retention != ValueRetention::No {
            self.server.retained_columns.extend(exchange.unmasked_columns.iter().cloned());
        }
        if self.gate.has_masked_data() && !facts.reads.is_empty() && !facts.may_write() {
            exchange.decided_under = Some(Arc::clone(&self.gate.state().tables.catalog));
        }

        exchange.request = Some(request);
        exchange.run = Some(run);
        exchange.permit = Some(permit);
        self.phase = SessionPhase::Exchanging(exchange);
    }

    /// Returns true if the exchange has ended.
    pub(super) fn advance_exchange(
        &mut self,
        mut exchange: Box<Exchange>,
        input: &mut BytesMut,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        let result = self.run_steps(&mut exchange, input, cx);
        self.enforcer.record_disclosures(cx.journal, cx.now);
        if self.enforcer.usage.must_charge_eagerly() {
            self.enforcer.usage.charge(self.gate.authorization().accounts(), cx.now);
        }
        match result {
            Ok(true) => self.finish_exchange(*exchange, cx),
            Ok(false) => self.phase = SessionPhase::Exchanging(exchange),
            Err(SessionFailure { error, reason }) => {
                self.phase = SessionPhase::Exchanging(exchange);
                self.end(&error, reason, cx);
            }
        }
        self.wants_command() || matches!(self.phase, SessionPhase::Admitting(_))
    }

    /// Returns true once no step is left. An error ends the session.
    fn run_steps(
        &mut self,
        exchange: &mut Exchange,
        input: &mut BytesMut,
        cx: &mut MysqlStep<'_>,
    ) -> Result<bool, SessionFailure> {
        while !self.waits_for_shell {
            let Some(awaited) = &exchange.awaited else {
                let Some(step) = exchange.steps.front().copied() else { return Ok(true) };
                if self.cancels_in_flight > 0 {
                    break;
                }
                exchange.steps.pop_front();
                self.send_step(step, exchange, cx)?;
                continue;
            };

            // A server that ends a session can send its error with any sequence number.
            let starts_with_error = awaited.sequence == 1 && input.get(4) == Some(&0xff);
            let expected_sequence = match input.get(3) {
                Some(received) if starts_with_error => *received,
                _ => awaited.sequence,
            };
            let packet = match read_packet(input, expected_sequence, PACKET_BYTES_MAX) {
                Ok(Some(packet)) => packet,
                Ok(None) => break,
                Err(PacketError::OutOfOrder) => return Err(invalid_reply_failure()),
                Err(PacketError::TooLarge) => {
                    let reason = format!("a row has more than {PACKET_BYTES_MAX} bytes");
                    let hint = "select a part of its values";
                    let error = DiagnosticMessage::fatal(sqlstate::TOO_LARGE, reason, hint);
                    return Err(SessionFailure { error, reason: EndReason::Protocol });
                }
            };

            if !self.confirm_catalog(exchange, cx)? {
                break;
            }

            let consumed = packet.consumed;
            if let Some(awaited) = &mut exchange.awaited {
                awaited.sequence = packet.next_sequence;
            }
            self.on_reply_packet(exchange, packet.payload, cx)?;
            input.advance(consumed);
        }
        Ok(false)
    }

    fn send_step(
        &mut self,
        step: ExchangeStep,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), SessionFailure> {
        // C4: no statement starts and nothing commits after the session has lost its access.
        let needs_access = matches!(
            step,
            ExchangeStep::Statement | ExchangeStep::EnableAutocommit | ExchangeStep::Commit
        );
        if needs_access && let Some(closing) = self.closing.as_deref() {
            return Err(closing.clone());
        }

        let query = |sql: &[u8]| [&[command::QUERY], sql].concat();
        let payload = match step {
            ExchangeStep::Statement => {
                self.statement_packet(exchange, cx).ok_or_else(invalid_reply_failure)?
            }
            ExchangeStep::Prepare | ExchangeStep::PrepareAgain => {
                let request = exchange.request.as_ref().ok_or_else(invalid_reply_failure)?;
                let decided = request.decided.as_ref().ok_or_else(invalid_reply_failure)?;
                [&[command::STMT_PREPARE], decided.decision.forwarded_text()].concat()
            }
            ExchangeStep::Command(code) => vec![code],
            ExchangeStep::Savepoint => query(b"SAVEPOINT writ_row_limit"),
            ExchangeStep::DisableAutocommit => query(b"SET autocommit = 0"),
            ExchangeStep::EnableAutocommit => query(b"SET autocommit = 1"),
            ExchangeStep::Rollback => query(b"ROLLBACK AND NO CHAIN NO RELEASE"),
            ExchangeStep::RollbackToSavepoint => query(b"ROLLBACK TO SAVEPOINT writ_row_limit"),
            ExchangeStep::MakeReadOnly => query(READ_ONLY_STATEMENT.as_bytes()),
            ExchangeStep::CapLockTimeout(max) => query(lock_timeout_statement(max).as_bytes()),
            ExchangeStep::ReadSettings => query(SETTINGS_QUERY.as_bytes()),
            ExchangeStep::RestoreSettings => {
                query(self.server.settings.restoring_statement().as_bytes())
            }
            ExchangeStep::CheckData => {
                let request = exchange.request.as_ref().ok_or_else(invalid_reply_failure)?;
                let (sql, _) = request.data_check.as_ref().ok_or_else(invalid_reply_failure)?;
                query(sql.as_bytes())
            }
            ExchangeStep::Commit => query(b"COMMIT AND NO CHAIN NO RELEASE"),
            ExchangeStep::ReloadCatalog
            | ExchangeStep::UseMainLogin
            | ExchangeStep::LeaveMainLogin => {
                self.start_shell_step(step, exchange, cx);
                return Ok(());
            }
        };

        let mut sequence = 0;
        put_packet(&mut cx.out.to_server, &mut sequence, &payload);
        let is_prepare = matches!(step, ExchangeStep::Prepare | ExchangeStep::PrepareAgain);
        let reader = if is_prepare { ReplyReader::Prepare } else { ReplyReader::Result };
        exchange.awaited = Some(AwaitedReply { step, reader, sequence });
        Ok(())
    }

    fn start_shell_step(
        &mut self,
        step: ExchangeStep,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) {
        if step == ExchangeStep::UseMainLogin {
            exchange.own_status = Some(self.server.status);
            self.waits_for_shell = true;
            cx.out.effects.push(MysqlEffect::UseMainLogin(Box::new(self.server.settings.clone())));
        } else if step == ExchangeStep::LeaveMainLogin {
            self.server.status = exchange.own_status.unwrap_or(self.server.status);
            cx.out.effects.push(MysqlEffect::LeaveMainLogin);
        } else {
            cx.out.effects.push(MysqlEffect::RunningDdl(false));
            self.reload_catalog(cx);
        }
    }

    /// Reports that the connection of the main login is in use, or why it could not be opened.
    pub fn on_main_login(&mut self, result: Result<(), String>) {
        self.waits_for_shell = false;
        if let (SessionPhase::Exchanging(exchange), Err(reason)) = (&mut self.phase, result) {
            let reason = format!(
                "the statement did not run, because the database's main login failed: {reason}"
            );
            let error = DiagnosticMessage::error(sqlstate::UNAVAILABLE, reason, "run it again");
            exchange.steps.clear();
            exchange.run.iter_mut().for_each(|run| run.refusal = Some(Box::new(error.clone())));
        }
    }

    /// Returns the packet that runs the statement. This consumes its permit (E1).
    fn statement_packet(
        &mut self,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) -> Option<Vec<u8>> {
        let _permit = exchange.permit.take()?;
        let decision = &exchange.run.as_ref()?.decision;
        if decision.facts.session.contains(&SessionEffect::Definitions) {
            cx.out.effects.push(MysqlEffect::RunningDdl(true));
        }

        let row_count = self.server.replaced_row_count.take();
        self.server.has_own_query &= !decision.facts.kinds.iter().eq([&StatementKind::Select]);

        match &exchange.request.as_ref()?.form {
            RequestForm::Query => {
                let version = self.gate.state().tables.catalog.version;
                let is_latin1 = self.server.names.is_latin1;
                let sql = super::own_statements::restore_row_count(
                    decision, row_count, version, is_latin1,
                )?;
                Some([&[command::QUERY], &*sql].concat())
            }
            RequestForm::Execute(id, values) => {
                Some(values.execute_packet(self.prepared.get(id)?.server_id))
            }
            RequestForm::Prepare => None,
        }
    }

    fn finish_exchange(&mut self, exchange: Exchange, cx: &mut MysqlStep<'_>) {
        let Exchange {
            request, run, last_packet, undo, is_cancelled, runs_again, own_status, ..
        } = exchange;
        let next_request = if runs_again && self.closing.is_none() { request } else { None };

        // A request that runs again gets its reply from that run.
        if next_request.is_none() {
            let refusal = run.as_ref().and_then(|run| run.refusal.as_deref());
            if let Some(error) = refusal {
                self.send_error(error, cx);
            } else if let Some(mut packet) = last_packet {
                if undo == UndoScope::OwnTransaction || own_status.is_some() {
                    set_transaction_flags(&mut packet, self.server.status);
                }
                // E3: the choice of a plan can depend on the statistics of masked columns.
                if run.as_ref().is_some_and(|run| run.decision.is_masked()) {
                    clear_plan_flags(&mut packet);
                }
                self.send_to_client(&packet, cx);
            }
        }

        if let Some(mut run) = run {
            if run.error_code().is_none() {
                run.note_command_tag(run.decision.command_tag(run.rows).as_bytes(), 0);
            }
            self.record_outcome(&run, is_cancelled, cx);
            // The statement's own record has policy's decision, which was made before the new values were known.
            if exchange.has_restored_settings
                && let Some(error) = run.refusal.as_deref()
            {
                self.record_denial("SET", error, cx);
            }
        }

        self.phase = next_request.map_or(SessionPhase::Idle, SessionPhase::Admitting);
        if let Some(closing) = self.closing.take() {
            self.sequence = 1;
            self.end(&closing.error, closing.reason, cx);
        }
    }
}

/// The error for the client of a session that must end, and the reason to record.
#[derive(Debug, Clone)]
pub(super) struct SessionFailure {
    pub(super) error: DiagnosticMessage,
    pub(super) reason: EndReason,
}

pub(super) fn revoked_failure(error: &AuthorizationError) -> SessionFailure {
    let message =
        DiagnosticMessage::fatal(sqlstate::AUTHENTICATION, error.to_string(), "connect again");
    SessionFailure { error: message, reason: EndReason::Revoked }
}

pub(super) fn invalid_reply_failure() -> SessionFailure {
    let reason = "the database sent an invalid reply";
    let error = DiagnosticMessage::fatal(sqlstate::CONNECTION_FAILURE, reason, "connect again");
    SessionFailure { error, reason: EndReason::Protocol }
}
