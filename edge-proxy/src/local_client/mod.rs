//! Database clients inside the edge, for the MCP server, the console and scripts. Each has an ordinary session, over a stream inside
//! this process, so it decides nothing about statements.

pub(crate) mod caller_gate;
pub(crate) mod collector;
mod mysql;
mod postgres;
pub(crate) mod results;

use std::sync::{Arc, Weak};

use tokio::sync::{mpsc, oneshot};
use writ_edge_postgres::auth::scram::ChannelBindingData;
use writ_edge_postgres::wire::startup::{ProtocolVersion, StartupMessage};
use writ_model::config::DatabaseEngine;

use self::mysql::MysqlClient;
use self::postgres::PostgresClient;
use self::results::{CancelHandle, ResultSink, StatementError};
use crate::accept::acceptor::ClientAcceptor;
use crate::accept::mysql::MysqlAcceptor;
use crate::accept::mysql::session_start::LocalLogin;
use crate::database::registry::DatabaseHandle;
use crate::stream::ClientStream;
use crate::supervision::workers::SessionWorkers;
use crate::telemetry::LoginTrace;

/// The capacity of a session's stream in each direction, in bytes.
const STREAM_BUFFER_BYTES: usize = 64 * 1024;

/// Opens the sessions of local clients.
#[derive(Clone)]
pub(crate) struct LocalConnector {
    pub(crate) acceptor: Arc<ClientAcceptor>,
    /// Weak, because dropping the workers is what ends the last sessions at shutdown.
    workers: Weak<SessionWorkers>,
}

/// A logged-in session of any engine. Dropping it cancels its statement and ends it.
pub(crate) enum LocalClient {
    Postgresql(PostgresClient),
    Mysql(MysqlClient),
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

fn shutdown_error() -> StatementError {
    StatementError::unavailable("the edge is shutting down")
}

impl LocalConnector {
    pub(crate) fn new(acceptor: &Arc<ClientAcceptor>, workers: &Arc<SessionWorkers>) -> Self {
        Self { acceptor: Arc::clone(acceptor), workers: Arc::downgrade(workers) }
    }

    fn find_database(&self, name: &str) -> Option<Arc<DatabaseHandle>> {
        self.acceptor.login.databases.get(&name.parse().ok()?)
    }

    /// Returns the engine of a database. An unknown one counts as PostgreSQL, whose login explains the problem.
    pub(crate) fn engine(&self, database: &str) -> DatabaseEngine {
        self.find_database(database).map_or(DatabaseEngine::Postgresql, |it| it.database().engine)
    }

    /// Returns a database once its catalog is loaded.
    pub(crate) async fn ready_database(
        &self,
        name: &str,
    ) -> Result<Arc<DatabaseHandle>, StatementError> {
        Ok(self.acceptor.login.wait_for_ready_database(name, self.engine(name)).await?)
    }

    /// Starts a session, and logs in. `settings` are further startup parameters for PostgreSQL.
    pub(crate) async fn connect(
        &self,
        database: &str,
        login: LocalLogin,
        settings: &[(&str, &str)],
    ) -> Result<LocalClient, StatementError> {
        let (ours, theirs) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        let (report, reports) = mpsc::unbounded_channel();
        let stream = ClientStream::Local(theirs, report, login.masked_columns.clone());
        let acceptor = Arc::clone(&self.acceptor);
        let services = Arc::clone(&acceptor.login.services);

        if let Some(served) =
            self.find_database(database).filter(|it| it.database().engine == DatabaseEngine::Mysql)
        {
            let (answer, answered) = oneshot::channel();
            let acceptor = MysqlAcceptor::new(acceptor, served.database().name.clone());
            self.spawn_session(acceptor.serve_local_client(login, stream, answer))?;
            let key = answered.await.map_err(|_| shutdown_error())??;
            return Ok(LocalClient::Mysql(MysqlClient::new(ours, reports, services, key)));
        }

        let LocalLogin { user, token, application, origin, .. } = login;
        let own = [
            ("user", &*user),
            ("database", database),
            ("application_name", application),
            ("client_encoding", "UTF8"),
        ];
        let startup = StartupMessage {
            parameters: own
                .iter()
                .chain(settings)
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            requested: ProtocolVersion::OLDEST,
            unknown_options: Vec::new(),
        };

        self.spawn_session(async move {
            let trace =
                LoginTrace::begin(acceptor.login.services.journal.telemetry(), origin.address);
            let origin = Box::new((origin, ChannelBindingData::Unbound));
            acceptor.run_session(stream, startup, origin, trace).await;
        })?;
        PostgresClient::open(ours, reports, &token, services).await.map(LocalClient::Postgresql)
    }

    fn spawn_session(
        &self,
        session: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StatementError> {
        self.workers.upgrade().map(|it| it.spawn(session)).ok_or_else(shutdown_error)
    }
}

impl LocalClient {
    /// Runs one statement, and returns its command tag. PostgreSQL stops after `rows_max` rows, unless that is 0, and then
    /// sends no tag. For MySQL, the login sets the limit.
    pub(crate) async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        sink: &mut dyn ResultSink,
    ) -> Result<String, StatementError> {
        match self {
            Self::Postgresql(client) => client.run(sql, rows_max, sink).await,
            Self::Mysql(client) => client.run(sql, sink).await,
        }
    }

    /// Returns true if an idle session can take a statement.
    pub(crate) fn is_usable(&mut self) -> bool {
        match self {
            Self::Postgresql(client) => client.is_usable(),
            Self::Mysql(client) => client.is_usable(),
        }
    }

    /// Returns true if the session has sent a notice.
    pub(crate) fn had_notice(&self) -> bool {
        matches!(self, Self::Postgresql(client) if client.had_notice())
    }

    /// Returns a handle that works while a statement runs.
    pub(crate) fn cancel_handle(&self) -> CancelHandle {
        match self {
            Self::Postgresql(client) => client.cancel_handle(),
            Self::Mysql(client) => client.cancel_handle(),
        }
    }
}
