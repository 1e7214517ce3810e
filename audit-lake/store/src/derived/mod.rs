//! Derived tables: sorted tables with one row per statement, session, column access or event.
//!
//! They are built in the background from committed records. One manifest lists the files of all
//! tables and the last record that they cover. Newer rows are read from `records`.
//!
//! The records remain the source of truth: if the manifest is missing or not signed by the lake,
//! queries use only the records. After retention, however, the records no longer show which
//! statements and sessions were open where the tables begin. The manifest is therefore signed with
//! the checkpoint key.

pub mod merging;
pub mod tables;
pub mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde::{Deserialize, Serialize};
pub use tables::{DerivedRows, Deriver, OpenRecords, storage_schema};
use writ_audit::keys::{CheckpointKeys, SigningKey};
use writ_node::atomic_file::{self, FileAccess};

use crate::delta::table::{DataFile, REPLACED_FILE_TTL, file_error, sync_to_disk};
use crate::error::StoreError;
use crate::records::data_files::WrittenFile;
use crate::records::value_sizes::LongValueSizes;
use crate::records::{columns, data_files};

/// The directory of the derived tables, next to that of the records.
pub const DIRECTORY: &str = "derived";
/// The manifest file.
pub const MANIFEST_FILE: &str = "tables.json";
/// The domain-separation prefix of the signed manifest.
const SIGNING_CONTEXT: &[u8] = b"writ derived tables v1\n";
/// The size of the records that one step derives and holds in memory, in bytes.
pub const STEP_BYTES: u64 = 16 * 1024 * 1024;
/// The size above which the records of open statements and sessions are set aside, instead of being
/// reread in every step.
pub const OPEN_RECORD_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// A derived table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DerivedTable {
    /// Statements that have ended.
    Statements,
    /// The columns that statements accessed.
    Access,
    /// Sessions that have ended.
    Sessions,
    /// All other records: control-plane events, refused connections, gaps, lake queries, and the
    /// facts behind decisions.
    Events,
    /// The sensitive values that clients received.
    Disclosures,
    /// The records of statements and sessions that had not ended.
    Open,
}

impl DerivedTable {
    /// The tables that have one file in each part.
    pub(crate) const OF_PARTS: [Self; 5] =
        [Self::Statements, Self::Access, Self::Sessions, Self::Events, Self::Disclosures];

    /// Returns the table of a file, or `None` if `name` is not `TABLE-ULID.parquet`.
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let (table, id) = name.strip_suffix(".parquet")?.split_once('-')?;
        Self::all().find(|it| it.name() == table && ulid::Ulid::from_string(id).is_ok())
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::OF_PARTS.into_iter().chain([Self::Open])
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Statements => "statements",
            Self::Access => "access",
            Self::Sessions => "sessions",
            Self::Events => "events",
            Self::Disclosures => "disclosures",
            Self::Open => "open",
        }
    }
}

/// A file of a derived table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedFile {
    /// The file's path, relative to the directory of the derived tables.
    pub path: String,
    /// The file's size, in bytes.
    pub size_bytes: u64,
    /// The file's SHA-256, in hexadecimal.
    pub sha256: String,
    /// The number of rows in the file.
    pub rows: u64,
    /// The sizes of the file's long values.
    pub long_values: LongValueSizes,
}

/// The derived files for a contiguous range of records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedPart {
    /// The end index (exclusive) of each step that built this part. The first step starts where the
    /// previous part ends.
    pub steps: Vec<u64>,
    /// The receive time of its newest record, in microseconds of Unix time.
    pub(crate) newest: i64,
    /// The records that were open at its start, or `None` if nothing precedes it.
    pub(crate) open_at_start: Option<DerivedFile>,
    /// The number of files that had been set aside at its start.
    pub(crate) set_aside_count: u64,
    /// A file for each table of [`DerivedTable::OF_PARTS`].
    pub files: BTreeMap<DerivedTable, DerivedFile>,
}

impl DerivedPart {
    /// The lake index after its last record.
    pub(crate) fn end_index(&self) -> u64 {
        self.steps.last().copied().unwrap_or(0)
    }

    fn all_files(&self) -> impl Iterator<Item = &DerivedFile> {
        self.files.values().chain(&self.open_at_start)
    }
}

