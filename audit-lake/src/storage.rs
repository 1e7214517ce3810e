//! Opens and closes the lake's files together with their single writer.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use writ_audit::{Checkpoint, CheckpointKeys, SigningKey};
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::sql::SqlEngine;
use writ_lake_store::bucket::{
    Bucket, BucketMirror, TablePublisher, claim, copy_from_bucket, replace_local_tables,
};
use writ_lake_store::checkpoints::checkpoint_bundles;
use writ_lake_store::checkpoints::sealing::CheckpointWriter;
use writ_lake_store::delta::format;
use writ_lake_store::delta::table::{
    LakePosition, OpenedTable, REPLACED_FILE_TTL, RecordsTable, file_error,
};
use writ_lake_store::derived::task::{DEFAULT_DELAY, DEFAULT_DELAY_WITH_BUCKET, DeriveTask};
use writ_lake_store::error::StoreError;
use writ_lake_store::ingest::source_cache::SourceCache;
use writ_lake_store::ingest::{
    CommitIntervals, IngestHandle, WriterParts, create_writer, run_blocking,
};
use writ_lake_store::lake_state::{LakeState, LakeStatus};
use writ_lake_store::retention::retention_clock::{RetentionClock, Uptime};
use writ_lake_store::retention::{RetentionConfig, RetentionScheduler};
use writ_lake_store::witnessing::{CheckpointSubmitter, WitnessConfig};
use writ_lake_store::{checkpoints, derived};
use writ_node::atomic_file::{self, FileAccess};
use writ_node::{Clock, KeyFiles};

use crate::legal_hold;

/// The file, in the lake's directory, with the number of the last term in which this directory was the writer's.
const TERM_FILE: &str = "term";
/// The content of that file in a standby's directory.
const STANDBY_TERM: &str = "standby";

/// The lake's storage configuration.
#[derive(Debug, Clone)]
pub struct StorageConfig {
    /// The lake's name. It writes only if its bucket names it as the writer.
    pub name: String,
    /// The lake's directory: `records/` (the Delta table) and `checkpoints/`.
    pub directory: PathBuf,
    /// The bucket that stores the lake, of which the directory is then a copy. With `None`, the
    /// directory is the only copy.
    pub bucket: Option<Arc<Bucket>>,
    /// The checkpoint key file. It is created if it is missing.
    pub key_file: PathBuf,
    /// The access to that file.
    pub key_files: KeyFiles,
    /// The commit and checkpoint intervals.
    pub intervals: CommitIntervals,
    /// The time for which files replaced by a merge are kept. It must exceed the longest statement,
    /// unless the lake serves no queries.
    pub replaced_file_ttl: Duration,
    /// True to maintain the derived tables. Without them, all queries read the records and are
    /// slower.
    pub derives_tables: bool,
    /// The longest that records wait to be derived. `None` selects the default.
    pub derive_delay: Option<Duration>,
    /// The retention rule for records.
    pub retention: RetentionConfig,
    /// The witnesses that cosign the checkpoints.
    pub witnesses: Option<WitnessConfig>,
    /// The monotonic clock that keeps retention from trusting the system clock alone.
    pub uptime: Uptime,
}

impl StorageConfig {
    /// Creates the default configuration for a lake in `directory` with its key in `key_file`.
    #[must_use]
    pub fn new(directory: PathBuf, key_file: PathBuf) -> Self {
        let intervals = CommitIntervals::default();
        let retention = RetentionConfig::default();
        let uptime = Uptime::system();
        let replaced_file_ttl = Duration::from_millis(REPLACED_FILE_TTL.0);
        Self {
            name: "lake".to_owned(),
            derive_delay: None,
            directory,
            bucket: None,
            key_file,
            key_files: KeyFiles::PLAIN,
            intervals,
            replaced_file_ttl,
            derives_tables: true,
            retention,
            witnesses: None,
            uptime,
        }
    }

    fn derive_task(
        &self,
        lake: &Arc<LakeState>,
        key: &Arc<SigningKey>,
        clock: &Clock,
        publisher: Option<Arc<TablePublisher>>,
    ) -> Option<DeriveTask> {
        self.derives_tables.then(|| DeriveTask {
            lake: Arc::clone(lake),
            key: Arc::clone(key),
            clock: Arc::clone(clock),
            derive: writ_lake_query::derive::derive_tables,
            delay: self.derive_delay.unwrap_or(if publisher.is_some() {
                DEFAULT_DELAY_WITH_BUCKET
            } else {
                DEFAULT_DELAY
            }),
            publisher,
        })
    }
}

