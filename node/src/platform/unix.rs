//! Linux and macOS.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::{fs, io};

use futures::stream::{Stream, poll_fn};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::StopSignal;
#[cfg(target_os = "linux")]
pub use super::socket_owner::is_this_user_or_root;

/// True if [`is_this_user_or_root`] can tell.
pub const KNOWS_SOCKET_OWNERS: bool = true;

/// Creates a directory that only its owner can access, with its parents.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns true if other users have access to a file or a directory.
pub fn is_open_to_others(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o077 != 0)
}

/// Returns the permissions for a Unix mode, if this system has such modes.
#[must_use]
pub fn permissions(mode: u32) -> Option<fs::Permissions> {
    Some(fs::Permissions::from_mode(mode))
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Returns the free space on the file system of `path`, in bytes.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(path)?;
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// Returns the user's directory for configuration files.
#[must_use]
pub fn config_home() -> Option<PathBuf> {
    std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".config"))
}

/// Returns the command that opens its next argument, a URL, in the default browser.
#[must_use]
pub fn browser() -> Command {
    Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" })
}

/// Runs a program in place of this one. Returns only if that fails.
pub fn exec(program: &mut std::process::Command) -> io::Error {
    program.exec()
}

/// Returns the status that a shell would report for a program.
#[must_use]
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1)
}

/// Keeps Ctrl-C from ending this process, at least while the result exists.
pub fn ignore_interrupts() -> io::Result<impl Sized> {
    signal(SignalKind::interrupt())
}

/// Waits for Ctrl-C, or for the system's request to exit.
pub async fn interrupted() -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Returns the requests to exit that this process receives, other than Ctrl-C.
pub fn stop_signals() -> io::Result<impl Stream<Item = StopSignal> + Unpin> {
    let of = |kind, stop| {
        signal(kind).map(|mut it| poll_fn(move |cx| it.poll_recv(cx).map(|it| it.map(|()| stop))))
    };
    Ok(futures::stream::select(
        of(SignalKind::terminate(), StopSignal::Terminate)?,
        of(SignalKind::hangup(), StopSignal::Hangup)?,
    ))
}

/// Ends a child process, unless it has already exited.
pub fn stop(child: &mut Child, how: StopSignal) {
    let signal = match how {
        StopSignal::Hangup => Signal::HUP,
        StopSignal::Terminate => Signal::TERM,
        StopSignal::Kill => Signal::KILL,
    };
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        let _ = kill_process(pid, signal);
    }
}

/// Returns true if the client of a loopback connection runs as this process's user.
#[cfg(not(target_os = "linux"))]
pub async fn is_this_user_or_root(client: &tokio::net::TcpStream) -> bool {
    let (Ok(from), Ok(to)) = (client.peer_addr(), client.local_addr()) else { return false };
    let user = format!("-u{}", rustix::process::geteuid().as_raw());
    let socket = format!("-iTCP:{}", from.port());
    let listed =
        Command::new("/usr/sbin/lsof").args(["-nPa", &user, &socket, "-Fn"]).output().await;
    listed.is_ok_and(|it| {
        String::from_utf8_lossy(&it.stdout).lines().any(|line| line == format!("n{from}->{to}"))
    })
}
