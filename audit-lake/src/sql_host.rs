//! Where auditors' SQL runs: in a process of its own, so that no statement can take ingest down with it. That process
//! opens the lake's files and the ways to its workers, and nothing else. It is started again whenever it ends; connections wait for it meanwhile.
//! Everybody else has another such process, from the first login on: whatever they do to it, auditors get their answers.

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::OFlags;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use writ_audit::PublicKey;
use writ_proto::node::private_directory;

use crate::error::LakeError;
use crate::pg::session::SqlSessions;
use crate::scope::Scope;
use crate::sql::SqlEngine;
use crate::sql_process::KEY_VARIABLE;
use crate::workers::Roster;

/// The name in the data directory that the socket for sessions has for a moment.
const SOCKET: &str = "sql.sock";
/// From one start of the process to the next, at least: one that cannot run must not keep a core busy.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The directories below the data directory where queries put what does not fit into memory: auditors', and those of others.
const SPILLS: [&str; 2] = ["sql-spill", "sql-spill-others"];
/// The allocator gives back what is free after so many milliseconds, and in small pages; the C library's gives back what is large at once. Otherwise one
/// large question would add to the one before.
const GIVE_BACK: [(&str, &str); 3] = [
    ("MIMALLOC_PURGE_DELAY", "50"),
    ("MIMALLOC_ALLOW_THP", "0"),
    ("MALLOC_MMAP_THRESHOLD_", "524288"),
];
/// The variables that the process gets of ours: they say how to log.
const VARIABLES: [&str; 3] = ["WRIT_LOG", "WRIT_LOG_FORMAT", "RUST_BACKTRACE"];

/// Where auditors' SQL runs.
#[derive(Debug, Clone)]
pub enum SqlHost {
    /// In the lake's own process, which a statement can end: for tests.
    InProcess,
    /// In a process of its own.
    Process(SqlProgram),
}

/// A program that calls [`serve`](crate::sql_process::serve) with its last argument.
#[derive(Debug, Clone)]
pub struct SqlProgram {
    /// The program's file.
    pub program: PathBuf,
    /// Its arguments; the directory of tables comes after them.
    pub arguments: Vec<String>,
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
            Self::There(socket) => UnixStream::connect(reach(&socket.0)).await,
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

/// A listening socket without a name, so nobody else can connect to it and no file is left behind.
#[derive(Debug)]
pub(crate) struct Socket(File);

impl Socket {
    fn bind(data_dir: &Path) -> io::Result<(Self, OwnedFd)> {
        let open = |path: &Path, flags: OFlags| {
            OpenOptions::new().read(true).custom_flags(flags.bits().cast_signed()).open(path)
        };
        // Through an open directory a path of any length is reached, although the address of a socket has 108 bytes.
        let directory = open(data_dir, OFlags::DIRECTORY)?;
        let path = reach(&directory).join(SOCKET);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // Left by a lake that was killed just here.
            _ => {}
        }
        let listener = UnixListener::bind(&path)?;
        let socket = open(&path, OFlags::PATH)?;
        std::fs::remove_file(&path)?;
        Ok((Self(socket), listener.into()))
    }
}

/// The path of what is open as `file`, also where it has no name.
fn reach(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Keeps the process running.
#[derive(Debug)]
struct Supervisor {
    program: SqlProgram,
    tables: PathBuf,
    /// By which the lake signs.
    key: PublicKey,
    spill: PathBuf,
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
            // What this process has is not theirs alone.
            let here = || Way::Here(SqlSessions::new(engine.clone(), || None));
            return Ok((Connector { auditors: here(), others: here(), others_came }, None));
        };
        let [auditors, others] = SPILLS.map(|spill| {
            let (socket, listener) = Socket::bind(data_dir).map_err(LakeError::SqlProcess)?;
            let (program, tables, spill) =
                (program.clone(), tables.to_owned(), data_dir.join(spill));
            let supervisor = Supervisor { program, tables, key: engine.key(), spill, listener };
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
                Ok(()) => return,
                Err(error) => {
                    tracing::error!(%error, "auditors' SQL stopped; its process is started again");
                }
            }
            stop.run_until_cancelled(tokio::time::sleep_until(next)).await;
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
        // The process ends when the other side of this is closed: also when this one is killed.
        let (alive, watched) = std::os::unix::net::UnixStream::pair()?;
        alive.set_nonblocking(true)?;
        let mut alive = UnixStream::from_std(alive)?;
        let mut child = self.command(OwnedFd::from(watched))?.spawn()?;
        let id = child.id().unwrap_or_default();
        let ended = tokio::select! {
            () = stop.cancelled() => return child.kill().await,
            ended = child.wait() => ended?,
            never = tell(&mut alive, roster) => match never {},
        };
        Err(io::Error::other(format!("process {id}: {ended}")))
    }

    fn command(&self, watched: OwnedFd) -> io::Result<tokio::process::Command> {
        let mut command = Command::new(&self.program.program);
        command
            .args(&self.program.arguments)
            .arg(&self.tables)
            .env_clear()
            .envs(VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .env("TMPDIR", &self.spill)
            .envs(GIVE_BACK)
            .env(KEY_VARIABLE, self.key.to_string())
            .stdin(Stdio::from(self.listener.try_clone()?))
            .stdout(Stdio::from(watched))
            // Ctrl-C is for the lake, which ends this in order.
            .process_group(0)
            .arg0("writ");
        let mut command = tokio::process::Command::from(command);
        command.kill_on_drop(true);
        Ok(command)
    }
}

/// Tells the process of its workers, a line of JSON each time.
async fn tell(process: &mut UnixStream, mut roster: watch::Receiver<Roster>) -> Infallible {
    loop {
        let mut line = serde_json::to_vec(&*roster.borrow_and_update()).unwrap_or_default();
        line.push(b'\n');
        // One that hears nothing has ended, and that is seen elsewhere.
        if process.write_all(&line).await.is_err() || roster.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
