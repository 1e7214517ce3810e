//! Rewrites the files of a stopped lake without the erased text.
//!
//! Derived tables are cut first, and each file is a separate commit. An interruption therefore
//! leaves the lake intact, and repeating the order finishes the job.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use writ_audit::erasure::{ErasureFilter, ErasureOrder};
use writ_audit::{Record, RecordBody, detachable};
use writ_lake_query::lake_error::LakeError;
use writ_lake_store::bucket::{Bucket, RemainingVersions};
use writ_lake_store::delta::log::{CommittedFile, sha256_hex};
use writ_lake_store::delta::table;
use writ_lake_store::delta::table::{TableChange, file_error};
use writ_lake_store::derived;
use writ_lake_store::error::StoreError;
use writ_lake_store::ingest::run_blocking;
use writ_lake_store::lake_state::LakeState;
use writ_lake_store::records::row::RecordRow;
use writ_lake_store::records::{columns, data_files};
use writ_lake_store::verify::ProgressCallback;
use writ_model::Timestamp;

use crate::legal_hold::active_holds_message;
use crate::storage::{LockedStorage, StorageConfig};

/// The assumed maximum by which the lake's clock was set back after it received a record, in milliseconds.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;

/// Counts of the selected records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ErasureCounts {
    /// Records whose text and values can be erased.
    pub erasable: u64,
    /// Records that waited for an approval. The approval request also quotes the text, and stays
    /// because it is a control-plane event.
    pub approvals: u64,
}

/// A prepared erasure on a stopped lake.
#[derive(Debug)]
pub struct Eraser {
    storage: LockedStorage,
    filter: ErasureFilter,
    now: Timestamp,
    counts: ErasureCounts,
    /// The files that contain erasable records.
    files: Vec<CommittedFile>,
    /// The lake indexes of the erasable records in those files.
    indexes: Vec<u64>,
    bucket: Option<Arc<Bucket>>,
    /// The first lake index at which the derived tables contain erasable text.
    first_derived: Option<u64>,
    /// The receive time of the first erasable record, in microseconds of Unix time. 0 if it is unknown.
    first_received_at: Option<i64>,
}

/// One row of a file of records.
struct StoredRecordRow<'a> {
    index: u64,
    bytes: &'a [u8],
    chain: &'a [u8; 32],
    received_at: Option<i64>,
    record: Record,
}

fn damaged_lake_error(what: &str) -> StoreError {
    StoreError::State(format!("{what}: erasure stopped; run `writ audit verify`"))
}

fn decode_rows(
    part: &RecordBatch,
) -> impl Iterator<Item = Result<StoredRecordRow<'_>, StoreError>> {
    let binary = |name| part.column_by_name(name)?.as_binary_opt::<i32>();
    let received = part.column_by_name(columns::RECEIVED_COLUMN);
    let received = received.and_then(|times| times.as_primitive_opt::<TimestampMicrosecondType>());
    let stored = move |row| {
        let indexes = part.column_by_name("lake_index")?.as_primitive_opt::<Int64Type>()?;
        let bytes = binary(columns::RECORD_COLUMN)?.value(row);
        Some(StoredRecordRow {
            index: indexes.value(row).try_into().ok()?,
            bytes,
            chain: binary("chain")?.value(row).try_into().ok()?,
            received_at: received.filter(|times| times.is_valid(row)).map(|it| it.value(row)),
            record: Record::decode(bytes).ok()?,
        })
    };
    (0..part.num_rows())
        .map(move |row| stored(row).ok_or_else(|| damaged_lake_error("a record is damaged")))
}

