//! How a process for SQL is started and reached: the lake starts those for sessions, and they start their runners in the same way.

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use rustix::fs::OFlags;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use writ_audit::PublicKey;

use crate::workers::Roster;

/// The name that a socket has in its directory for a moment.
const SOCKET: &str = "sql.sock";
/// The variable that has the public key by which the lake signs.
pub(crate) const KEY_VARIABLE: &str = "WRIT_LAKE_KEY";
/// The allocator gives back what is free after so many milliseconds, and in small pages; the C library's gives back what is large at once. Otherwise one
/// large question would add to the one before.
const GIVE_BACK: [(&str, &str); 3] = [
    ("MIMALLOC_PURGE_DELAY", "50"),
    ("MIMALLOC_ALLOW_THP", "0"),
    ("MALLOC_MMAP_THRESHOLD_", "524288"),
];
/// The variables that the process gets of ours: they say how to log.
const VARIABLES: [&str; 3] = ["WRIT_LOG", "WRIT_LOG_FORMAT", "RUST_BACKTRACE"];

/// A program that calls [`serve`](crate::sql_process::serve) with its last argument.
#[derive(Debug, Clone)]
pub struct SqlProgram {
    /// The program's file.
    pub program: PathBuf,
    /// Its arguments; the directory of tables comes after them.
    pub arguments: Vec<String>,
}

/// A listening socket without a name, so nobody else can connect to it and no file is left behind.
#[derive(Debug)]
pub(crate) struct Socket(File);

impl Socket {
    /// It, and the side that listens. Nobody else may bind one in this directory meanwhile.
    pub(crate) fn bind(directory: &Path) -> io::Result<(Self, OwnedFd)> {
        let open = |path: &Path, flags: OFlags| {
            OpenOptions::new().read(true).custom_flags(flags.bits().cast_signed()).open(path)
        };
        // Through an open directory a path of any length is reached, although the address of a socket has 108 bytes.
        let directory = open(directory, OFlags::DIRECTORY)?;
        let path = reach(&directory).join(SOCKET);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // Left by a process that was killed just here.
            _ => {}
        }
        let listener = UnixListener::bind(&path)?;
        let socket = open(&path, OFlags::PATH)?;
        std::fs::remove_file(&path)?;
        Ok((Self(socket), listener.into()))
    }

    pub(crate) async fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect(reach(&self.0)).await
    }
}

/// The path of what is open as `file`, also where it has no name.
pub(crate) fn reach(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// What all such processes of a lake are told.
#[derive(Debug, Clone)]
pub(crate) struct Launch {
    pub(crate) program: SqlProgram,
    pub(crate) tables: PathBuf,
    /// By which the lake signs.
    pub(crate) key: PublicKey,
}

/// One that was started.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) id: u32,
    child: tokio::process::Child,
    /// The process ends when this is closed: also when ours is killed.
    alive: UnixStream,
}

impl Launch {
    /// Starts one that serves `listener`, and puts into `spill` what does not fit into memory.
    pub(crate) fn start(
        &self,
        listener: OwnedFd,
        spill: &Path,
        account: (&str, String),
    ) -> io::Result<Process> {
        let (alive, watched) = std::os::unix::net::UnixStream::pair()?;
        alive.set_nonblocking(true)?;
        let mut command = Command::new(&self.program.program);
        command
            .args(&self.program.arguments)
            .arg(&self.tables)
            .env_clear()
            .envs(VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .env("TMPDIR", spill)
            .envs(GIVE_BACK)
            .envs([account])
            .env(KEY_VARIABLE, self.key.to_string())
            .stdin(Stdio::from(listener))
            .stdout(Stdio::from(OwnedFd::from(watched)))
            // Ctrl-C is for the lake, which ends this in order.
            .process_group(0)
            .arg0("writ");
        let child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        Ok(Process {
            id: child.id().unwrap_or_default(),
            child,
            alive: UnixStream::from_std(alive)?,
        })
    }
}

impl Process {
    /// Tells it of its workers until it ends by itself, which is an error; at `stop` it is killed.
    pub(crate) async fn run(
        mut self,
        roster: watch::Receiver<Roster>,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let ended: ExitStatus = tokio::select! {
            () = stop.cancelled() => return self.child.kill().await,
            ended = self.child.wait() => ended?,
            never = tell(&mut self.alive, roster) => match never {},
        };
        Err(io::Error::other(format!("process {}: {ended}", self.id)))
    }
}

/// A line of JSON each time.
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
