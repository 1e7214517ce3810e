//! Tables as auditors read them: one row for each thing, sorted, made beside ingest of records that are there already. A list says
//! which files they have and up to which record, one for all of them. What is newer is read from `records`.
//!
//! Records stay what is believed: without the list, or with one that the lake did not sign, all answers come from them. What had not ended
//! where the tables begin is the one thing that they do not say once older ones went, so the list is signed with the checkpoint key.

mod merging;
mod tables;
#[cfg(test)]
mod tests;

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
use tokio_util::sync::CancellationToken;
use writ_audit::{PublicKey, SigningKey};
use writ_proto::node::Clock;

use crate::data_files::Written;
use crate::error::StoreError;
use crate::lake::Shared;
use crate::long::Long;
use crate::table::{DataFile, MERGED_KEPT, file_error, sync};
use crate::{columns, data_files};

pub(crate) use tables::{Open, Rows, derive, over, plain};

/// The directory of the tables, beside that of the records.
pub(crate) const DIRECTORY: &str = "derived";
/// The list of their files.
pub(crate) const LIST: &str = "tables.json";
/// What is signed of the list begins so; keeps the signature from standing for anything else.
const CONTEXT: &[u8] = b"writ derived tables v1\n";
/// Records of so many bytes are derived at once, and are in memory meanwhile.
const STEP_BYTES: u64 = 16 * 1024 * 1024;
/// A step that fails is tried again with half of it, down to this.
const STEP_BYTES_MIN: u64 = 1024 * 1024;
/// The records of what has not ended are read again for each step. Where they have more bytes than this they are set aside.
const OPEN_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// How often it is looked whether a step is due.
const STEP_EVERY: Duration = Duration::from_secs(1);
/// Steps get a third of the time that another thread gets where there are too few cores.
const NICENESS: i32 = 5;
/// How long it is left alone where even the smallest step fails.
const FAILED_PAUSE: Duration = Duration::from_secs(60);
/// Records wait for so long to be derived, in microseconds, however few they are: they go as they were derived.
const WAIT_MAX_US: i64 = 24 * 3_600 * 1_000_000;
/// What a byte of a file is in memory, where an earlier version did not say.
const UNPACKED_TIMES: u64 = 5;

/// A derived table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Table {
    /// Statements that have ended.
    Statements,
    /// What statements used.
    Access,
    /// Sessions that have ended.
    Sessions,
    /// What is about neither: events of the control plane, refused connections, gaps, questions, and what decisions were asked about.
    Events,
    /// The records of statements and sessions that had not ended.
    Open,
}

impl Table {
    /// Those that each part has a file of.
    pub(crate) const OF_PARTS: [Self; 4] =
        [Self::Statements, Self::Access, Self::Sessions, Self::Events];

    fn name(self) -> &'static str {
        match self {
            Self::Statements => "statements",
            Self::Access => "access",
            Self::Sessions => "sessions",
            Self::Events => "events",
            Self::Open => "open",
        }
    }
}

/// A file of a derived table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) path: String,
    pub(crate) size_bytes: u64,
    pub(crate) sha256: String,
    pub(crate) rows: u64,
    #[serde(default, skip_serializing_if = "Long::is_none")]
    pub(crate) long: Long,
}

/// What was derived of neighbouring records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The lake index after the last record of each step that it was made in. The first step begins where the part before ends.
    pub(crate) steps: Vec<u64>,
    /// When the lake had the last of its records, in microseconds of Unix time.
    pub(crate) newest: i64,
    /// What had not ended where it begins; `None`: nothing was before it.
    pub(crate) before: Option<Stored>,
    /// How many files had been set aside by then.
    pub(crate) aside: u64,
    /// A file for each table of [`Table::OF_PARTS`].
    pub(crate) files: BTreeMap<Table, Stored>,
}

impl Part {
    /// The lake index after its last record.
    pub(crate) fn end(&self) -> u64 {
        self.steps.last().copied().unwrap_or(0)
    }

    fn all_files(&self) -> impl Iterator<Item = &Stored> {
        self.files.values().chain(&self.before)
    }
}

/// The files of all derived tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Derived {
    /// How they came from the records. What was derived otherwise is not read, and made again.
    projection: String,
    /// The lake index of the first record that is in them: those before it went.
    pub(crate) begin: u64,
    /// How many files have been set aside, with those that went.
    aside: u64,
    pub(crate) parts: Vec<Part>,
    /// What has not ended: the last file is read and replaced with each step; what was set aside stays before it.
    pub(crate) open: Vec<Stored>,
}

impl Default for Derived {
    fn default() -> Self {
        Self {
            projection: tables::projection(),
            begin: 0,
            aside: 0,
            parts: Vec::new(),
            open: Vec::new(),
        }
    }
}