/// The manifest of all derived tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedManifest {
    /// A hash of the SQL that derived the tables. Tables with a different hash are ignored and
    /// rebuilt.
    pub projection: String,
    /// The lake index of the first covered record. Retention has deleted earlier ones.
    pub begin: u64,
    /// The number of files ever set aside, including deleted ones.
    pub set_aside_count: u64,
    /// The derived files, grouped by contiguous range of records.
    pub parts: Vec<DerivedPart>,
    /// The files of open records. Each step reads and replaces the last one; the earlier ones are
    /// set aside.
    pub open: Vec<DerivedFile>,
}

impl Default for DerivedManifest {
    fn default() -> Self {
        Self {
            projection: tables::definition_hash(),
            begin: 0,
            set_aside_count: 0,
            parts: Vec::new(),
            open: Vec::new(),
        }
    }
}

impl DerivedManifest {
    /// The lake index after the last record that is in the tables.
    pub fn derived_end_index(&self) -> u64 {
        self.parts.last().map_or(self.begin, DerivedPart::end_index)
    }

    /// Returns a table's files, newest first, because most queries are about recent rows. Skips
    /// files whose rows all come from records before lake index `least`.
    pub fn table_files_newest_first(&self, table: DerivedTable, least: u64) -> Vec<&DerivedFile> {
        let parts = self.parts.iter().rev().take_while(|part| part.end_index() > least);
        match table {
            DerivedTable::Open => self.open.iter().rev().collect(),
            table => parts.filter_map(|part| part.files.get(&table)).collect(),
        }
    }

    /// Returns the files of all tables.
    pub(crate) fn all_files(&self) -> impl Iterator<Item = &DerivedFile> {
        self.parts.iter().flat_map(DerivedPart::all_files).chain(&self.open)
    }

    fn is_well_formed(&self) -> bool {
        let ends = self.parts.iter().flat_map(|part| part.steps.iter().copied());
        let is_whole = |part: &DerivedPart| {
            part.files.keys().eq(&DerivedTable::OF_PARTS) && part.end_index() > 0
        };
        std::iter::once(self.begin).chain(ends).is_sorted_by(|one, next| one < next)
            && self.parts.iter().all(is_whole)
            && (self.parts.is_empty() || !self.open.is_empty())
    }

    /// Returns this manifest if it fits records that start at lake index `first`, and an empty one
    /// otherwise.
    pub(crate) fn reset_if_begins_after(self, first: u64) -> Self {
        // Older records may have been deleted since, but none can have been added before the first.
        if self.begin <= first { self } else { Self { begin: first, ..Self::default() } }
    }

    /// Updates the manifest after retention has deleted the records before lake index `first`.
    /// Returns the files that are no longer needed.
    ///
    /// The derived tables are stored in parts, each covering a range of records. The parts before
    /// `first` are dropped. If `first` is not the end of a part, the whole manifest is reset.
    pub(crate) fn drop_parts_before(&mut self, first: u64) -> Vec<DerivedFile> {
        if first <= self.begin {
            return Vec::new();
        }

        let dropped_count = self.parts.partition_point(|part| part.end_index() <= first);
        let last_dropped = self.parts.iter().take(dropped_count).next_back();
        let is_at_part_boundary = last_dropped.is_some_and(|part| part.end_index() == first);
        if !is_at_part_boundary {
            // A part cannot be split, so all tables must be rebuilt.
            let old_manifest = std::mem::replace(self, Self { begin: first, ..Self::default() });
            return old_manifest.all_files().cloned().collect();
        }

        let dropped_parts: Vec<DerivedPart> = self.parts.drain(..dropped_count).collect();
        let mut files: Vec<DerivedFile> =
            dropped_parts.iter().flat_map(DerivedPart::all_files).cloned().collect();

        // `self.open` lists files with the records of unfinished statements and sessions, oldest
        // first. All but the last were set aside for being too large. Those set aside before the
        // first kept part began hold only deleted records, so we drop them.
        let set_aside_since = match self.parts.first() {
            Some(first_kept) => self.set_aside_count - first_kept.set_aside_count,
            None => 0,
        };
        // One more file is kept: the last one, which holds the currently open records.
        let kept_file_count =
            usize::try_from(set_aside_since).unwrap_or(usize::MAX).saturating_add(1);
        let dropped_file_count = self.open.len().saturating_sub(kept_file_count);
        files.extend(self.open.drain(..dropped_file_count));

        self.begin = first;
        files
    }
}

