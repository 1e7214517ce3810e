//! Keeps a database's `DatabaseView` up to date.
//!
//! Clients cannot block updates. Definitions that depend on locked objects are omitted until they
//! can be read. Tables are sampled by a separate task, which is awaited only for a bounded time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;
use writ_model::{Catalog, DatabaseName, DurationMs, Timestamp};

use super::DatabaseView;
use super::activity::{DatabaseActivity, DatabaseClient, WatchPhase};
use super::ddl_tracker::DdlTracker;
use super::sampler_task::TableSamplerHandle;

/// The interval at which the database is polled for catalog changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for the largest catalogs.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The maximum number of queued refresh requests.
const REFRESH_QUEUE_MAX: usize = 1_024;
/// The timeout of a refresh.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(10);
/// The time that a client waits for an idle database. A paused Aurora cluster can need 30 seconds.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(45);

/// The reader task's latest observations of the server.
#[derive(Debug, Default)]
pub(crate) struct ServerObservations {
    pub(crate) as_of: AtomicI64,
    pub(crate) check_micros: AtomicI64,
    pub(crate) connections_max: AtomicUsize,
    pub(crate) is_behind_pooler: AtomicBool,
    pub(crate) ddl: Arc<DdlTracker>,
    pub(super) activity: DatabaseActivity,
    pub(super) error: parking_lot::Mutex<Option<String>>,
}

/// The reason why a new view of a database is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefreshError {
    /// The task that reads the database has stopped.
    #[error("the database is no longer being watched")]
    NotWatched,
    /// Reading the database failed with this message.
    #[error("{0}")]
    ReadFailed(String),
    /// The read did not finish in time.
    #[error(
        "the catalog was not read within {REFRESH_WAIT_MAX:?}; check the database's load and the network"
    )]
    TimedOut,
}

type RefreshResult = Result<Arc<DatabaseView>, String>;
type RefreshReplySender = oneshot::Sender<RefreshResult>;

/// A handle to the task that watches a database. Dropping it aborts the task.
#[derive(Debug)]
pub struct DatabaseWatch {
    view: watch::Receiver<Option<Arc<DatabaseView>>>,
    refreshes: mpsc::Sender<RefreshReplySender>,
    observations: Arc<ServerObservations>,
    task: JoinHandle<()>,
}

impl Drop for DatabaseWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl DatabaseWatch {
    /// Starts a task that polls a catalog source, which publishes its views to the sender. Requires a tokio runtime.
    pub(crate) fn spawn<S: CatalogSource>(
        database: DatabaseName,
        idle_after: Option<Duration>,
        source: impl FnOnce(watch::Sender<Option<Arc<DatabaseView>>>, Arc<ServerObservations>) -> S,
    ) -> Self {
        let (publish, view) = watch::channel(None);
        let (refreshes, requests) = mpsc::channel(REFRESH_QUEUE_MAX);
        let observations = Arc::new(ServerObservations::default());
        let task = WatchTask {
            source: source(publish, Arc::clone(&observations)),
            database,
            observations: Arc::clone(&observations),
        };
        Self { view, refreshes, observations, task: tokio::spawn(task.run(requests, idle_after)) }
    }

    /// Returns a receiver for the latest view, which is `None` until the database has been read
    /// once. The last view is kept while the database is unreachable.
    #[must_use]
    pub fn subscribe_to_catalog_view(&self) -> watch::Receiver<Option<Arc<DatabaseView>>> {
        self.view.clone()
    }

    /// Counts a client. If the database was idle, the watcher starts to catch up.
    #[must_use]
    pub fn register_client(&self) -> DatabaseClient {
        self.observations.activity.register_client()
    }

    /// Returns false if the view may be outdated, because the database was idle.
    pub(crate) fn is_watching(&self) -> bool {
        self.observations.activity.phase() == WatchPhase::Watching
    }

    /// Waits until the view has all changes from the time in which the database was idle. Returns false on timeout.
    pub(super) async fn wait_until_caught_up(&self) -> bool {
        let _client = self.register_client();
        tokio::time::timeout(
            CATCH_UP_WAIT_MAX,
            self.observations.activity.wait_for_phase(WatchPhase::Watching),
        )
        .await
        .is_ok()
    }

    /// Returns the tracker of the DDL that the latest view may lack.
    #[must_use]
    pub fn ddl_tracker(&self) -> &Arc<DdlTracker> {
        &self.observations.ddl
    }

    /// Returns the time at which the latest view was last confirmed to match the database.
    #[must_use]
    pub fn catalog_confirmed_at(&self) -> Timestamp {
        Timestamp(self.observations.as_of.load(Ordering::Relaxed))
    }

    /// Returns the duration of the last check for catalog changes.
    #[must_use]
    pub fn last_catalog_check_duration(&self) -> DurationMs {
        Timestamp(self.observations.check_micros.load(Ordering::Relaxed)).since(Timestamp(0))
    }

    /// Returns how many connections the server allows the edge's login; 0 until it has been reached.
    #[must_use]
    pub fn connections_max(&self) -> usize {
        self.observations.connections_max.load(Ordering::Relaxed)
    }

