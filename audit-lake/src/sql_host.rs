//! Where auditors' SQL runs: in a process of its own, so that no statement can take ingest down with it. That process
//! and its [runners](crate::runners) open the lake's files and the ways to its workers, and nothing else. It is started again whenever it ends; connections wait for it meanwhile.
//! Everybody else has another such process, from the first login on: whatever they do to it, auditors get their answers.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use writ_proto::node::private_directory;

use crate::error::LakeError;
use crate::launch::{Launch, Socket, SqlProgram};
use crate::ledger::{Ledger, OF_AUDITORS, SESSIONS_VARIABLE};
use crate::pg::session::{Runner, SqlSessions, Venue};
use crate::scope::Scope;
use crate::sql::SqlEngine;
use crate::workers::Roster;

/// From one start of the process to the next, at least: one that cannot run must not keep a core busy.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// How often it is tried to remove what was spilled, when the lake stops; the next start does the rest.
const REMOVALS_MAX: usize = 8;
/// The directories below the data directory where queries put what does not fit into memory: auditors', and those of others.
const SPILLS: [&str; 2] = ["sql-spill", "sql-spill-others"];

/// Where auditors' SQL runs.
#[derive(Debug, Clone)]
pub enum SqlHost {
    /// In the lake's own process, which a statement can end: for tests.
    InProcess,
    /// In a process of its own.
    Process(SqlProgram),
}

/// Connects readers with their sessions.
#[derive(Debug)]
pub(crate) struct Connector {
    auditors: Way,
    others: Way,
    /// Cancelled once somebody has come who is no auditor.
    others_came: CancellationToken,
}

impl Connector {
    /// A connection to a session of this scope that is still to begin.
    pub(crate) async fn connect(&self, scope: &Scope) -> io::Result<UnixStream> {
        if scope.is_of_an_auditor() {
            return self.auditors.connect().await;
        }
        self.others_came.cancel();
        self.others.connect().await
    }

    /// The ways to all sessions that there may be.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = &Way> {
        std::iter::once(&self.auditors)
            .chain(self.others_came.is_cancelled().then_some(&self.others))
    }
}

/// The way to some sessions.
#[derive(Debug)]
pub(crate) enum Way {
    /// To tasks of this process.
    Here(SqlSessions),
    /// To the process that listens on this socket.
    There(Socket),
}

impl Way {
    /// A connection to a session that is still to begin.
    pub(crate) async fn connect(&self) -> io::Result<UnixStream> {
        match self {
            Self::There(socket) => socket.connect().await,
            Self::Here(sessions) => {
                let (ours, theirs) = UnixStream::pair()?;
                let sessions = sessions.clone();
                // Ends when our side of the connection is dropped.
                tokio::spawn(async move {
                    if let Err(error) = sessions.serve(theirs).await {
                        tracing::info!(%error, "a SQL session ended");
                    }
                });
                Ok(ours)
            }
        }
    }
}

/// Keeps the process running.
#[derive(Debug)]
struct Supervisor {
    launch: Launch,
    spill: PathBuf,
    /// With its place there.
    ledger: (Arc<Ledger>, usize),
    /// Ours, so that connections wait in its queue while there is no process.
    listener: OwnedFd,
}

impl SqlHost {
    /// The way to sessions, and who must run for it: for auditors, and for others. `engine` serves them where that is here.
    pub(crate) fn open(
        self,
        engine: &SqlEngine,
        data_dir: &Path,
        tables: &Path,
    ) -> Result<(Connector, Option<Supervisors>), LakeError> {
        let others_came = CancellationToken::new();
        let Self::Process(program) = self else {
            let here = || Way::Here(SqlSessions::new(Venue::Here(Runner::new(engine.clone()))));
            return Ok((Connector { auditors: here(), others: here(), others_came }, None));
        };
        let ledger = Arc::new(Ledger::new().map_err(LakeError::SqlProcess)?);
        let [auditors, others] = [OF_AUDITORS, OF_AUDITORS + 1].map(|place| {
            let (socket, listener) = Socket::bind(data_dir).map_err(LakeError::SqlProcess)?;
            let (program, tables) = (program.clone(), tables.to_owned());
            let launch = Launch { program, tables, key: engine.key() };
            let (spill, ledger) = (data_dir.join(SPILLS[place]), (Arc::clone(&ledger), place));
            let supervisor = Supervisor { launch, spill, ledger, listener };
            Ok::<_, LakeError>((Way::There(socket), supervisor))
        });
        let ((auditors, of_auditors), (others, of_others)) = (auditors?, others?);
        let supervisors = Supervisors { of_auditors, of_others, others_came: others_came.clone() };
        Ok((Connector { auditors, others, others_came }, Some(supervisors)))
    }
}

/// Keeps both processes running.
#[derive(Debug)]
pub(crate) struct Supervisors {
    of_auditors: Supervisor,
    of_others: Supervisor,
    others_came: CancellationToken,
}

impl Supervisors {
    /// Until `stop`. Workers are for auditors alone.
    pub(crate) async fn run(self, roster: watch::Receiver<Roster>, stop: CancellationToken) {
        let Self { of_auditors, of_others, others_came } = self;
        let others = async {
            // What a killed one left does not wait for the next.
            let _none = std::fs::remove_dir_all(&of_others.spill);
            stop.run_until_cancelled(others_came.cancelled()).await;
            of_others.run(watch::channel(Roster::default()).1, stop.clone()).await;
        };
        tokio::join!(of_auditors.run(roster, stop.clone()), others);
    }
}

impl Supervisor {
    /// Starts the process, and starts it again whenever it ends, until `stop`; then ends it.
    async fn run(self, roster: watch::Receiver<Roster>, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let next = Instant::now() + RESTART_AFTER;
            match self.run_once(roster.clone(), &stop).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::error!(%error, "auditors' SQL stopped; its process is started again");
                }
            }
            stop.run_until_cancelled(tokio::time::sleep_until(next)).await;
        }
        // It has parts of records in clear. Runners end a moment after their sessions, and may still make a file.
        for _ in 0..REMOVALS_MAX {
            match std::fs::remove_dir_all(&self.spill) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                _ => break,
            }
        }
    }

    /// `Ok` when the lake stops.
    async fn run_once(
        &self,
        roster: watch::Receiver<Roster>,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        // One that was killed left what it had there.
        match std::fs::remove_dir_all(&self.spill) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => private_directory(&self.spill)?,
        }
        let account = (SESSIONS_VARIABLE, self.ledger.0.name(self.ledger.1));
        self.launch.start(self.listener.try_clone()?, &self.spill, account)?.run(roster, stop).await
    }
}
