//! The Delta table `records`: Parquet files and the commits that make them visible (L3). Each
//! commit records the source heads and the Merkle frontier, so a restart needs no other state (L1).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use writ_audit::chain::{ChainHash, ChainState};
use writ_audit::checkpoint::SourceHead;
use writ_audit::erasure::SignedErasure;
use writ_audit::merkle::MerkleFrontier;
use writ_audit::retirement::{Retirement, SignedRetirement};
use writ_model::time::{DurationMs, Timestamp};
use writ_node::atomic_file::{FileAccess, PendingFile};

use crate::bucket::BucketMirror;
use crate::delta::log::{CommittedFile, DeltaLog, SourceEnvironments};
use crate::delta::{actions, log, snapshots};
use crate::error::StoreError;
use crate::records::compaction::FILES_PER_MERGE;
use crate::records::row::RecordRow;
use crate::records::{columns, data_files};
use crate::verify::Finding;

/// The directory of the table inside a lake.
pub const DIRECTORY: &str = "records";
/// The time for which files replaced by a merge are kept for running queries.
pub const REPLACED_FILE_TTL: DurationMs = DurationMs::from_seconds(600);

/// The number of rows converted to columns at once, few enough to stay in the CPU cache.
const ROWS_PER_BATCH: usize = 512;

/// One visible Parquet file: records `first` to `first + count - 1` of the lake.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataFile {
    /// The first record's `lake_index`.
    pub first: u64,
    /// The number of records.
    pub count: u64,
    /// The path inside the table.
    pub path: String,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// The total length of its records' canonical bytes.
    pub record_bytes: u64,
    /// The sizes of its long values.
    pub long_values: crate::records::value_sizes::LongValueSizes,
}

impl DataFile {
    /// The lake index after its last record.
    #[must_use]
    pub fn end_index(&self) -> u64 {
        self.first.saturating_add(self.count)
    }

    /// Returns the compaction level: the logarithm of the record count to the base [`FILES_PER_MERGE`].
    pub(crate) fn compaction_level(&self) -> u32 {
        self.count.max(1).ilog(FILES_PER_MERGE as u64)
    }
}

/// A position in the lake: the Merkle frontier and the chain head of every source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LakePosition {
    /// The Merkle tree over all records.
    pub frontier: MerkleFrontier,
    /// Every source's chain, by source.
    pub heads: BTreeMap<String, ChainState>,
}

impl LakePosition {
    /// Returns the heads in the form that a checkpoint uses.
    #[must_use]
    pub fn source_heads(&self) -> Vec<SourceHead> {
        let head = |(source, state): (&String, &ChainState)| SourceHead {
            source: source.clone(),
            seq: state.seq,
            chain: state.chain,
        };
        self.heads.iter().map(head).collect()
    }

    /// Returns the position after the deleted records, or `None` if the proof is malformed.
    pub(crate) fn from_retention_proof(retirement: &Retirement) -> Option<Self> {
        let frontier = MerkleFrontier::from_bytes(&retirement.frontier).ok()?;
        let head = |head: &SourceHead| {
            (head.source.clone(), ChainState { seq: head.seq, chain: head.chain })
        };
        Some(Self { frontier, heads: retirement.heads.iter().map(head).collect() })
    }

    /// Advances to `step`. Sources that it omits are unchanged.
    pub(crate) fn advance(&mut self, step: &Self) {
        self.frontier.clone_from(&step.frontier);
        self.heads.extend(step.heads.iter().map(|(source, head)| (source.clone(), *head)));
    }

    /// Serializes the position with the heads of the sources in `of`, or of all sources.
    pub(crate) fn to_json(&self, of: Option<&BTreeSet<String>>) -> Value {
        let heads: Vec<Value> = self
            .heads
            .iter()
            .filter(|(source, _)| of.is_none_or(|of| of.contains(*source)))
            .map(|(source, head)| json!([source, head.seq, head.chain.to_string()]))
            .collect();
        json!({ "frontier": hex::encode(self.frontier.to_bytes()), "heads": heads })
    }