/// The manifest as it is stored.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignedDerivedManifest {
    pub(crate) derived: DerivedManifest,
    /// The signature by the lake's checkpoint key, in hexadecimal.
    signature: String,
}

impl SignedDerivedManifest {
    /// Returns the bytes to sign.
    fn bytes_to_sign(derived: &DerivedManifest) -> serde_json::Result<Vec<u8>> {
        Ok([SIGNING_CONTEXT, &serde_json::to_vec(derived)?].concat())
    }

    /// Signs the manifest `derived` with `key`.
    pub fn new(derived: DerivedManifest, key: &SigningKey) -> serde_json::Result<Self> {
        let signature = hex::encode(key.sign(&Self::bytes_to_sign(&derived)?));
        Ok(Self { derived, signature })
    }

    fn is_signed_by(&self, keys: &CheckpointKeys) -> bool {
        let bytes = Self::bytes_to_sign(&self.derived);
        let signature = hex::decode(&self.signature);
        let (Ok(bytes), Ok(signature)) = (bytes, signature) else { return false };
        keys.valid_for(self.derived.derived_end_index())
            .any(|key| key.is_valid_signature(&bytes, &signature))
    }
}

/// The reason why the manifest of the derived tables cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub enum DerivedManifestError {
    /// The file cannot be read.
    #[error("{0}")]
    Unreadable(std::io::Error),
    /// The file is not the JSON of a manifest.
    #[error("{0}")]
    Json(serde_json::Error),
    /// None of the lake's keys signed the manifest.
    #[error("the lake's key did not sign it")]
    Unsigned,
    /// The manifest is signed, but is not well formed.
    #[error("its parts are inconsistent or out of order")]
    Inconsistent,
}

/// Reads and verifies the manifest of the lake in `lake`. The error explains why it cannot be
/// trusted. A missing manifest, or one of another version, counts as empty.
pub fn read_verified_manifest(
    lake: &Path,
    keys: &CheckpointKeys,
) -> Result<DerivedManifest, DerivedManifestError> {
    let path = lake.join(DIRECTORY).join(MANIFEST_FILE);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(DerivedManifest::default()),
        read => read.map_err(DerivedManifestError::Unreadable)?,
    };

    // The projection is a hash of the SQL that derived the tables, and identifies the version.
    let json: serde_json::Value =
        serde_json::from_slice(&bytes).map_err(DerivedManifestError::Json)?;
    let projection = json.pointer("/derived/projection");
    let is_other_version = projection.is_some_and(|hash| *hash != tables::definition_hash());
    if is_other_version {
        return Ok(DerivedManifest::default());
    }

    let manifest: SignedDerivedManifest =
        serde_json::from_value(json).map_err(DerivedManifestError::Json)?;
    if !manifest.is_signed_by(keys) {
        return Err(DerivedManifestError::Unsigned);
    }

    let derived = manifest.derived;
    if derived.is_well_formed() { Ok(derived) } else { Err(DerivedManifestError::Inconsistent) }
}

/// Returns the current manifest, or an empty one if it cannot be trusted.
pub fn manifest_or_empty(lake: &Path, key: &CheckpointKeys) -> DerivedManifest {
    read_verified_manifest(lake, key).unwrap_or_else(|reason| {
        tracing::warn!(%reason, "derived/{MANIFEST_FILE} cannot be used; queries will read the records instead");
        DerivedManifest::default()
    })
}

/// Returns the end index of the next step, which covers about `bytes` of records. Returns `None` if
/// there are not enough records yet.
fn next_step_end_index(files: &[DataFile], from: u64, bytes: u64) -> Option<u64> {
    let mut wanted = bytes;
    for file in files.iter().filter(|file| file.end_index() > from) {
        let each = (file.record_bytes / file.count.max(1)).max(1);
        let first = file.first.max(from);
        if wanted.div_ceil(each) <= file.end_index() - first {
            return Some(first + wanted.div_ceil(each));
        }
        wanted = wanted.saturating_sub(each.saturating_mul(file.end_index() - first)).max(1);
    }
    None
}