/// The background tasks that derive tables, sync the bucket and submit checkpoints. Dropping this stops them.
#[derive(Debug)]
struct BackgroundTasks {
    tasks: Vec<JoinHandle<()>>,
    stop: DropGuard,
}

impl BackgroundTasks {
    fn start(
        shared: &Arc<LakeState>,
        derive: Option<DeriveTask>,
        mirror: Option<Arc<BucketMirror>>,
        submitter: Option<CheckpointSubmitter>,
    ) -> Self {
        let stop = CancellationToken::new();
        let deriving = derive.map(|it| tokio::spawn(it.run(stop.clone())));
        if let Some(mirror) = mirror.clone() {
            // It only reads, so nobody waits for it.
            tokio::spawn(
                stop.clone().run_until_cancelled_owned(mirror.confirm_term_periodically()),
            );
        }

        let tidying =
            mirror.map(|it| tokio::spawn(it.sync_periodically(Arc::clone(shared), stop.clone())));
        let submitting = submitter.map(|it| tokio::spawn(it.run(stop.clone())));

        Self {
            tasks: [tidying, deriving, submitting].into_iter().flatten().collect(),
            stop: stop.drop_guard(),
        }
    }

    /// Stops the tasks, and waits until they have finished writing.
    async fn stop_and_wait(self) {
        drop(self.stop);
        let _ended = futures::future::join_all(self.tasks).await;
    }
}

/// A lake's files, locked against other writers.
#[derive(Debug)]
pub(crate) struct LockedStorage {
    pub(crate) directory: PathBuf,
    pub(crate) lock: std::fs::File,
    pub(crate) key: Arc<SigningKey>,
    pub(crate) mirror: Option<Arc<BucketMirror>>,
    pub(crate) publisher: Option<Arc<TablePublisher>>,
    pub(crate) opened: OpenedTable,
    /// The latest checkpoint.
    pub(crate) checkpoint: Option<Checkpoint>,
}

impl LockedStorage {
    /// Locks and opens the lake's files, creating them if needed.
    pub(crate) async fn open(config: &StorageConfig) -> Result<Self, LakeError> {
        let (directory, lock, key) = lock_and_claim(config)?;
        let attach = |bucket| run_blocking(|| attach_as_writer(config, bucket, &directory, &key));
        let mirror = config.bucket.as_ref().map(attach).transpose()?.map(Arc::new);
        let (mut opened, checkpoint) = open_table(&directory, mirror.clone()).await?;
        opened.table.replaced_file_ttl = config.replaced_file_ttl;
        let with_bucket = config.bucket.clone().zip(mirror.clone());
        let publisher = with_bucket.map(|(bucket, mirror)| {
            Arc::new(TablePublisher::new(
                bucket,
                mirror,
                directory.clone(),
                Arc::clone(&key),
                config.replaced_file_ttl,
            ))
        });
        Ok(Self { directory, lock, key, mirror, publisher, opened, checkpoint })
    }
}

/// Replaces the checkpoint key of a stopped lake that is the writer, and returns the public keys (ADR 36).
pub async fn rotate_checkpoint_key(
    config: &StorageConfig,
    now: writ_model::Timestamp,
) -> Result<CheckpointKeys, LakeError> {
    // Opening a lake would otherwise create one.
    checkpoints::keys::load(&config.key_file, &config.key_files)?;
    let storage = LockedStorage::open(config).await?;

    // The time becomes a permanent bound on what the old key has signed.
    if storage.checkpoint.as_ref().is_some_and(|last| now < last.at) {
        let text = "this machine's clock is behind the lake's last checkpoint; correct it, and rotate the key again";
        return Err(StoreError::State(text.to_owned()).into());
    }

    // The rotation takes effect with this one write. After a crash, the next start updates the bucket.
    let records = storage.opened.position.frontier.size();
    let key = storage.key.successor(&writ_node::random::bytes(), records, now);
    let key = key.map_err(|error| StoreError::State(error.to_string()))?;
    checkpoints::keys::replace(&config.key_file, &key, &config.key_files)?;

    let bucket = config.bucket.as_deref();
    run_blocking(|| {
        claim(bucket, &config.name, &storage.directory, &config.key_file, &config.key_files)
    })?;
    Ok(key.public_keys().clone())
}