    pub(crate) fn from_json(value: &Value) -> Option<Self> {
        let frontier = hex::decode(value.get("frontier")?.as_str()?).ok()?;
        let mut heads = BTreeMap::new();
        for head in value.get("heads")?.as_array()? {
            let chain = hex::decode(head.get(2)?.as_str()?).ok()?;
            let chain = ChainHash::from_slice(&chain)?;
            let state = ChainState { seq: head.get(1)?.as_u64()?, chain };
            heads.insert(head.get(0)?.as_str()?.to_owned(), state);
        }
        Some(Self { frontier: MerkleFrontier::from_bytes(&frontier).ok()?, heads })
    }
}

/// The change that a commit makes.
#[derive(Debug, Clone)]
pub enum TableChange {
    /// Appends records of `sources`, which moves the lake to `position`. `new_environments` holds the
    /// environments that are new for a source.
    Append {
        /// The file with the new records.
        added: CommittedFile,
        /// The lake's position after the append.
        position: LakePosition,
        /// The names of the sources that wrote the records.
        sources: BTreeSet<String>,
        /// The environments that are new for each source.
        new_environments: SourceEnvironments,
    },
    /// Replaces adjacent files with one that has the same records.
    Merge {
        /// The merged file.
        added: CommittedFile,
        /// The files that were merged.
        replaced: Vec<DataFile>,
    },
    /// Deletes the oldest records. If the last replaced file also has newer records, they move to
    /// the file `remainder`.
    Retire {
        /// The signed statement of which records are deleted.
        retirement: SignedRetirement,
        /// The file with the remaining records of the last replaced file, if any.
        remainder: Option<CommittedFile>,
        /// The files that are removed from the table.
        replaced: Vec<DataFile>,
    },
    /// Replaces a file with one that has the same records without the erased text. Only used while
    /// the lake is stopped.
    Erase {
        /// The signed erasure order.
        erasure: SignedErasure,
        /// The file without the erased text.
        added: CommittedFile,
        /// The original file.
        replaced: DataFile,
    },
}

impl TableChange {
    pub(crate) fn added_file(&self) -> Option<&CommittedFile> {
        match self {
            Self::Append { added, .. } | Self::Merge { added, .. } | Self::Erase { added, .. } => {
                Some(added)
            }
            Self::Retire { remainder, .. } => remainder.as_ref(),
        }
    }
}

/// The open table.
#[derive(Debug)]
pub struct RecordsTable {
    directory: PathBuf,
    /// The replayed log, which the next commit extends.
    log: DeltaLog,
    /// The version of the latest snapshot.
    snapshot: u64,
    /// A failed commit and its file's contents. It may have taken effect anyway.
    in_doubt: Option<(TableChange, String)>,
    /// The files that a merge replaced, with the time. They are deleted once no query can be
    /// reading them.
    replaced_files: Vec<(Instant, String)>,
    /// The time for which replaced files are kept.
    pub replaced_file_ttl: Duration,
    /// The bucket mirror, to which commits are written first.
    mirror: Option<Arc<BucketMirror>>,
}

/// A newly opened table and its contents.
#[derive(Debug)]
pub struct OpenedTable {
    /// The table.
    pub table: RecordsTable,
    /// Its files, in lake order.
    pub files: Vec<DataFile>,
    /// Its committed position.
    pub position: LakePosition,
}

/// Returns a function that converts an I/O error into a [`StoreError`] that names `path`.
pub fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError + '_ {
    |source| StoreError::File { path: path.to_owned(), source }
}

/// Deletes the data files in `table` whose records the visible `files` have too, or no longer have.
pub(crate) fn remove_redundant_data_files(
    table: &Path,
    files: &[DataFile],
) -> Result<(), StoreError> {
    let committed = files.last().map_or(0, DataFile::end_index);
    let visible: BTreeSet<&str> = files.iter().map(|file| file.path.as_str()).collect();
    for name in log::sorted_file_names(table).map_err(file_error(table))? {
        let Some((first, count)) = data_files::parse_index_range_from_name(&name) else {
            continue;
        };
        if first.saturating_add(count) <= committed && !visible.contains(name.as_str()) {
            let path = table.join(&name);
            std::fs::remove_file(&path).map_err(file_error(&path))?;
            tracing::debug!(%name, "removed a file whose records are in other files");
        }
    }
    Ok(())
}

