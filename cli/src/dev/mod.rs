//! `writ dev`: runs all of Writ on this machine with a sample database, for evaluation, tests and
//! development.

mod bootstrap;
mod demo;
mod demo_pipeline;
mod guide;
mod launch;
mod oidc;
mod ready;
mod sample_logins;
mod start;
mod targets;

use std::path::{Path, PathBuf};

use crate::args::{DevArgs, DevCommand};
use crate::failure::{CommandOutcome, Result, file_error};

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
