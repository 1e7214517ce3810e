//! Handles each packet of the server's replies: relays, screens and counts those for the client, and acts on the edge's own.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use writ_enforcement::{DiagnosticMessage, EndReason, Enforcer, EngineDecision, RefreshInputs};
use writ_model::facts::SessionEffect;
use writ_model::{DurationMs, sqlstate};

use super::commands::close_on_server;
use super::exchange::{
    Exchange, ExchangeStep, SessionFailure, UndoScope, invalid_reply_failure, revoked_failure,
};
use super::view_check::ViewCheck;
use super::{MysqlSession, PreparedStatement, RequestForm, Run, ServerSideState};
use crate::gate::decision::MysqlDecision;
use crate::gate::state::DdlProgress;
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::settings::{LOCK_TIMEOUT_VARIABLES, ReaderSettings};
use crate::wire::command;
use crate::wire::error::ErrorPacket;
use crate::wire::parameters::ParameterState;
use crate::wire::reply::{
    AUTOCOMMIT, IN_TRANSACTION, ReplyPart, ReplyReader, parse_text_row, restore_original_table,
};

/// The SQLSTATE of a statement that `KILL QUERY` has stopped.
const INTERRUPTED_SQLSTATE: &str = "70100";

impl MysqlSession {
    /// Checks that a query's masks still fit its tables when its reply starts (E3). The edge masks
    /// columns by rewriting the SQL according to its catalog (its copy of the table definitions),
    /// and DDL through this edge may have changed those since. If so, the query is marked as
    /// refused. The definitions of views are compared with the server's, whoever may have changed them.
    ///
    /// Returns `Ok(true)` if the reply can be processed, whether refused or not. Returns
    /// `Ok(false)` if the caller must try again after the catalog is reloaded. An error ends the
    /// session.
    pub(super) fn confirm_catalog(
        &mut self,
        exchange: &mut Exchange,
        cx: &mut MysqlStep<'_>,
    ) -> Result<bool, SessionFailure> {
        // Only the reply to the client's statement is checked.
        if !exchange.is_awaiting(ExchangeStep::Statement) {
            return Ok(true);
        }

        match std::mem::take(&mut exchange.view_check) {
            ViewCheck::Settled => {}
            ViewCheck::Due(views) => {
                self.waits_for_shell = true;
                cx.out.effects.push(MysqlEffect::CheckViews(views));
                return Ok(false);
            }
            ViewCheck::Failed => exchange.withhold_reply(&mut self.server)?,
        }

        // `decided_under` is set only if the statement needs the next check, and is cleared below so that it happens once.
        let Some(old_catalog) = &exchange.decided_under else { return Ok(true) };
        let Some(request) = &mut exchange.request else { return Ok(true) };
        let Some(run) = &mut exchange.run else { return Ok(true) };

        // If the catalog may lack recent DDL, it is read again first.
        let has_unloaded_ddl = self.gate.source().ddl_progress() != DdlProgress::Loaded;
        if has_unloaded_ddl && !exchange.has_reloaded {
            exchange.has_reloaded = true;
            self.reload_catalog(cx);
            return Ok(false);
        }

        // Under a new catalog, the reply is valid only if the same SQL would still be sent.
        let latest_state = self.gate.source().latest_state();
        let is_same_catalog =
            latest_state.is_some_and(|state| Arc::ptr_eq(&state.tables.catalog, old_catalog));
        if !is_same_catalog {
            self.gate.refresh_inputs(cx.now).map_err(|error| revoked_failure(&error))?;

            let decision = self.decide(request, cx.now);
            if decision.is_denied() || decision.forwarded_text() != run.decision.forwarded_text() {
                let error = DiagnosticMessage::error(
                    sqlstate::SERIALIZATION_FAILURE,
                    "a table of the statement was altered while the statement ran",
                    "run it again",
                );
                run.refusal = Some(Box::new(error));
            }
        }

        exchange.decided_under = None;
        Ok(true)
    }

