//! Starts and connects to SQL processes. The lake starts the session processes, and they start
//! their runners in the same way.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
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
use writ_audit::keys::CheckpointKeys;
use writ_lake_query::memory::resource_ledger::proc_fd_path;
use writ_lake_query::workers::WorkerRoster;

/// The temporary name of a socket while it is being bound.
const TEMP_SOCKET_NAME: &str = "sql.sock";
/// The environment variable that holds the lake's public checkpoint key.
pub(crate) const PUBLIC_KEY_ENV_VAR: &str = "WRIT_LAKE_KEY";
/// The environment variable that holds [`SqlProgram::nice`].
pub(crate) const NICE_ENV_VAR: &str = "WRIT_SQL_PROCESS_NICE";
/// Allocator settings that return freed memory to the system promptly: mimalloc after a delay in
/// milliseconds and without huge pages, and the C library at once for large blocks. Otherwise the
/// memory of successive large queries would add up.
const ALLOCATOR_ENV_VARS: [(&str, &str); 3] = [
    ("MIMALLOC_PURGE_DELAY", "50"),
    ("MIMALLOC_ALLOW_THP", "0"),
    ("MALLOC_MMAP_THRESHOLD_", "524288"),
];
/// The logging variables that a child process inherits.
const INHERITED_ENV_VARS: [&str; 3] = ["WRIT_LOG", "WRIT_LOG_FORMAT", "RUST_BACKTRACE"];

/// A program that calls [`serve`](crate::sql_process::serve) with its last argument.
#[derive(Debug, Clone)]
pub struct SqlProgram {
    /// The path of the executable.
    pub program: PathBuf,
    /// Its arguments. The tables directory is appended to them.
    pub arguments: Vec<String>,
    /// The amount that the process adds to the nice value that it inherits.
    pub nice: u8,
}

/// A handle to an unlinked Unix socket. No other process can connect to it, and it leaves no file
/// behind.
#[derive(Debug)]
pub(crate) struct UnlinkedSocket(File);

impl UnlinkedSocket {
    /// Binds a socket, and returns the handle and the listening end. No other bind may run in
    /// `directory` at the same time.
    pub(crate) fn bind(directory: &Path) -> io::Result<(Self, OwnedFd)> {
        let open = |path: &Path, flags: OFlags| {
            OpenOptions::new().read(true).custom_flags(flags.bits().cast_signed()).open(path)
        };
        // A socket address is limited to 108 bytes. Going through the directory's descriptor allows
        // a path of any length.
        let directory = open(directory, OFlags::DIRECTORY)?;
        let path = proc_fd_path(&directory).join(TEMP_SOCKET_NAME);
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
        UnixStream::connect(proc_fd_path(&self.0)).await
    }
}

/// The settings shared by all SQL processes of a lake.
#[derive(Debug, Clone)]
pub(crate) struct ProcessLauncher {
    pub(crate) program: SqlProgram,
    pub(crate) tables: PathBuf,
    /// The lake's public checkpoint key.
    pub(crate) key: CheckpointKeys,
}

/// A running SQL process.
#[derive(Debug)]
pub(crate) struct SqlChild {
    pub(crate) id: u32,
    child: tokio::process::Child,
    /// The child exits when this socket closes, including when this process is killed.
    lifetime_socket: UnixStream,
}

impl ProcessLauncher {
    /// Starts a process that serves `listener` and writes its spill files to `spill`. `account` is
    /// the environment variable, as a name and a value, that gives the process its ledger slot.
    pub(crate) fn start(
        &self,
        listener: OwnedFd,
        spill: &Path,
        account: (&str, String),
    ) -> io::Result<SqlChild> {
        // The child exits when the parent's end of this socket pair closes.
        let (parent_end, child_end) = std::os::unix::net::UnixStream::pair()?;
        parent_end.set_nonblocking(true)?;

        let mut command = Command::new(&self.program.program);
        command.arg0("writ").args(&self.program.arguments).arg(&self.tables);

        // Of this process's environment, the child inherits only the logging variables.
        command.env_clear();
        for name in INHERITED_ENV_VARS {
            if let Some(value) = std::env::var_os(name) {
                command.env(name, value);
            }
        }
        command
            .env("TMPDIR", spill)
            .envs(ALLOCATOR_ENV_VARS)
            .envs([account])
            .env(PUBLIC_KEY_ENV_VAR, self.key.to_string())
            .env(NICE_ENV_VAR, self.program.nice.to_string());

        // The two sockets are passed as the child's standard input and output.
        command.stdin(Stdio::from(listener));
        command.stdout(Stdio::from(OwnedFd::from(child_end)));

        // The child gets its own process group, so that only the lake receives Ctrl-C. The lake
        // then stops the child.
        command.process_group(0);

        let child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        Ok(SqlChild {
            id: child.id().unwrap_or_default(),
            child,
            lifetime_socket: UnixStream::from_std(parent_end)?,
        })
    }
}

impl SqlChild {
    /// Sends roster updates to the process, and kills it when `stop` is cancelled. Fails if the
    /// process exits on its own.
    pub(crate) async fn supervise_and_send_rosters(
        mut self,
        roster: watch::Receiver<WorkerRoster>,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let ended: ExitStatus = tokio::select! {
            () = stop.cancelled() => return self.child.kill().await,
            ended = self.child.wait() => ended?,
            never = send_roster_updates(&mut self.lifetime_socket, roster) => match never {},
        };
        Err(io::Error::other(format!("process {}: {ended}", self.id)))
    }
}

/// Sends each roster to the process as one line of JSON.
async fn send_roster_updates(
    process: &mut UnixStream,
    mut roster: watch::Receiver<WorkerRoster>,
) -> ! {
    loop {
        let mut line = serde_json::to_vec(&*roster.borrow_and_update()).unwrap_or_default();
        line.push(b'\n');
        // A failed write means that the process has exited, which the caller detects.
        if process.write_all(&line).await.is_err() || roster.changed().await.is_err() {
            std::future::pending::<!>().await;
        }
    }
}
