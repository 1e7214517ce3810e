//! Database clients inside the edge, for the MCP server, the console and scripts. Each has an ordinary session, over a stream inside
//! this process, so it decides nothing about statements.

pub(crate) mod caller_gate;
pub(crate) mod collector;
pub(crate) mod results;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use writ_enforcement::{ConnectingClient, DiagnosticMessage};
use writ_model::config::DatabaseEngine;
use writ_model::{DatabaseName, Secret, Timestamp};

use self::caller_gate::{CallerGate, EngineCallerGate};
use self::results::{CancelHandle, ResultSink, StatementError};
use crate::accept::ClientAcceptor;
use crate::database::registry::served::ServedDatabase;
use crate::login::delegation::ClientOrigin;
use crate::refusal::ClientRefusal;
use crate::stream::{ClientStream, MaskedColumnsReport};
use crate::supervision::workers::SessionWorkers;

/// The capacity of a session's stream in each direction, in bytes.
const STREAM_BUFFER_BYTES: usize = 64 * 1024;

/// Opens the sessions of local clients.
#[derive(Clone)]
pub(crate) struct LocalConnector {
    pub(crate) acceptor: Arc<ClientAcceptor>,
    /// Weak, because dropping the workers is what ends the last sessions at shutdown.
    workers: Weak<SessionWorkers>,
    engines: LocalEngineLookup,
}

/// The login of a client inside the edge.
pub(crate) struct LocalLogin {
    pub(crate) user: String,
    pub(crate) token: Secret<String>,
    pub(crate) application: &'static str,
    pub(crate) origin: ClientOrigin,
    /// The most rows of a query that has no LIMIT, for an engine that limits a session and not each statement.
    pub(crate) rows_max: Option<usize>,
    /// The time limit of each statement. See [`LocalClient::enforces_time_limit`].
    pub(crate) statement_time_max: Option<Duration>,
    pub(crate) masked_columns: Option<MaskedColumnsReport>,
}

/// The streams between a local client and its session.
pub(crate) struct LocalStreams {
    pub(crate) client: DuplexStream,
    /// The session's own errors and notices. They bypass the stream, so no database can imitate one.
    pub(crate) reports: mpsc::UnboundedReceiver<DiagnosticMessage>,
    pub(crate) session: ClientStream,
}

/// Returns an engine's code for local clients.
pub(crate) type LocalEngineLookup = fn(DatabaseEngine) -> &'static dyn LocalEngine;

/// An engine's code for local clients. No method has a default (C9).
#[async_trait::async_trait]
pub(crate) trait LocalEngine: Sync {
    /// Starts a session with [`LocalConnector::spawn_session`], and logs in.
    async fn connect(
        &self,
        connector: &LocalConnector,
        database: &str,
        login: LocalLogin,
        streams: LocalStreams,
    ) -> Result<Box<dyn LocalClient>, StatementError>;

    /// Checks that the client may connect, and returns the gate that it would get.
    fn connect_gate(
        &self,
        database: &Arc<dyn ServedDatabase>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<Box<dyn EngineCallerGate>, ClientRefusal>;

    /// Returns a template's SQL with these values, or `None` if they do not fit.
    fn fill_template(&self, template: &str, values: &[Option<String>]) -> Option<String>;
}

/// A logged-in session of any engine. Dropping it cancels its statement and ends it.
#[async_trait::async_trait]
pub(crate) trait LocalClient: Send {
    /// Runs one statement, and returns its command tag. An engine that can limit a statement stops after `rows_max` rows,
    /// unless that is 0, and then returns no tag. For the others, [`LocalLogin::rows_max`] is the limit.
    async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        sink: &mut dyn ResultSink,
    ) -> Result<String, StatementError>;

    /// Returns true if an idle session can take a statement.
    fn is_usable(&mut self) -> bool;

    /// Returns true if the session has sent a notice.
    fn had_notice(&self) -> bool;

    /// Returns true if the database enforces [`LocalLogin::statement_time_max`]. Otherwise, the caller must cancel.
    fn enforces_time_limit(&self) -> bool;

    /// Returns a handle that works while a statement runs.
    fn cancel_handle(&self) -> CancelHandle;
}

/// Returns the first word of a statement in upper case, after any simple comments and parentheses. It is only a hint, and no
/// decision depends on it.
pub(crate) fn first_keyword(sql: &str) -> String {
    let mut rest = sql;
    loop {
        rest = rest.trim_start_matches(|it: char| it.is_whitespace() || it == '(');
        let after_line =
            rest.strip_prefix("--").or(rest.strip_prefix('#')).and_then(|it| it.split_once('\n'));
        match after_line.or_else(|| rest.strip_prefix("/*")?.split_once("*/")) {
            Some((_, after)) => rest = after,
            None => break,
        }
    }
    rest.chars().take_while(char::is_ascii_alphabetic).map(|it| it.to_ascii_uppercase()).collect()
}

pub(crate) fn shutdown_error() -> StatementError {
    StatementError::unavailable("the edge is shutting down")
}

impl LocalConnector {
    pub(crate) fn new(
        acceptor: &Arc<ClientAcceptor>,
        workers: &Arc<SessionWorkers>,
        engines: LocalEngineLookup,
    ) -> Self {
        Self { acceptor: Arc::clone(acceptor), workers: Arc::downgrade(workers), engines }
    }

    /// Returns the engine of a database. An unknown one gets the default engine, whose login explains the problem.
    pub(crate) fn engine(&self, database: &str) -> DatabaseEngine {
        let name = database.parse::<DatabaseName>().ok();
        let served = name.and_then(|name| self.acceptor.login.databases.get(&name));
        served.map_or(DatabaseEngine::USER_DEFAULT, |it| it.database().engine)
    }

    /// Returns a database once its catalog is loaded.
    pub(crate) async fn ready_database(
        &self,
        name: &str,
    ) -> Result<Arc<dyn ServedDatabase>, StatementError> {
        Ok(self.acceptor.login.wait_for_ready_database(name, self.engine(name)).await?)
    }

    /// Starts a session, and logs in.
    pub(crate) async fn connect(
        &self,
        database: &str,
        login: LocalLogin,
    ) -> Result<Box<dyn LocalClient>, StatementError> {
        let (client, session) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        let (report, reports) = mpsc::unbounded_channel();
        let session = ClientStream::Local(session, report, login.masked_columns.clone());

        let engine = (self.engines)(self.engine(database));
        engine.connect(self, database, login, LocalStreams { client, reports, session }).await
    }

    /// Checks that the client may connect, and returns the gate that it would get.
    pub(crate) fn caller_gate(
        &self,
        database: &Arc<dyn ServedDatabase>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<CallerGate, StatementError> {
        let engine = (self.engines)(database.database().engine);
        Ok(CallerGate(engine.connect_gate(database, client, now)?))
    }

    /// Returns the SQL of a database's template with these values, or `None` if they do not fit.
    pub(crate) fn fill_template(
        &self,
        database: &str,
        template: &str,
        values: &[Option<String>],
    ) -> Option<String> {
        (self.engines)(self.engine(database)).fill_template(template, values)
    }

    pub(crate) fn spawn_session(
        &self,
        session: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StatementError> {
        self.workers.upgrade().map(|it| it.spawn(session)).ok_or_else(shutdown_error)
    }
}