    /// Handles one packet from the server. An exchange is a queue of commands ("steps"), some from
    /// the client and some added by the edge, and the packet is part of the reply to the current
    /// one.
    ///
    /// Updates the edge's view of the server's state, and then passes the packet to the handler for
    /// that kind of step. An error ends the session.
    pub(super) fn on_reply_packet(
        &mut self,
        exchange: &mut Exchange,
        payload: Cow<'_, [u8]>,
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), SessionFailure> {
        // The reader tracks the position in the reply, and so knows what kind of packet this is.
        let awaited = exchange.awaited.as_mut().ok_or_else(invalid_reply_failure)?;
        let step = awaited.step;
        let part = awaited.reader.advance(&payload).ok_or_else(invalid_reply_failure)?;
        let is_last = awaited.reader == ReplyReader::Done;
        if is_last {
            exchange.awaited = None;
        }

        // The replies to all steps update the edge's view of the server's state.
        let is_autocommit = self.server.status & AUTOCOMMIT != 0;
        match part {
            ReplyPart::End { status, .. } => self.server.status = status,
            // An error packet has no status flags. Without autocommit, even a failed statement may
            // have begun a transaction, so assume that it has.
            ReplyPart::Error if step == ExchangeStep::Statement && !is_autocommit => {
                self.server.status |= IN_TRANSACTION
            }
            ReplyPart::Prepared { id, parameters } => store_prepared_statement(
                &mut self.prepared,
                &self.server,
                exchange,
                id,
                parameters,
                cx,
            ),
            ReplyPart::ColumnCount
            | ReplyPart::Column
            | ReplyPart::Row
            | ReplyPart::Error
            | ReplyPart::Metadata => {}
        }

        match step {
            ExchangeStep::Statement => self
                .on_statement_packet(exchange, part, is_last, payload, cx)
                .ok_or_else(invalid_reply_failure)?,
            // The session's state is not known after a failed reset.
            ExchangeStep::Command(command::RESET_CONNECTION) if part == ReplyPart::Error => {
                return Err(own_statement_failure(&payload));
            }
            // The client gets these replies, but their last packet waits until every step is done.
            ExchangeStep::Command(_) | ExchangeStep::Prepare => {
                if is_last {
                    exchange.last_packet = Some(payload.into_owned());
                } else {
                    self.send_to_client(&exchange.with_original_table(payload), cx);
                }
            }
            // The remaining steps are the edge's own statements.
            _ => self.on_own_step_packet(exchange, step, part, payload)?,
        }

        Ok(())
    }

    /// Handles one packet of the reply to `step`, a statement that the edge has added before or
    /// after the client's own. The client does not normally see this reply. An error ends the
    /// session.
    fn on_own_step_packet(
        &mut self,
        exchange: &mut Exchange,
        step: ExchangeStep,
        part: ReplyPart,
        payload: Cow<'_, [u8]>,
    ) -> Result<(), SessionFailure> {
        match part {
            ReplyPart::Error => match step {
                // These steps precede the client's statement, so nothing has changed yet. Skip the
                // remaining steps, and give the client this error as the reply to its statement.
                ExchangeStep::PrepareAgain
                | ExchangeStep::Savepoint
                | ExchangeStep::DisableAutocommit => {
                    exchange.steps.clear();
                    note_server_error(exchange, &payload);
                    exchange.last_packet = Some(payload.into_owned());
                }
                // This query checks whether the client's statement would discard data. If it fails,
                // the default answer stands: data may be lost, so an approval is needed.
                ExchangeStep::CheckData => {}
                // After any other failure, the state of the session is unknown.
                _ => return Err(own_statement_failure(&payload)),
            },
            // Keep the row for `finish_own_step`. The query has also overwritten `FOUND_ROWS()`.
            ReplyPart::Row => {
                exchange.own_row = parse_text_row(&payload);
                self.server.has_own_query = true;
            }
            ReplyPart::End { .. } => self.finish_own_step(step, exchange)?,
            ReplyPart::ColumnCount
            | ReplyPart::Column
            | ReplyPart::Metadata
            | ReplyPart::Prepared { .. } => {}
        }

        Ok(())
    }