impl Derived {
    /// The lake index after the last record that is in the tables.
    pub(crate) fn end(&self) -> u64 {
        self.parts.last().map_or(self.begin, Part::end)
    }

    /// A table's files, the newest first: most questions are about what was last. Without those where all rows come from records
    /// before lake index `least`.
    pub(crate) fn files(&self, table: Table, least: u64) -> Vec<&Stored> {
        let parts = self.parts.iter().rev().take_while(|part| part.end() > least);
        match table {
            Table::Open => self.open.iter().rev().collect(),
            table => parts.filter_map(|part| part.files.get(&table)).collect(),
        }
    }

    fn is_sound(&self) -> bool {
        let ends = self.parts.iter().flat_map(|part| part.steps.iter().copied());
        let is_whole = |part: &Part| part.files.keys().eq(&Table::OF_PARTS) && part.end() > 0;
        std::iter::once(self.begin).chain(ends).is_sorted_by(|one, next| one < next)
            && self.parts.iter().all(is_whole)
            && (self.parts.is_empty() || !self.open.is_empty())
    }

    /// The same, where it goes with records that begin at lake index `first`; else nothing is derived.
    pub(crate) fn of(self, first: u64) -> Self {
        // Older records may have gone in the meantime, but none can have come before the first.
        if self.begin <= first { self } else { Self { begin: first, ..Self::default() } }
    }

    /// Lets go of what comes from records before lake index `first`, which are not there any more; returns the files.
    pub(crate) fn forget(&mut self, first: u64) -> Vec<Stored> {
        if first <= self.begin {
            return Vec::new();
        }
        let gone = self.parts.partition_point(|part| part.end() <= first);
        let begin = gone.checked_sub(1).and_then(|last| self.parts.get(last)).map(Part::end);
        if begin != Some(first) {
            // It was made of other parts than those that went, and is made again.
            let all = std::mem::replace(self, Self { begin: first, ..Self::default() });
            let files = all.parts.iter().flat_map(Part::all_files).chain(&all.open);
            return files.cloned().collect();
        }
        let parts: Vec<Part> = self.parts.drain(..gone).collect();
        let mut files: Vec<Stored> = parts.iter().flat_map(Part::all_files).cloned().collect();
        let newer = self.aside - self.parts.first().map_or(self.aside, |part| part.aside);
        // The last file is what has not ended now.
        let kept = usize::try_from(newer).unwrap_or(usize::MAX).saturating_add(1);
        files.extend(self.open.drain(..self.open.len().saturating_sub(kept)));
        self.begin = first;
        files
    }
}

/// The list as it is written.
#[derive(Serialize, Deserialize)]
struct SignedList {
    derived: Derived,
    /// By the lake's checkpoint key, in hexadecimal.
    signature: String,
}

impl SignedList {
    /// What is signed.
    fn bytes(derived: &Derived) -> serde_json::Result<Vec<u8>> {
        Ok([CONTEXT, &serde_json::to_vec(derived)?].concat())
    }

    fn new(derived: Derived, key: &SigningKey) -> serde_json::Result<Self> {
        let signature = hex::encode(key.sign(&Self::bytes(&derived)?));
        Ok(Self { derived, signature })
    }

    fn is_by(&self, keys: &[PublicKey]) -> bool {
        let (bytes, signature) = (Self::bytes(&self.derived), hex::decode(&self.signature));
        let (Ok(bytes), Ok(signature)) = (bytes, signature) else { return false };
        keys.iter().any(|key| key.verifies(&bytes, &signature))
    }
}

/// What the list of the lake in `lake` says; an error is why it cannot be believed. One of another version says nothing.
pub(crate) fn said(lake: &Path, keys: &[PublicKey]) -> Result<Derived, String> {
    let path = lake.join(DIRECTORY).join(LIST);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Derived::default()),
        read => read.map_err(|error| error.to_string())?,
    };
    let said: serde_json::Value =
        serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
    let is_other = |said: &serde_json::Value| {
        said.get("projection").is_some_and(|said| *said != tables::projection())
    };
    if is_other(&said) || said.get("derived").is_some_and(is_other) {
        return Ok(Derived::default());
    }
    let said: SignedList = serde_json::from_value(said).map_err(|error| error.to_string())?;
    if !said.is_by(keys) {
        return Err("the lake's key did not sign it".to_owned());
    }
    let derived = said.derived;
    if derived.is_sound() { Ok(derived) } else { Err("its parts are in disorder".to_owned()) }
}

/// The derived tables as they are now.
pub(crate) fn read(lake: &Path, key: PublicKey) -> Derived {
    said(lake, &[key]).unwrap_or_else(|reason| {
        tracing::warn!(%reason, "derived/{LIST} cannot be used; answers come from the records");
        Derived::default()
    })
}

