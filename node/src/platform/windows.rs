//! Windows. A file inherits the access list of its directory, which in a user's profile excludes other users.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::{fs, io};

use futures::stream::{Stream, poll_fn};
use tokio::process::{Child, Command};
use tokio::signal::windows::{ctrl_c, ctrl_close};

use super::StopSignal;

/// True if [`is_this_user_or_root`] can tell.
pub const KNOWS_SOCKET_OWNERS: bool = false;

/// Creates a directory that only its owner can access, with its parents.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

/// Returns true if other users have access to a file or a directory.
pub fn is_open_to_others(_path: &Path) -> io::Result<bool> {
    Ok(false)
}

/// Returns the permissions for a Unix mode, if this system has such modes.
#[must_use]
pub fn permissions(_mode: u32) -> Option<fs::Permissions> {
    None
}

/// Makes the names in a directory durable.
pub fn sync_directory(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Returns the free space on the file system of `path`, in bytes.
pub fn free_bytes(_path: &Path) -> io::Result<u64> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the user's directory for configuration files.
#[must_use]
pub fn config_home() -> Option<PathBuf> {
    std::env::var_os("LOCALAPPDATA").map(PathBuf::from)
}

/// Returns the command that opens its next argument, a URL, in the default browser.
#[must_use]
pub fn browser() -> Command {
    // `cmd /c start` would interpret the `&` in a URL.
    let mut command = Command::new("rundll32");
    command.arg("url.dll,FileProtocolHandler");
    command
}

/// Runs a program in place of this one. Returns only if that fails.
pub fn exec(program: &mut std::process::Command) -> io::Error {
    let _ignored = ignore_interrupts();
    program.status().map_or_else(|error| error, |status| std::process::exit(exit_code(status)))
}

/// Returns the status that a shell would report for a program.
#[must_use]
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

/// Keeps Ctrl-C from ending this process, at least while the result exists.
pub fn ignore_interrupts() -> io::Result<impl Sized> {
    ctrl_c()
}

/// Waits for Ctrl-C, or for the system's request to exit.
pub async fn interrupted() -> io::Result<()> {
    tokio::signal::ctrl_c().await
}

/// Returns the requests to exit that this process receives, other than Ctrl-C.
pub fn stop_signals() -> io::Result<impl Stream<Item = StopSignal> + Unpin> {
    ctrl_close()
        .map(|mut it| poll_fn(move |cx| it.poll_recv(cx).map(|it| it.map(|()| StopSignal::Hangup))))
}

/// Ends a child process, unless it has already exited.
pub fn stop(child: &mut Child, _how: StopSignal) {
    let _ = child.start_kill();
}

/// Returns false, because the user of a connection is unknown.
pub fn is_this_user_or_root(_client: &tokio::net::TcpStream) -> std::future::Ready<bool> {
    std::future::ready(false)
}
