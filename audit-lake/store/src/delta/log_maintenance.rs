//! Background log maintenance that keeps an old lake as fast as a new one. It writes snapshots for
//! the lake and Delta checkpoints for other readers, and removes the commits that they supersede.

use std::io;
use std::path::Path;

use writ_model::time::Timestamp;

use crate::checkpoints::checkpoint_bundles;
use crate::delta::log::DeltaLog;
use crate::delta::table::file_error;
use crate::delta::{delta_checkpoints, snapshots};
use crate::error::StoreError;

/// Writes `log` as a snapshot of the table in `table`. A failure is only logged, and the older
/// files stay.
pub(crate) fn run(table: &Path, log: &DeltaLog, now: Timestamp) {
    if let Err(error) = snapshot_and_prune(table, log, now) {
        tracing::warn!(%error, "could not snapshot the table; keeping its log until the next snapshot");
    }
}

fn snapshot_and_prune(table: &Path, log: &DeltaLog, now: Timestamp) -> Result<(), StoreError> {
    let before = snapshots::list_versions(table).map_err(file_error(table))?.pop();
    snapshots::write(table, log)?;
    delta_checkpoints::create(table, log, now.0.div_euclid(1_000))?;
    if let Some(before) = before.filter(|before| delta_checkpoints::exists(table, *before)) {
        prune_history_before(table, before).map_err(file_error(table))?;
    }
    checkpoint_bundles::bundle_old_checkpoints(table.parent().unwrap_or(table))
}

/// Removes everything before the second newest snapshot, `version`. A reader may still be replaying
/// the commits after it.
fn prune_history_before(table: &Path, version: u64) -> io::Result<()> {
    // The verifier starts from the oldest snapshot, so a crash must not leave one without its later
    // commits.
    snapshots::remove_before(table, version)?;
    delta_checkpoints::prune_log_before(table, version)
}
