//! Prepared statements and portals: preparing, binding and executing statements.

use std::sync::Arc;

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use pgwire::api::Type;
use pgwire::messages::PgWireBackendMessage as BackendMessage;
use pgwire::messages::extendedquery::PortalSuspended;
use pgwire::messages::response::{EmptyQueryResponse, TransactionStatus};
use writ_lake_pg_dialect::error::{pg_error, quote_for_error};
use writ_lake_pg_dialect::values::{PgTimeZone, PgType};
use writ_lake_pg_dialect::{SettingChange, StatementContext, now_micros};
use writ_lake_query::plan::result_limits::batch_size_for_query_bytes;
use writ_model::sqlstate::{SqlState, UNKNOWN_PORTAL, UNKNOWN_STATEMENT};

use super::commands::{QueryPurpose, SessionCommand};
use super::message_stream::LONG_MESSAGE_BYTES;
use super::parsing::ParsedCommand;
use super::quotas::RetainedMemory;
use super::remote_query::RemoteQuery;
use super::rows::{COLUMN_METADATA_BYTES, FormatCodes, ResultColumn};
use super::runner_protocol::{
    FetchRequest, PlanRequest, PlanSummary, RawParameter, RowEncoding, SnapshotChoice,
};
use super::{Session, limits};
use crate::query_report::QueryReport;

/// The memory that a parsed list of short names takes per byte of its SQL.
const PARSED_BYTES_PER_SQL_BYTE: usize = 16;

/// A parsed statement.
#[derive(Debug)]
pub(super) struct PreparedStatement {
    pub(super) text: String,
    pub(super) command: SessionCommand,
    pub(super) parameters: Vec<PgType>,
    /// The parameter type OIDs, as the client knows them.
    pub(super) oids: Vec<u32>,
    /// The result columns, if the statement is a query that returns rows.
    pub(super) columns: Option<Vec<ResultColumn>>,
    /// The memory reservation, if the statement outlives its message.
    pub(super) reservation: Option<RetainedMemory>,
}

impl PreparedStatement {
    pub(super) fn new(ParsedCommand { text, command }: ParsedCommand) -> Self {
        Self {
            text,
            command,
            parameters: Vec::new(),
            oids: Vec::new(),
            columns: None,
            reservation: None,
        }
    }

    /// Returns the approximate size in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let has_lists = matches!(
            self.command,
            SessionCommand::Query(QueryPurpose::Copy(_))
                | SessionCommand::Set(..)
                | SessionCommand::Begin(..)
        );
        let columns = self.parameters.len() + self.columns.as_ref().map_or(0, Vec::len);
        size_of::<Self>()
            + self.text.len() * if has_lists { PARSED_BYTES_PER_SQL_BYTE } else { 2 }
            + COLUMN_METADATA_BYTES * columns
    }
}

/// A statement bound to its parameter values.
pub(super) struct Portal {
    statement: Arc<PreparedStatement>,
    /// The statement as it is reported for auditing.
    report: QueryReport,
    pub(super) formats: FormatCodes,
    /// The result rows, if the statement is a query.
    rows: Option<RemoteQuery>,
    changes: Vec<SettingChange>,
    lifetime: PortalLifetime,
    /// The memory reservation, if the portal outlives its message.
    reservation: Option<RetainedMemory>,
}

/// The lifetime of a portal.
#[derive(Debug, Clone, Copy, PartialEq)]
enum PortalLifetime {
    Bound,
    /// A declared cursor, which lasts until its transaction ends.
    Cursor,
    /// A `WITH HOLD` cursor, which outlives its transaction if that commits.
    ToBeHeld,
    Held,
}

impl Portal {
    /// Handles the end of the transaction. Returns true if the portal survives it.
    pub(super) fn retain_at_transaction_end(&mut self, commits: bool) -> bool {
        if self.lifetime == PortalLifetime::ToBeHeld && commits {
            self.lifetime = PortalLifetime::Held;
        }
        self.lifetime == PortalLifetime::Held
    }
}

pub(super) fn unknown_portal_error(name: &str) -> DataFusionError {
    pg_error(UNKNOWN_PORTAL, format!("cursor {} does not exist", quote_for_error(name)))
}

