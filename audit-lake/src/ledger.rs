//! What each runner has of the memory and the disk that they all share: a file in memory with a place for each. Nobody waits for anybody
//! here, so a runner may be killed at any moment; two that ask at once may both get what is left.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::launch::reach;
use crate::runners::RUNNERS_MAX;

/// The variable that tells a runner its place, and where the file is.
pub(crate) const LEDGER_VARIABLE: &str = "WRIT_LAKE_RUNNER";
/// The same for a process of sessions.
pub(crate) const SESSIONS_VARIABLE: &str = "WRIT_LAKE_SESSIONS";
/// The place of that for auditors.
pub(crate) const OF_AUDITORS: usize = 0;
const NUMBER_BYTES: usize = size_of::<u64>();
/// Of the places of all runners, for one thing.
const ROW_BYTES: usize = RUNNERS_MAX * NUMBER_BYTES;

/// What is shared, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shared {
    Memory,
    Disk,
    /// All that a process of sessions and its runners really have; the lake has a ledger for these.
    Resident,
}

/// The file, as the process has it that starts runners. They inherit it.
#[derive(Debug)]
pub(crate) struct Ledger(File);

/// The place of one runner.
#[derive(Debug)]
pub(crate) struct Account {
    file: File,
    place: usize,
}

impl Ledger {
    pub(crate) fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("ledger", MemfdFlags::empty())?);
        file.write_all_at(&[0; (Shared::Resident as usize + 1) * ROW_BYTES], 0)?;
        Ok(Self(file))
    }

    /// What [`Account::open`] takes.
    pub(crate) fn name(&self, place: usize) -> String {
        format!("{place} {}", reach(&self.0).display())
    }

    /// What the runner of this place has.
    pub(crate) fn of(&self, place: usize, what: Shared) -> u64 {
        read(&self.0, what)[place]
    }

    /// The runner of this place has ended.
    pub(crate) fn clear(&self, place: usize) {
        write(&self.0, place, Shared::Memory, 0);
        write(&self.0, place, Shared::Disk, 0);
    }
}

fn read(file: &File, what: Shared) -> [u64; RUNNERS_MAX] {
    let mut row = [[0; NUMBER_BYTES]; RUNNERS_MAX];
    let _read = file.read_exact_at(row.as_flattened_mut(), (what as usize * ROW_BYTES) as u64);
    row.map(u64::from_ne_bytes)
}

fn write(file: &File, place: usize, what: Shared, bytes: u64) {
    let at = what as usize * ROW_BYTES + place * NUMBER_BYTES;
    // All of the file is in memory already: nothing is left to fail.
    let _written = file.write_all_at(&bytes.to_ne_bytes(), at as u64);
}

impl Account {
    pub(crate) fn open(name: &str) -> io::Result<Self> {
        let (place, path) = name.split_once(' ').unwrap_or_default();
        let place = place.parse().map_err(io::Error::other)?;
        Ok(Self { file: OpenOptions::new().read(true).write(true).open(path)?, place })
    }

    pub(crate) fn place(&self) -> usize {
        self.place
    }

    pub(crate) fn set(&self, what: Shared, bytes: u64) {
        write(&self.file, self.place, what, bytes);
    }

    /// What all others have together.
    pub(crate) fn of_others(&self, what: Shared) -> u64 {
        let places = read(&self.file, what).into_iter().enumerate();
        places.filter(|(place, _)| *place != self.place).map(|(_, has)| has).sum()
    }
}