/// Stores a checkpoint key that another lake has exported.
pub fn import_checkpoint_key(config: &StorageConfig, key: &SigningKey) -> Result<(), StoreError> {
    check_key_covers_checkpoints(config, key)?;
    checkpoints::keys::replace(&config.key_file, key, &config.key_files)
}

/// Fails unless the lake's last checkpoint verifies with `key` or a key that it has replaced. Otherwise the key is a retired one,
/// or comes from a rotation that this lake has outlived, and its use would leave checkpoints that never verify.
fn check_key_covers_checkpoints(
    config: &StorageConfig,
    key: &SigningKey,
) -> Result<(), StoreError> {
    if !config.directory.join(checkpoints::DIRECTORY).exists() {
        return Ok(());
    }
    let Some(last) = checkpoint_bundles::read_latest(&config.directory)? else { return Ok(()) };
    let Err(error) = last.verify(key.public_keys()) else { return Ok(()) };

    let reason = format!(
        "the key {} does not verify this lake's checkpoint {} ({error}); use the key with which the lake last ran",
        key.public_key().id(),
        last.content.number
    );
    Err(StoreError::Key { path: config.key_file.clone(), reason })
}

/// Locks the lake's directory and claims its bucket. Returns the directory's canonical path, the lock and the checkpoint key.
pub(crate) fn lock_and_claim(
    config: &StorageConfig,
) -> Result<(PathBuf, std::fs::File, Arc<SigningKey>), StoreError> {
    format::check_directory(&config.directory).map_err(|error| StoreError::Format {
        location: config.directory.display().to_string(),
        error,
    })?;

    let directory = create_directories(&config.directory)?;
    let lock = lock_directory(&directory)?;
    writ_lake_store::layout::remove_temporary_files(&directory);

    if config.key_file.exists() {
        // An interrupted rotation can leave an unused key, which enabling a wrapping key would not encrypt.
        atomic_file::remove_temporary_files(atomic_file::directory_of(&config.key_file));
        let stored_key = checkpoints::keys::load(&config.key_file, &config.key_files)?;
        check_key_covers_checkpoints(config, &stored_key)?;
    }

    let key = run_blocking(|| {
        claim(
            config.bucket.as_deref(),
            &config.name,
            &directory,
            &config.key_file,
            &config.key_files,
        )
    })?;
    Ok((directory, lock, Arc::new(key)))
}

/// Connects the local `directory` to the bucket, so that this lake can write to both. Fails with
/// `NotTheWriter` unless the bucket names this lake as its writer.
///
/// Several lakes can share a bucket. One is the writer, and the others are standbys that keep a
/// copy. Each change of writer starts a new numbered term.
fn attach_as_writer(
    config: &StorageConfig,
    bucket: &Arc<Bucket>,
    directory: &Path,
    key: &Arc<SigningKey>,
) -> Result<BucketMirror, StoreError> {
    // This file holds the last term in which the directory was the writer's, or marks a standby.
    let term_file = directory.join(TERM_FILE);
    let stored_term = std::fs::read_to_string(&term_file).unwrap_or_default();
    let was_standby = stored_term == STANDBY_TERM;
    let store_term = |text: &str| {
        atomic_file::write(&term_file, text.as_bytes(), FileAccess::Shared)
            .map_err(file_error(&term_file))
    };

    // In a bucket without a term, a new lake starts the first one. The copy of another bucket must not,
    // because it may lack acknowledged records. Even a writer can have missed a promotion.
    let has_used_bucket = !stored_term.is_empty();
    let bucket_term = if has_used_bucket {
        bucket.current_term(key.public_keys())?
    } else {
        Some(bucket.current_or_first_term(&config.name, key)?)
    };

    // If the bucket names another writer or none, this directory becomes a standby's.
    let term = match bucket_term {
        Some(term) if term.lake == config.name => term,
        other => {
            store_term(STANDBY_TERM)?;
            let writer = other.map_or_else(|| "no lake".to_owned(), |term| term.lake);
            return Err(StoreError::NotTheWriter(writer));
        }
    };

    // In a term that is new to this directory, catch up with the bucket before writing.
    let term_number = term.number.to_string();
    if stored_term != term_number {
        copy_from_bucket(bucket, directory, key)?;

        // An earlier writer may have added or lifted legal holds. We drop our stored list, so that
        // the holds are read from the records.
        let follows_another_term = was_standby || term.number > 1;
        if follows_another_term {
            let key_directory = config.key_file.parent().unwrap_or(directory);
            legal_hold::forget_stored_holds(key_directory)?;
        }
        store_term(&term_number)?;
    }

    let mirror = BucketMirror::attach(
        Arc::clone(bucket),
        directory.to_owned(),
        Arc::clone(key),
        Some(term),
    )?;
    if mirror.was_directory_behind() {
        // The directory may be a copy from before an erasure, and its derived tables may still have
        // the erased text. We replace them with the bucket's, whatever records those cover.
        replace_local_tables(bucket, directory, key.public_keys(), u64::MAX)?;
    }

    Ok(mirror)
}