/// The current time, and the time since which records have waited if nothing was derived yet. Both
/// are in microseconds of Unix time.
#[derive(Debug, Clone, Copy)]
pub struct DeriveTimes {
    pub(crate) started_at: i64,
    pub(crate) now: i64,
    /// The longest that records wait, in microseconds.
    pub(crate) delay_us: i64,
}

/// Extends the derived tables, which summarize the audit records, by one step. Returns true if it
/// derived any records, and false if no step is due.
///
/// A step is due once `bytes` of records are waiting or, with `patience`, once fewer have waited
/// too long. `derive` computes the rows, which are stored as a new part (one file for each table).
/// `before_visible` gets the new manifest before queries do.
///
/// Only the lake's own process may call this, and never concurrently.
pub fn derive_next_part(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    bytes: u64,
    patience: Option<DeriveTimes>,
    key: &SigningKey,
    derive: Deriver,
    before_visible: &dyn Fn(&DerivedManifest),
) -> Result<bool, StoreError> {
    // Drop what was derived from records that retention has deleted.
    let first_retained = files.first().map_or(0, |file| file.first);
    let mut manifest =
        manifest_or_empty(lake, key.public_keys()).reset_if_begins_after(first_retained);
    let directory = lake.join(DIRECTORY);
    let mut obsolete_files = manifest.drop_parts_before(first_retained);

    let from = manifest.derived_end_index();
    let Some(end) = due_step_end_index(&manifest, files, bytes, patience) else {
        // No step is due, but the manifest must still record any dropped parts.
        if !obsolete_files.is_empty() {
            write_manifest(&directory, &manifest, key)?;
            remove_stale_files(&directory, &manifest, obsolete_files)?;
        }
        return Ok(false);
    };

    // Derive the rows, continuing the statements and sessions that the last step left open.
    let open_before = read_current_open_records(&directory, &manifest)?;
    let mut rows = derive(lake, files, from..end, open_before)?;
    if let Some(times) = patience {
        // Retention expires a part by its newest receive time. The clock may have been ahead when
        // the records arrived, so we allow no time later than now.
        rows.newest = rows.newest.min(times.now);
    }

    append_part(&directory, &mut manifest, rows, end)?;
    obsolete_files.extend(merging::merge_parts_if_due(&directory, &mut manifest)?);

    // Writing the manifest makes the new part visible to queries.
    before_visible(&manifest);
    write_manifest(&directory, &manifest, key)?;
    remove_stale_files(&directory, &manifest, obsolete_files)?;
    Ok(true)
}

/// Returns the lake index at which the next step ends, or `None` if no step is due. A step takes
/// `bytes` of records, or all that there are if they have waited too long for a full step.
fn due_step_end_index(
    derived: &DerivedManifest,
    files: &[DataFile],
    bytes: u64,
    patience: Option<DeriveTimes>,
) -> Option<u64> {
    let from = derived.derived_end_index();
    if let Some(end) = next_step_end_index(files, from, bytes) {
        return Some(end);
    }

    let DeriveTimes { started_at, now, delay_us } = patience?;
    let waiting_since = derived.parts.last().map_or(started_at, |part| part.newest);
    let is_late = waiting_since < now.saturating_sub(delay_us);
    let records_end = files.last()?.end_index();
    (is_late && records_end > from).then_some(records_end)
}

/// Reads the records of the statements and sessions that the last step left open.
fn read_current_open_records(
    directory: &Path,
    derived: &DerivedManifest,
) -> Result<OpenRecords, StoreError> {
    let records = match derived.open.last() {
        Some(file) => read_open_records_or_reset(directory, file)?,
        None => Vec::new(),
    };
    Ok(OpenRecords { records, has_set_aside: derived.set_aside_count > 0 })
}

