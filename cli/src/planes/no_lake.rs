//! Stubs that replace `lake.rs` in a build without the `lake` feature.

use std::path::Path;

use super::glue::{Running, absent};
use super::{LakeFile, WorkerFile};
use crate::args::Erase;
use crate::failure::{Answer, Result};
use crate::settings::Settings;

pub(super) async fn start(_file: LakeFile) -> Result<Running> {
    Err(absent("lake"))
}

pub(crate) fn prepare_sql(runtime: &mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder {
    runtime
}

pub(crate) async fn run_sql(_tables: &Path) -> Result<Answer> {
    Err(absent("lake"))
}

pub(super) async fn run_worker(_file: WorkerFile) -> Result<Answer> {
    Err(absent("lake"))
}

pub(super) async fn erase(_settings: &Settings, _erase: &Erase) -> Result<Answer> {
    Err(absent("lake"))
}
