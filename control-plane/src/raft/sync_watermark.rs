//! Records, in a separate file, how far the store has been synced. RocksDB alone cannot distinguish
//! a truncated or damaged write-ahead log from a shorter one (C3).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;

/// The file's name in the store's directory.
const WATERMARK_FILE: &str = "synced";

/// The highest RocksDB sequence number that is known to be durable.
#[derive(Debug)]
pub(super) struct SyncWatermark {
    file: File,
    synced_index: Mutex<u64>,
}

/// Encodes the number followed by its complement, so that a torn write is detected.
fn encode(upto: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&upto.to_be_bytes());
    bytes[8..].copy_from_slice(&(!upto).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let upto = u64::from_be_bytes(*bytes.first_chunk()?);
    (bytes == encode(upto)).then_some(upto)
}

/// Returns the recorded sequence number, or `None` if the store is new or the file was lost.
pub(super) fn read_watermark(store: &Path) -> Option<u64> {
    decode(&std::fs::read(store.join(WATERMARK_FILE)).ok()?)
}

impl SyncWatermark {
    pub(super) fn open(store: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file =
            options.write(true).create(true).truncate(false).open(store.join(WATERMARK_FILE))?;
        Ok(Self { file, synced_index: Mutex::new(read_watermark(store).unwrap_or(0)) })
    }

    /// Records that all writes up to `upto` are durable, before they are acknowledged. The file
    /// itself is not synced: after a power failure it may be too low, but never too high.
    pub(super) fn advance(&self, upto: u64) -> io::Result<()> {
        let mut known = self.synced_index.lock();
        if upto > *known {
            self.file.write_all_at(&encode(upto), 0)?;
            *known = upto;
        }
        Ok(())
    }
}