impl Session {
    /// Plans a statement in a runner, with the parameter `values` in the given `formats`. Returns
    /// `None` if it is not a query.
    async fn plan_statement(
        &mut self,
        statement: &PreparedStatement,
        values: &[Option<Bytes>],
        formats: &FormatCodes,
        snapshot: SnapshotChoice,
    ) -> Result<Option<(RemoteQuery, PlanSummary)>> {
        let query_bytes = limits::check_parameter_sizes(values)? + statement.text.len();
        if !matches!(statement.command, SessionCommand::Query(..)) {
            return Ok(None);
        }

        // A parameter without a value is NULL. No values are given while types are inferred.
        let mut parameters = Vec::new();
        for (index, kind) in statement.parameters.iter().enumerate() {
            let value = values.get(index).and_then(Option::as_ref);
            parameters.push(RawParameter {
                kind: kind.clone(),
                bytes: value.map(hex::encode),
                is_binary: formats.is_binary(index),
            });
        }

        let request = PlanRequest {
            auditor: self.auditor.clone(),
            text: statement.text.clone(),
            context: StatementContext {
                zone: self.settings.zone(),
                start_times: (self.ensure_transaction().started_at, now_micros()),
                settings: self.settings.all(),
                identity: self.identity.clone(),
            },
            parameters,
            batch_rows: batch_size_for_query_bytes(query_bytes),
            snapshot,
        };

        RemoteQuery::plan(&self.dispatcher, request).await.map(Some)
    }

    /// Infers the parameter types that the client left unspecified, and the result column types.
    pub(super) async fn infer_parameter_and_result_types(
        &mut self,
        statement: &mut PreparedStatement,
    ) -> Result<()> {
        // Knowing one parameter's type can change how the rest of the query is typed. So we plan
        // the query without values, and repeat with the inferred types until they stop changing.
        // `summary` is `None` for a statement that is not a query.
        let summary = loop {
            let planned = self
                .plan_statement(statement, &[], &FormatCodes::default(), SnapshotChoice::Newest)
                .await?;
            let summary = planned.map(|(_, summary)| summary);
            let mut inferred = match &summary {
                Some(summary) => summary.parameters.clone(),
                None => statement.parameters.clone(),
            };

            // A parameter whose type cannot be inferred is `text`.
            for parameter_type in &mut inferred {
                if *parameter_type == PgType::Unknown {
                    *parameter_type = PgType::Text;
                }
            }

            if inferred == statement.parameters {
                break summary;
            }
            statement.parameters = inferred;
        };

        // The OIDs that the client declared are kept. The others come from the inferred types.
        let unspecified_oid = 0;
        statement.oids.resize(statement.parameters.len(), unspecified_oid);
        for (oid, parameter_type) in statement.oids.iter_mut().zip(&statement.parameters) {
            let is_unspecified = *oid == unspecified_oid || *oid == Type::UNKNOWN.oid();
            if is_unspecified {
                *oid = parameter_type.to_wire().oid();
            }
        }

        // `COPY` and `DECLARE` contain a query too, but do not return its rows as a result.
        let returns_rows = matches!(
            statement.command,
            SessionCommand::Query(
                QueryPurpose::Answer | QueryPurpose::Show | QueryPurpose::Explain { .. }
            )
        );
        statement.columns =
            if returns_rows { summary.map(|summary| summary.columns) } else { None };
        Ok(())
    }

    /// Binds `values` to a prepared statement, and returns the portal that executes it. A query is
    /// planned again, with its parameter values as ordinary constants.
    pub(super) async fn bind_portal(
        &mut self,
        statement: Arc<PreparedStatement>,
        values: Vec<Option<Bytes>>,
        parameter_formats: &FormatCodes,
        result_formats: FormatCodes,
    ) -> Result<Portal> {
        self.check_transaction_not_failed(&statement.command)?;

        // The portal carries the report that goes to the audit log if the query reads the lake. The
        // report names the session's time zone only if it is not UTC.
        let is_utc = self.settings.zone() == PgTimeZone::UTC;
        let zone = if is_utc { "" } else { self.settings.get("TimeZone") };
        let report = QueryReport::new(&statement.text, &values, zone);
        let mut portal = Portal {
            statement: Arc::clone(&statement),
            report,
            formats: result_formats,
            rows: None,
            changes: Vec::new(),
            lifetime: PortalLifetime::Bound,
            reservation: None,
        };

        // Under repeatable read, all queries of a transaction read the same snapshot.
        let snapshot = if self.settings.is_repeatable_read() {
            SnapshotChoice::Pinned(self.ensure_transaction().snapshot.clone())
        } else {
            SnapshotChoice::Newest
        };
        let planned = self.plan_statement(&statement, &values, parameter_formats, snapshot).await?;
        // Only a query has a plan. The portal of any other command is already complete.
        let Some((query, summary)) = planned else { return Ok(portal) };
        Self::check_plan_fits_binding(&summary, &statement, values.len())?;

        // If this query has pinned a snapshot, the rest of the transaction uses it too.
        if summary.snapshot.is_some() {
            self.ensure_transaction().snapshot = summary.snapshot;
        }
        // Add what planning has found: for the report, the settings that the query reads and its
        // position if it only polls for new records. `changes` holds its `set_config` calls.
        portal.report.set_settings_and_tail_position(summary.settings, summary.tail_position);
        portal.rows = Some(query);
        portal.changes = summary.changes;
        Ok(portal)
    }