/// An open lake with a running writer, but no network listeners.
#[derive(Debug)]
pub struct Lake {
    ingest: IngestHandle,
    shared: Arc<LakeState>,
    engine: SqlEngine,
    public_key: CheckpointKeys,
    retention: RetentionConfig,
    writer: JoinHandle<Result<(), StoreError>>,
    background: BackgroundTasks,
    mirror: Option<Arc<BucketMirror>>,
    /// Held until the writer has stopped, so that only one process writes the lake.
    _lock: std::fs::File,
}

impl Lake {
    /// Opens or creates the lake. Starts the writer, which commits incoming audit records and signs
    /// checkpoints over them, and then the background tasks.
    pub async fn open(config: &StorageConfig, clock: Clock) -> Result<Self, LakeError> {
        let LockedStorage { directory, lock, key, mirror, publisher, opened, checkpoint } =
            LockedStorage::open(config).await?;

        // This state is shared by the writer, the SQL engine and the background tasks.
        let position = opened.position;
        let public_key = key.public_keys().clone();
        let retired = opened.table.retirement().cloned();
        let state = LakeState::new(
            directory,
            &public_key,
            opened.files,
            position.clone(),
            retired,
            checkpoint,
        );
        let shared = Arc::new(state.with_erasures(opened.table.erasures().to_vec()));

        let engine = SqlEngine::new(Arc::<LakeState>::clone(&shared))?;
        let sources = SourceCache::new(opened.table.source_environments().clone());

        // A checkpoint is dated with the receive time of its last record. If an earlier run left
        // records without a checkpoint (unsealed), the writer needs that time to seal them.
        let status = shared.status();
        let last_received_at = match status.unsealed_records {
            0 => None,
            _ => engine.last_receive_time(status.records).await?,
        };

        // Retention deletes records by age, so a wrong system clock could make it delete too many.
        // It therefore has its own clock, which also uses the uptime and the last checkpoint's
        // time.
        let now = clock();
        let uptime = config.uptime.clone();
        let last_sealed_at = shared.latest_checkpoint().map(|last| last.at);
        let key_directory = config.key_file.parent().unwrap_or(&shared.directory);
        let retention_clock =
            RetentionClock::open(key_directory, uptime.now(), now, last_sealed_at);

        // A legal hold from an earlier run stays in force. If its file is missing, the hold is
        // looked up in the records, which the engine can query if there are any.
        let records = (status.records > 0).then_some(&engine);
        let retention =
            legal_hold::resolve_retention_and_holds(&config.retention, key_directory, records)
                .await?;

        // Prepare the background tasks, which start only after the writer. One builds the derived
        // (summary) tables, and one sends checkpoints to external witnesses for cosigning.
        let derive = config.derive_task(&shared, &key, &clock, publisher);
        let submitter = CheckpointSubmitter::open(
            config.witnesses.as_ref(),
            &shared,
            &key,
            mirror.clone(),
            Arc::clone(&clock),
        )?;

        let (ingest, writer, queue) = create_writer(WriterParts {
            checkpoints: CheckpointWriter::new(
                opened.table.id().to_owned(),
                Arc::clone(&key),
                mirror.clone(),
            ),
            table: opened.table,
            position,
            shared: Arc::clone(&shared),
            sources,
            clock,
            intervals: config.intervals,
            received_at: last_received_at.unwrap_or(now),
            retention: RetentionScheduler::new(retention.clone(), retention_clock, uptime),
        });

        let writer_task = tokio::spawn(writer.run(queue));
        let background = BackgroundTasks::start(&shared, derive, mirror.clone(), submitter);

        Ok(Self {
            ingest,
            shared,
            engine,
            public_key,
            retention,
            writer: writer_task,
            background,
            mirror,
            _lock: lock,
        })
    }

