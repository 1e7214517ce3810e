//! The Delta table `records`: Parquet files and the commits that make them visible (L3). Each commit carries
//! where every source's chain and the Merkle tree are, so that a restart needs no second state (L1).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use writ_audit::{ChainHash, ChainState, Frontier, Retirement, SignedRetirement, SourceHead};
use writ_model::{DurationMs, Timestamp};

use crate::bucket::Mirror;
use crate::compaction::MERGE_FILES;
use crate::erasure::Erasure;
use crate::error::StoreError;
use crate::log::{self, Listed, Log, Served};
use crate::row::Row;
use crate::verify::Finding;
use crate::{actions, columns, data_files, snapshots};

/// The directory of the table inside a lake.
pub const DIRECTORY: &str = "records";
/// How long files that a merge replaced stay for the queries that began before it.
pub const MERGED_KEPT: DurationMs = DurationMs::from_seconds(600);

/// So many rows become columns at once: they stay in the processor's cache from the first column to the last.
const ROWS_AT_ONCE: usize = 512;

/// One visible Parquet file: records `first` to `first + count - 1` of the lake.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataFile {
    /// The first record's `lake_index`.
    pub first: u64,
    /// How many records.
    pub count: u64,
    /// The path inside the table.
    pub path: String,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// How long the canonical bytes of its records are together; `None`: an earlier version wrote it and did not say.
    pub record_bytes: Option<u64>,
    /// Its long values.
    pub long: crate::long::Long,
    /// The version of its columns.
    pub schema: u32,
}

impl DataFile {
    /// The lake index after its last record.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }

    /// How many records it has, as a power of [`MERGE_FILES`].
    pub(crate) fn level(&self) -> u32 {
        self.count.max(1).ilog(MERGE_FILES as u64)
    }
}

/// How far the lake is: the Merkle tree and the chain of every source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The Merkle tree over all records.
    pub frontier: Frontier,
    /// Every source's chain, by source.
    pub heads: BTreeMap<String, ChainState>,
}

impl Position {
    /// The heads as a checkpoint states them.
    #[must_use]
    pub fn source_heads(&self) -> Vec<SourceHead> {
        let head = |(source, state): (&String, &ChainState)| SourceHead {
            source: source.clone(),
            seq: state.seq,
            chain: state.chain,
        };
        self.heads.iter().map(head).collect()
    }

    /// Where the lake was after what went; `None`: that makes no sense.
    pub(crate) fn after(retirement: &Retirement) -> Option<Self> {
        let frontier = Frontier::from_bytes(&retirement.frontier).ok()?;
        let head = |head: &SourceHead| {
            (head.source.clone(), ChainState { seq: head.seq, chain: head.chain })
        };
        Some(Self { frontier, heads: retirement.heads.iter().map(head).collect() })
    }

    /// Goes on to where `step` says; sources that it does not name have nothing new.
    pub(crate) fn advance(&mut self, step: &Self) {
        self.frontier.clone_from(&step.frontier);
        self.heads.extend(step.heads.iter().map(|(source, head)| (source.clone(), *head)));
    }

    /// With the heads of these sources, or of all.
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
        Some(Self { frontier: Frontier::from_bytes(&frontier).ok()?, heads })
    }
}

/// What a commit does.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// Records of these `sources` come after all others; the lake is at this position then. `served`: what environments sources
    /// had written no records of before.
    Append { added: Listed, position: Position, sources: BTreeSet<String>, served: Served },
    /// One file takes the place of neighbours that have the same records.
    Merge { added: Listed, replaced: Vec<DataFile> },
    /// The oldest records go; of a file that had others too there is another one, with what is `left`.
    Retire { retirement: SignedRetirement, left: Option<Listed>, replaced: Vec<DataFile> },
    /// A file takes the place of one that has the same records, with texts that were to go. Only while the lake is stopped.
    Erase { erasure: Erasure, added: Listed, replaced: DataFile },
    /// The table has columns that it had not; this is what it is from then on, in Delta's words.
    Columns { metadata: Value },
}

impl Change {
    pub(crate) fn added(&self) -> Option<&Listed> {
        match self {
            Self::Append { added, .. } | Self::Merge { added, .. } | Self::Erase { added, .. } => {
                Some(added)
            }
            Self::Retire { left, .. } => left.as_ref(),
            Self::Columns { .. } => None,
        }
    }
}

