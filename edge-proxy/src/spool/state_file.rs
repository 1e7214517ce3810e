//! Persists the position that the lake has acknowledged, and whether the last run shut down
//! cleanly. A small mapped file has two slots that are written alternately, so that a torn write
//! leaves the other slot intact.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use writ_audit::{ChainHash, ChainState};

use super::mapped_file::MappedFileWriter;
use super::segment::{allocate_file, checksum};

/// The file's size: one page, so that allocating it once is enough.
pub(super) const STATE_BYTES: u64 = 4096;
/// The distance between the two slots, which puts them in different disk sectors.
const SLOT_BYTES: usize = 2048;
/// The size of a slot's body: generation, acknowledged sequence number and chain hash, and the last
/// sequence number at a clean shutdown.
const BODY_BYTES: usize = 8 + 8 + 32 + 8;
const UNCLEAN_SHUTDOWN_MARKER: u64 = u64::MAX;
const STATE_FILE_NAME: &str = "state";

/// The persisted state of a spool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PersistedSpoolState {
    /// The chain position that the lake has acknowledged.
    pub(super) acked: ChainState,
    /// The last record's sequence number, if the last run shut down cleanly.
    pub(super) shutdown_seq: Option<u64>,
}

/// The memory-mapped state file.
pub(super) struct StateFile {
    writer: MappedFileWriter,
    generation: u64,
}

impl StateFile {
    /// Opens or creates the state file. The returned state is `None` if none was stored.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, File, Option<PersistedSpoolState>)> {
        let path = dir.join(STATE_FILE_NAME);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) if file.metadata()?.len() == STATE_BYTES => file,
            // The process was killed between creating and allocating the file, so it holds no
            // state.
            Ok(_) => {
                std::fs::remove_file(&path)?;
                allocate_file(&path, STATE_BYTES)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                allocate_file(&path, STATE_BYTES)?
            }
            Err(error) => return Err(error),
        };
        let writer = MappedFileWriter::new(&file, SLOT_BYTES * 2)?;
        let newest = read_newest_valid_slot(writer.all_bytes());
        let generation = newest.map_or(0, |(generation, _)| generation);
        Ok((Self { writer, generation }, file, newest.map(|(_, state)| state)))
    }

    /// Stores `state`. It then survives a process kill, and becomes durable when the file is
    /// synced.
    pub(super) fn write(&mut self, state: &PersistedSpoolState) {
        self.generation += 1;
        let mut body = Vec::with_capacity(BODY_BYTES + 32);
        body.extend_from_slice(&self.generation.to_le_bytes());
        body.extend_from_slice(&state.acked.seq.to_le_bytes());
        body.extend_from_slice(&state.acked.chain.0);
        body.extend_from_slice(
            &state.shutdown_seq.unwrap_or(UNCLEAN_SHUTDOWN_MARKER).to_le_bytes(),
        );
        let sum = checksum(&body);
        body.extend_from_slice(&sum.0);
        let slot = if self.generation.is_multiple_of(2) { 0 } else { SLOT_BYTES };
        self.writer.write(slot, &body);
    }
}

fn read_newest_valid_slot(slots: &[u8]) -> Option<(u64, PersistedSpoolState)> {
    slots.chunks(SLOT_BYTES).filter_map(read_slot).max_by_key(|(generation, _)| *generation)
}

/// Returns true if the last process to use this directory shut down cleanly and the lake has all
/// its records. Needs no lock, because it returns false while a process uses the directory.
#[must_use]
pub fn is_fully_shipped(dir: &Path) -> bool {
    let state = std::fs::read(dir.join(STATE_FILE_NAME))
        .ok()
        .and_then(|bytes| read_newest_valid_slot(&bytes));
    state.is_some_and(|(_, state)| state.shutdown_seq == Some(state.acked.seq))
}

fn read_slot(slot: &[u8]) -> Option<(u64, PersistedSpoolState)> {
    let (body, rest) = slot.split_at_checked(BODY_BYTES)?;
    let sum: &[u8; 32] = rest.first_chunk()?;
    if checksum(body).0 != *sum {
        return None;
    }
    let (generation, rest) = body.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    let (chain, rest) = rest.split_first_chunk()?;
    let clean = u64::from_le_bytes(*rest.first_chunk()?);
    let acked = ChainState { seq: u64::from_le_bytes(*seq), chain: ChainHash(*chain) };
    let shutdown_seq = (clean != UNCLEAN_SHUTDOWN_MARKER).then_some(clean);
    Some((u64::from_le_bytes(*generation), PersistedSpoolState { acked, shutdown_seq }))
}
