//! A single RocksDB database for all durable data: the Raft log, the vote and the event log.
//!
//! The write-ahead log is flushed manually, so that nothing reaches the disk by accident. A write
//! that is acknowledged without a sync is therefore lost in a crash, which the durability test
//! detects (C3).

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBRecoveryMode, Direction, ErrorKind, IteratorMode,
    Options, WriteBatch,
};
use tokio::sync::watch;
use writ_control_core::{ChainError, ChainLinks, EventEnvelope, EventHash, EventReadError};
use writ_model::EventSeq;

use super::sync_watermark;
use super::sync_watermark::SyncWatermark;

/// The column family of Raft log entries, keyed by index.
pub(super) const LOG_FAMILY: &str = "log";
/// The column family of single values, such as the vote and log positions.
pub(super) const META_FAMILY: &str = "meta";
/// The column family of events, keyed by sequence number.
const EVENTS_FAMILY: &str = "events";
const SHIPPING_POSITION_KEY: &str = "shipped";
const MEMBER_IDENTITY_KEY: &str = "member";
const COLUMN_FAMILIES: [&str; 3] = [LOG_FAMILY, META_FAMILY, EVENTS_FAMILY];
/// Maximum size of the write-ahead log before memtables are flushed, in bytes.
const WAL_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Soft limit on a page of events, in bytes. The last event may exceed it. A page fits into one
/// gRPC message.
pub const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The durability of acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// C3: fsync before anything is acknowledged. The only choice outside tests.
    Synced,
    /// No fsync, so acknowledged writes can be lost. The tests of C3 must detect this.
    Lost,
}

/// An error from opening the store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process holds the store's lock.
    #[error("{0} is in use by another control plane; stop it first")]
    InUse(PathBuf),
    /// C3: acknowledged data can no longer be read.
    #[error(
        "the control plane's store at {path} is damaged, and continuing would lose acknowledged writes: {reason}; check the disk, \
         then restore the last backup"
    )]
    Damaged {
        /// The store's directory.
        path: PathBuf,
        /// The damage that was detected.
        reason: String,
    },
    /// RocksDB failed to open the store for another reason.
    #[error("could not open the control plane's store at {path}: {reason}")]
    Open {
        /// The store's directory.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
}

/// The open database.
pub struct RaftStore {
    db: DB,
    options: Options,
    durability: Durability,
    synced: SyncWatermark,
    /// Dropped after the database: fields are dropped in this order.
    closed: watch::Sender<()>,
}

impl std::fmt::Debug for RaftStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftStore").field("path", &self.db.path()).finish_non_exhaustive()
    }
}

pub(super) fn to_io_error(error: rocksdb::Error) -> io::Error {
    io::Error::other(error)
}

/// Converts an error from reading an event. The kind is `Unsupported` if the event needs a newer
/// version.
fn event_read_error(error: EventReadError) -> io::Error {
    match error {
        EventReadError::Newer(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        EventReadError::Damaged(_) => io::Error::other(error),
    }
}

/// Converts an error from applying an event. The kind is `Unsupported` if the event needs a newer
/// version.
pub(super) fn event_apply_error(error: ChainError) -> io::Error {
    match error {
        ChainError::Newer(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        other => io::Error::other(other),
    }
}

fn db_options(recovery: DBRecoveryMode) -> Options {
    let mut options = column_family_options();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_manual_wal_flush(true);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.enable_statistics();
    options.set_statistics_level(rocksdb::statistics::StatsLevel::ExceptHistogramOrTimers);
    // Flush all column families atomically.
    options.set_atomic_flush(true);
    options.set_wal_recovery_mode(recovery);
    options
}

fn column_families() -> [ColumnFamilyDescriptor; 3] {
    COLUMN_FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, column_family_options()))
}

/// RocksDB's default compression depends on how it was built, and every build must read these files.
fn column_family_options() -> Options {
    let mut options = Options::default();
    options.set_compression_type(rocksdb::DBCompressionType::Zstd);
    options
}