/// The open table.
#[derive(Debug)]
pub struct Table {
    directory: PathBuf,
    /// What all commits say: the next one goes on from there.
    log: Log,
    /// After which commit there is a snapshot.
    snapshot: u64,
    /// A commit that failed, and its file's text: it may have happened all the same.
    doubt: Option<(Change, String)>,
    /// Files that a merge replaced, and when: removed where nobody can be reading them any more.
    merged: Vec<(Instant, String)>,
    /// How long those stay.
    pub(crate) merged_kept: Duration,
    /// Where commits go first.
    mirror: Option<Arc<Mirror>>,
}

/// What a table holds when it is opened.
#[derive(Debug)]
pub struct Opened {
    /// The table.
    pub table: Table,
    /// Its files, in lake order.
    pub files: Vec<DataFile>,
    /// Where it is.
    pub position: Position,
    /// What is to be committed first: an earlier version made the table, with fewer columns.
    pub(crate) upgrade: Option<Change>,
}

pub(crate) fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError + '_ {
    |source| StoreError::File { path: path.to_owned(), source }
}

impl Table {
    /// Opens the table of the lake in `lake`, or makes it.
    pub async fn open(lake: &Path) -> Result<Opened, StoreError> {
        let directory = lake.join(DIRECTORY);
        std::fs::create_dir_all(&directory).map_err(file_error(&directory))?;
        let directory = directory.canonicalize().map_err(file_error(&directory))?;
        if is_new(&directory)? {
            create(&directory)?;
        }
        let mut log =
            log::open(&directory).map_err(|(path, source)| StoreError::File { path, source })?;
        for finding in std::mem::take(&mut log.findings) {
            // Other programs leave their own there: it is not read, and `writ audit verify` names it.
            if !matches!(finding, Finding::LogForeign { .. }) {
                return Err(StoreError::State(finding.to_string()));
            }
            tracing::warn!(%finding, "the table's log has a file of another program");
        }
        let upgrade = if log.schema < columns::VERSION {
            Some(Change::Columns { metadata: actions::with_new_columns(&log.metadata)? })
        } else {
            None
        };
        let snapshot = snapshots::versions(&directory).map_err(file_error(&directory))?;
        let mut table = Self {
            directory,
            snapshot: snapshot.last().copied().unwrap_or(0),
            doubt: None,
            mirror: None,
            merged_kept: Duration::from_millis(MERGED_KEPT.0),
            merged: std::mem::take(&mut log.merged)
                .into_iter()
                .map(|path| (Instant::now(), path))
                .collect(),
            log,
        };
        // Nobody reads yet.
        table.remove_replaced();
        let files = table.log.files.values().map(|listed| listed.file.clone()).collect();
        let position = table.log.position.clone();
        Ok(Opened { table, files, position, upgrade })
    }

    /// From now on the table is in a bucket, and here is a copy. Waits until both have all of it.
    pub(crate) fn mirror(&mut self, mirror: Arc<Mirror>) -> Result<(), StoreError> {
        mirror.complete(&self.log)?;
        self.mirror = Some(mirror);
        Ok(())
    }