impl Eraser {
    /// Opens the lake exclusively and finds the selected records. Erases nothing yet.
    pub async fn open_and_find_records(
        config: &StorageConfig,
        filter: ErasureFilter,
        now: Timestamp,
        progress: ProgressCallback<'_>,
    ) -> Result<Self, LakeError> {
        let refused = |why: String| Err(StoreError::NotErased(why).into());

        // Nothing may be erased under a legal hold.
        if let Some(hold) = &config.retention.legal_hold
            && !hold.is_empty()
        {
            return refused(active_holds_message(hold));
        }

        if !config.directory.join(table::DIRECTORY).is_dir() {
            return refused(format!("{} holds no lake", config.directory.display()));
        }

        // Erasing rewrites files, and the lake could not read them if another user wrote them.
        let metadata =
            std::fs::metadata(&config.directory).map_err(file_error(&config.directory))?;
        let owner = metadata.uid();
        if owner != rustix::process::geteuid().as_raw() {
            return refused(format!(
                "the lake's files are owned by user {owner}; run the command as that user"
            ));
        }

        let storage = LockedStorage::open(config).await?;
        let mut eraser = Self {
            storage,
            filter,
            now,
            counts: ErasureCounts::default(),
            files: Vec::new(),
            indexes: Vec::new(),
            bucket: config.bucket.clone(),
            first_derived: None,
            first_received_at: None,
        };

        run_blocking(|| eraser.scan_for_erasable(progress))?;
        Ok(eraser)
    }

    /// Returns the counts of the records found.
    #[must_use]
    pub fn counts(&self) -> ErasureCounts {
        self.counts
    }

    /// Reads all records, and notes those that are erasable and the files that hold them. Fails if
    /// the lake is under a legal hold.
    ///
    /// A record is erasable if the filter selects it and it still has text or values. A legal hold
    /// forbids all erasure, and is stated in the lake's retention records.
    fn scan_for_erasable(&mut self, progress: ProgressCallback<'_>) -> Result<(), StoreError> {
        let LockedStorage { opened, .. } = &self.storage;

        // Each retention record replaces the hold of the one before, so the last one counts.
        let mut hold = None;
        for listed in opened.table.visible_files() {
            let erasable_before = self.counts.erasable;
            let file = std::slice::from_ref(&listed.file);
            for batch in data_files::read_batches(opened.table.directory(), file) {
                let batch = batch?;
                for row in decode_rows(&batch) {
                    let StoredRecordRow { index, bytes, record, received_at, .. } = row?;
                    if let RecordBody::Retention(rule) = &record.body {
                        hold.clone_from(&rule.legal_hold);
                    }
                    if !Self::is_erasable(&self.filter, &record, bytes) {
                        continue;
                    }

                    // If the statement waited for an approval, the request also quotes its text.
                    // That copy is not erased, so these records are counted separately.
                    if let RecordBody::Intent(intent) = &record.body
                        && intent.approval.is_some()
                    {
                        self.counts.approvals += 1;
                    }
                    self.counts.erasable += 1;
                    self.indexes.push(index);
                    self.first_derived.get_or_insert(index);
                    self.first_received_at.get_or_insert(received_at.unwrap_or(0));
                }
            }

            // Only the files that hold an erasable record need to be rewritten.
            if self.counts.erasable > erasable_before {
                self.files.push(listed.clone());
            }
            progress(listed.file.end_index(), opened.position.frontier.size());
        }

        // Regardless of this command's options, a legal hold must be recorded as lifted before
        // anything is erased.
        if let Some(hold) = hold {
            return Err(StoreError::NotErased(active_holds_message(&hold)));
        }

        // Statements that were running when retention deleted their records remain only in the
        // derived tables, so those are searched too.
        self.scan_initial_open_records()
    }

    /// Counts the erasable records of the statements that were running when retention deleted older
    /// records. These exist only in the derived tables.
    fn scan_initial_open_records(&mut self) -> Result<(), StoreError> {
        let LockedStorage { directory, key, .. } = &self.storage;
        let open_batches = derived::initial_open_records(directory, key.public_keys())?;
        for batch in open_batches {
            for row in decode_rows(&batch) {
                let StoredRecordRow { bytes, record, .. } = row?;
                if Self::is_erasable(&self.filter, &record, bytes) {
                    self.counts.erasable += 1;
                    self.first_derived = Some(0);
                    self.first_received_at = Some(0);
                }
            }
        }
        Ok(())
    }

    /// Returns true if `filter` selects the record, and its stored `bytes` still have text to
    /// erase.
    fn is_erasable(filter: &ErasureFilter, record: &Record, bytes: &[u8]) -> bool {
        filter.matches(record) && detachable::strip_detachable_section(bytes).is_some()
    }

