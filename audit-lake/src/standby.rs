//! A lake that is not the writer of its bucket. It keeps a copy of the bucket and a valid certificate, and opens only its metrics port.
//!
//! `writ lake promote` asks it to take over with a file in its data directory, so that the command needs no credentials for the bucket.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;
use writ_audit::SigningKey;
use writ_lake_pg_server::listen;
use writ_lake_query::lake_error::LakeError;
use writ_lake_store::bucket::{Bucket, copy_from_bucket};
use writ_lake_store::delta::table::file_error;
use writ_lake_store::error::StoreError;
use writ_node::{Clock, enroll_or_load, start_follower};

use crate::app::{self, LakeConfig};
use crate::{metrics, storage};

/// The file that a standby keeps locked until it serves as the writer.
const LOCK_FILE: &str = "standby.lock";
/// The file that requests a promotion. The standby deletes it once the bucket names it as the writer.
const REQUEST_FILE: &str = "promote";
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between copies. Each lists the whole bucket.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// The age of the last copy at which a standby is no longer ready.
const COPY_AGE_MAX: Duration = Duration::from_secs(300);

/// The files through which a command controls the standby in a data directory.
#[derive(Debug)]
pub struct StandbyControl {
    data_dir: PathBuf,
}

impl StandbyControl {
    /// Refers to the lake in `data_dir`.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    /// Returns true if the lake runs as a standby, or was promoted and does not serve yet.
    pub fn is_running(&self) -> Result<bool, StoreError> {
        let path = self.data_dir.join(LOCK_FILE);
        match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            file => Ok(file.map_err(file_error(&path))?.try_lock_shared().is_err()),
        }
    }

    /// Asks the standby to become the writer.
    pub fn request_promotion(&self) -> Result<(), StoreError> {
        let path = self.data_dir.join(REQUEST_FILE);
        std::fs::write(&path, "").map_err(file_error(&path))
    }

    /// Returns true if a promotion is requested, but not yet in the bucket.
    #[must_use]
    pub fn is_promotion_pending(&self) -> bool {
        self.data_dir.join(REQUEST_FILE).exists()
    }

    /// Deletes the request, if there is one.
    pub fn clear_request(&self) {
        let _none = std::fs::remove_file(self.data_dir.join(REQUEST_FILE));
    }

    fn lock(&self) -> Result<File, StoreError> {
        let path = self.data_dir.join(LOCK_FILE);
        File::create(&path).and_then(|file| file.lock().map(|()| file)).map_err(file_error(&path))
    }
}

/// The state of a standby's copy.
struct BucketCopy {
    bucket: Arc<Bucket>,
    directory: PathBuf,
    key: Arc<SigningKey>,
    name: String,
    records: AtomicU64,
    /// The start of the last complete copy.
    copied_at: Mutex<Option<Instant>>,
    _lock: File,
}

impl BucketCopy {
    /// Copies the bucket unless this lake is the writer. Returns true if it is.
    fn copy_unless_writer(&self) -> Result<bool, StoreError> {
        let started = Instant::now();
        self.bucket.check_key_is_current(self.key.public_keys())?;
        match self.bucket.current_term(self.key.public_keys())? {
            Some(term) if term.lake == self.name => return Ok(true),
            Some(_) => {}
            None => {
                let reason = "no lake writes to it; start the writer, or if its disk is lost too, run `writ lake promote`".to_owned();
                return Err(StoreError::BucketSetup {
                    address: format!("{:?}", self.bucket),
                    reason,
                });
            }
        }
        let records = copy_from_bucket(&self.bucket, &self.directory, &self.key)?;
        self.records.store(records, Ordering::Relaxed);
        if self.copied_at.lock().replace(started).is_none() {
            tracing::info!(records, "the standby has caught up with the bucket");
        }
        Ok(false)
    }

    fn render_metrics(&self, started: Instant) -> String {
        let age = self.copied_at.lock().unwrap_or(started).elapsed().as_secs();
        let records = self.records.load(Ordering::Relaxed);
        metrics::render(
            &[
                metrics::Metric::new("standby_records", "Records in the standby's copy", records),
                metrics::Metric::new("standby_lag_seconds", "Age of the standby's copy", age),
            ],
            &[],
        )
    }

