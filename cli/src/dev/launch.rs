//! Starts and stops the planes of `writ dev`, either in this process or as separate processes.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::args::Plane;
use crate::dev_support::process::{detach_from_terminal, early_exit_error};
use crate::dev_support::state_files::{RunFile, load_settings};
use crate::dev_support::{env, not_running_error, print_progress, process, state_files};
use crate::engines;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::planes::{self, RunningPlane};

/// A plane's configuration file.
pub(super) fn config_path(dir: &Path, plane: Plane) -> PathBuf {
    dir.join(format!("{}.toml", plane.name()))
}

fn log_path(dir: &Path, plane: Plane) -> PathBuf {
    dir.join("log").join(format!("{}.log", plane.name()))
}

/// The planes that have been started.
pub(super) enum StartedPlanes {
    /// All planes run in this process, listed in start order.
    InProcess(Vec<RunningPlane>),
    /// Each plane runs in a child process.
    Separate(Vec<(Plane, Child)>),
}

impl StartedPlanes {
    pub(super) fn new(separate: bool) -> Self {
        if separate { Self::Separate(Vec::new()) } else { Self::InProcess(Vec::new()) }
    }

    /// Starts a plane from its configuration file.
    pub(super) async fn start(&mut self, dir: &Path, plane: Plane) -> Result<()> {
        print_progress(&format!("{}: starting", plane.name()));
        match self {
            Self::InProcess(running) => {
                running.push(planes::start(plane, &config_path(dir, plane)).await?);
            }
            Self::Separate(children) => children.push((plane, spawn(dir, plane)?)),
        }
        Ok(())
    }

    /// Fails if a child process has exited.
    pub(super) fn check_running(&mut self, dir: &Path) -> Result<()> {
        let Self::Separate(children) = self else { return Ok(()) };
        children.iter_mut().try_for_each(|(plane, child)| check_child_running(dir, *plane, child))
    }

    /// Returns the process IDs to store in `run.toml`.
    pub(super) fn pids_as_run_file(&self, detach: bool) -> RunFile {
        let mut run = RunFile::default();
        match self {
            Self::InProcess(_) => run.supervisor = Some(std::process::id()),
            Self::Separate(children) => {
                run.supervisor = (!detach).then(std::process::id);
                for (plane, child) in children {
                    *run.pid_mut(*plane) = Some(child.id());
                }
            }
        }
        run
    }

    /// Stops the planes in reverse order, so that the edge can ship its records while the lake
    /// still runs.
    pub(super) async fn stop(self, dir: &Path) {
        match self {
            Self::InProcess(running) => {
                for plane in running.into_iter().rev() {
                    plane.shutdown().await;
                }
            }
            Self::Separate(mut children) => {
                for (_, child) in children.iter_mut().rev() {
                    process::terminate(child.id(), dir);
                    let _ = child.wait();
                }
            }
        }
    }
}

/// Starts a plane as a child process that is detached from the terminal.
fn spawn(dir: &Path, plane: Plane) -> Result<Child> {
    let program = std::env::current_exe().map_err(|e| file_error(Path::new("writ"), e))?;
    let mut command = Command::new(program);
    command.arg(plane.name()).arg("--config").arg(config_path(dir, plane));
    detach_from_terminal(&mut command, &log_path(dir, plane))?;
    command
        .spawn()
        .map_err(|error| Failure::other(format!("could not start {}: {error}", plane.name())))
}

fn check_child_running(dir: &Path, plane: Plane, child: &mut Child) -> Result<()> {
    match child.try_wait() {
        Ok(None) => Ok(()),
        _ => Err(early_exit_error(plane.name(), &log_path(dir, plane))),
    }
}

/// Runs `writ dev stop`.
pub(super) fn stop(dir: &Path) -> Result<CommandOutcome> {
    let choices = load_settings(dir)?;
    let run = RunFile::load(dir)?.unwrap_or_default();
    let running: Vec<u32> =
        run.pids().filter(|pid| process::is_writ_process_for_dir(*pid, dir)).collect();
    for pid in &running {
        process::terminate(*pid, dir);
    }
    engines::dev::stop_sample_servers(dir, &choices)?;
    let _ = std::fs::remove_file(dir.join("dev.env"));
    let _ = std::fs::remove_file(dir.join("run.toml"));
    match running.is_empty() {
        true => println!("Nothing was running; PostgreSQL is stopped."),
        false => println!("Stopped. The data stays in {}.", dir.display()),
    }
    Ok(CommandOutcome::Done)
}

/// Runs `writ dev start PLANE`, which restarts a plane that has exited.
pub(super) async fn restart(dir: &Path, plane: Plane) -> Result<CommandOutcome> {
    state_files::check_formats(dir, &[plane])?;
    let settings = state_files::load_settings(dir)?;
    let name = plane.name();

    // The run file has a process ID for the plane only if it was started with `--separate`.
    let mut run_file = RunFile::load(dir)?.ok_or_else(|| not_running_error(dir))?;
    let Some(old_pid) = *run_file.pid_mut(plane) else {
        return Err(Failure::usage(format!(
            "{name} is not running as a separate process; start with `writ dev --separate`"
        )));
    };
    if process::is_writ_process_for_dir(old_pid, dir) {
        println!("{name} is already running as process {old_pid}");
        return Ok(CommandOutcome::Done);
    }

    // Start the plane, and record its new process ID in the run file and in `dev.env`.
    let mut child = spawn(dir, plane)?;
    let new_pid = child.id();
    *run_file.pid_mut(plane) = Some(new_pid);
    run_file.save(dir)?;
    env::update_variable(dir, env::pid_variable_name(plane), &new_pid.to_string())?;

    let check_alive = || check_child_running(dir, plane, &mut child);
    super::ready::wait_for_restart(dir, &settings, plane, check_alive).await?;
    println!("{name} was restarted as process {new_pid}");
    Ok(CommandOutcome::Done)
}
