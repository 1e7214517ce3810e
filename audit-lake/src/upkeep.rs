//! What keeps an old lake as quick as a new one, beside the commits: a snapshot now and then, for the lake and for other readers of
//! the table, and what is older goes.

use std::io;
use std::path::{Path, PathBuf};

use tokio::task::spawn_blocking;

use crate::error::StoreError;
use crate::log::Log;
use crate::table::file_error;
use crate::{bundles, delta_checkpoints, snapshots};

/// Makes the snapshot that `log` is of the table in `table`. Where that fails the lake goes on, and keeps what it has.
pub(crate) async fn run(table: PathBuf, log: Log) {
    if let Err(error) = renew(&table, log).await {
        tracing::warn!(%error, "no snapshot of the table; its log is kept as it is, and the next one is tried");
    }
}

async fn renew(table: &Path, log: Log) -> Result<(), StoreError> {
    let version = log.version;
    let before = {
        let table = table.to_owned();
        blocking(move || {
            let versions = snapshots::versions(&table).map_err(file_error(&table))?;
            snapshots::write(&table, &log)?;
            Ok(versions.last().copied())
        })
        .await?
    };
    let table = table.to_owned();
    blocking(move || {
        delta_checkpoints::create(&table, version)?;
        if let Some(before) = before.filter(|before| delta_checkpoints::exists(&table, *before)) {
            remove_before(&table, before).map_err(file_error(&table))?;
        }
        bundles::pack(table.parent().unwrap_or(&table))
    })
    .await
}

/// The last snapshot but one stays, and all commits after it: a reader may be in the middle of them.
fn remove_before(table: &Path, version: u64) -> io::Result<()> {
    // The verifier begins with the oldest snapshot: an interruption must leave none without the commits after it.
    snapshots::remove_before(table, version)?;
    delta_checkpoints::remove_before(table, version)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(StoreError::State(format!("it was given up: {error}"))))
}