/// Where the next step ends: where its records have so many bytes. `None`: there are not enough yet.
fn next_end(files: &[DataFile], from: u64, bytes: u64) -> Option<u64> {
    let mut wanted = bytes;
    for file in files.iter().filter(|file| file.end() > from) {
        let all = file.record_bytes.unwrap_or(file.size_bytes.saturating_mul(UNPACKED_TIMES));
        let each = (all / file.count.max(1)).max(1);
        let first = file.first.max(from);
        if wanted.div_ceil(each) <= file.end() - first {
            return Some(first + wanted.div_ceil(each));
        }
        wanted = wanted.saturating_sub(each.saturating_mul(file.end() - first)).max(1);
    }
    None
}

/// What time it is, and since when records wait where nothing was derived yet; in microseconds of Unix time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) begun: i64,
    pub(crate) now: i64,
}

/// Derives the next part from records of so many bytes, or from fewer where they wait for too long, in one step; returns whether there
/// were any. Only the lake's own process may, once at a time.
pub(crate) fn extend(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    bytes: u64,
    patience: Option<Patience>,
    key: &SigningKey,
) -> Result<bool, StoreError> {
    let first = files.first().map_or(0, |file| file.first);
    let mut derived = read(lake, key.public()).of(first);
    let directory = lake.join(DIRECTORY);
    let mut replaced = derived.forget(first);
    let from = derived.end();
    let is_late = patience.is_some_and(|Patience { begun, now }| {
        derived.parts.last().map_or(begun, |part| part.newest) < now.saturating_sub(WAIT_MAX_US)
    });
    let all = || files.last().map(DataFile::end).filter(|end| is_late && *end > from);
    let Some(end) = next_end(files, from, bytes).or_else(all) else {
        if !replaced.is_empty() {
            write_list(&directory, &derived, key)?;
            remove_old(&directory, &derived, replaced)?;
        }
        return Ok(false);
    };
    let before = derived.open.pop();
    let records = match &before {
        Some(open) => read_open(&directory, open)?,
        None => Vec::new(),
    };
    let open = Open { records, are_aside: derived.aside > 0 };
    let Rows { parts, open, is_aside, newest } = derive(lake, files, from..end, open)?;
    // The clock may have been ahead when they came.
    let newest = patience.map_or(newest, |patience| newest.min(patience.now));
    let put = |(table, rows): (Table, RecordBatch)| Ok((table, put(&directory, table, rows)?));
    let files = parts.into_iter().map(put).collect::<Result<_, StoreError>>()?;
    derived.parts.push(Part { steps: vec![end], newest, before, aside: derived.aside, files });
    let schema = open.schema();
    derived.open.push(put((Table::Open, open))?.1);
    if is_aside {
        derived.aside += 1;
        derived.open.push(put((Table::Open, RecordBatch::new_empty(schema)))?.1);
    }
    replaced.extend(merging::merge(&directory, &mut derived)?);
    write_list(&directory, &derived, key)?;
    remove_old(&directory, &derived, replaced)?;
    Ok(true)
}