    /// Acts on the success of `step`, a statement that the edge has added before or after the
    /// client's own. An error ends the session.
    fn finish_own_step(
        &mut self,
        step: ExchangeStep,
        exchange: &mut Exchange,
    ) -> Result<(), SessionFailure> {
        let is_autocommit = self.server.status & AUTOCOMMIT != 0;
        let is_in_transaction = self.server.status & IN_TRANSACTION != 0;

        match step {
            // The edge sets a savepoint so that it can undo the client's write. A savepoint has no
            // effect outside a transaction, so in that case the edge starts a transaction of its
            // own next.
            ExchangeStep::Savepoint if is_autocommit && !is_in_transaction => {
                exchange.steps.push_front(ExchangeStep::DisableAutocommit);
            }
            // Remember which of the two ways to undo the write is now in place.
            ExchangeStep::Savepoint => exchange.undo = UndoScope::Savepoint,
            ExchangeStep::DisableAutocommit => exchange.undo = UndoScope::OwnTransaction,
            // The check returns 0 if the client's statement would discard no data.
            ExchangeStep::CheckData => {
                let row = exchange.own_row.take();
                if let Some(request) = &mut exchange.request
                    && let Some((_, drops_no_data)) = &mut request.data_check
                {
                    *drops_no_data = row.is_some_and(|row| row == ["0"]);
                }
            }
            ExchangeStep::ReadSettings => self.check_new_settings(exchange)?,
            _ => {}
        }

        Ok(())
    }

    /// Adopts the settings that the server has reported. If the edge does not support them, it
    /// refuses the client's statement and restores the previous ones.
    fn check_new_settings(&mut self, exchange: &mut Exchange) -> Result<(), SessionFailure> {
        let row = exchange.own_row.take().ok_or_else(invalid_reply_failure)?;
        let settings = ReaderSettings::from_row(row).ok_or_else(invalid_reply_failure)?;
        let Err(error) = settings.check() else {
            self.apply_settings(settings);
            return Ok(());
        };

        // The session cannot continue if even the restored settings fail the check.
        if exchange.has_restored_settings {
            return Err(SessionFailure { error, reason: EndReason::Unavailable });
        }

        // The second reading finds the restored values, and the default database.
        exchange.has_restored_settings = true;
        exchange.steps.push_front(ExchangeStep::ReadSettings);
        exchange.steps.push_front(ExchangeStep::RestoreSettings);
        if let Some(run) = &mut exchange.run {
            run.refusal = Some(Box::new(error));
        }
        Ok(())
    }

    /// Relays one packet of the reply to the client's statement, after hiding sensitive values in
    /// it and applying the statement's limits. Returns `None` if the packet is malformed.
    ///
    /// `part` is the kind of the packet, and `is_last` is true if it ends the reply.
    fn on_statement_packet(
        &mut self,
        exchange: &mut Exchange,
        part: ReplyPart,
        is_last: bool,
        mut payload: Cow<'_, [u8]>,
        cx: &mut MysqlStep<'_>,
    ) -> Option<()> {
        let run = exchange.run.as_mut()?;

        // Sensitive values are removed before anything else reads the packet.
        self.server.hide_server_message(&run.decision, part, &mut payload)?;
        if run.decision.session.filters_replica_status {
            exchange.replica_status.filter_packet(part, &mut payload)?;
        }
        if matches!(part, ReplyPart::Error)
            && let Some(explained) = self.gate.explain_missing_grant(&payload)
        {
            payload = Cow::Owned(explained);
        }

        let detector = self.gate.source().value_detector();
        if let Some(screen) = &mut exchange.screen {
            let screened_count = screen.screen_packet(part, &mut payload, detector)?;
            cx.out.values_screened += screened_count;
        }

        // Each row counts against the statement's limits. `count_row` sets `run.refusal` if this
        // row exceeds one, and the server is then told to stop.
        match part {
            ReplyPart::Row if run.refusal.is_none() => {
                count_row(&mut self.enforcer, run, payload.len() as u64);
                if run.refusal.is_some() {
                    self.cancel_on_server(cx);
                }
            }
            ReplyPart::End { changed_rows, .. } => run.rows = run.rows.saturating_add(changed_rows),
            ReplyPart::Error => note_server_error(exchange, &payload),
            _ => {}
        }

        // Record for the audit log which sensitive values the client sees. After a refusal it gets
        // no more rows, but it can still read the warnings that the last packet announces.
        let is_refused = exchange.run.as_ref()?.refusal.is_some();
        if is_last || !is_refused {
            collect_disclosures(&mut self.enforcer, exchange, part, &payload, cx)?;
        }

        // The last packet tells the client that the statement is complete. It is held back until
        // the edge has done its follow-up steps, which may still roll the statement back.
        if is_last {
            exchange.last_packet = Some(payload.into_owned());
            self.plan_steps_after_statement(exchange, cx);
        } else if !is_refused {
            exchange.has_sent_packets = true;
            if part == ReplyPart::Column {
                payload = exchange.with_original_table(payload);
            }
            self.send_to_client(&payload, cx);
        }
        Some(())
    }