/// Opens the database, and fails rather than lose synced data. By default, RocksDB drops everything
/// after a corrupt record.
fn open_without_data_loss(path: &Path) -> Result<(DB, Options), rocksdb::Error> {
    let strict = db_options(DBRecoveryMode::TolerateCorruptedTailRecords);
    let damage = match DB::open_cf_descriptors(&strict, path, column_families()) {
        Err(error) if error.kind() == ErrorKind::Corruption => error,
        opened => return opened.map(|db| (db, strict)),
    };
    // A power failure can also leave corrupt records that were never acknowledged. A read-only open
    // checks this without changing anything.
    let lenient = db_options(DBRecoveryMode::PointInTime);
    let readable = DB::open_cf_descriptors_read_only(&lenient, path, column_families(), false)?;
    let upto = readable.latest_sequence_number();
    drop(readable);
    if sync_watermark::read_watermark(path).is_some_and(|synced| synced <= upto) {
        return DB::open_cf_descriptors(&lenient, path, column_families()).map(|db| (db, lenient));
    }
    Err(damage)
}

impl RaftStore {
    /// Opens or creates the store at `path`. Fails if the store has lost writes that were synced.
    pub fn open(path: &Path, durability: Durability) -> Result<Self, StoreError> {
        let damaged = |reason| StoreError::Damaged { path: path.to_owned(), reason };
        let (db, options) = open_without_data_loss(path).map_err(|error| {
            let kind = error.kind();
            let reason = error.into_string();
            match kind {
                ErrorKind::Corruption => damaged(reason),
                // RocksDB has no error kind for a store that is locked by another process.
                _ if reason.contains("lock") => StoreError::InUse(path.to_owned()),
                _ => StoreError::Open { path: path.to_owned(), reason },
            }
        })?;

        // RocksDB cannot tell a truncated write-ahead log from a shorter one. A separate file, the
        // watermark, records how many writes were synced.
        let last_write = db.latest_sequence_number();
        if let Some(last_synced) = sync_watermark::read_watermark(path)
            && last_synced > last_write
        {
            let reason =
                format!("it ends at write {last_write}, but {last_synced} writes were synced");
            return Err(damaged(reason));
        }

        let synced = SyncWatermark::open(path).map_err(|error| StoreError::Open {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self { db, options, durability, synced, closed: watch::Sender::new(()) })
    }

    /// Returns a receiver whose sender is dropped once the database is closed and its lock is
    /// released.
    #[must_use]
    pub fn watch_closed(&self) -> watch::Receiver<()> {
        self.closed.subscribe()
    }

    /// Returns RocksDB's count of write-ahead log syncs.
    #[must_use]
    pub fn wal_sync_count(&self) -> u64 {
        self.options.get_ticker_count(rocksdb::statistics::Ticker::WalFileSynced)
    }

    /// Makes every write so far durable (C3). Blocks for an fsync.
    pub(crate) fn sync(&self) -> io::Result<()> {
        match self.durability {
            Durability::Synced => {
                let upto = self.db.latest_sequence_number();
                self.db.flush_wal(true).map_err(to_io_error)?;
                self.synced.advance(upto)
            }
            Durability::Lost => Ok(()),
        }
    }

    pub(super) fn column_family(&self, name: &'static str) -> io::Result<&ColumnFamily> {
        self.db.cf_handle(name).ok_or_else(|| io::Error::other(format!("no column family {name}")))
    }

    pub(super) fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.db.write(batch).map_err(to_io_error)
    }

    pub(super) fn get_meta(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.db.get_cf(self.column_family(META_FAMILY)?, key).map_err(to_io_error)
    }

    pub(super) fn put_meta(&self, key: &str, value: &[u8]) -> io::Result<()> {
        self.db.put_cf(self.column_family(META_FAMILY)?, key, value).map_err(to_io_error)
    }

