//! A session's message loop, for the simple and extended query protocols.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use datafusion::error::Result;
use futures::FutureExt;
use futures::future::BoxFuture;
use pgwire::api::Type;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Describe, MESSAGE_TYPE_BYTE_PARSE, Parse, ParseComplete,
    TARGET_TYPE_BYTE_STATEMENT,
};
use pgwire::messages::response::{ReadyForQuery, TransactionStatus};
use pgwire::messages::simplequery::MESSAGE_TYPE_BYTE_QUERY;
use pgwire::messages::startup::ParameterStatus;
use pgwire::messages::{
    PgWireBackendMessage as BackendMessage, PgWireFrontendMessage as FrontendMessage,
};
use writ_lake_pg_dialect::error::{PgError, pg_error, quote_for_error, unsupported};
use writ_lake_pg_dialect::now_micros;
use writ_lake_pg_dialect::values::PgType;
use writ_model::sqlstate::{
    FAILED_TRANSACTION, PROTOCOL_VIOLATION, SYNTAX_ERROR, SqlState, UNKNOWN_STATEMENT,
};

use super::cancellation::{catch_panic, watch_for_cancel_or_timeout};
use super::client::ClientInput;
use super::commands::SessionCommand;
use super::message_stream::LONG_MESSAGE_BYTES;
use super::portals::{PreparedStatement, unknown_portal_error};
use super::rows::FormatCodes;
use super::transaction::Transaction;
use super::{Session, limits};

/// How long the error for a cancelled statement is delayed while its work stops.
const CANCEL_WAIT_MAX: Duration = Duration::from_millis(800);

impl Session {
    /// Handles the client's messages until it sends `Terminate` or disconnects.
    pub(super) async fn serve(mut self) -> io::Result<()> {
        self.send_ready_for_query();

        // After an error in the extended protocol, messages are discarded until `Sync`.
        let mut is_skipping = false;
        while let Some(input) = self.next_message(is_skipping).await? {
            match input {
                ClientInput::Message(FrontendMessage::Terminate(_)) => break,
                ClientInput::Message(FrontendMessage::Sync(_)) => {
                    is_skipping = false;
                    self.send_ready_for_query();
                }
                ClientInput::Message(FrontendMessage::Flush(_)) => self.client.flush().await?,
                ClientInput::Skipped => {}
                ClientInput::Message(FrontendMessage::Query(query)) => {
                    let result = self.handle_simple_query(query.query).await;
                    self.send_error_and_abort_if_failed(result);
                    self.send_ready_for_query();
                }
                ClientInput::Message(message) => {
                    let result = self
                        .run_cancellable(|session| session.handle_extended_message(message).boxed())
                        .await;
                    let succeeded = self.send_error_and_abort_if_failed(result);
                    is_skipping = !succeeded;
                }

                // `Ended` is a long message that was cancelled or timed out before it had fully
                // arrived. It counts as a failed message of its type. A `Query` or an unnamed
                // `Parse` therefore still discards the unnamed prepared statement, whose name is
                // "".
                ClientInput::Ended { kind: MESSAGE_TYPE_BYTE_QUERY, error, .. } => {
                    self.statements.remove("");
                    self.send_error_and_abort_if_failed(Err(error));
                    self.send_ready_for_query();
                }
                ClientInput::Ended { kind, is_unnamed, error } => {
                    if kind == MESSAGE_TYPE_BYTE_PARSE && is_unnamed {
                        self.statements.remove("");
                    }
                    self.send_error_and_abort_if_failed(Err(error));
                    is_skipping = true;
                }
            }
        }

        Ok(())
    }

    /// Reads the next message. Returns `None` if the client has disconnected.
    async fn next_message(&mut self, is_skipping: bool) -> io::Result<Option<ClientInput>> {
        let cancel = &self.cancel;
        let given = self.settings.statement_timeout();
        let gone = &self.dispatcher.disconnected;
        let end = watch_for_cancel_or_timeout(cancel, given, gone.clone()).flatten();
        let next = self.client.next_message(&self.dispatcher.quota, is_skipping, end);
        gone.run_until_cancelled(next).await.unwrap_or(Ok(None))
    }