    /// Returns a function that finds the bucket's old object versions that hold the records' text. Call it after the erasure.
    pub fn remaining_versions_finder(
        &self,
    ) -> impl FnOnce() -> Result<RemainingVersions, StoreError> + use<> {
        // Files only grow by merging, but retention cuts the start off the oldest one.
        let oldest = self.storage.opened.files.first().map(|it| it.first);
        let first = self
            .files
            .first()
            .map(|it| it.file.first)
            .filter(|it| Some(*it) != oldest)
            .unwrap_or(0);

        let bucket = self.bucket.clone();
        let indexes = self.indexes.clone();
        let since_ms = self
            .first_received_at
            .map(|at| u64::try_from(at / 1_000).unwrap_or(0).saturating_sub(CLOCK_SKEW_MS_MAX));

        move || {
            bucket.zip(since_ms).map_or(Ok(RemainingVersions::default()), |(it, since_ms)| {
                it.find_remaining_versions(first, &indexes, since_ms)
            })
        }
    }

    /// Erases the records' text and values, on disk and in the bucket. `reason` is stored for
    /// auditors.
    ///
    /// Each data file that holds such a record is replaced by a copy without that content.
    pub fn erase(self, reason: &str, progress: ProgressCallback<'_>) -> Result<(), StoreError> {
        let Self { storage, filter, now, files, first_derived, counts, .. } = self;
        let LockedStorage { directory, key, mirror, publisher, opened, checkpoint, lock: _lock } =
            storage;
        let mut table = opened.table;
        let position = opened.position;

        // This is the first lake index whose text must go. It is unset if the scan found nothing.
        let Some(first_derived) = first_derived else { return Ok(()) };

        // A verifier accepts a record without its text only if a signed order covers it, so the
        // order goes into every commit below.
        let record_count = position.frontier.size();
        let order = ErasureOrder {
            lake: table.id().to_owned(),
            records: record_count,
            filter,
            erasable_count: counts.erasable,
            reason: reason.to_owned(),
            at: now,
        };
        let erasure = order.sign(&key);

        // The derived tables, which summarize the records, hold copies of the text. We delete their
        // rows from that index on, and the lake derives them again later.
        derived::truncate_tables_from_index(&directory, first_derived, &key)?;
        if let Some(publisher) = publisher {
            publisher.publish_after_erasure(now)?;
        }

        // Each file is its own commit, so an interrupted erasure leaves the lake intact.
        let checkpoint_number = checkpoint.as_ref().map_or(0, |last| last.number);
        for CommittedFile { file, sha256: committed_hash } in files {
            // Rewriting a tampered file would make it look authentic.
            let path = table.directory().join(&file.path);
            let actual_hash = sha256_hex(&std::fs::read(&path).map_err(file_error(&path))?);
            if actual_hash != committed_hash {
                return Err(damaged_lake_error(&format!("{} was altered", file.path)));
            }

            let batches = data_files::read_batches(table.directory(), std::slice::from_ref(&file));
            let erased = batches.map(|batch| erase_from_batch(&batch?, &erasure.order));
            let added = data_files::write(table.directory(), file.first, file.count, erased)?;
            progress(file.end_index(), record_count);

            let change = TableChange::Erase { erasure: erasure.clone(), added, replaced: file };
            table.commit(change, checkpoint_number, now)?;
            table.remove_all_replaced_files();
        }

        // If the lake has a bucket, bring it up to date with the rewritten files.
        let Some(mirror) = mirror else { return Ok(()) };
        let current_files = table.visible_files().map(|listed| listed.file.clone()).collect();
        let state =
            LakeState::new(directory, key.public_keys(), current_files, position, None, checkpoint);
        mirror.sync_bucket(&state)
    }
}

/// Returns the same records without the text that the order covers. All columns are rebuilt from
/// the remaining bytes.
fn erase_from_batch(part: &RecordBatch, order: &ErasureOrder) -> Result<RecordBatch, StoreError> {
    let again = |row: Result<StoredRecordRow<'_>, StoreError>| {
        let StoredRecordRow { index, bytes, chain, received_at, record } = row?;
        let row = match detachable::strip_detachable_section(bytes) {
            Some(bare) if order.covers(index, &record) => {
                RecordRow::new(index, &record.without_detachable(), bare.to_vec(), chain)
            }
            _ => RecordRow::new(index, &record, bytes.to_vec(), chain),
        };
        Ok(RecordRow { received_at, ..row })
    };
    Ok(columns::to_batch(&decode_rows(part).map(again).collect::<Result<Vec<_>, StoreError>>()?)?)
}
