//! What keeps an old lake as quick as a new one, beside the commits: a snapshot now and then, for the lake and for other readers of
//! the table, and what is older goes.

use std::io;
use std::path::Path;

use writ_model::Timestamp;

use crate::error::StoreError;
use crate::log::Log;
use crate::table::file_error;
use crate::{bundles, delta_checkpoints, snapshots};

/// Makes the snapshot that `log` is of the table in `table`. Where that fails the lake goes on, and keeps what it has.
pub(crate) fn run(table: &Path, log: &Log, now: Timestamp) {
    if let Err(error) = renew(table, log, now) {
        tracing::warn!(%error, "no snapshot of the table; its log is kept as it is, and the next one is tried");
    }
}

fn renew(table: &Path, log: &Log, now: Timestamp) -> Result<(), StoreError> {
    let before = snapshots::versions(table).map_err(file_error(table))?.pop();
    snapshots::write(table, log)?;
    delta_checkpoints::create(table, log, now.0.div_euclid(1_000))?;
    if let Some(before) = before.filter(|before| delta_checkpoints::exists(table, *before)) {
        remove_before(table, before).map_err(file_error(table))?;
    }
    bundles::pack(table.parent().unwrap_or(table))
}

/// The last snapshot but one stays, and all commits after it: a reader may be in the middle of them.
fn remove_before(table: &Path, version: u64) -> io::Result<()> {
    // The verifier begins with the oldest snapshot: an interruption must leave none without the commits after it.
    snapshots::remove_before(table, version)?;
    delta_checkpoints::remove_before(table, version)
}
