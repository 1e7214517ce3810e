//! The spool directories of one edge.
//!
//! Each process locks a directory of its own, so two are in use during a takeover. Each spool is a
//! separate stream to the lake ([`writ_audit::stream_names`]).
//!
//! A process leaves records behind if it is killed, or if it exits while the lake is unreachable. A
//! later process ships them. Only the holder of a directory's lock ships from it, so nothing is
//! shipped twice (L1).

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_audit::{
    STREAMS_MAX, UNNUMBERED_ID_BYTES, is_stream_of, is_unnumbered_stream, stream_name,
    unnumbered_stream_name,
};
use writ_node::atomic_file::{self, FileAccess};
use writ_node::ensure_private_directory;

use crate::spool::shipper::{LakeRoute, ShipPorts, ShipStatus};
use crate::spool::{
    Spool, SpoolConfig, SpoolError, SpoolRecoveryReport, is_fully_shipped, shipper,
};

/// The lock file of the process that accepts connections. Only one process per data directory does.
const SERVING_LOCK_FILE: &str = "serving.lock";
/// The file in a spool directory that holds the stream's name, if the stream has a random id
/// instead of a number.
const STREAM_NAME_FILE: &str = "stream";
/// Interval for scanning for spools that other processes left behind.
const ORPHAN_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for checking whether an orphaned spool is fully shipped.
const SHIPPED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Takes the data directory's serving lock, which is held while the returned file is open. Returns
/// `None` if another process holds it.
pub fn try_serving_lock(data_dir: &Path) -> Result<Option<File>, SpoolError> {
    let path = data_dir.join(SERVING_LOCK_FILE);
    let opened = ensure_private_directory(data_dir).and_then(|()| File::create(&path));
    let file = opened.map_err(|source| SpoolError::File { path, source })?;
    Ok(flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok().then_some(file))
}

/// The location and size limits of an edge's spools.
#[derive(Debug, Clone)]
pub struct SpoolDirectories {
    /// The edge's data directory.
    pub data_dir: PathBuf,
    /// The edge's name.
    pub source: String,
    /// Maximum size of each spool, in bytes.
    pub bytes_max: u64,
    /// The size of a segment, in bytes.
    pub segment_bytes: u64,
}

impl SpoolDirectories {
    fn spool_dir(&self, number: u8) -> PathBuf {
        let first = self.data_dir.join("spool");
        if number == 1 { first } else { self.data_dir.join(format!("spool-{number}")) }
    }

    fn spool_config(&self, number: u8) -> SpoolConfig {
        let dir = self.spool_dir(number);
        // Ignore a file that does not name one of this edge's streams.
        let lone = std::fs::read_to_string(dir.join(STREAM_NAME_FILE)).ok();
        let lone =
            lone.filter(|name| is_unnumbered_stream(name) && is_stream_of(name, &self.source));
        SpoolConfig {
            dir,
            source: lone.unwrap_or_else(|| stream_name(&self.source, number)),
            bytes_max: self.bytes_max,
            segment_bytes: self.segment_bytes,
        }
    }

    /// Opens the first spool that no other process has locked.
    pub fn open_first_unlocked_spool(&self) -> Result<(Spool, SpoolRecoveryReport), SpoolError> {
        let mut locked = None;
        for number in 1..=STREAMS_MAX {
            match Spool::open(self.spool_config(number)) {
                Err(error @ SpoolError::Locked(_)) => locked = Some(error),
                other => return other,
            }
        }
        // All are locked. The last error tells the operator what to do.
        Err(locked.unwrap_or_else(|| SpoolError::Locked(self.spool_dir(1))))
    }