    /// Checks that a plan needs no more than `value_count` parameter values, and that it has the
    /// column types that were described for `statement`, on which the client may rely.
    fn check_plan_fits_binding(
        summary: &PlanSummary,
        statement: &PreparedStatement,
        value_count: usize,
    ) -> Result<()> {
        if summary.parameters.len() > value_count {
            let message = format!("there is no parameter ${}", summary.parameters.len());
            return Err(pg_error(SqlState("42P02"), message));
        }

        let Some(described) = &statement.columns else { return Ok(()) };
        for ((_, described_kind), (_, kind)) in described.iter().zip(&summary.columns) {
            if described_kind.to_wire() != kind.to_wire() {
                return Err(writ_lake_pg_dialect::error::unsupported(
                    "a statement whose result column types change with these parameter values; write a cast",
                ));
            }
        }
        Ok(())
    }

    /// Charges a prepared statement or portal to the person's memory quota. A short unnamed one is
    /// free: there is only one of each, and drivers need them to send `CLOSE ALL`.
    pub(super) fn charge_memory_to_quota(
        &self,
        name: &str,
        bytes: usize,
    ) -> Result<RetainedMemory> {
        let free = if name.is_empty() { LONG_MESSAGE_BYTES } else { 0 };
        self.dispatcher
            .quota
            .reserve_session_state_memory((name.len() + bytes).saturating_sub(free))
    }

    pub(super) fn store_portal(&mut self, name: String, mut portal: Portal) -> Result<()> {
        if self.portals.contains_key(&name) {
            return Err(pg_error(
                SqlState("42P03"),
                format!("cursor {} already exists", quote_for_error(&name)),
            ));
        }
        limits::check_prepared_or_cursor_limits(
            "cursors",
            self.portals
                .iter()
                .map(|(name, portal)| name.len() + portal.report.size_bytes())
                .chain([name.len()]),
        )?;

        // The portal keeps its statement alive, even if another statement takes over the name.
        let bytes = size_of::<Portal>()
            + portal.statement.size_bytes()
            + portal.report.size_bytes()
            + size_of_val(&portal.formats.0[..]);
        portal.reservation = Some(self.charge_memory_to_quota(&name, bytes)?);
        self.portals.insert(name, portal);
        Ok(())
    }

    /// Returns the cursor that a `FETCH` command reads.
    fn cursor_for_fetch(&self, command: &SessionCommand) -> Result<Option<&Portal>> {
        let SessionCommand::Fetch { cursor, is_move: false, .. } = command else { return Ok(None) };
        self.portals
            .get(cursor)
            .filter(|portal| portal.rows.is_some())
            .map(Some)
            .ok_or_else(|| unknown_portal_error(cursor))
    }

    pub(super) fn columns_for_fetch(
        &self,
        command: &SessionCommand,
    ) -> Result<Option<Vec<ResultColumn>>> {
        Ok(self
            .cursor_for_fetch(command)?
            .and_then(|cursor| cursor.rows.as_ref())
            .map(|rows| rows.columns.clone()))
    }

    /// Returns the formats of the cursor that a `FETCH` reads. In the simple query protocol, the
    /// cursor determines whether values are binary.
    pub(super) fn format_codes_for_fetch(&self, portal: &Portal) -> Option<FormatCodes> {
        self.cursor_for_fetch(&portal.statement.command)
            .ok()
            .flatten()
            .map(|cursor| cursor.formats.clone())
    }

    /// Returns a portal's result columns, or `None` if it returns no rows.
    pub(super) fn portal_columns(&self, portal: &Portal) -> Result<Option<Vec<ResultColumn>>> {
        match (&portal.statement.command, portal.lifetime) {
            (
                SessionCommand::Query(QueryPurpose::Copy(_) | QueryPurpose::Declare { .. }),
                PortalLifetime::Bound,
            ) => Ok(None),
            (SessionCommand::Query(..), _) => {
                Ok(portal.rows.as_ref().map(|rows| rows.columns.clone()))
            }
            (other, _) => self.columns_for_fetch(other),
        }
    }

