//! Hosts SQL sessions in separate processes, so that no statement can take down ingest.
//!
//! A session process and its [runners](crate::runners) open only the lake's files and the
//! connections to its workers. It is restarted whenever it exits, and connections wait for it.
//! Non-auditors get a second process, started at their first login, so that they cannot disrupt
//! auditors.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::memory::resource_ledger::{
    AUDITOR_PROCESS_SLOT, ResourceLedger, SESSION_SLOT_ENV_VAR,
};
use writ_lake_query::scope::ReadScope;
use writ_lake_query::sql::SqlEngine;
use writ_lake_query::workers::WorkerRoster;
use writ_node::directory::ensure_private_directory;

use crate::launch::{ProcessLauncher, SqlProgram, UnlinkedSocket};
use crate::session::{QueryExecutor, RunnerLocation, SqlSessions};

/// The minimum time between two starts, so that a crashing process does not spin.
const RESTART_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The number of attempts to remove the spill directory at shutdown. The next start removes any
/// remainder.
const SPILL_REMOVAL_ATTEMPTS_MAX: usize = 8;
/// The spill directories under the data directory: one for auditors, and one for other readers.
const SPILL_DIRECTORIES: [&str; 2] = ["sql-spill", "sql-spill-others"];

/// The place where SQL sessions run.
#[derive(Debug, Clone)]
pub enum SqlHost {
    /// In the lake's own process, which a statement could crash. For tests.
    InProcess,
    /// In a process of its own.
    Process(SqlProgram),
}

/// Connects readers with their sessions.
#[derive(Debug)]
pub struct SessionConnector {
    auditors: SessionEndpoint,
    others: SessionEndpoint,
    /// Cancelled once a non-auditor has connected.
    others_connected: CancellationToken,
}

impl SessionConnector {
    /// Opens a connection for a new session with this scope.
    pub(crate) async fn connect(&self, scope: &ReadScope) -> io::Result<UnixStream> {
        if scope.is_auditor() {
            return self.auditors.connect().await;
        }
        self.others_connected.cancel();
        self.others.connect().await
    }

    /// Returns the endpoints that may have sessions.
    pub(crate) fn active_endpoints(&self) -> impl Iterator<Item = &SessionEndpoint> {
        std::iter::once(&self.auditors)
            .chain(self.others_connected.is_cancelled().then_some(&self.others))
    }
}

/// An endpoint that serves SQL sessions.
#[derive(Debug)]
pub(crate) enum SessionEndpoint {
    /// Tasks in this process.
    Here(SqlSessions),
    /// The process that listens on this socket.
    There(UnlinkedSocket),
}

impl SessionEndpoint {
    /// Opens a connection for a new session.
    pub(crate) async fn connect(&self) -> io::Result<UnixStream> {
        match self {
            Self::There(socket) => socket.connect().await,
            Self::Here(sessions) => {
                let (ours, theirs) = UnixStream::pair()?;
                let sessions = sessions.clone();
                // Ends when our side of the connection is dropped.
                tokio::spawn(async move {
                    if let Err(error) = sessions.serve_connection(theirs).await {
                        tracing::info!(%error, "a SQL session ended");
                    }
                });
                Ok(ours)
            }
        }
    }
}

/// Keeps one session process running.
#[derive(Debug)]
struct ProcessSupervisor {
    launcher: ProcessLauncher,
    spill: PathBuf,
    /// The ledger, and the process's slot in it.
    ledger: (Arc<ResourceLedger>, usize),
    /// Owned by the supervisor, so that connections queue while the process is down.
    listener: OwnedFd,
}