    /// Returns whether the last attempt to connect reached a pooler instead of PostgreSQL.
    #[must_use]
    pub fn is_behind_pooler(&self) -> bool {
        self.observations.is_behind_pooler.load(Ordering::Relaxed)
    }

    /// Returns the error of the last attempt to read the database, if that failed.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        self.observations.error.lock().clone()
    }

    /// Returns a view that is at least as new as this call. Calls that arrive during a read share
    /// the next read.
    pub async fn refresh(&self) -> Result<Arc<DatabaseView>, RefreshError> {
        let _client = self.register_client();
        let (reply, answer) = oneshot::channel();
        let answer = async {
            self.refreshes.send(reply).await.map_err(|_| RefreshError::NotWatched)?;
            answer.await.map_err(|_| RefreshError::NotWatched)?.map_err(RefreshError::ReadFailed)
        };
        tokio::time::timeout(REFRESH_WAIT_MAX, answer).await.map_err(|_| RefreshError::TimedOut)?
    }
}

/// Reads the catalog and the classifications of one database. Each engine has its own.
pub(crate) trait CatalogSource: Send + 'static {
    /// Returns the current view. If the database has changed, reloads and publishes it first.
    fn current_view(&mut self) -> impl Future<Output = RefreshResult> + Send;
    /// Returns the shortest pause that keeps the load of polling `catalog` low.
    fn pause_after_poll(&self, catalog: &Catalog) -> Duration;
    /// Returns the sampler of the database's tables.
    fn sampler(&mut self) -> &mut TableSamplerHandle;
    /// Closes the connection that reads the catalog, until the next call.
    fn disconnect(&mut self) -> impl Future<Output = ()> + Send;
}

/// The task that polls a catalog source, and answers refresh requests.
struct WatchTask<S> {
    source: S,
    database: DatabaseName,
    observations: Arc<ServerObservations>,
}

impl<S: CatalogSource> WatchTask<S> {
    /// Keeps the edge's view of a database's catalog current, until `requests` is closed.
    ///
    /// The catalog is read at regular intervals, and whenever a reply channel arrives on
    /// `requests`. The task disconnects while the database has had no client for `idle_after`.
    async fn run(
        mut self,
        mut requests: mpsc::Receiver<RefreshReplySender>,
        idle_after: Option<Duration>,
    ) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while let Some(requesters) = self.wait_for_next_read(&mut ticks, &mut requests).await {
            let is_sampled = self.source.sampler().has_sampled_catalog();
            let answer = self.source.current_view().await;
            if let Ok(view) = &answer {
                // A catalog that is expensive to read is polled less often.
                let pause = self.source.pause_after_poll(&view.catalog);
                if pause > POLL_INTERVAL {
                    ticks.reset_after(pause.min(POLL_INTERVAL_MAX));
                }
            }

            self.publish_read_error(&answer);
            for requester in requesters {
                // Sending fails only if the requester has stopped waiting.
                let _ = requester.send(answer.clone());
            }

            // An idle database is left alone until a client arrives, but only once its tables have
            // been sampled for sensitive columns. The catalog is read at once after that wait.
            if let Ok(view) = answer
                && is_sampled
                && self.observations.activity.mark_caught_up_and_check_idle(idle_after)
            {
                self.disconnect_until_next_client(&view).await;
                ticks.reset_immediately();
            }
        }
    }

    /// Waits for a reason to read the catalog: the timer, new findings or a request. Returns the
    /// requests that the read must answer, or `None` if `requests` is closed.
    async fn wait_for_next_read(
        &mut self,
        ticks: &mut tokio::time::Interval,
        requests: &mut mpsc::Receiver<RefreshReplySender>,
    ) -> Option<Vec<RefreshReplySender>> {
        let mut requesters = Vec::new();
        tokio::select! {
            _ = ticks.tick() => {}
            () = self.source.sampler().wait_for_findings() => {}
            request = requests.recv() => requesters.push(request?),
        }

        // Requests that arrive after this get the next read, as this one may miss their change.
        while let Ok(requester) = requests.try_recv() {
            requesters.push(requester);
        }
        Some(requesters)
    }

    /// Publishes the error of the latest read, or its absence. Only a change is logged.
    fn publish_read_error(&self, answer: &RefreshResult) {
        let current_error = answer.as_ref().err().cloned();
        let previous_error =
            std::mem::replace(&mut *self.observations.error.lock(), current_error.clone());
        if current_error != previous_error {
            let database = self.database.as_str();
            match &current_error {
                Some(error) => tracing::warn!(database, error, "the database cannot be read"),
                None => tracing::info!(database, "the database can be read again"),
            }
        }
    }

    /// Closes the connections to an idle database, and resumes sampling when a client arrives.
    async fn disconnect_until_next_client(&mut self, view: &DatabaseView) {
        tracing::info!(database = %self.database, "the database has no clients; disconnecting");
        self.source.sampler().disconnect();
        self.source.disconnect().await;
        self.observations.activity.wait_for_phase(WatchPhase::CatchingUp).await;

        // E3: tables may have been filled meanwhile.
        self.source.sampler().sample_catalog(&view.catalog, Duration::ZERO).await;
    }
}
