//! The implementation of openraft's log storage on top of the RocksDB store.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use rocksdb::WriteBatch;

use super::store::{LOG_FAMILY, META_FAMILY, RaftStore};
use super::{LogId, RaftEntry, RaftVote, Types, codec};

const VOTE_KEY: &str = "vote";
const COMMITTED_KEY: &str = "committed";
const PURGED_KEY: &str = "purged";
/// Soft limit on the entries sent to another node in one message, in bytes. The last entry may
/// exceed it.
const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The number of recent entries cached in memory. Entries larger than [`TAIL_ENTRY_BYTES_MAX`] are
/// not cached.
const TAIL_ENTRIES_MAX: usize = 16;
const TAIL_ENTRY_BYTES_MAX: usize = 16 * 1024;

/// A cache of the newest consecutive entries. Replication and the state machine read each entry
/// right after it is written.
#[derive(Debug, Default)]
struct LogTailCache(VecDeque<RaftEntry>);

impl LogTailCache {
    /// Caches an entry that was just stored with a size of `bytes`.
    fn push(&mut self, entry: RaftEntry, bytes: usize) {
        let follows =
            |last: &RaftEntry| last.log_id.index.checked_add(1) == Some(entry.log_id.index);
        if bytes > TAIL_ENTRY_BYTES_MAX || !self.0.back().is_some_and(follows) {
            self.0.clear();
        }
        if self.0.len() == TAIL_ENTRIES_MAX {
            self.0.pop_front();
        }
        self.0.extend((bytes <= TAIL_ENTRY_BYTES_MAX).then_some(entry));
    }

    /// Returns the `wanted` entries, or `None` unless all of them are cached.
    fn get(&self, wanted: Range<u64>) -> Option<Vec<RaftEntry>> {
        let first = self.0.front()?.log_id.index;
        let last = self.0.back()?.log_id.index;
        let entries = self.0.iter().filter(|entry| wanted.contains(&entry.log_id.index));
        (first <= wanted.start && wanted.end <= last.saturating_add(1))
            .then(|| entries.cloned().collect())
    }
}

/// The Raft log and vote. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LogStore {
    store: Arc<RaftStore>,
    tail: Arc<Mutex<LogTailCache>>,
}

impl LogStore {
    /// Creates a log backed by `store`.
    #[must_use]
    pub fn new(store: Arc<RaftStore>) -> Self {
        Self { store, tail: Arc::default() }
    }

    fn read_log_id(&self, key: &str) -> io::Result<Option<LogId>> {
        self.store.get_meta(key)?.map(|bytes| codec::decode_log_id(&bytes)).transpose()
    }

    /// Makes all writes so far durable, without holding up the runtime.
    async fn sync_to_disk(&self) -> io::Result<()> {
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || store.sync()).await.map_err(io::Error::other)?
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        if let Some(entries) = self.tail.lock().get(start..end) {
            return Ok(entries);
        }
        let mut entries = Vec::new();
        let mut bytes = 0;
        for row in self.store.iter_rows_from(LOG_FAMILY, start)? {
            let (index, encoded) = row?;
            if index >= end || bytes >= APPEND_BYTES_MAX {
                break;
            }
            bytes += encoded.len();
            entries.push(codec::decode_entry(&encoded)?);
        }
        Ok(entries)
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        let start = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };

        // The newest entries are also kept in memory, which avoids reading and decoding them.
        if let Bound::Excluded(end) = range.end_bound()
            && let Some(entries) = self.tail.lock().get(start..*end)
        {
            return Ok(entries);
        }

        // Otherwise, read the stored entries in order until the range ends.
        let mut entries = Vec::new();
        for row in self.store.iter_rows_from(LOG_FAMILY, start)? {
            let (index, bytes) = row?;
            if !range.contains(&index) {
                break;
            }
            entries.push(codec::decode_entry(&bytes)?);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        self.store.get_meta(VOTE_KEY)?.map(|bytes| codec::decode_vote(&bytes)).transpose()
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_purged_log_id = self.read_log_id(PURGED_KEY)?;
        let last = self.store.last_row(LOG_FAMILY)?;
        let last = last.map(|(_, bytes)| codec::decode_entry(&bytes)).transpose()?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.store.put_meta(VOTE_KEY, &codec::encode_vote(vote))?;
        // C3: a vote that is forgotten could elect two leaders of one term.
        self.sync_to_disk().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Not synced: it is only a hint, and the log before it in the WAL is at least as new.
        match committed {
            Some(id) => self.store.put_meta(COMMITTED_KEY, &codec::encode_log_id(id)),
            None => self.store.delete_meta(COMMITTED_KEY),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.read_log_id(COMMITTED_KEY)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // Write all entries in one batch. Big-endian keys sort in the order of the log.
        let mut batch = WriteBatch::default();
        let mut written = Vec::new();
        for entry in entries {
            let bytes = codec::encode_entry(&entry)?;
            let family = self.store.column_family(LOG_FAMILY)?;
            let key = entry.log_id.index.to_be_bytes();
            batch.put_cf(family, key, &bytes);
            written.push((entry, bytes.len()));
        }

        self.store.write(batch)?;

        // Keep the new entries in memory too, so that they can be read without decoding.
        for (entry, size) in written {
            self.tail.lock().push(entry, size);
        }

        // C3: acknowledged only once it is on the disk. Appends that wait together share one fsync.
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || callback.io_completed(store.sync()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        *self.tail.lock() = LogTailCache::default();
        let from = last_log_id.map_or(0, |id| id.index.saturating_add(1));
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(
            self.store.column_family(LOG_FAMILY)?,
            from.to_be_bytes(),
            u64::MAX.to_be_bytes(),
        );
        self.store.write(batch)?;
        self.sync_to_disk().await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        *self.tail.lock() = LogTailCache::default();
        let upto = log_id.index.saturating_add(1);
        let mut batch = WriteBatch::default();
        // One atomic write, so that a crash never leaves a gap without the purge marker.
        batch.put_cf(
            self.store.column_family(META_FAMILY)?,
            PURGED_KEY,
            codec::encode_log_id(log_id),
        );
        batch.delete_range_cf(
            self.store.column_family(LOG_FAMILY)?,
            0_u64.to_be_bytes(),
            upto.to_be_bytes(),
        );
        self.store.write(batch)?;
        self.sync_to_disk().await
    }
}