impl RecordsTable {
    /// Opens or creates the table of the lake in `lake`.
    pub async fn open(lake: &Path) -> Result<OpenedTable, StoreError> {
        let directory = lake.join(DIRECTORY);
        std::fs::create_dir_all(&directory).map_err(file_error(&directory))?;
        let directory = directory.canonicalize().map_err(file_error(&directory))?;
        if has_no_commits(&directory)? {
            create_table(&directory)?;
        }

        let mut log = log::open(&directory)
            .map_err(|log::FileError { path, source }| StoreError::File { path, source })?;
        for finding in std::mem::take(&mut log.findings) {
            // Files of other programs are ignored here, and `writ audit verify` reports them.
            if !matches!(finding, Finding::LogForeign { .. }) {
                return Err(StoreError::State(finding.to_string()));
            }
            tracing::warn!(%finding, "another program wrote to the table's log");
        }

        let snapshot_versions =
            snapshots::list_versions(&directory).map_err(file_error(&directory))?;
        let replaced_paths = std::mem::take(&mut log.replaced_files);
        let replaced_files =
            replaced_paths.into_iter().map(|path| (Instant::now(), path)).collect();
        let mut table = Self {
            directory,
            snapshot: snapshot_versions.last().copied().unwrap_or(0),
            in_doubt: None,
            mirror: None,
            replaced_file_ttl: Duration::from_millis(REPLACED_FILE_TTL.0),
            replaced_files,
            log,
        };

        // No query is running yet, so the replaced files can be deleted at once.
        table.remove_all_replaced_files();

        let files = table.log.files.values().map(|listed| listed.file.clone()).collect();
        let position = table.log.position.clone();
        Ok(OpenedTable { table, files, position })
    }

    /// Attaches the table to a bucket, of which the directory becomes a copy. Blocks until both
    /// have all files.
    pub fn attach_mirror(&mut self, mirror: Arc<BucketMirror>) -> Result<(), StoreError> {
        mirror.copy_missing_files_both_ways(&self.log)?;
        self.mirror = Some(mirror);
        Ok(())
    }