    /// Returns the current transaction, starting an implicit one if there is none.
    pub(super) fn ensure_transaction(&mut self) -> &mut Transaction {
        self.transaction.get_or_insert_with(|| Transaction::new(&self.settings, now_micros()))
    }

    /// Ends the transaction and closes all portals except held cursors.
    pub(super) fn end_transaction(&mut self, commits: bool) {
        match self.transaction.take() {
            Some(ended) if !commits => self.settings = ended.initial_settings,
            _ => self.settings.discard_transaction_local_values(),
        }
        self.portals.retain(|_, portal| portal.retain_at_transaction_end(commits));
    }

    /// Sends the error in `done`, if any, and fails the transaction. Returns true if there was no
    /// error.
    fn send_error_and_abort_if_failed(&mut self, done: Result<()>) -> bool {
        let Err(error) = done else { return true };
        self.client.send_error("ERROR", &PgError::from_datafusion(&error));
        match self.transaction.as_mut().filter(|transaction| transaction.is_explicit_block()) {
            Some(block) => block.status = TransactionStatus::Error,
            None => self.end_transaction(false),
        }
        false
    }

    fn send_ready_for_query(&mut self) {
        let status = self
            .transaction
            .as_ref()
            .map_or(TransactionStatus::Idle, |transaction| transaction.status);
        if status == TransactionStatus::Idle {
            self.end_transaction(true);
        }
        for (name, value) in self.settings.parameter_status_settings() {
            if self.reported.insert(name, value.to_owned()).as_deref() != Some(value) {
                self.client.queue_message(&BackendMessage::ParameterStatus(ParameterStatus::new(
                    name.to_owned(),
                    value.replace('\0', ""),
                )));
            }
        }
        self.client.queue_message(&BackendMessage::ReadyForQuery(ReadyForQuery::new(status)));
    }

    /// Refuses a command that is not allowed because the transaction has failed.
    pub(super) fn check_transaction_not_failed(&mut self, command: &SessionCommand) -> Result<()> {
        if self.ensure_transaction().status == TransactionStatus::Error
            && !command.is_allowed_in_failed_transaction()
        {
            return Err(pg_error(
                FAILED_TRANSACTION,
                "current transaction is aborted, commands ignored until end of transaction block",
            ));
        }
        Ok(())
    }