    /// Sends up to `rows_max` rows and returns their number.
    async fn send_rows(
        &mut self,
        portal: &mut Portal,
        rows_max: Option<u64>,
        encoding: RowEncoding,
    ) -> Result<u64> {
        self.client.reporter.begin_statement(portal.report.clone());
        std::mem::take(&mut portal.changes)
            .iter()
            .try_for_each(|change| self.settings.set(change))?;
        let Some(rows) = &mut portal.rows else { return Ok(0) };
        rows.forward_rows_to_client(
            FetchRequest { rows_max, encoding, zone: self.settings.zone() },
            &mut self.client,
        )
        .await
    }

    /// Executes a portal, which is a statement with its parameter values bound. Sends up to
    /// `rows_max` rows, and then the command tag, or `PortalSuspended` if the limit was reached.
    pub(super) async fn execute_portal(
        &mut self,
        portal: &mut Portal,
        rows_max: Option<u64>,
    ) -> Result<()> {
        let statement = Arc::clone(&portal.statement);
        let formats = portal.formats.clone();
        self.check_transaction_not_failed(&statement.command)?;

        let tag = match &statement.command {
            SessionCommand::Empty => {
                let response = BackendMessage::EmptyQueryResponse(EmptyQueryResponse::new());
                self.client.queue_message(&response);
                return Ok(());
            }
            // `COPY` ignores the row limit, and can run only once.
            SessionCommand::Query(QueryPurpose::Copy(_)) if portal.rows.is_none() => {
                return Err(pg_error(SqlState("55000"), "this portal has run already"));
            }
            SessionCommand::Query(QueryPurpose::Copy(options)) => {
                let encoding = RowEncoding::Copy(options.clone());
                let count = self.send_rows(portal, None, encoding).await?;
                portal.rows = None;
                format!("COPY {count}")
            }
            // `DECLARE` moves its query into a new cursor. That cursor is a portal for the same
            // statement, but is not `Bound`, so executing it takes the next arm and returns rows.
            SessionCommand::Query(QueryPurpose::Declare { name, is_held, is_binary })
                if portal.lifetime == PortalLifetime::Bound =>
            {
                self.declare_cursor(portal, name, *is_held, *is_binary)?;
                "DECLARE CURSOR".to_owned()
            }
            SessionCommand::Query(purpose) => {
                let count = self.send_rows(portal, rows_max, RowEncoding::Rows(formats)).await?;
                // At the row limit there may be more rows, so the command is not complete yet.
                if Some(count) == rows_max {
                    let response = BackendMessage::PortalSuspended(PortalSuspended::new());
                    self.client.queue_message(&response);
                    return Ok(());
                }

                match purpose {
                    QueryPurpose::Show => "SHOW".to_owned(),
                    QueryPurpose::Explain { .. } => "EXPLAIN".to_owned(),
                    _ => format!("SELECT {count}"),
                }
            }
            SessionCommand::Fetch { cursor: name, count, is_move } => {
                // The cursor is taken out while it runs, and is not put back after an error.
                let mut cursor = match self.portals.remove(name) {
                    Some(cursor) if cursor.rows.is_some() => cursor,
                    _ => return Err(unknown_portal_error(name)),
                };
                // `MOVE` only counts the rows that it passes over.
                let encoding =
                    if *is_move { RowEncoding::Passed } else { RowEncoding::Rows(formats) };
                let row_count = self.send_rows(&mut cursor, *count, encoding).await?;
                self.portals.insert(name.clone(), cursor);

                let verb = if *is_move { "MOVE" } else { "FETCH" };
                format!("{verb} {row_count}")
            }
            other => self.run_session_command(other)?.to_owned(),
        };

        self.client.send_command_complete(&tag);
        Ok(())
    }

    /// Moves the query of a `DECLARE` portal into a new cursor called `name`. `is_held` is true for
    /// `WITH HOLD`.
    fn declare_cursor(
        &mut self,
        portal: &mut Portal,
        name: &str,
        is_held: bool,
        is_binary: bool,
    ) -> Result<()> {
        // Without `WITH HOLD`, a cursor ends with its transaction. That transaction must therefore
        // last longer than this statement.
        if !is_held && !self.ensure_transaction().is_multi_statement {
            self.ensure_transaction().require_explicit_block("DECLARE CURSOR")?;
        }

        // Report the query now: DECLARE states it, and the first FETCH only starts to execute it.
        self.client.reporter.begin_statement(portal.report.clone());
        self.client.reporter.mark_statement_reads_lake();

        let lifetime = if is_held { PortalLifetime::ToBeHeld } else { PortalLifetime::Cursor };
        let cursor = Portal {
            statement: Arc::clone(&portal.statement),
            report: portal.report.clone(),
            formats: FormatCodes(vec![is_binary.into()]),
            rows: portal.rows.take(),
            changes: std::mem::take(&mut portal.changes),
            lifetime,
            reservation: None,
        };
        self.store_portal(name.to_owned(), cursor)
    }

