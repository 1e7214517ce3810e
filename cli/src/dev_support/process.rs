//! Detaches the processes of `writ dev`, and identifies and stops them by process ID.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::failure::{Failure, Result, file_error};

/// How long a process may take to exit before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns true if `pid` is a running `writ` process that belongs to `dir`. Process IDs are reused,
/// so the ID alone proves nothing.
///
/// A background process has a path in `dir` among its arguments. A foreground `writ dev` may have
/// been given a relative path or none, so it holds `dir` open instead.
pub(crate) fn is_writ_process_for_dir(pid: u32, dir: &Path) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    // The state follows the command's name, which is in parentheses and may hold anything.
    let state = stat.rsplit(')').next().and_then(|rest| rest.trim_start().chars().next());
    if matches!(state, None | Some('Z' | 'X')) {
        return false;
    }
    // The directory may have been deleted while its processes still run.
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut arguments = line.split(|byte| *byte == 0).map(|arg| Path::new(OsStr::from_bytes(arg)));
    arguments.next().is_some_and(is_writ_executable)
        && (arguments.any(|argument| is_inside(argument, &dir)) || has_dir_open(pid, &dir))
}

/// Returns true if `program` is named like `writ`, or like this binary.
fn is_writ_executable(program: &Path) -> bool {
    let Some(name) = program.file_name() else { return false };
    name.as_bytes().starts_with(b"writ")
        || std::env::current_exe().is_ok_and(|own| own.file_name() == Some(name))
}

/// Returns true if `path` is absolute and leads to or through `dir`, which must be canonical.
fn is_inside(path: &Path, dir: &Path) -> bool {
    let is_dir = |ancestor: &Path| ancestor.canonicalize().is_ok_and(|real| real.as_path() == dir);
    path.starts_with(dir) || (path.is_absolute() && path.ancestors().any(is_dir))
}

/// Returns true if `pid` has a file descriptor for `dir`, which must be canonical.
fn has_dir_open(pid: u32, dir: &Path) -> bool {
    let Ok(descriptors) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    descriptors
        .flatten()
        .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|target| target.as_path() == dir))
}

/// Sends SIGTERM to `pid`, and SIGKILL if it has not exited within [`EXIT_TIMEOUT`]. Does nothing if
/// the process does not belong to `dir`.
pub(crate) fn terminate(pid: u32, dir: &Path) {
    terminate_while(pid, || is_writ_process_for_dir(pid, dir));
}

/// Like [`terminate`], for a process that `is_running` recognizes.
pub(crate) fn terminate_while(pid: u32, is_running: impl Fn() -> bool) {
    let Some(id) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
    if !is_running() {
        return;
    }

    let _ = kill_process(id, Signal::TERM);
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while is_running() {
        if Instant::now() >= deadline {
            let _ = kill_process(id, Signal::KILL);
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Detaches a command from the terminal: it gets its own process group, no input, and writes its
/// output to `log`.
pub(crate) fn detach_from_terminal(command: &mut Command, log: &Path) -> Result<()> {
    let open = || -> std::io::Result<(File, File)> {
        if let Some(parent) = log.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let out = File::options().create(true).append(true).open(log)?;
        Ok((out.try_clone()?, out))
    };
    let (out, err) = open().map_err(|error| file_error(log, error))?;
    command.process_group(0).stdin(Stdio::null()).stdout(out).stderr(err);
    Ok(())
}

/// Returns the error for a process that exited during startup, with the last line of its log.
pub(crate) fn early_exit_error(what: &str, log: &Path) -> Failure {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let last = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
    Failure::other(format!("{what} ended: {}; its log is {}", last.trim(), log.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unrelated_process_is_not_recognized_or_terminated() {
        let dir = Path::new("/no/such/directory");
        let mut child = Command::new("sleep").arg("60").spawn().expect("started");
        assert!(!is_writ_process_for_dir(child.id(), dir));
        terminate(child.id(), dir);
        assert!(child.try_wait().expect("asked").is_none(), "a stranger was ended");
        child.kill().expect("ended");
        child.wait().expect("gone");
    }

    /// Starts a process called `name` and returns true if it counts as one of `dir`.
    fn is_recognized(name: &str, argument: &Path, stdout: Stdio, dir: &Path) -> bool {
        let mut command = Command::new("bash");
        command.arg0(name).args(["-c", "read line"]).arg(argument);
        let mut child = command.stdin(Stdio::piped()).stdout(stdout).spawn().expect("started");
        // The command line appears shortly after `spawn` returns.
        let cmdline = format!("/proc/{}/cmdline", child.id());
        while !std::fs::read_to_string(&cmdline).expect("running").contains("read line") {
            assert!(child.try_wait().expect("asked").is_none(), "bash exited");
            std::thread::sleep(POLL_INTERVAL);
        }
        let counts = is_writ_process_for_dir(child.id(), dir);
        child.kill().expect("ended");
        child.wait().expect("gone");
        counts
    }

    #[test]
    fn only_a_writ_process_that_uses_the_directory_is_recognized() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = temporary.path();
        let inside = dir.join("edge.toml");
        let elsewhere = Path::new("/etc/writ/edge.toml");
        assert!(is_recognized("writ", &inside, Stdio::null(), dir));
        assert!(!is_recognized("writ", elsewhere, Stdio::null(), dir), "another instance");
        assert!(!is_recognized("editor", &inside, Stdio::null(), dir), "another program");
        let open = File::open(dir).expect("opened");
        assert!(is_recognized("writ", elsewhere, open.into(), dir), "a foreground supervisor");
    }
}
