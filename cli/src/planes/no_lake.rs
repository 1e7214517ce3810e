//! Stubs that replace `lake.rs` in a build without the `lake` feature.

use std::path::Path;

use super::startup::{RunningPlane, missing_feature_error};
use super::{LakeFile, WorkerFile};
use crate::args::EraseArgs;
use crate::failure::{CommandOutcome, Result};
use crate::settings::ClientSettings;

pub(super) async fn start(_file: LakeFile) -> Result<RunningPlane> {
    Err(missing_feature_error("lake"))
}

pub(crate) fn prepare_sql(runtime: &mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder {
    runtime
}

pub(crate) async fn run_sql_process(_tables: &Path) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}

pub(super) async fn run_worker(_file: WorkerFile) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}

pub(super) async fn erase(
    _settings: &ClientSettings,
    _erase: &EraseArgs,
) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}

pub(super) async fn run_server(_file: LakeFile) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}

pub(super) async fn promote(
    _settings: &ClientSettings,
    _file: &LakeFile,
) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}

pub(super) async fn run_key_command(
    _settings: &ClientSettings,
    _command: crate::args::LakeKeyCommand,
) -> Result<CommandOutcome> {
    Err(missing_feature_error("lake"))
}
