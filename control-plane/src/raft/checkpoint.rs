//! A cached copy of the state at some event, so that startup does not replay the whole log. It is
//! stored in a file beside the log. If it is unusable for any reason, the log is replayed from the
//! beginning.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use writ_control_core::{ChainLinks, ControlState, EventHash, STATE_FORMAT};
use writ_model::EventSeq;
use writ_node::atomic_file::{self, FileAccess, PendingFile};

use super::RaftStore;

/// The number of events between checkpoints.
const CHECKPOINT_INTERVAL_EVENTS: u64 = 10_000;
/// The number of events verified in one batch.
const VERIFY_BATCH_EVENTS: usize = 1_024;

/// The first line of the file; the rest is the state, in JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StateCheckpointHeader {
    /// The [`STATE_FORMAT`] of the version that wrote the file.
    format: u32,
    /// The SHA-256 of the rest of the file.
    digest: EventHash,
}

/// The file that holds the newest checkpoint of the state.
#[derive(Debug, Clone)]
pub(super) struct StateCheckpoint {
    path: PathBuf,
    /// The event at which the newest checkpoint was, or is being, written.
    last: Arc<AtomicU64>,
}

fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl StateCheckpoint {
    /// Opens the checkpoint in `store`, which this process must have locked.
    pub(super) fn new(store: &Path) -> Self {
        atomic_file::remove_temporary_files(store);
        Self { path: store.join("checkpoint"), last: Arc::default() }
    }

    /// Loads the cached state. The error explains why it cannot be used.
    pub(super) fn load(&self) -> io::Result<ControlState> {
        let bytes = fs::read(&self.path)?;
        let end = bytes
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or_else(|| corruption_error("the file is truncated"))?;
        let (header, state) = bytes.split_at(end);
        let state = state.get(1..).unwrap_or_default();
        let header: StateCheckpointHeader = serde_json::from_slice(header)?;
        if header.format != STATE_FORMAT {
            return Err(corruption_error("the file was written by another version"));
        }
        if header.digest != EventHash::digest(state) {
            return Err(corruption_error("the file's digest does not match"));
        }
        Ok(serde_json::from_slice(state)?)
    }

    /// Records that the stored checkpoint is the state at event `last`.
    pub(super) fn set_checkpointed_event(&self, last: EventSeq) {
        self.last.store(last.0, Ordering::Relaxed);
    }

    fn write(&self, state: &ControlState) -> io::Result<()> {
        let text = serde_json::to_vec(state)?;
        let header =
            StateCheckpointHeader { format: STATE_FORMAT, digest: EventHash::digest(&text) };
        let mut file =
            PendingFile::create(atomic_file::directory_of(&self.path), FileAccess::Private)?;
        serde_json::to_writer(&mut file, &header)?;
        file.write_all(b"\n")?;
        file.write_all(&text)?;
        file.persist_replacing(&self.path)
    }

    /// Returns true if a checkpoint is due after event `last`. The caller must then write it.
    pub(super) fn claim_write_if_due(&self, last: EventSeq) -> bool {
        let known = self.last.load(Ordering::Relaxed);
        last.0.saturating_sub(known) >= CHECKPOINT_INTERVAL_EVENTS
            && self
                .last
                .compare_exchange(known, last.0, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Writes a checkpoint. A failure is only logged, because it merely slows the next startup.
    pub(super) fn write_or_warn(&self, state: &ControlState) {
        if let Err(error) = self.write(state) {
            tracing::warn!(%error, "could not write the state checkpoint; the next start will replay more of the log");
        }
    }
}

/// Verifies the hash chain up to `end`, which a startup from a checkpoint skipped. Fails if an
/// event is missing or was modified. Uses at most half of one CPU core.
pub async fn verify_hash_chain(store: Arc<RaftStore>, end: EventSeq) -> io::Result<()> {
    let mut checked = ChainLinks::default();
    while checked.seq() < end {
        let begun = Instant::now();
        let store = Arc::clone(&store);
        let next = move || store.verify_chain(checked, end, VERIFY_BATCH_EVENTS);
        let next = tokio::task::spawn_blocking(next).await.map_err(io::Error::other)??;
        if next == checked {
            return Err(corruption_error("events are missing"));
        }
        checked = next;
        tokio::time::sleep(begun.elapsed()).await;
    }
    Ok(())
}