    /// Runs `work` until it completes, is cancelled or times out.
    async fn run_cancellable<T>(
        &mut self,
        work: impl for<'s> FnOnce(&'s mut Self) -> BoxFuture<'s, Result<T>>,
    ) -> Result<T> {
        let timeout = self.settings.statement_timeout();
        let disconnected = self.dispatcher.disconnected.clone();
        let interrupted = watch_for_cancel_or_timeout(&self.cancel, timeout, disconnected).await;

        // The flush can be interrupted too, because it waits for the client to read.
        let work_and_flush = async {
            let output = work(self).await?;
            self.client.queue_report_and_get_stream().flush_if_full().await?;
            Ok(output)
        };
        let interruption = tokio::select! {
            biased;
            error = interrupted => error,
            result = catch_panic(work_and_flush) => return result,
        };

        // Stop the remaining work of all cursors, because nobody will read it.
        self.portals.clear();

        // Cancelled work may still be running in the query process, which is killed if it does not
        // stop. The client's next statement would be lost with that process, so we wait briefly
        // before we report the error. `wait` returns only while the tracker is closed.
        let ended_queries = &self.dispatcher.ended_queries;
        ended_queries.close();
        let _timed_out = tokio::time::timeout(CANCEL_WAIT_MAX, ended_queries.wait()).await;
        ended_queries.reopen();
        Err(interruption)
    }

    /// Handles a simple `Query` message. All its statements are parsed before the first one runs.
    async fn handle_simple_query(&mut self, text: String) -> Result<()> {
        self.statements.remove("");
        self.portals.remove("");
        let read = self.run_cancellable(|session| {
            async move { session.dispatcher.parse_statements(&text).await }.boxed()
        });
        let statements: Vec<_> = read.await?.into_iter().map(PreparedStatement::new).collect();
        // Short statements are free, so that a person over their quota can still send `CLOSE ALL`.
        let bytes = statements.iter().map(PreparedStatement::size_bytes).sum::<usize>();
        let _kept = self
            .dispatcher
            .quota
            .reserve_session_state_memory(bytes.saturating_sub(LONG_MESSAGE_BYTES))?;
        if statements.len() > 1 {
            self.ensure_transaction().is_multi_statement = true;
        }
        for statement in statements {
            self.run_cancellable(|session| session.bind_and_execute(statement).boxed()).await?;
        }
        Ok(())
    }

    async fn bind_and_execute(&mut self, statement: PreparedStatement) -> Result<()> {
        let mut portal = self
            .bind_portal(
                Arc::new(statement),
                Vec::new(),
                &FormatCodes::default(),
                FormatCodes::default(),
            )
            .await?;
        if let Some(formats) = self.format_codes_for_fetch(&portal) {
            portal.formats = formats;
        }
        if let Some(columns) = self.portal_columns(&portal)? {
            self.client.send_row_description(&columns, &portal.formats);
        }
        self.execute_portal(&mut portal, None).await
    }

    /// Handles one message of the extended query protocol, and refuses any other message.
    async fn handle_extended_message(&mut self, message: FrontendMessage) -> Result<()> {
        match message {
            FrontendMessage::Parse(parse) => self.handle_parse(parse).await?,
            FrontendMessage::Bind(bind) => self.handle_bind(bind).await?,
            FrontendMessage::Describe(describe) => self.handle_describe(describe)?,
            FrontendMessage::Execute(execute) => {
                let name = execute.name.unwrap_or_default();
                // A limit of zero or less means all rows.
                let rows_max = u64::try_from(execute.max_rows).ok().filter(|rows| *rows > 0);

                // A portal that fails or is cancelled is not put back.
                let mut portal =
                    self.portals.remove(&name).ok_or_else(|| unknown_portal_error(&name))?;
                self.execute_portal(&mut portal, rows_max).await?;
                self.portals.entry(name).or_insert(portal);
            }
            FrontendMessage::Close(close) => {
                // Closing a name that does not exist is not an error.
                let name = close.name.unwrap_or_default();
                match close.target_type {
                    TARGET_TYPE_BYTE_STATEMENT => drop(self.statements.remove(&name)),
                    _ => drop(self.portals.remove(&name)),
                }
                self.client.queue_message(&BackendMessage::CloseComplete(CloseComplete::new()));
            }
            _ => {
                let text = "this message type is not allowed in a read-only session";
                return Err(pg_error(PROTOCOL_VIOLATION, text));
            }
        }

        Ok(())
    }

    /// Handles `Parse`: prepares one statement and stores it under its name.
    async fn handle_parse(&mut self, parse: Parse) -> Result<()> {
        let name = parse.name.unwrap_or_default();
        // Even if this Parse fails, the previous unnamed statement must not run in its place.
        if name.is_empty() {
            self.statements.remove("");
        }

        let commands = self.dispatcher.parse_statements(&parse.query).await?;
        let Ok([command]) = <[_; 1]>::try_from(commands) else {
            let message = "cannot insert multiple commands into a prepared statement";
            return Err(pg_error(SYNTAX_ERROR, message));
        };
        let mut statement = PreparedStatement::new(command);

        if self.statements.contains_key(&name) {
            let message = format!("prepared statement {} already exists", quote_for_error(&name));
            return Err(pg_error(SqlState("42P05"), message));
        }
        self.check_transaction_not_failed(&statement.command)?;

        // The limits cover the statements that are already stored, and the new name.
        let stored_sizes = self.statements.iter().map(|(stored_name, stored)| {
            stored_name.len() + stored.text.len() + size_of_val(&stored.oids[..])
        });
        let sizes = stored_sizes.chain([name.len()]);
        limits::check_prepared_or_cursor_limits("prepared statements", sizes)?;

        // The client may declare the types of some parameters. Planning infers the others.
        statement.parameters =
            parse.type_oids.iter().copied().map(parameter_type_for_oid).collect::<Result<_>>()?;
        statement.oids = parse.type_oids;
        self.infer_parameter_and_result_types(&mut statement).await?;

        let reservation = self.charge_memory_to_quota(&name, statement.size_bytes())?;
        statement.reservation = Some(reservation);
        self.statements.insert(name, Arc::new(statement));
        self.client.queue_message(&BackendMessage::ParseComplete(ParseComplete::new()));
        Ok(())
    }

    fn prepared_statement(&self, name: &str) -> Result<Arc<PreparedStatement>> {
        self.statements.get(name).cloned().ok_or_else(|| {
            pg_error(
                UNKNOWN_STATEMENT,
                format!("prepared statement {} does not exist", quote_for_error(name)),
            )
        })
    }

    /// Handles `Bind`: creates a portal from a prepared statement and its parameter values.
    async fn handle_bind(&mut self, bind: Bind) -> Result<()> {
        let statement_name = bind.statement_name.as_deref().unwrap_or_default();
        let statement = self.prepared_statement(statement_name)?;
        let parameter_formats = FormatCodes(bind.parameter_format_codes);
        let result_formats = FormatCodes(bind.result_column_format_codes);
        let portal_name = bind.portal_name.unwrap_or_default();

        // The number of values, and of their formats, must fit the statement.
        let supplied = bind.parameters.len();
        let required = statement.parameters.len();
        if supplied != required || !parameter_formats.is_valid_for_count(required) {
            let message = format!(
                "bind message supplies {supplied} parameters, but the statement requires {required}"
            );
            return Err(pg_error(PROTOCOL_VIOLATION, message));
        }
        limits::check_parameter_sizes(&bind.parameters)?;

        // A new unnamed portal replaces the previous one, even if binding then fails.
        if portal_name.is_empty() {
            self.portals.remove("");
        }
        let portal = self
            .bind_portal(statement, bind.parameters, &parameter_formats, result_formats)
            .await?;

        // The result formats can be checked only now that the portal's columns are known.
        if let Some(columns) = self.portal_columns(&portal)?
            && !portal.formats.is_valid_for_count(columns.len())
        {
            return Err(pg_error(
                PROTOCOL_VIOLATION,
                "the number of result formats in the bind message does not match the number of result columns",
            ));
        }

        self.store_portal(portal_name, portal)?;
        self.client.queue_message(&BackendMessage::BindComplete(BindComplete::new()));
        Ok(())
    }

    /// Handles `Describe`: sends the result columns of a prepared statement or a portal. For a
    /// statement, the parameter types are sent first.
    fn handle_describe(&mut self, describe: Describe) -> Result<()> {
        let name = describe.name.unwrap_or_default();
        let (columns, formats) = if describe.target_type == TARGET_TYPE_BYTE_STATEMENT {
            let statement = self.prepared_statement(&name)?;
            let parameters = ParameterDescription::new(statement.oids.clone());
            self.client.queue_message(&BackendMessage::ParameterDescription(parameters));

            // A `FETCH` has the columns of its cursor, which need not exist yet.
            let columns = match self.columns_for_fetch(&statement.command) {
                Ok(Some(cursor_columns)) => Some(cursor_columns),
                Ok(None) | Err(_) => statement.columns.clone(),
            };
            // The result formats are not known until the statement is bound.
            (columns, FormatCodes::default())
        } else {
            let portal = self.portals.get(&name).ok_or_else(|| unknown_portal_error(&name))?;
            (self.portal_columns(portal)?, portal.formats.clone())
        };

        match columns {
            Some(columns) => self.client.send_row_description(&columns, &formats),
            None => self.client.queue_message(&BackendMessage::NoData(NoData::new())),
        }
        Ok(())
    }
}

/// Returns the type that a client declared for a parameter. The OID 0 leaves it unspecified.
fn parameter_type_for_oid(oid: u32) -> Result<PgType> {
    if oid == 0 {
        return Ok(PgType::Unknown);
    }
    let kind = Type::from_oid(oid).as_ref().and_then(PgType::from_wire);
    kind.ok_or_else(|| unsupported(format!("parameters of the type with the OID {oid}")))
}