    /// Switches an empty spool to a new stream that is named by the random `id`.
    ///
    /// This is for a lake that is unreachable at startup. The lake may have records of the usual
    /// stream from a lost disk, so the next sequence number is unknown. The new stream is shipped
    /// later like any other (L1).
    pub fn switch_to_new_stream(
        &self,
        spool: &Spool,
        id: [u8; UNNUMBERED_ID_BYTES],
    ) -> Result<(), SpoolError> {
        let name = unnumbered_stream_name(&self.source, id);
        // The lake may have answered just now.
        if is_unnumbered_stream(spool.source_name()) || !spool.rename_source(name.clone()) {
            return Ok(());
        }
        tracing::warn!(stream = %name, "the lake is not responding; records will be shipped later as a new stream");
        // Persist the name before the first record, so that the next process knows which stream the
        // records belong to.
        let path = spool.directory().join(STREAM_NAME_FILE);
        let written = atomic_file::write(&path, name.as_bytes(), FileAccess::Shared);
        written.map_err(|source| SpoolError::File { path, source })
    }

    /// Returns the numbers of the spools that may hold unshipped records, including locked ones.
    fn unshipped_spools(&self) -> Vec<u8> {
        let left = |number: &u8| {
            let dir = self.spool_dir(*number);
            dir.is_dir() && !is_fully_shipped(&dir)
        };
        (1..=STREAMS_MAX).filter(left).collect()
    }
}

/// Sends the audit records that exited edge processes left behind to the lake, which is the central
/// audit store. Each process keeps its records in a spool on disk, so this scans for spools with
/// unsent records until `shutdown` is cancelled.
pub async fn ship_orphaned_spools(
    spools: SpoolDirectories,
    route: LakeRoute,
    shutdown: CancellationToken,
) {
    let mut failed_spools = BTreeSet::new();
    let mut shipping_tasks = JoinSet::new();

    loop {
        // Discard the tasks that have finished.
        while shipping_tasks.try_join_next().is_some() {}

        // Opening a spool takes its lock, so each spool gets at most one task.
        for number in spools.unshipped_spools() {
            let config = spools.spool_config(number);
            let dir = config.dir.clone();
            let opening = tokio::task::spawn_blocking(move || Spool::open(config));
            let Ok(opened) = opening.await else { continue };
            match opened {
                Ok((spool, recovered)) => {
                    let acked_seq = spool.acknowledged_position().seq;
                    let records = recovered.last_seq.saturating_sub(acked_seq);
                    tracing::info!(dir = %dir.display(), records, "shipping records left behind by a previous process");
                    shipping_tasks.spawn(ship_and_close(
                        spool,
                        route.clone(),
                        shutdown.child_token(),
                    ));
                }
                // A live process owns it, or it is already being shipped.
                Err(SpoolError::Locked(_)) => {}
                Err(error) => {
                    // Every scan retries the spool, but only its first failure is logged.
                    let is_first_failure = failed_spools.insert(number);
                    if is_first_failure {
                        tracing::error!(%error, "could not ship records left behind by a previous process");
                    }
                }
            }
        }

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(ORPHAN_SCAN_INTERVAL) => {}
        }
    }
}

/// Sends the audit records in an exited process's `spool` to the lake (the central audit store).
/// Closes the spool once the lake has acknowledged all of them.
async fn ship_and_close(spool: Spool, route: LakeRoute, shutdown: CancellationToken) {
    let (status, current_status) = watch::channel(ShipStatus::default());
    let ports = ShipPorts { route, status, metrics: Default::default() };
    let fully_shipped = async {
        // `Shipping` means that the shipper has learned the lake's last sequence number. Even an
        // empty spool must wait for that, so that no sequence number is used twice.
        while *current_status.borrow() != ShipStatus::Shipping
            || spool.stats().records_unshipped > 0
        {
            tokio::time::sleep(SHIPPED_POLL_INTERVAL).await;
        }
    };

    // The shipper returns only on shutdown. The spool is then left for a later process.
    tokio::select! {
        () = shipper::run(spool.clone(), ports, shutdown) => return,
        () = fully_shipped => {}
    }

    // Closing syncs the files, which blocks.
    let closing = tokio::task::spawn_blocking(move || spool.close());
    let Ok(closed) = closing.await else { return };
    match closed {
        Ok(()) => tracing::info!("finished shipping the records left behind by a previous process"),
        Err(error) => tracing::error!(%error, "could not close a spool after shipping it"),
    }
}

#[cfg(test)]
mod tests;