/// Writes the `rows` that were derived from the records up to lake index `end`, and adds them to
/// the manifest `derived` as a new part, with one file for each table.
///
/// The records of statements and sessions that have not ended are open. The last file in
/// `derived.open` holds them, as input for the next step.
fn append_part(
    directory: &Path,
    derived: &mut DerivedManifest,
    rows: DerivedRows,
    end: u64,
) -> Result<(), StoreError> {
    let DerivedRows { parts, open, is_set_aside, newest } = rows;

    // The part keeps the file of open records that it started from, so that it can be derived
    // again.
    let mut files = BTreeMap::new();
    for (table, batch) in parts {
        files.insert(table, write_batch(directory, table, batch)?);
    }
    let open_at_start = derived.open.pop();
    let set_aside_count = derived.set_aside_count;
    derived.parts.push(DerivedPart {
        steps: vec![end],
        newest,
        open_at_start,
        set_aside_count,
        files,
    });

    // Store the records that are open now. If they are too large to read in every step, they are
    // set aside: their file stays in the list, and an empty one follows it for the next step.
    let schema = open.schema();
    derived.open.push(write_batch(directory, DerivedTable::Open, open)?);
    if is_set_aside {
        derived.set_aside_count += 1;
        let no_rows = RecordBatch::new_empty(schema);
        derived.open.push(write_batch(directory, DerivedTable::Open, no_rows)?);
    }
    Ok(())
}

/// Reads a file of open records. If it is damaged, deletes the manifest so that all tables are
/// rebuilt, because later parts depend on this file.
fn read_open_records_or_reset(
    directory: &Path,
    stored: &DerivedFile,
) -> Result<Vec<RecordBatch>, StoreError> {
    let path = directory.join(&stored.path);
    let list = directory.join(MANIFEST_FILE);
    let bytes = std::fs::read(&path).map_err(file_error(&path));
    let bytes = match bytes {
        Ok(bytes) if crate::delta::log::sha256_hex(&bytes) == stored.sha256 => Bytes::from(bytes),
        damaged => {
            std::fs::remove_file(&list).map_err(file_error(&list))?;
            let altered = || StoreError::State(format!("derived/{} was altered", stored.path));
            return Err(damaged.err().unwrap_or_else(altered));
        }
    };
    let reader = ParquetRecordBatchReaderBuilder::try_new(bytes)?.build()?;
    let again = |batch: RecordBatch| {
        RecordBatch::try_new(columns::schema(), batch.columns().to_vec()).map_err(StoreError::from)
    };
    reader.map(|batch| again(batch?)).collect()
}

/// Writes `rows` to a new file of `table` in `directory`. Removes the file on failure.
pub fn write_batch(
    directory: &Path,
    table: DerivedTable,
    rows: RecordBatch,
) -> Result<DerivedFile, StoreError> {
    let count = rows.num_rows() as u64;
    let schema = rows.schema();
    write_batches(directory, table, count, schema, [Ok(rows)])
}