    /// The table's id: also the lake's.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.log.lake
    }

    /// The proof of the records that are not there any more.
    pub(crate) fn retired(&self) -> Option<&SignedRetirement> {
        self.log.retired.as_ref()
    }

    /// The orders by which texts were erased.
    pub(crate) fn erased(&self) -> &[Erasure] {
        &self.log.erased
    }

    /// The visible files, in lake order.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &Listed> {
        self.log.files.values()
    }

    /// Removes all files that were replaced; only while nobody reads.
    pub(crate) fn remove_replaced(&mut self) {
        self.remove_merged(Duration::ZERO);
    }

    /// Which environments each source has written records of; `None`: the table's earlier commits do not say.
    pub(crate) fn served(&self) -> Option<&Served> {
        self.log.served.as_ref()
    }

    /// Where the lake was at its first record that is there.
    pub(crate) fn begin(&self) -> Position {
        self.log.begin()
    }

    /// What the next snapshot says, where one is due; then it counts as made.
    pub(crate) fn next_snapshot(&mut self) -> Option<Log> {
        if self.log.version < self.snapshot + snapshots::COMMITS {
            return None;
        }
        self.snapshot = self.log.version;
        let merged = self.merged.iter().map(|(_, path)| path.clone()).collect();
        Some(Log { merged, ..self.log.clone() })
    }

    /// Where its files are.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Removes what writes left that were interrupted: files that no commit names, of records that are in another file by now.
    /// Newer ones stay: nobody has seen their records, but they are what there is of them.
    pub fn remove_leftovers(&self, files: &[DataFile]) -> Result<(), StoreError> {
        let committed = files.last().map_or(0, DataFile::end);
        let visible: BTreeSet<&str> = files.iter().map(|file| file.path.as_str()).collect();
        for name in log::names(&self.directory).map_err(file_error(&self.directory))? {
            let Some((first, count)) = data_files::parse_name(&name) else { continue };
            if first.saturating_add(count) <= committed && !visible.contains(name.as_str()) {
                let path = self.directory.join(&name);
                std::fs::remove_file(&path).map_err(file_error(&path))?;
                tracing::info!(%name, "removed what an interrupted write left");
            }
        }
        Ok(())
    }

    /// Writes rows as a Parquet file that nobody sees yet.
    pub(crate) fn put(&self, first: u64, rows: &[Row]) -> Result<Listed, StoreError> {
        let parts = rows.chunks(ROWS_AT_ONCE).map(|rows| Ok(columns::batch(rows)?));
        data_files::write(&self.directory, (first, rows.len() as u64), parts)
    }

    /// Commits a change, whole or not at all (L3), and returns it. `checkpoint`: the last one's number. After an error only
    /// [`Table::settle`] knows whether it happened.
    pub(crate) fn commit(
        &mut self,
        change: Change,
        checkpoint: u64,
        at: Timestamp,
    ) -> Result<Change, StoreError> {
        let actions = self.actions(&change, checkpoint, at.0.div_euclid(1_000));
        let text: String = actions.iter().map(|action| format!("{action}\n")).collect();
        if let Err(error) = self.write_commit(&change, &text) {
            self.doubt = Some((change, text));
            return Err(error);
        }
        self.committed(&text);
        Ok(change)
    }

    fn actions(&self, change: &Change, checkpoint: u64, millis: i64) -> Vec<Value> {
        match change {
            Change::Append { added, position, sources, served } => {
                let mut info = self.commit_info("WRITE", checkpoint, millis);
                info[log::POSITION_FIELD] = position.to_json(Some(sources));
                if !served.is_empty() || self.log.served.is_none() {
                    info[log::SERVED_FIELD] = json!(served);
                }
                let mut actions = vec![json!({ "commitInfo": info })];
                for (source, head) in
                    position.heads.iter().filter(|(name, _)| sources.contains(*name))
                {
                    let txn =
                        json!({ "appId": source, "version": head.seq, "lastUpdated": millis });
                    actions.push(json!({ "txn": txn }));
                }
                actions.push(actions::add(added, millis, true));
                actions
            }
            Change::Merge { added, replaced } => {
                let info = self.commit_info("OPTIMIZE", checkpoint, millis);
                let mut actions = vec![json!({ "commitInfo": info })];
                actions.extend(replaced.iter().map(|file| actions::remove(file, millis, false)));
                actions.push(actions::add(added, millis, false));
                actions
            }
            Change::Retire { retirement, left, replaced } => {
                let mut info = self.commit_info("DELETE", checkpoint, millis);
                info[log::RETIRED_FIELD] = hex::encode(retirement.to_bytes()).into();
                let mut actions = vec![json!({ "commitInfo": info })];
                actions.extend(replaced.iter().map(|file| actions::remove(file, millis, true)));
                actions.extend(left.iter().map(|left| actions::add(left, millis, true)));
                actions
            }
            Change::Erase { erasure, added, replaced } => {
                let mut info = self.commit_info("UPDATE", checkpoint, millis);
                info[log::ERASED_FIELD] = erasure.to_json();
                let removed = actions::remove(replaced, millis, true);
                vec![json!({ "commitInfo": info }), removed, actions::add(added, millis, true)]
            }
            Change::Columns { metadata } => vec![
                json!({ "commitInfo": self.commit_info("ADD COLUMN", checkpoint, millis) }),
                json!({ "metaData": metadata }),
            ],
        }
    }

    fn committed(&mut self, text: &str) {
        self.log.follow(self.next_version(), text.as_bytes());
        for finding in self.log.findings.drain(..) {
            tracing::error!(%finding, "the lake does not understand its own commit");
        }
        if !self.log.merged.is_empty() {
            self.remove_merged(self.merged_kept);
            let now = Instant::now();
            self.merged.extend(self.log.merged.drain(..).map(|path| (now, path)));
        }
    }

    fn next_version(&self) -> u64 {
        self.log.version + 1
    }

    /// Whether it is not known what came of the last commit.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Finds out whether the commit that failed last happened all the same, and returns what it did. While that cannot be
    /// told, nothing else may be committed.
    pub(crate) fn settle(&mut self) -> Result<Option<Change>, StoreError> {
        let Some((change, text)) = self.doubt.take() else { return Ok(None) };
        let directory = self.directory.join(log::DIRECTORY);
        let path = directory.join(log::commit_name(self.next_version()));
        let settled = match std::fs::read(&path) {
            Ok(bytes) if bytes != text.as_bytes() => {
                Err(StoreError::Foreign(log::commit_name(self.next_version())))
            }
            // Nobody is told of a commit that a power loss could undo.
            Ok(_) => sync(&path).and_then(|()| sync(&directory)),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(file_error(&path)(error))
            }
            // A request that got no answer may still arrive, so it is made to have happened.
            Err(_) if self.mirror.is_some() => self.write_commit(&change, &text),
            Err(_) => {
                if let Some(added) = change.added() {
                    // Its file was never seen: it is removed, or stays as what an interrupted write leaves.
                    let _gone = std::fs::remove_file(self.directory.join(&added.file.path));
                }
                return Ok(None);
            }
        };
        match settled {
            Ok(()) => {
                self.committed(&text);
                Ok(Some(change))
            }
            Err(error) => {
                self.doubt = Some((change, text));
                Err(error)
            }
        }
    }

    fn commit_info(&self, operation: &str, checkpoint: u64, millis: i64) -> Value {
        json!({
            "timestamp": millis,
            "operation": operation,
            "operationParameters": { "mode": "Append" },
            "isBlindAppend": operation == "WRITE",
            "engineInfo": concat!("writ/", env!("CARGO_PKG_VERSION")),
            log::CHECKPOINT_FIELD: checkpoint,
            log::PREVIOUS_FIELD: self.log.last,
        })
    }

    /// Writes the next commit's file: whole or not at all, durable before this returns, never over another (L3).
    fn write_commit(&self, change: &Change, text: &str) -> Result<(), StoreError> {
        if let Some(mirror) = &self.mirror {
            mirror.commit(self.next_version(), text, change.added().map(|added| &added.file))?;
        }
        write_commit_file(&self.directory, self.next_version(), text)
    }

    /// Removes the files that were replaced so long ago, by a clock that nobody sets.
    fn remove_merged(&mut self, after: Duration) {
        let directory = &self.directory;
        self.merged.retain(|(at, path)| {
            let kept = at.elapsed() < after;
            if !kept {
                // It may be gone already; one that stays does no harm.
                let _gone = std::fs::remove_file(directory.join(path));
            }
            kept
        });
    }
}