    /// The table's id: also the lake's.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.log.lake
    }

    /// Returns the signed proof for the records that retention has deleted.
    pub fn retirement(&self) -> Option<&SignedRetirement> {
        self.log.retirement.as_ref()
    }

    /// Returns the erasure orders.
    pub fn erasures(&self) -> &[SignedErasure] {
        &self.log.erasures
    }

    /// The visible files, in lake order.
    pub fn visible_files(&self) -> impl Iterator<Item = &CommittedFile> {
        self.log.files.values()
    }

    /// Deletes all replaced files now. There must be no concurrent readers.
    pub fn remove_all_replaced_files(&mut self) {
        self.remove_expired_replaced_files(Duration::ZERO);
    }

    /// Returns the environments of each source.
    pub fn source_environments(&self) -> &SourceEnvironments {
        &self.log.environments
    }

    /// Returns the lake's position at its first retained record.
    pub(crate) fn first_retained_position(&self) -> LakePosition {
        self.log.first_retained_position()
    }

    /// Returns the state to snapshot if a snapshot is due, and marks it as taken.
    pub(crate) fn take_due_snapshot(&mut self) -> Option<DeltaLog> {
        if self.log.version < self.snapshot + snapshots::COMMITS_PER_SNAPSHOT {
            return None;
        }
        self.snapshot = self.log.version;
        let replaced_files = self.replaced_files.iter().map(|(_, path)| path.clone()).collect();
        Some(DeltaLog { replaced_files, ..self.log.clone() })
    }

    /// Returns the table's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Deletes uncommitted files of interrupted writes whose records are now in another file. Files
    /// with newer records are kept, because they may be the only copy.
    pub fn remove_redundant_orphan_files(&self, files: &[DataFile]) -> Result<(), StoreError> {
        remove_redundant_data_files(&self.directory, files)
    }

    /// Writes rows to a new, uncommitted Parquet file.
    pub(crate) fn write_data_file(
        &self,
        first: u64,
        rows: &[RecordRow],
    ) -> Result<CommittedFile, StoreError> {
        let parts = rows.chunks(ROWS_PER_BATCH).map(|rows| Ok(columns::to_batch(rows)?));
        data_files::write(&self.directory, first, rows.len() as u64, parts)
    }

    /// Atomically commits a change (L3), and returns it. `checkpoint` is the latest checkpoint's
    /// number. After an error, call [`RecordsTable::resolve_in_doubt_commit`] to learn whether it took effect.
    pub fn commit(
        &mut self,
        change: TableChange,
        checkpoint: u64,
        at: Timestamp,
    ) -> Result<TableChange, StoreError> {
        let actions = self.build_commit_actions(&change, checkpoint, at.0.div_euclid(1_000));
        let text: String = actions.iter().map(|action| format!("{action}\n")).collect();
        if let Err(error) = self.write_commit(&change, &text) {
            self.in_doubt = Some((change, text));
            return Err(error);
        }
        self.apply_own_commit(&text);
        Ok(change)
    }

    /// Returns the Delta actions that record `change`. `checkpoint` is the latest checkpoint's
    /// number, and `millis` is the commit's time in milliseconds of Unix time.
    fn build_commit_actions(
        &self,
        change: &TableChange,
        checkpoint: u64,
        millis: i64,
    ) -> Vec<Value> {
        // A merge only rearranges records, so it is not a data change for other readers.
        let is_data_change = !matches!(change, TableChange::Merge { .. });

        let mut actions = Vec::new();
        match change {
            TableChange::Append { added, position, sources, new_environments } => {
                let mut info = self.build_commit_info("WRITE", checkpoint, millis);
                info[log::POSITION_FIELD] = position.to_json(Some(sources));
                if !new_environments.is_empty() {
                    info[log::ENVIRONMENTS_FIELD] = json!(new_environments);
                }
                actions.push(json!({ "commitInfo": info }));

                // A `txn` action states the last sequence number of each source that advanced.
                for (source, head) in &position.heads {
                    if sources.contains(source) {
                        let txn =
                            json!({ "appId": source, "version": head.seq, "lastUpdated": millis });
                        actions.push(json!({ "txn": txn }));
                    }
                }
                actions.push(actions::build_add_action(added, millis, is_data_change));
            }
            TableChange::Merge { added, replaced } => {
                let info = self.build_commit_info("OPTIMIZE", checkpoint, millis);
                actions.push(json!({ "commitInfo": info }));

                for file in replaced.iter() {
                    actions.push(actions::build_remove_action(file, millis, is_data_change));
                }
                actions.push(actions::build_add_action(added, millis, is_data_change));
            }
            TableChange::Retire { retirement, remainder, replaced } => {
                let mut info = self.build_commit_info("DELETE", checkpoint, millis);
                info[log::RETENTION_PROOF_FIELD] = hex::encode(retirement.to_bytes()).into();
                actions.push(json!({ "commitInfo": info }));

                for file in replaced.iter() {
                    actions.push(actions::build_remove_action(file, millis, is_data_change));
                }
                if let Some(remainder) = remainder {
                    actions.push(actions::build_add_action(remainder, millis, is_data_change));
                }
            }
            TableChange::Erase { erasure, added, replaced } => {
                let mut info = self.build_commit_info("UPDATE", checkpoint, millis);
                info[log::ERASURE_ORDER_FIELD] = erasure.to_json();
                actions.push(json!({ "commitInfo": info }));

                actions.push(actions::build_remove_action(replaced, millis, is_data_change));
                actions.push(actions::build_add_action(added, millis, is_data_change));
            }
        }
        actions
    }

    fn apply_own_commit(&mut self, text: &str) {
        self.log.apply_commit_without_history(self.next_version(), text.as_bytes());
        for finding in self.log.findings.drain(..) {
            tracing::error!(%finding, "the lake cannot replay its own commit");
        }
        if !self.log.replaced_files.is_empty() {
            self.remove_expired_replaced_files(self.replaced_file_ttl);
            let now = Instant::now();
            self.replaced_files.extend(self.log.replaced_files.drain(..).map(|path| (now, path)));
        }
    }

    fn next_version(&self) -> u64 {
        self.log.version + 1
    }

    /// Returns true if the outcome of the last commit is unknown.
    pub(crate) fn has_in_doubt_commit(&self) -> bool {
        self.in_doubt.is_some()
    }

    /// Settles a commit whose write reported an error, but which may have taken effect anyway.
    /// Nothing else may be committed until this succeeds.
    ///
    /// Returns the commit's change if it is now in effect. Returns `None` if it did not take
    /// effect, or if no commit is in doubt. After an error, it stays in doubt.
    pub(crate) fn resolve_in_doubt_commit(&mut self) -> Result<Option<TableChange>, StoreError> {
        let Some((change, commit_text)) = self.in_doubt.take() else { return Ok(None) };
        let directory = self.directory.join(log::DIRECTORY);
        let path = directory.join(log::commit_name(self.next_version()));

        let completion = match std::fs::read(&path) {
            // Another writer has taken this version.
            Ok(bytes) if bytes != commit_text.as_bytes() => {
                Err(StoreError::Foreign(log::commit_name(self.next_version())))
            }
            // The commit exists. Sync it, so that a power loss cannot undo it once acknowledged.
            Ok(_) => sync_to_disk(&path).and_then(|()| sync_to_disk(&directory)),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(file_error(&path)(error))
            }
            // The commit is missing here, but an unanswered request may still create it in the
            // bucket. We cannot abandon it safely, so we write it again.
            Err(_) if self.mirror.is_some() => self.write_commit(&change, &commit_text),
            // The commit is missing and there is no bucket, so it did not take effect.
            Err(_) => {
                if let Some(added) = change.added_file() {
                    // Its file was never visible. If removal fails, it is cleaned up as a leftover.
                    let _gone = std::fs::remove_file(self.directory.join(&added.file.path));
                }
                return Ok(None);
            }
        };

        match completion {
            Ok(()) => {
                self.apply_own_commit(&commit_text);
                Ok(Some(change))
            }
            Err(error) => {
                // The commit stays in doubt until a later call succeeds.
                self.in_doubt = Some((change, commit_text));
                Err(error)
            }
        }
    }

    fn build_commit_info(&self, operation: &str, checkpoint: u64, millis: i64) -> Value {
        json!({
            "timestamp": millis,
            "operation": operation,
            "operationParameters": { "mode": "Append" },
            "isBlindAppend": operation == "WRITE",
            "engineInfo": concat!("writ/", env!("CARGO_PKG_VERSION")),
            log::CHECKPOINT_FIELD: checkpoint,
            log::PREVIOUS_HASH_FIELD: self.log.last_commit_hash,
        })
    }

    /// Writes the next commit file atomically and durably, without overwriting an existing one
    /// (L3).
    fn write_commit(&self, change: &TableChange, text: &str) -> Result<(), StoreError> {
        if let Some(mirror) = &self.mirror {
            mirror.upload_commit(
                self.next_version(),
                text,
                change.added_file().map(|added| &added.file),
            )?;
        }
        write_commit_file(&self.directory, self.next_version(), text)
    }

    /// Deletes the files that were replaced at least `after` ago, by the monotonic clock.
    fn remove_expired_replaced_files(&mut self, after: Duration) {
        let directory = &self.directory;
        self.replaced_files.retain(|(at, path)| {
            let kept = at.elapsed() < after;
            if !kept {
                // It may be gone already; one that stays does no harm.
                let _gone = std::fs::remove_file(directory.join(path));
            }
            kept
        });
    }
}