    /// Executes a command that changes only the session. Returns its command tag.
    fn run_session_command<'c>(&mut self, command: &'c SessionCommand) -> Result<&'c str> {
        match command {
            SessionCommand::Close(None) => self.portals.clear(),
            SessionCommand::Close(Some(name)) => {
                self.portals.remove(name).ok_or_else(|| unknown_portal_error(name))?;
            }
            SessionCommand::Set(changes, _) => {
                changes.iter().try_for_each(|change| self.settings.set(change))?
            }
            SessionCommand::ResetAll => self.settings.reset_to_startup_values(),
            SessionCommand::Begin(changes, _) => {
                self.ensure_transaction().status = TransactionStatus::Transaction;
                changes.iter().try_for_each(|change| self.settings.set(change))?;
            }
            SessionCommand::End { commits, chains } => {
                return self.commit_or_roll_back(*commits, *chains);
            }
            SessionCommand::Savepoint(name) => {
                // A savepoint keeps a copy of the settings, which counts against the memory quota.
                let bytes = name.len() + self.settings.size_bytes();
                let reservation = self.dispatcher.quota.reserve_session_state_memory(bytes)?;
                let settings = self.settings.clone();
                self.ensure_transaction().add_savepoint(name, settings, reservation)?;
            }
            SessionCommand::Release(name) => self.ensure_transaction().release_savepoint(name)?,
            SessionCommand::RollbackTo(name) => {
                self.settings = self.ensure_transaction().roll_back_to_savepoint(name)?
            }
            SessionCommand::DiscardAll if self.ensure_transaction().is_explicit_block() => {
                let message = "DISCARD ALL cannot run inside a transaction block";
                return Err(pg_error(SqlState("25001"), message));
            }
            SessionCommand::DiscardAll => {
                self.settings.reset_to_startup_values();
                self.portals = Default::default();
                self.statements = Default::default();
            }
            // `DEALLOCATE ALL` keeps the unnamed statement.
            SessionCommand::Deallocate(None) => self.statements.retain(|name, _| name.is_empty()),
            SessionCommand::Deallocate(Some(name)) => {
                self.statements.remove(name).ok_or_else(|| {
                    let message =
                        format!("prepared statement {} does not exist", quote_for_error(name));
                    pg_error(UNKNOWN_STATEMENT, message)
                })?;
            }
            // `execute_portal` handles these commands itself.
            SessionCommand::Empty | SessionCommand::Query(..) | SessionCommand::Fetch { .. } => {}
        }

        Ok(Self::session_command_tag(command))
    }

    /// Returns the tag that reports the completion of a command that changes only the session.
    fn session_command_tag(command: &SessionCommand) -> &str {
        match command {
            SessionCommand::Set(_, tag) | SessionCommand::Begin(_, tag) => tag,
            SessionCommand::Close(None) => "CLOSE CURSOR ALL",
            SessionCommand::Close(_) => "CLOSE CURSOR",
            SessionCommand::Savepoint(_) => "SAVEPOINT",
            SessionCommand::Release(_) => "RELEASE",
            SessionCommand::RollbackTo(_) => "ROLLBACK",
            SessionCommand::DiscardAll => "DISCARD ALL",
            SessionCommand::Deallocate(None) => "DEALLOCATE ALL",
            SessionCommand::Deallocate(_) => "DEALLOCATE",
            _ => "RESET",
        }
    }

    fn commit_or_roll_back(&mut self, commits: bool, chains: bool) -> Result<&'static str> {
        if chains {
            self.ensure_transaction().require_explicit_block("AND CHAIN")?;
        }
        let level = SettingChange {
            name: "transaction_isolation".to_owned(),
            value: Some(self.settings.get("transaction_isolation").to_owned()),
            is_local: true,
        };
        let commits = commits && self.ensure_transaction().status != TransactionStatus::Error;
        self.end_transaction(commits);
        if chains {
            self.run_session_command(&SessionCommand::Begin(vec![level], String::new()))?;
        }
        Ok(if commits { "COMMIT" } else { "ROLLBACK" })
    }
}
