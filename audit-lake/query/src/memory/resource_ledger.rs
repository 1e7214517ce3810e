//! Tracks each runner's use of the shared memory and disk budgets, in an in-memory file with one
//! slot per runner.
//!
//! There are no locks, so a runner can be killed at any time. In return, two concurrent requests
//! may both be granted the same remaining budget.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, memfd_create};

/// The maximum number of runners. If more people query at once, they share a runner and are all
/// affected if it is killed.
pub const RUNNERS_MAX: usize = 12;

/// The environment variable that gives a runner its slot and the ledger's path.
pub const RUNNER_SLOT_ENV_VAR: &str = "WRIT_LAKE_RUNNER";
/// The environment variable that gives a session process its slot and the ledger's path.
pub const SESSION_SLOT_ENV_VAR: &str = "WRIT_LAKE_SESSIONS";
/// The slot of the session process that serves auditors.
pub const AUDITOR_PROCESS_SLOT: usize = 0;
const COUNTER_BYTES: usize = size_of::<u64>();
/// The size of all runners' slots for one resource, in bytes.
const BYTES_PER_RESOURCE: usize = RUNNERS_MAX * COUNTER_BYTES;

/// A shared resource, measured in bytes.
#[derive(Debug, Clone, Copy)]
pub enum SharedResource {
    /// The memory that queries have reserved from the memory pool.
    Memory,
    /// The disk space of queries' temporary files.
    Disk,
    /// The resident memory of a session process and its runners. The lake keeps a separate ledger
    /// for this.
    Resident,
}

/// The ledger file, owned by the process that starts the runners. They inherit it.
#[derive(Debug)]
pub struct ResourceLedger(File);

/// One runner's slot in the ledger.
#[derive(Debug)]
pub struct LedgerSlot {
    file: File,
    index: usize,
}

impl ResourceLedger {
    /// Creates an in-memory ledger with all slots at zero.
    pub fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("ledger", MemfdFlags::empty())?);
        file.write_all_at(&[0; (SharedResource::Resident as usize + 1) * BYTES_PER_RESOURCE], 0)?;
        Ok(Self(file))
    }

    /// Returns the name by which [`LedgerSlot::open`] opens the slot `place`.
    pub fn slot_name(&self, place: usize) -> String {
        format!("{place} {}", proc_fd_path(&self.0).display())
    }

    /// Returns the usage of the runner in slot `place`.
    pub fn slot_usage(&self, place: usize, what: SharedResource) -> u64 {
        read_usage(&self.0, what)[place]
    }

    /// Clears the slot of a runner that has exited.
    pub fn clear_slot(&self, place: usize) {
        write_usage(&self.0, place, SharedResource::Memory, 0);
        write_usage(&self.0, place, SharedResource::Disk, 0);
    }
}

fn read_usage(file: &File, what: SharedResource) -> [u64; RUNNERS_MAX] {
    let mut row = [[0; COUNTER_BYTES]; RUNNERS_MAX];
    let _read =
        file.read_exact_at(row.as_flattened_mut(), (what as usize * BYTES_PER_RESOURCE) as u64);
    row.map(u64::from_ne_bytes)
}

fn write_usage(file: &File, place: usize, what: SharedResource, bytes: u64) {
    let at = what as usize * BYTES_PER_RESOURCE + place * COUNTER_BYTES;
    // The file is already allocated in memory, so this cannot fail.
    let _written = file.write_all_at(&bytes.to_ne_bytes(), at as u64);
}

impl LedgerSlot {
    /// Opens the slot with a name that [`ResourceLedger::slot_name`] returned.
    pub fn open(name: &str) -> io::Result<Self> {
        let (index, path) = name.split_once(' ').unwrap_or_default();
        let index = index.parse().map_err(io::Error::other)?;
        Ok(Self { file: OpenOptions::new().read(true).write(true).open(path)?, index })
    }

    /// Returns the slot's index in the ledger.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Sets this slot's usage of `what`, in bytes.
    pub fn set_usage(&self, what: SharedResource, bytes: u64) {
        write_usage(&self.file, self.index, what, bytes);
    }

    /// Returns the total usage of all other slots.
    pub fn usage_of_other_slots(&self, what: SharedResource) -> u64 {
        let places = read_usage(&self.file, what).into_iter().enumerate();
        places.filter(|(place, _)| *place != self.index).map(|(_, has)| has).sum()
    }
}

/// Returns a `/proc/self/fd` path to `file`, which works even if it is unlinked.
pub fn proc_fd_path(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}