/// Returns true if the table has no commits. Checking commit 0 is not enough, because old commits
/// are removed.
fn has_no_commits(directory: &Path) -> Result<bool, StoreError> {
    let log = directory.join(log::DIRECTORY);
    match log::sorted_file_names(&log) {
        Ok(names) => Ok(!names.iter().any(|name| log::version_from_name(name).is_some())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(file_error(&log)(error)),
    }
}

/// Writes commit 0 of a new table.
fn create_table(directory: &Path) -> Result<(), StoreError> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let millis = i64::try_from(now.as_millis()).unwrap_or_default();
    let actions = actions::create_table_actions(&uuid::Uuid::new_v4().to_string(), millis)?;
    let text: String = actions.iter().map(|action| format!("{action}\n")).collect();
    let log = directory.join(log::DIRECTORY);
    std::fs::create_dir_all(&log).map_err(file_error(&log))?;
    write_commit_file(directory, 0, &text)
}

/// Writes a commit atomically and durably. Fails if that version already exists.
fn write_commit_file(table: &Path, version: u64, text: &str) -> Result<(), StoreError> {
    let directory = table.join(log::DIRECTORY);
    let path = directory.join(log::commit_name(version));
    PendingFile::with_contents(&directory, text.as_bytes(), FileAccess::Shared)
        .and_then(|file| file.persist_if_absent(&path))
        .map_err(file_error(&path))
}

/// Syncs a file, or a directory's entries, to disk. This is essential, because a source discards
/// acknowledged records.
pub(crate) fn sync_to_disk(path: &Path) -> Result<(), StoreError> {
    std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(file_error(path))
}