    /// Notes the effects of the client's finished statement, and queues the edge's own steps that
    /// must follow it.
    fn plan_steps_after_statement(&mut self, exchange: &mut Exchange, cx: &mut MysqlStep<'_>) {
        // The server's count is read first, because the check adjusts it.
        let affected_rows = exchange.run.as_ref().map_or(0, |run| run.rows);
        self.check_changed_rows(exchange, cx);

        exchange.plan_cleanup();
        exchange.plan_refresh(self.gate.lock_timeout);

        let Some(run) = &exchange.run else { return };
        if exchange.undo == UndoScope::OwnTransaction {
            self.server.save_row_count(run, affected_rows);
        }
        self.server.update_table_locks(run);

        let effects = &run.decision.session;
        if !effects.creates.is_empty() || !effects.drops.is_empty() {
            self.server.update_temporary_tables(run);
            self.gate.note_names_changed();
        }
    }
}

impl Exchange {
    /// Makes the definition of a result column name the client's table, and not the derived table that masks it.
    fn with_original_table<'p>(&self, payload: Cow<'p, [u8]>) -> Cow<'p, [u8]> {
        let decided = self.request.as_ref().and_then(|request| request.decided.as_ref());
        let restored =
            decided.and_then(|it| restore_original_table(&payload, &it.decision.replaced_tables));
        restored.map_or(payload, Cow::Owned)
    }

    /// Queues the steps that end whatever the edge started before the client's statement.
    fn plan_cleanup(&mut self) {
        let Some(run) = &self.run else { return };
        let used_main_login = self.own_status.is_some();
        if used_main_login {
            self.steps.push_back(ExchangeStep::LeaveMainLogin);
        }

        match self.undo {
            UndoScope::OwnTransaction => {
                if run.error_code().is_some() {
                    self.steps.push_back(ExchangeStep::Rollback);
                }
                self.steps.push_back(ExchangeStep::EnableAutocommit);
            }
            // Only the edge's refusal needs a rollback. The server has already undone a statement
            // that failed there, and after a deadlock the savepoint too.
            UndoScope::Savepoint if run.refusal.is_some() && run.sqlstate.is_none() => {
                self.steps.push_back(ExchangeStep::RollbackToSavepoint);
            }
            UndoScope::Savepoint | UndoScope::None => {}
        }
    }

    /// Queues the steps that react to the statement's changes of settings and definitions.
    fn plan_refresh(&mut self, lock_timeout_max: Option<DurationMs>) {
        let Some(run) = &self.run else { return };
        let facts = &run.decision.facts;

        // The client may not raise its lock timeout above the configured limit.
        let sets_lock_timeout =
            LOCK_TIMEOUT_VARIABLES.iter().any(|name| facts.settings.contains(*name));
        if sets_lock_timeout
            && run.error_code().is_none()
            && let Some(max) = lock_timeout_max
        {
            self.steps.push_back(ExchangeStep::CapLockTimeout(max));
        }

        // Later decisions depend on the settings and the catalog.
        if facts.session.contains(&SessionEffect::Names) {
            self.steps.push_back(ExchangeStep::ReadSettings);
        }
        if facts.session.contains(&SessionEffect::Definitions) {
            self.steps.push_back(ExchangeStep::ReloadCatalog);
        }
    }
}

impl ServerSideState {
    /// Saves the value of `ROW_COUNT()`, which the edge's own commit overwrites. It is -1 after an
    /// error or a result.
    fn save_row_count(&mut self, run: &Run, affected_rows: u64) {
        let has_count = run.error_code().is_none() && !run.decision.facts.rows.has_returning;
        self.replaced_row_count = Some(if has_count { affected_rows.cast_signed() } else { -1 });
    }