impl SqlHost {
    /// Returns the connector, and the supervisors that the caller must run for auditors and other
    /// readers. In-process sessions use `engine` and need no supervisors.
    pub fn into_connector_and_supervisors(
        self,
        engine: &SqlEngine,
        data_dir: &Path,
        tables: &Path,
    ) -> Result<(SessionConnector, Option<SessionSupervisors>), LakeError> {
        // The connector signals the first login of a non-auditor, which starts their process.
        let others_connected = CancellationToken::new();

        let Self::Process(program) = self else {
            let in_process = || {
                let runners = RunnerLocation::Here(QueryExecutor::new(engine.clone()));
                SessionEndpoint::Here(SqlSessions::new(runners))
            };
            let connector =
                SessionConnector { auditors: in_process(), others: in_process(), others_connected };
            return Ok((connector, None));
        };

        // Auditors and other readers get separate processes, so that the others cannot disrupt
        // auditors. Each process reports its resource usage in its own slot of a shared ledger.
        let ledger = Arc::new(ResourceLedger::new().map_err(LakeError::SqlProcess)?);
        let prepare_process = |slot: usize| {
            let (socket, listener) =
                UnlinkedSocket::bind(data_dir).map_err(LakeError::SqlProcess)?;
            let launcher = ProcessLauncher {
                program: program.clone(),
                tables: tables.to_owned(),
                key: engine.checkpoint_public_key().clone(),
            };
            let supervisor = ProcessSupervisor {
                launcher,
                spill: data_dir.join(SPILL_DIRECTORIES[slot]),
                ledger: (Arc::clone(&ledger), slot),
                listener,
            };
            Ok::<_, LakeError>((SessionEndpoint::There(socket), supervisor))
        };
        let others_slot = AUDITOR_PROCESS_SLOT + 1;
        let (auditors, auditors_supervisor) = prepare_process(AUDITOR_PROCESS_SLOT)?;
        let (others, others_supervisor) = prepare_process(others_slot)?;

        let supervisors = SessionSupervisors {
            auditors: auditors_supervisor,
            others: others_supervisor,
            others_connected: others_connected.clone(),
        };
        let connector = SessionConnector { auditors, others, others_connected };
        Ok((connector, Some(supervisors)))
    }
}

/// Keeps both session processes running.
#[derive(Debug)]
pub struct SessionSupervisors {
    auditors: ProcessSupervisor,
    others: ProcessSupervisor,
    others_connected: CancellationToken,
}

impl SessionSupervisors {
    /// Runs until `stop` is cancelled. Only the auditors' process gets workers.
    pub async fn run(self, roster: watch::Receiver<WorkerRoster>, stop: CancellationToken) {
        let Self { auditors, others: of_others, others_connected } = self;
        let others = async {
            // Remove the spill files of a killed process now, because the next one may not start
            // soon.
            let _none = std::fs::remove_dir_all(&of_others.spill);
            stop.run_until_cancelled(others_connected.cancelled()).await;
            of_others
                .run_with_restarts(watch::channel(WorkerRoster::default()).1, stop.clone())
                .await;
        };
        tokio::join!(auditors.run_with_restarts(roster, stop.clone()), others);
    }
}

impl ProcessSupervisor {
    /// Starts the process and restarts it whenever it exits. Kills it when `stop` is cancelled.
    async fn run_with_restarts(
        self,
        roster: watch::Receiver<WorkerRoster>,
        stop: CancellationToken,
    ) {
        while !stop.is_cancelled() {
            // Starts are spaced out, so that a process that keeps crashing does not spin.
            let earliest_restart = Instant::now() + RESTART_INTERVAL_MIN;
            match self.run_process_until_exit(roster.clone(), &stop).await {
                // The process ends without an error only when the lake stops.
                Ok(()) => break,
                Err(error) => {
                    tracing::error!(%error, "the SQL session process stopped; restarting it");
                }
            }
            stop.run_until_cancelled(tokio::time::sleep_until(earliest_restart)).await;
        }

        // Spill files hold record contents in cleartext, so they are removed. The removal is
        // retried because runners outlive their sessions briefly, and may still create a file.
        for _ in 0..SPILL_REMOVAL_ATTEMPTS_MAX {
            match std::fs::remove_dir_all(&self.spill) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                _ => break,
            }
        }
    }

    /// Runs the process once. Returns `Ok` only when the lake stops.
    async fn run_process_until_exit(
        &self,
        roster: watch::Receiver<WorkerRoster>,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        // A killed process leaves its spill files behind.
        match std::fs::remove_dir_all(&self.spill) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => ensure_private_directory(&self.spill)?,
        }
        let account = (SESSION_SLOT_ENV_VAR, self.ledger.0.slot_name(self.ledger.1));
        self.launcher
            .start(self.listener.try_clone()?, &self.spill, account)?
            .supervise_and_send_rosters(roster, stop)
            .await
    }
}
