//! `writ dev`: runs all of Writ on this machine with a sample database, for evaluation, tests and
//! development.

mod bootstrap;
mod demo;
mod env;
mod launch;
mod oidc;
mod postgres;
mod process;
mod ready;
mod sample_logins;
mod start;
mod state_files;

use std::path::{Path, PathBuf};

use crate::args::{DevArgs, DevCommand};
use crate::failure::{CommandOutcome, Failure, Result, file};

/// Runs `writ dev` or one of its subcommands.
pub(crate) async fn run(dev: DevArgs) -> Result<CommandOutcome> {
    match dev.command {
        None => start::run(&dev.start).await,
        Some(DevCommand::Stop(dir)) => launch::stop(&absolute(&dir.data_dir)?),
        Some(DevCommand::DemoTraffic(dir)) => demo::run(&absolute(&dir.data_dir)?).await,
        Some(DevCommand::Start { plane, dir }) => {
            launch::restart(&absolute(&dir.data_dir)?, plane).await
        }
    }
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|error| file(path, error))
}

/// Prints a progress line on standard error.
fn progress(text: &str) {
    eprintln!("  · {text}");
}

/// Returns the error for a directory in which `writ dev` is not running.
fn not_running(dir: &Path) -> Failure {
    Failure::no(format!(
        "nothing is running in {}; start it with `writ dev --data-dir {}`",
        dir.display(),
        dir.display()
    ))
}