    pub(super) fn delete_meta(&self, key: &str) -> io::Result<()> {
        self.db.delete_cf(self.column_family(META_FAMILY)?, key).map_err(to_io_error)
    }

    /// Returns the single values whose keys begin with `prefix`, each with the rest of its key.
    pub(super) fn meta_texts_with_prefix(&self, prefix: &str) -> io::Result<Vec<(String, String)>> {
        let mode = IteratorMode::From(prefix.as_bytes(), Direction::Forward);
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(io::Error::other);

        let mut found = Vec::new();
        for row in self.db.iterator_cf(self.column_family(META_FAMILY)?, mode) {
            let (key, value) = row.map_err(to_io_error)?;
            let Some(rest) = key.strip_prefix(prefix.as_bytes()) else { break };
            found.push((text(rest)?, text(&value)?));
        }
        Ok(found)
    }

    /// Iterates over the rows of `family` in order, starting at key `from`.
    pub(super) fn iter_rows_from(
        &self,
        family: &'static str,
        from: u64,
    ) -> io::Result<impl Iterator<Item = io::Result<(u64, Box<[u8]>)>> + '_> {
        let start = from.to_be_bytes();
        let mode = IteratorMode::From(&start, Direction::Forward);
        let rows = self.db.iterator_cf(self.column_family(family)?, mode);
        Ok(rows.map(|row| {
            let (key, value) = row.map_err(to_io_error)?;
            Ok((decode_key(&key)?, value))
        }))
    }

    /// Returns the last row of `family`.
    pub(super) fn last_row(&self, family: &'static str) -> io::Result<Option<(u64, Box<[u8]>)>> {
        let mut rows = self.db.iterator_cf(self.column_family(family)?, IteratorMode::End);
        let Some(row) = rows.next() else { return Ok(None) };
        let (key, value) = row.map_err(to_io_error)?;
        Ok(Some((decode_key(&key)?, value)))
    }

    /// Returns the shipping position, in the shipper's own encoding.
    pub fn shipping_position(&self) -> io::Result<Option<Vec<u8>>> {
        self.get_meta(SHIPPING_POSITION_KEY)
    }

    /// Stores the shipping position. It is not synced, because a lost position can be recomputed.
    pub fn save_shipping_position(&self, position: &[u8]) -> io::Result<()> {
        self.put_meta(SHIPPING_POSITION_KEY, position)
    }

    /// Returns the serialized identity of the node that owns this store.
    pub(crate) fn member_identity(&self) -> io::Result<Option<Vec<u8>>> {
        self.get_meta(MEMBER_IDENTITY_KEY)
    }

    /// Durably stores the node's serialized identity.
    pub(crate) fn save_member_identity(&self, member: &[u8]) -> io::Result<()> {
        self.put_meta(MEMBER_IDENTITY_KEY, member)?;
        self.sync()
    }

    /// Deletes the events after `last`, which remain from an incomplete snapshot transfer.
    pub(super) fn delete_events_after(&self, last: EventSeq) -> io::Result<()> {
        if self.last_row(EVENTS_FAMILY)?.is_none_or(|(found, _)| found <= last.0) {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        let from = last.0.saturating_add(1);
        batch.delete_range_cf(
            self.column_family(EVENTS_FAMILY)?,
            from.to_be_bytes(),
            u64::MAX.to_be_bytes(),
        );
        self.write(batch)
    }

    pub(super) fn path(&self) -> &Path {
        self.db.path()
    }

    /// Returns the hash stored in event `seq`, or `None` if there is no such event.
    pub(crate) fn event_hash(&self, seq: EventSeq) -> io::Result<Option<EventHash>> {
        Ok(self.chain_links(seq)?.map(|links| links.hash()))
    }

    /// Returns the position of event `seq` in the hash chain, or `None` if there is no such event.
    pub(crate) fn chain_links(&self, seq: EventSeq) -> io::Result<Option<ChainLinks>> {
        let row = self
            .db
            .get_cf(self.column_family(EVENTS_FAMILY)?, seq.0.to_be_bytes())
            .map_err(to_io_error)?;
        row.map(|text| ChainLinks::parse_and_verify(&text).map_err(io::Error::other)).transpose()
    }

    /// Verifies that up to `limit` events after `checked` are intact and correctly chained. Returns
    /// the last verified position, which is `checked` itself if no events remain up to `end`.
    pub fn verify_chain(
        &self,
        checked: ChainLinks,
        end: EventSeq,
        limit: usize,
    ) -> io::Result<ChainLinks> {
        let rows = self.iter_rows_from(EVENTS_FAMILY, checked.seq().0.saturating_add(1))?;
        let rows = rows.take_while(|row| row.as_ref().map_or(true, |(seq, _)| *seq <= end.0));
        rows.take(limit).try_fold(checked, |before, row| {
            let links = ChainLinks::parse_and_verify(&row?.1).map_err(io::Error::other)?;
            links.check_follows(&before).map_err(io::Error::other)
        })
    }

    pub(super) fn put_event(
        &self,
        batch: &mut WriteBatch,
        envelope: &EventEnvelope,
    ) -> io::Result<()> {
        let key = envelope.seq.0.to_be_bytes();
        batch.put_cf(self.column_family(EVENTS_FAMILY)?, key, envelope.stored_json());
        Ok(())
    }

    /// Returns the events after `after` and up to `end`, in order and in their stored form. Stops
    /// once `bytes_max` bytes are reached. The result is empty only if there are no such events.
    pub(crate) fn read_raw_events(
        &self,
        after: EventSeq,
        end: EventSeq,
        bytes_max: usize,
    ) -> io::Result<Vec<String>> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for row in self.iter_rows_from(EVENTS_FAMILY, after.0.saturating_add(1))? {
            let (seq, text) = row?;
            if seq > end.0 || bytes >= bytes_max {
                break;
            }
            bytes += text.len();
            page.push(String::from_utf8(text.into_vec()).map_err(io::Error::other)?);
        }
        Ok(page)
    }

    /// Verifies and appends events copied from another store, which must follow `last`. Returns the
    /// chain position of the final event. Does not sync.
    pub(crate) fn append_stored_events(
        &self,
        last: ChainLinks,
        events: &[String],
    ) -> io::Result<ChainLinks> {
        let mut batch = WriteBatch::default();
        let last = events.iter().try_fold(last, |last, text| {
            let links = ChainLinks::parse_and_verify(text.as_bytes()).map_err(io::Error::other)?;
            let links = links.check_follows(&last).map_err(io::Error::other)?;
            batch.put_cf(self.column_family(EVENTS_FAMILY)?, links.seq().0.to_be_bytes(), text);
            Ok::<_, io::Error>(links)
        })?;
        self.write(batch)?;
        Ok(last)
    }

    /// Returns at most `limit` events in order, starting at `from`. Stops once [`PAGE_BYTES_MAX`]
    /// is reached. The result is empty only if there are no such events.
    pub fn read_events(&self, from: EventSeq, limit: usize) -> io::Result<Vec<EventEnvelope>> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for row in self.iter_rows_from(EVENTS_FAMILY, from.0)?.take(limit) {
            let text = String::from_utf8(row?.1.into_vec()).map_err(io::Error::other)?;
            bytes += text.len();
            match EventEnvelope::from_stored_json(&text) {
                Ok(envelope) => page.push(envelope),
                // Return the earlier events first: one of them may name the version that is
                // required.
                Err(_) if !page.is_empty() => break,
                Err(error) => return Err(event_read_error(error)),
            }
            if bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        Ok(page)
    }
}

fn decode_key(key: &[u8]) -> io::Result<u64> {
    key.try_into().map(u64::from_be_bytes).map_err(io::Error::other)
}
