//! `writ dev`: runs all of Writ on this machine with a sample database, for evaluation, tests and
//! development.

mod bootstrap;
mod demo;
mod env;
mod guide;
mod launch;
mod mariadb;
mod mysql;
mod oidc;
mod postgres;
mod process;
mod ready;
mod sample_logins;
mod start;
mod state_files;
mod targets;

use std::path::{Path, PathBuf};

use crate::args::{DevArgs, DevCommand};
use crate::failure::{CommandOutcome, Failure, Result, file_error};

/// Runs `writ dev` or one of its subcommands.
pub(crate) async fn run(dev: DevArgs) -> Result<CommandOutcome> {
    match dev.command {
        None => start::run(&dev.start).await,
        Some(DevCommand::Stop(dir)) => launch::stop(&absolute_path(&dir.data_dir)?),
        Some(DevCommand::DemoTraffic(dir)) => demo::run(&absolute_path(&dir.data_dir)?).await,
        Some(DevCommand::Start { plane, dir }) => {
            launch::restart(&absolute_path(&dir.data_dir)?, plane).await
        }
    }
}

fn absolute_path(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|error| file_error(path, error))
}

/// Prints a progress line on standard error.
fn print_progress(text: &str) {
    eprintln!("  · {text}");
}

/// Returns the error for a directory in which `writ dev` is not running.
fn not_running_error(dir: &Path) -> Failure {
    Failure::other(format!(
        "nothing is running in {}; start it with `writ dev --data-dir {}`",
        dir.display(),
        dir.display()
    ))
}