/// Where it is not what was written, all tables are made again: the next ones come from it.
fn read_open(directory: &Path, stored: &Stored) -> Result<Vec<RecordBatch>, StoreError> {
    let (path, list) = (directory.join(&stored.path), directory.join(LIST));
    let bytes = std::fs::read(&path).map_err(file_error(&path));
    let bytes = match bytes {
        Ok(bytes) if crate::log::sha256(&bytes) == stored.sha256 => Bytes::from(bytes),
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

fn put(directory: &Path, table: Table, rows: RecordBatch) -> Result<Stored, StoreError> {
    let (count, schema) = (rows.num_rows() as u64, rows.schema());
    write(directory, table, count, schema, [Ok(rows)])
}

/// Writes so many `rows` of a table into a new file. Where that fails nothing is left of it.
fn write(
    directory: &Path,
    table: Table,
    rows: u64,
    schema: SchemaRef,
    parts: impl IntoIterator<Item = Result<RecordBatch, StoreError>>,
) -> Result<Stored, StoreError> {
    let name = format!("{}-{}.parquet", table.name(), ulid::Ulid::new());
    let path = directory.join(&name);
    match data_files::write_parts(&path, schema, rows, parts) {
        Ok(Written { size_bytes, sha256, long, .. }) => {
            Ok(Stored { path: name, size_bytes, sha256, rows, long })
        }
        Err(error) => {
            // The error that counts is the first one.
            let _removed = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// Readers see the list before or this one, each with files that are there.
fn write_list(directory: &Path, derived: &Derived, key: &SigningKey) -> Result<(), StoreError> {
    let (from, to) = (directory.join(format!("{LIST}.tmp")), directory.join(LIST));
    let signed =
        SignedList::new(derived.clone(), key).and_then(|signed| serde_json::to_vec(&signed));
    let text = signed.map_err(|error| StoreError::State(error.to_string()))?;
    // The files that it names first.
    sync(directory)?;
    std::fs::write(&from, text).map_err(file_error(&from))?;
    sync(&from)?;
    std::fs::rename(&from, &to).map_err(file_error(&to))?;
    sync(directory)
}

/// Removes what no list names any more, once nobody can be reading it: what was replaced, and what interrupted writes left.
fn remove_old(
    directory: &Path,
    derived: &Derived,
    replaced: Vec<Stored>,
) -> Result<(), StoreError> {
    let written_at = |path: &Path| {
        std::fs::metadata(path).and_then(|file| file.modified()).map_err(file_error(path))
    };
    let now = written_at(&directory.join(LIST))?;
    for replaced in replaced {
        // Its time runs from now on.
        let path = directory.join(replaced.path);
        let file = std::fs::File::options().write(true).open(&path).map_err(file_error(&path))?;
        file.set_modified(now).map_err(file_error(&path))?;
    }
    let kept = Duration::from_millis(MERGED_KEPT.0);
    for path in unnamed(directory, derived)? {
        if now.duration_since(written_at(&path)?).is_ok_and(|age| age > kept) {
            std::fs::remove_file(&path).map_err(file_error(&path))?;
        }
    }
    Ok(())
}

/// The files that the list does not name.
fn unnamed(directory: &Path, derived: &Derived) -> Result<Vec<PathBuf>, StoreError> {
    let files = derived.parts.iter().flat_map(Part::all_files).chain(&derived.open);
    let named: BTreeSet<&str> = files.map(|file| file.path.as_str()).chain([LIST]).collect();
    let mut names = crate::log::names(directory).map_err(file_error(directory))?;
    names.retain(|name| !named.contains(name.as_str()));
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

/// The records of what had not ended where the tables begin.
pub(crate) fn open_at_begin(lake: &Path, key: PublicKey) -> Result<Vec<RecordBatch>, StoreError> {
    let derived = read(lake, key);
    let before = derived.parts.first().map_or(derived.open.last(), |part| part.before.as_ref());
    before.map_or(Ok(Vec::new()), |before| read_open(&lake.join(DIRECTORY), before))
}

/// Takes back all that was derived of the record at lake index `from` and of later ones, and leaves no file of it. Only while nobody reads.
pub(crate) fn cut(lake: &Path, from: u64, key: &SigningKey) -> Result<(), StoreError> {
    let (directory, mut derived) = (lake.join(DIRECTORY), read(lake, key.public()));
    let gone = derived.parts.split_off(derived.parts.partition_point(|part| part.end() <= from));
    match (derived.parts.first(), gone.into_iter().next()) {
        (None, _) => derived = Derived { begin: derived.begin, ..Derived::default() },
        (Some(first), Some(next)) => {
            // As it was when the next part was made.
            derived.open.truncate(usize::try_from(next.aside - first.aside).unwrap_or(usize::MAX));
            derived.open.extend(next.before);
            derived.aside = next.aside;
        }
        (Some(_), None) => {}
    }
    write_list(&directory, &derived, key)?;
    let remove = |path: &PathBuf| std::fs::remove_file(path).map_err(file_error(path));
    unnamed(&directory, &derived)?.iter().try_for_each(remove)
}

/// Runs a step on a thread that gives way to what is taken in, and to questions.
fn behind_others<T: Send>(step: impl FnOnce() -> T + Send) -> T {
    let run = || {
        // On Linux this is the thread's alone. Where it is refused, the step runs like all others.
        let _refused = rustix::process::nice(NICENESS);
        step()
    };
    let done = std::thread::scope(|scope| scope.spawn(run).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Derives what is due, step by step, until `stop`. What is not derived is read from the records.
pub(crate) async fn keep_up(
    lake: Arc<Shared>,
    key: Arc<SigningKey>,
    clock: Clock,
    stop: CancellationToken,
) {
    let (mut bytes, mut pause, begun) = (STEP_BYTES, STEP_EVERY, clock().0);
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let (lake, key) = (Arc::clone(&lake), Arc::clone(&key));
        let patience = Patience { begun, now: clock().0 };
        let next = move || {
            let is_more = extend(&lake.directory, &lake.files(), bytes, Some(patience), &key);
            lake.derived(read(&lake.directory, key.public()).end());
            is_more
        };
        let error = match tokio::task::spawn_blocking(|| behind_others(next)).await {
            Ok(Ok(is_more)) => {
                (bytes, pause) = (STEP_BYTES, if is_more { Duration::ZERO } else { STEP_EVERY });
                continue;
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        if bytes > STEP_BYTES_MIN {
            bytes /= 2;
            tracing::warn!(%error, "tables could not be derived; it is tried with less at once");
        } else {
            pause = FAILED_PAUSE;
            tracing::error!(%error, "tables cannot be derived: answers take longer; it is tried again in a minute");
        }
    }
}