/// Writes `parts`, `rows` rows in total, to a new file of a table. Removes the file on failure.
fn write_batches(
    directory: &Path,
    table: DerivedTable,
    rows: u64,
    schema: SchemaRef,
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<DerivedFile, StoreError> {
    let name = format!("{}-{}.parquet", table.name(), ulid::Ulid::generate());
    let path = directory.join(&name);
    match data_files::write_batches(&path, schema, rows, parts) {
        Ok(WrittenFile { size_bytes, sha256, long_values, .. }) => {
            Ok(DerivedFile { path: name, size_bytes, sha256, rows, long_values })
        }
        Err(error) => {
            // The error that counts is the first one.
            let _removed = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// Atomically replaces the manifest. Readers see the old or the new one, and the files of either
/// exist.
pub fn write_manifest(
    directory: &Path,
    derived: &DerivedManifest,
    key: &SigningKey,
) -> Result<(), StoreError> {
    let path = directory.join(MANIFEST_FILE);
    let signed = SignedDerivedManifest::new(derived.clone(), key)
        .and_then(|signed| serde_json::to_vec(&signed));
    let text = signed.map_err(|error| StoreError::State(error.to_string()))?;
    // Make the files that it refers to durable first.
    sync_to_disk(directory)?;
    atomic_file::write(&path, &text, FileAccess::Shared).map_err(file_error(&path))
}

/// Deletes replaced files and leftovers of interrupted writes, once no query can still be reading
/// them.
fn remove_stale_files(
    directory: &Path,
    derived: &DerivedManifest,
    replaced: Vec<DerivedFile>,
) -> Result<(), StoreError> {
    let modified_time = |path: &Path| {
        std::fs::metadata(path).and_then(|file| file.modified()).map_err(file_error(path))
    };
    // The manifest was just written, so its time is the present by the file system's clock.
    let now = modified_time(&directory.join(MANIFEST_FILE))?;

    // A file's grace period runs from its modification time, so restart it for replaced files.
    for replaced_file in replaced {
        let path = directory.join(replaced_file.path);
        let file = std::fs::File::options().write(true).open(&path).map_err(file_error(&path))?;
        file.set_modified(now).map_err(file_error(&path))?;
    }

    // Delete the unreferenced files whose grace period is over.
    let grace_period = Duration::from_millis(REPLACED_FILE_TTL.0);
    let unreferenced = unreferenced_files(directory, derived)?;
    for path in unreferenced {
        let modified_at = modified_time(&path)?;
        let is_stale = now.duration_since(modified_at).is_ok_and(|age| age > grace_period);
        if is_stale {
            std::fs::remove_file(&path).map_err(file_error(&path))?;
        }
    }

    Ok(())
}

/// Returns the files that the manifest does not refer to.
fn unreferenced_files(
    directory: &Path,
    derived: &DerivedManifest,
) -> Result<Vec<PathBuf>, StoreError> {
    let named: BTreeSet<&str> =
        derived.all_files().map(|file| file.path.as_str()).chain([MANIFEST_FILE]).collect();
    let mut names =
        crate::delta::log::sorted_file_names(directory).map_err(file_error(directory))?;
    names.retain(|name| !named.contains(name.as_str()));
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

/// Returns the records that were open where the derived tables begin.
pub fn initial_open_records(
    lake: &Path,
    key: &CheckpointKeys,
) -> Result<Vec<RecordBatch>, StoreError> {
    let derived = manifest_or_empty(lake, key);
    let before =
        derived.parts.first().map_or(derived.open.last(), |part| part.open_at_start.as_ref());
    before
        .map_or(Ok(Vec::new()), |before| read_open_records_or_reset(&lake.join(DIRECTORY), before))
}

/// Deletes everything derived from the records at lake index `from` and later, including the files.
/// There must be no concurrent readers.
///
/// The derived tables are stored in parts, each covering a range of records. A part cannot be
/// split, so the one that contains `from` is deleted too.
pub fn truncate_tables_from_index(
    lake: &Path,
    from: u64,
    key: &SigningKey,
) -> Result<(), StoreError> {
    let directory = lake.join(DIRECTORY);
    let mut derived = manifest_or_empty(lake, key.public_keys());
    let kept_count = derived.parts.partition_point(|part| part.end_index() <= from);
    let removed_parts = derived.parts.split_off(kept_count);

    if derived.parts.is_empty() {
        // Nothing remains, so the tables start again from the same first record.
        derived = DerivedManifest { begin: derived.begin, ..DerivedManifest::default() };
    } else if let Some(first_kept) = derived.parts.first()
        && let Some(first_removed) = removed_parts.into_iter().next()
    {
        // `derived.open` lists files with the records of unfinished statements and sessions. We
        // restore it as it was when the first removed part began: the files that had been set aside
        // for their size by then, followed by the one that the part started from.
        let set_aside_files = first_removed.set_aside_count - first_kept.set_aside_count;
        let kept_file_count = usize::try_from(set_aside_files).unwrap_or(usize::MAX);
        derived.open.truncate(kept_file_count);
        derived.open.extend(first_removed.open_at_start);
        derived.set_aside_count = first_removed.set_aside_count;
    }

    write_manifest(&directory, &derived, key)?;
    remove_unreferenced_files(&directory, &derived)
}

/// Deletes the files that the manifest does not refer to. There must be no concurrent readers.
pub(crate) fn remove_unreferenced_files(
    directory: &Path,
    derived: &DerivedManifest,
) -> Result<(), StoreError> {
    let remove = |path: &PathBuf| std::fs::remove_file(path).map_err(file_error(path));
    unreferenced_files(directory, derived)?.iter().try_for_each(remove)
}