    fn not_ready_reason(&self) -> Option<&'static str> {
        let is_current = self.copied_at.lock().is_some_and(|at| at.elapsed() < COPY_AGE_MAX);
        (!is_current).then_some("the standby has no recent copy of the bucket; see its log")
    }
}

/// Runs this lake as a standby, which keeps a copy of the bucket that another lake writes. Returns
/// when `writ lake promote` has made it the writer.
///
/// The returned file is a lock that tells commands that a standby is running. Drop it once the lake
/// [has started](app::start).
pub async fn follow_until_promoted(config: &LakeConfig, clock: &Clock) -> Result<File, LakeError> {
    let bucket = config
        .bucket
        .clone()
        .ok_or_else(|| StoreError::State("a standby needs a `bucket`".to_owned()))?;
    let (directory, directory_lock, key) = storage::lock_and_claim(&config.storage_config())?;
    let copy = Arc::new(BucketCopy {
        bucket,
        directory,
        key,
        name: config.name.clone(),
        records: AtomicU64::new(0),
        copied_at: Mutex::default(),
        _lock: directory_lock,
    });

    // The command requests a promotion by leaving a file in the data directory. An old request is
    // discarded, because the command that left it has given up by now.
    let control = StandbyControl::new(&config.data_dir);
    control.clear_request();
    let standby_lock = control.lock()?;

    // The follower keeps the standby's certificate valid while it waits.
    let node = app::node_config(config);
    let identity = enroll_or_load(&node).await?;
    let _follower = start_follower(node, identity, app::config_follower_ports(clock))?;

    let metrics_task = start_metrics_server(config, &copy).await?;
    copy_until_promoted(&copy, &control).await;

    // Free the metrics port, because the writer listens on the same one.
    if let Some(task) = metrics_task {
        task.abort();
        let _aborted = task.await;
    }

    // Deleting the request tells the command that the promotion has taken effect.
    control.clear_request();
    Ok(standby_lock)
}

/// Starts serving the standby's metrics and readiness, if an address is configured for them.
async fn start_metrics_server(
    config: &LakeConfig,
    copy: &Arc<BucketCopy>,
) -> Result<Option<AbortOnDropHandle<()>>, LakeError> {
    let Some(address) = config.metrics_listen else { return Ok(None) };

    // The handlers get weak references, so that a request cannot keep the directory locked.
    let copy_for_metrics = Arc::downgrade(copy);
    let copy_for_readiness = Arc::downgrade(copy);
    let started = Instant::now();
    let render = move || match copy_for_metrics.upgrade() {
        Some(copy) => copy.render_metrics(started),
        None => String::new(),
    };
    let not_ready = move || copy_for_readiness.upgrade()?.not_ready_reason();

    let listener = listen::bind(address, "metrics_listen").await?;
    let task = tokio::spawn(metrics::serve(listener, render, not_ready));
    Ok(Some(AbortOnDropHandle::new(task)))
}

async fn copy_until_promoted(copy: &Arc<BucketCopy>, control: &StandbyControl) {
    let mut next_copy = Instant::now();
    loop {
        let copy = Arc::clone(copy);
        let is_requested = control.is_promotion_pending();
        if is_requested || Instant::now() >= next_copy {
            let step = move || {
                if is_requested {
                    copy.bucket.promote(&copy.name, &copy.key).map(|_| true)
                } else {
                    copy.copy_unless_writer()
                }
            };
            match tokio::task::spawn_blocking(step).await {
                Ok(Ok(true)) => return tracing::info!("this lake was promoted"),
                Ok(Ok(false)) => {}
                Ok(Err(error)) => tracing::warn!(%error, "could not follow the bucket; will retry"),
                Err(error) => tracing::error!(%error, "could not follow the bucket; will retry"),
            }
            next_copy = Instant::now() + COPY_INTERVAL;
        }
        tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
    }
}
