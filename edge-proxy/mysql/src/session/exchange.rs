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
use writ_model::{ColumnRef, DurationMs, OpaqueReason, StatementKind, sqlstate};
use writ_mysql::catalog::MysqlCatalog;

use super::own_statements::restore_row_count;
use super::view_check::ViewCheck;
use super::{
    MysqlSession, RequestForm, Run, ServerSideState, SessionPhase, StatementRequest, measurement,
};
use crate::disclosure::{DisclosureReader, ReplyForm};
use crate::gate::decision::MysqlDecision;
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::replica_status::ReplicaStatusFilter;
use crate::screening::{ResultScreen, ScreenedColumns};
use crate::settings::{READ_ONLY_STATEMENT, SETTINGS_QUERY, lock_timeout_statement};
use crate::wire::command;
use crate::wire::packet::{
    FRAME_HEADER_BYTES, FRAME_SEQUENCE_OFFSET, PACKET_BYTES_MAX, PacketError, put_packet,
    read_packet,
};
use crate::wire::reply::{ERROR_HEADER, ReplyReader, clear_plan_flags, set_transaction_flags};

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
    pub(super) replica_status: ReplicaStatusFilter,
    pub(super) disclosures: Option<DisclosureReader>,
    /// The last packet of the reply to the client.
    pub(super) last_packet: Option<Vec<u8>>,
    /// The last row of the edge's own query.
    pub(super) own_row: Option<Vec<String>>,
    /// The catalog under which the statement was decided, until its reply is known to match it.
    pub(super) decided_under: Option<Arc<MysqlCatalog>>,
    pub(super) view_check: ViewCheck,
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

    pub(super) fn for_prepare(request: Box<StatementRequest>, _: PreparePermit) -> SessionPhase {
        let steps = [ExchangeStep::Prepare].into();
        SessionPhase::Exchanging(Box::new(Self {
            request: Some(request),
            steps,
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

impl ServerSideState {
    /// Notes the tags that a statement hides, and returns the screening for its reply.
    ///
    /// Variables and earlier results may hold values that an earlier statement read. A statement
    /// that reads them is screened for every tag that the session has hidden so far.
    fn update_screening(&mut self, decision: &MysqlDecision) -> Option<ScreenedColumns> {
        let mut screening = decision.screening.clone();
        if let Some(rules) = &screening {
            self.screened_tags.extend(&rules.masked_tags);
        }

        // A routine can read the session's variables and temporary tables too.
        let calls_routine = decision.facts.opaque.iter().any(|reason| {
            matches!(reason, OpaqueReason::UntrustedFunction(_) | OpaqueReason::UnverifiedCall(_))
        });
        let reads_session_state = decision.session.uses_variables
            || decision.session.reads_earlier_values
            || calls_routine;
        if reads_session_state && !self.screened_tags.is_empty() {
            let rules = screening.get_or_insert_with(ScreenedColumns::default);
            rules.masked_tags.clone_from(&self.screened_tags);
            // A temporary table can keep such a value under any name.
            rules.exempt.clear();
        }
        screening
    }
}

impl MysqlSession {
    /// Sets up the "exchange" for a statement that may run: the queue of commands to send to the
    /// server, and the state for checking the reply. Nothing is sent yet.
    ///
    /// `permit` is the single-use proof that the statement may be sent, and `run` tracks it for its
    /// audit record.
    pub(super) fn start_statement(
        &mut self,
        request: Box<StatementRequest>,
        permit: Permit,
        run: Run,
    ) {
        let decision = Arc::clone(&run.decision);
        let facts = &decision.facts;
        let mut exchange = Box::<Exchange>::default();
        self.plan_steps_before_statement(&request, &run, &mut exchange);
        exchange.steps.push_back(ExchangeStep::Statement);

        // The reply passes through two optional readers. `screen` hides text that looks sensitive,
        // and `disclosures` records which sensitive values the client sees.
        let form = ReplyForm {
            is_binary: request.values().is_some(),
            is_utf8: self.server.settings.has_utf8_results(),
            has_exact_origins: decision.has_exact_origins,
        };
        let screening = self.server.update_screening(&decision);
        exchange.screen = screening.map(|rules| ResultScreen::new(rules, form.is_binary));
        exchange.disclosures =
            decision.disclosure.clone().map(|plan| DisclosureReader::new(plan, form));

        // Policy may later mask a column whose real values this statement reads. Remember those
        // columns, so that the statement can then be stopped. If it keeps values in variables or
        // temporary tables, remember them for the whole session too.
        exchange.unmasked_columns = self.gate.columns_read_unmasked(facts);
        if facts.rows.retention != ValueRetention::No {
            self.server.retained_columns.extend(exchange.unmasked_columns.iter().cloned());
        }

        // Masks were applied according to the current table definitions, which concurrent DDL can
        // change before the query runs. Keep them, so that `confirm_catalog` can check the reply.
        if self.gate.has_masked_data() && !facts.reads.is_empty() {
            let catalog = &self.gate.state().tables.catalog;
            if !facts.may_write() {
                exchange.decided_under = Some(Arc::clone(catalog));
            }

            let views = catalog.definitions_of_read_views(facts);
            if !views.is_empty() {
                exchange.view_check = ViewCheck::Due(views);
            }
        }

        exchange.request = Some(request);
        exchange.run = Some(run);
        exchange.permit = Some(permit);
        self.phase = SessionPhase::Exchanging(exchange);
    }

    /// Queues the commands that the edge must send to the server before it sends the client's
    /// statement. Most statements need none.
    fn plan_steps_before_statement(
        &self,
        request: &StatementRequest,
        run: &Run,
        exchange: &mut Exchange,
    ) {
        let decision = &run.decision;

        // The edge rewrites SQL to mask columns. If the masks have changed since the statement was
        // prepared, the server has outdated SQL, so prepare it again.
        if let RequestForm::Execute(id, _) = &request.form
            && let Some(prepared) = self.prepared.get(id)
            && prepared.sent.forwarded_text() != decision.forwarded_text()
        {
            exchange.steps.push_back(ExchangeStep::PrepareAgain);
        }

        // A statement that needs more privileges runs on a separate connection, under the "main
        // login". Unless it only shows definitions, such a statement would implicitly commit the open
        // transaction. It cannot do that from another connection, so the edge commits first.
        if self.gate.moves_to_main_login(decision) {
            if !decision.session.describes_on_main_login {
                exchange.steps.push_back(ExchangeStep::Commit);
            }
            exchange.steps.push_back(ExchangeStep::UseMainLogin);
        }

        // The number of changed rows is known only after the statement has run. If policy or an
        // approval could reject that number, set a savepoint so that the change can be rolled back.
        let needs_savepoint = self.enforcer.usage.is_metering(run.number)
            && measurement::can_undo(&self.gate, decision)
            && (self.enforcer.has_approved_row_limit(decision)
                || measurement::may_need_undo(decision));
        if needs_savepoint {
            exchange.steps.push_back(ExchangeStep::Savepoint);
        }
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

    /// Drives an exchange, which is a queue of commands ("steps") for the server. Sends one step at
    /// a time, and consumes the packets of its reply from `input`.
    ///
    /// Returns `Ok(true)` once all steps are done, and `Ok(false)` if it must be called again after
    /// more input or another event. An error ends the session.
    fn run_steps(
        &mut self,
        exchange: &mut Exchange,
        input: &mut BytesMut,
        cx: &mut MysqlStep<'_>,
    ) -> Result<bool, SessionFailure> {
        // The "shell" is the I/O code around the session. Nothing proceeds while it reads the
        // catalog or opens a connection.
        while !self.waits_for_shell {
            // If no reply is outstanding, send the next step.
            let Some(awaited) = &exchange.awaited else {
                let Some(step) = exchange.steps.front().copied() else { return Ok(true) };
                // A cancel request that is still on its way could hit this step.
                if self.cancels_in_flight > 0 {
                    return Ok(false);
                }
                exchange.steps.pop_front();
                self.send_step(step, exchange, cx)?;
                continue;
            };

            let sequence = expected_sequence(awaited, input);
            let packet = match read_packet(input, sequence, PACKET_BYTES_MAX) {
                Ok(Some(packet)) => packet,
                Ok(None) => return Ok(false),
                Err(PacketError::OutOfOrder) => return Err(invalid_reply_failure()),
                Err(PacketError::TooLarge) => return Err(oversized_row_failure()),
            };

            // A masked result may be relayed only if no DDL has changed its tables. If that check
            // needs a fresh catalog, the packet stays in `input` and is read again on the next
            // call.
            let is_catalog_checked = self.confirm_catalog(exchange, cx)?;
            if !is_catalog_checked {
                return Ok(false);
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

    /// Sends the command of one step to the server, and notes in `exchange` which reply to expect.
    fn send_step(
        &mut self,
        step: ExchangeStep,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), SessionFailure> {
        // `closing` is set once the session must end, for example because it has lost its access.
        // No statement may then start and nothing may commit (C4). Enabling autocommit also
        // commits.
        let needs_access = matches!(
            step,
            ExchangeStep::Statement | ExchangeStep::EnableAutocommit | ExchangeStep::Commit
        );
        if needs_access && let Some(closing) = self.closing.as_deref() {
            return Err(closing.clone());
        }

        let query = |sql: &[u8]| [&[command::QUERY], sql].concat();
        let payload = match step {
            // These steps carry the client's command.
            ExchangeStep::Statement => {
                self.statement_packet(exchange, cx).ok_or_else(invalid_reply_failure)?
            }
            ExchangeStep::Prepare | ExchangeStep::PrepareAgain => {
                let request = exchange.request.as_ref().ok_or_else(invalid_reply_failure)?;
                let decided = request.decided.as_ref().ok_or_else(invalid_reply_failure)?;
                [&[command::STMT_PREPARE], decided.decision.forwarded_text()].concat()
            }
            ExchangeStep::Command(code) => vec![code],

            // These steps are the edge's own SQL statements.
            ExchangeStep::Savepoint => query(b"SAVEPOINT writ_row_limit"),
            ExchangeStep::DisableAutocommit => query(b"SET autocommit = 0"),
            ExchangeStep::EnableAutocommit => query(b"SET autocommit = 1"),
            ExchangeStep::Commit => query(b"COMMIT AND NO CHAIN NO RELEASE"),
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

            // These steps send no packet. The I/O shell around the session performs them.
            ExchangeStep::ReloadCatalog
            | ExchangeStep::UseMainLogin
            | ExchangeStep::LeaveMainLogin => {
                self.start_shell_step(step, exchange, cx);
                return Ok(());
            }
        };

        // Each command restarts the sequence numbers, and its reply continues them.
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

    /// Builds the packet that makes the server run the client's statement, and updates the
    /// session's state as if it were sent. Returns `None` if the packet cannot be built.
    fn statement_packet(
        &mut self,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) -> Option<Vec<u8>> {
        // The permit is the proof that policy has admitted the statement. Taking it ensures that
        // the statement is sent at most once (E1).
        let _permit = exchange.permit.take()?;
        let decision = &exchange.run.as_ref()?.decision;
        // Announce DDL, because the edge's copy of the table definitions is about to become
        // outdated.
        if decision.facts.session.contains(&SessionEffect::Definitions) {
            cx.out.effects.push(MysqlEffect::RunningDdl(true));
        }

        // The edge sends statements of its own, which overwrite what `ROW_COUNT()` and
        // `FOUND_ROWS()` return. For `ROW_COUNT()` it saves the client's value, which is valid for
        // this statement only. `FOUND_ROWS()` becomes valid again with the client's next SELECT.
        let saved_row_count = self.server.replaced_row_count.take();
        let is_select = decision.facts.kinds.iter().eq([&StatementKind::Select]);
        if is_select {
            self.server.has_own_query = false;
        }

        let request = exchange.request.as_ref()?;
        match &request.form {
            RequestForm::Query => {
                let version = self.gate.state().tables.catalog.version;
                let is_latin1 = self.server.names.is_latin1;
                // Write the saved value, if there is one, into the SQL in place of `ROW_COUNT()`.
                let sql = restore_row_count(decision, saved_row_count, version, is_latin1)?;
                Some([&[command::QUERY], &*sql].concat())
            }
            RequestForm::Execute(id, values) => {
                let prepared = self.prepared.get(id)?;
                Some(values.execute_packet(prepared.server_id))
            }
            RequestForm::Prepare => None,
        }
    }

    /// Ends an exchange whose steps are done: completes the reply to the client, records the
    /// statement's outcome, and enters the next phase.
    fn finish_exchange(&mut self, mut exchange: Exchange, cx: &mut MysqlStep<'_>) {
        let runs_again = exchange.runs_again && self.closing.is_none();
        let next_request = if runs_again { exchange.request.take() } else { None };

        // A request that runs again gets its reply from that run.
        if next_request.is_none() {
            self.complete_reply(&mut exchange, cx);
        }
        self.record_exchange(&mut exchange, cx);

        self.phase = match next_request {
            Some(request) => SessionPhase::Admitting(request),
            None => SessionPhase::Idle,
        };

        // A closing session waited only for this outcome. Its error answers the next statement or command.
        if let Some(closing) = self.closing.take() {
            if !self.queries.has_more() {
                self.sequence = 1;
            }
            self.end(&closing.error, closing.reason, cx);
        }
    }

    /// Sends the client the edge's refusal, or else the last packet of the server's reply.
    fn complete_reply(&mut self, exchange: &mut Exchange, cx: &mut MysqlStep<'_>) {
        let run = exchange.run.as_ref();
        if let Some(error) = run.and_then(|run| run.refusal.as_deref()) {
            self.send_error(error, cx);
            return;
        }
        let Some(mut packet) = exchange.last_packet.take() else { return };

        // The client must see the state of its own transaction, and not that of the edge's.
        let used_main_login = exchange.own_status.is_some();
        if exchange.undo == UndoScope::OwnTransaction || used_main_login {
            set_transaction_flags(&mut packet, self.server.status);
        }
        // The choice of a plan can depend on the statistics of masked columns (E3).
        if run.is_some_and(|run| run.decision.is_masked()) {
            clear_plan_flags(&mut packet);
        }
        self.queries.finish_reply(&mut packet);
        self.send_to_client(&packet, cx);
    }

    /// Records the outcome of the exchange's statement, if it has one.
    fn record_exchange(&mut self, exchange: &mut Exchange, cx: &mut MysqlStep<'_>) {
        let Some(mut run) = exchange.run.take() else { return };
        if run.error_code().is_none() {
            let additional_rows = 0;
            run.note_command_tag(run.decision.command_tag(run.rows).as_bytes(), additional_rows);
        }
        self.record_outcome(&run, exchange.is_cancelled, cx);

        // Refused settings get a record of their own. The statement's record has policy's
        // decision, which was made before the new values were known.
        if exchange.has_restored_settings
            && let Some(error) = run.refusal.as_deref()
        {
            self.record_denial("SET", error, cx);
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

/// Returns the failure for a packet from the server that is too large to relay.
fn oversized_row_failure() -> SessionFailure {
    let reason = format!("a row has more than {PACKET_BYTES_MAX} bytes");
    let hint = "select a part of its values";
    let error = DiagnosticMessage::fatal(sqlstate::TOO_LARGE, reason, hint);
    SessionFailure { error, reason: EndReason::Protocol }
}

/// Returns the sequence number that the server's packet at the start of `input` must have.
fn expected_sequence(awaited: &AwaitedReply, input: &[u8]) -> u8 {
    // A server that ends a session can send its error with any sequence number.
    let is_first_packet = awaited.sequence == 1;
    let is_error = input.get(FRAME_HEADER_BYTES) == Some(&ERROR_HEADER);
    match input.get(FRAME_SEQUENCE_OFFSET) {
        Some(received) if is_first_packet && is_error => *received,
        _ => awaited.sequence,
    }
}