/// Whether there is nothing of a table yet. An old one has no first commit any more.
fn is_new(directory: &Path) -> Result<bool, StoreError> {
    let log = directory.join(log::DIRECTORY);
    match log::names(&log) {
        Ok(names) => Ok(!names.iter().any(|name| log::version_of(name).is_some())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(file_error(&log)(error)),
    }
}

/// Writes commit 0 of a new table.
fn create(directory: &Path) -> Result<(), StoreError> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let millis = i64::try_from(now.as_millis()).unwrap_or_default();
    let actions = actions::create_table(&uuid::Uuid::new_v4().to_string(), millis)?;
    let text: String = actions.iter().map(|action| format!("{action}\n")).collect();
    let log = directory.join(log::DIRECTORY);
    std::fs::create_dir_all(&log).map_err(file_error(&log))?;
    write_commit_file(directory, 0, &text)
}

/// Writes a commit atomically and durably. Fails if that version already exists.
fn write_commit_file(table: &Path, version: u64, text: &str) -> Result<(), StoreError> {
    let directory = table.join(log::DIRECTORY);
    let name = log::commit_name(version);
    let (from, to) = (directory.join(format!("{name}.tmp")), directory.join(name));
    let write = || -> std::io::Result<()> {
        let mut file = std::fs::File::create(&from)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(file_error(&from))?;
    // Unlike a rename, a link fails if the commit already exists.
    std::fs::hard_link(&from, &to).map_err(file_error(&to))?;
    std::fs::remove_file(&from).map_err(file_error(&from))?;
    sync(&directory)
}

/// Makes a file or a directory's entries survive a power loss: an acknowledged record is forgotten by its source.
pub(crate) fn sync(path: &Path) -> Result<(), StoreError> {
    std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(file_error(path))
}