    /// Notes whether a finished statement has locked or unlocked tables.
    fn update_table_locks(&mut self, run: &Run) {
        if run.error_code().is_none()
            && let Some(has_locks) = run.decision.session.has_table_locks
        {
            self.has_table_locks = has_locks;
        }
    }

    /// Notes the temporary tables that a finished statement has created or dropped.
    fn update_temporary_tables(&mut self, run: &Run) {
        let effects = &run.decision.session;
        let temporary_tables = &mut self.names.temporary_tables;
        // A DROP that fails can still have dropped some of its tables.
        temporary_tables.retain(|table| !effects.drops.contains(table));
        if run.error_code().is_none() {
            temporary_tables.extend(effects.creates.clone());
        }
    }
}

/// Counts a row of the reply, or refuses the statement if that row exceeds one of its limits.
fn count_row(enforcer: &mut Enforcer<MysqlDecision, ()>, run: &mut Run, row_bytes: u64) {
    let usage = &mut enforcer.usage;
    let cutoff = usage.meter.as_mut().and_then(|meter| meter.on_row(row_bytes));
    if let Some(cutoff) = cutoff {
        run.refusal = Some(Box::new(cutoff.message(&run.decision)));
    } else {
        run.rows += 1;
        usage.rows_seen += u64::from(usage.is_counting);
    }
}

/// Passes a packet of the reply to the disclosure index, if the statement's results are indexed.
/// Returns `None` if that fails.
fn collect_disclosures(
    enforcer: &mut Enforcer<MysqlDecision, ()>,
    exchange: &mut Exchange,
    part: ReplyPart,
    payload: &[u8],
    cx: &mut MysqlStep<'_>,
) -> Option<()> {
    let Some(reader) = &mut exchange.disclosures else { return Some(()) };
    let statement_number = exchange.run.as_ref()?.number;
    let plan = || Some(Arc::clone(&reader.plan));
    let collector = enforcer.disclosure_collector(statement_number, plan, cx.journal, cx.now)?;
    reader.read_packet(part, payload, collector)
}

/// Remembers the statement that the server has just prepared under the id `server_id`.
fn store_prepared_statement(
    statements: &mut HashMap<u32, PreparedStatement>,
    server: &ServerSideState,
    exchange: &Exchange,
    server_id: u32,
    parameter_count: u16,
    cx: &mut MysqlStep<'_>,
) {
    let Some(request) = &exchange.request else { return };
    let Some(decided) = &request.decided else { return };
    let sent = Arc::clone(&decided.decision);

    // During an execution, the edge has prepared an existing statement again. The client keeps
    // its id, and the new statement replaces the old one on the server.
    if let RequestForm::Execute(client_id, _) = &request.form {
        if let Some(prepared) = statements.get_mut(client_id) {
            close_on_server(prepared.server_id, cx);
            prepared.server_id = server_id;
            prepared.sent = sent;
            prepared.parser_settings = server.settings.parser_settings();
        }
        return;
    }

    // The client knows a new statement by the server's id.
    let names = &server.names;
    let prepared = PreparedStatement {
        text: Arc::clone(&request.text),
        sent,
        server_id,
        scope: (names.database.clone(), names.is_latin1),
        has_ansi_quotes: names.has_ansi_quotes,
        parser_settings: server.settings.parser_settings(),
        decided: request.decided.clone(),
        parameters: ParameterState::new(parameter_count),
    };
    statements.insert(server_id, prepared);
}

fn note_server_error(exchange: &mut Exchange, payload: &[u8]) {
    if let (Some(run), Some(error)) = (&mut exchange.run, ErrorPacket::parse(payload)) {
        run.note_error(error.sqlstate.as_bytes());
        if error.sqlstate == INTERRUPTED_SQLSTATE {
            run.note_cancelled_by_server();
        }
    }
}

/// The session's state is not known after one of the edge's own statements has failed.
fn own_statement_failure(payload: &[u8]) -> SessionFailure {
    let cause = ErrorPacket::parse(payload).map(|it| it.to_string()).unwrap_or_default();
    let reason = format!(
        "the database refused a statement that Writ added, so any open transaction is rolled back: {cause}"
    );
    let error = DiagnosticMessage::fatal(sqlstate::CONNECTION_FAILURE, reason, "connect again");
    SessionFailure { error, reason: EndReason::Unavailable }
}