    /// Returns a handle for ingesting records.
    #[must_use]
    pub fn ingest(&self) -> IngestHandle {
        self.ingest.clone()
    }

    /// Returns the SQL engine.
    #[must_use]
    pub fn engine(&self) -> SqlEngine {
        self.engine.clone()
    }

    /// The key that verifies this lake's checkpoints.
    #[must_use]
    pub fn public_key(&self) -> &CheckpointKeys {
        &self.public_key
    }

    /// Returns the effective retention rule, including earlier legal holds that were never lifted.
    #[must_use]
    pub fn retention(&self) -> &RetentionConfig {
        &self.retention
    }

    /// Returns the lake's shared state.
    pub(crate) fn lake_state(&self) -> Arc<LakeState> {
        Arc::clone(&self.shared)
    }

    pub(crate) fn mirror(&self) -> Option<Arc<BucketMirror>> {
        self.mirror.clone()
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> LakeStatus {
        self.shared.status()
    }

    /// Waits until another lake has taken over the bucket, and returns the error to show the
    /// operator.
    pub async fn wait_superseded(&self) -> StoreError {
        match &self.mirror {
            Some(mirror) => mirror.wait_superseded().await,
            None => std::future::pending().await,
        }
    }

    /// Stops gracefully: commits and seals all received records. All other [`IngestHandle`] handles must
    /// be dropped.
    pub async fn close(self) -> Result<(), LakeError> {
        let Self { ingest, shared, writer, background, mirror, _lock, .. } = self;
        drop(ingest);
        let (written, ()) = tokio::join!(writer, background.stop_and_wait());
        written.map_err(|error| StoreError::State(format!("the writer ended: {error}")))??;
        Ok(mirror.map_or(Ok(()), |mirror| run_blocking(|| mirror.sync_bucket(&shared)))?)
    }

    /// Stops at once, as a kill would: nothing more is committed or sealed.
    pub async fn abort(self) {
        self.writer.abort();
        let _aborted = self.writer.await;
        self.background.stop_and_wait().await;
    }
}

/// Opens the table, prepares it for the next commit, and returns it with the latest checkpoint.
async fn open_table(
    directory: &Path,
    mirror: Option<Arc<BucketMirror>>,
) -> Result<(OpenedTable, Option<Checkpoint>), StoreError> {
    let mut opened = RecordsTable::open(directory).await?;
    let checkpoint = load_and_check_last_checkpoint(directory, &opened.position)?;
    run_blocking(|| {
        mirror.map_or(Ok(()), |mirror| opened.table.attach_mirror(mirror))?;
        opened.table.remove_redundant_orphan_files(&opened.files)
    })?;
    Ok((opened, checkpoint))
}

fn create_directories(directory: &Path) -> Result<PathBuf, StoreError> {
    let error = |source| StoreError::File { path: directory.to_owned(), source };
    for below in [checkpoints::DIRECTORY, derived::DIRECTORY] {
        std::fs::create_dir_all(directory.join(below)).map_err(error)?;
    }
    directory.canonicalize().map_err(error)
}

fn lock_directory(directory: &Path) -> Result<std::fs::File, StoreError> {
    let path = directory.join("writ.lock");
    let error = |source| StoreError::File { path: path.clone(), source };
    let file = std::fs::File::create(&path).map_err(error)?;
    file.try_lock().map_err(|_| StoreError::InUse(directory.to_owned()))?;
    Ok(file)
}

/// Reads the latest checkpoint. Fails if the table is behind it or has diverged from it (L2).
fn load_and_check_last_checkpoint(
    directory: &Path,
    position: &LakePosition,
) -> Result<Option<Checkpoint>, StoreError> {
    let Some(last) = checkpoint_bundles::read_latest(directory)?.map(|signed| signed.content)
    else {
        return Ok(None);
    };
    let size = position.frontier.size();
    let same_root = last.tree_size != size || last.root == position.frontier.root();
    if last.tree_size > size || !same_root {
        let text = format!(
            "checkpoint {} seals {} records, the table has {size}; it was rolled back or replaced",
            last.number, last.tree_size
        );
        return Err(StoreError::State(text));
    }
    Ok(Some(last))
}
