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
use writ_classify::follow_keys;
use writ_edge_postgres::catalog::{CATALOG_FINGERPRINT_QUERY, DefinitionOids};
use writ_model::config::Database;
use writ_model::{Catalog, DurationMs, Timestamp};
use writ_node::Clock;

use super::activity::{DatabaseActivity, DatabaseClient, WatchPhase};
use super::catalog_reader::{locked, read_catalog};
use super::census::{CensusPorts, ServerCensus};
use super::ddl_tracker::DdlTracker;
use super::sampler_task::TableSamplerHandle;
use super::{
    CONNECT, ColumnClassifierFn, DatabaseReadError, DatabaseView, ask, grants, only_text, open,
};
use crate::upstream::{ConnectTarget, CredentialSources, UpstreamConnection};

/// The interval at which the database is polled for catalog changes.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// A poll reads one row per column. A database with more columns than this is polled proportionally
/// less often, up to [`POLL_EVERY_MAX`].
const COLUMNS_PER_POLL: u32 = 40_000;
const POLL_EVERY_MAX: Duration = Duration::from_secs(10);
/// The `statement_timeout` for reading the catalog, which takes about two seconds with 10,000
/// tables.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum time that a new catalog waits for its new tables to be sampled. The session that
/// created them is waiting, and others may be too.
const LOOK_WAIT_MAX: Duration = Duration::from_millis(500);
/// The maximum sampling wait for the first catalog, without which no statement can be decided. It
/// is shorter than the time that sessions wait for that catalog.
const FIRST_LOOK_WAIT_MAX: Duration = Duration::from_secs(4);
/// The maximum number of queued refresh requests.
const REFRESH_QUEUE_MAX: usize = 1_024;
/// The timeout of a refresh.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(10);
/// The time that a client waits for an idle database. A paused Aurora cluster can need 30 seconds.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(45);

/// Selects the maximum number of concurrent connections that the edge's login may have.
const CONNECTIONS_QUERY: &str = "
SELECT LEAST(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int,
  (SELECT NULLIF(rolconnlimit, -1) FROM pg_roles WHERE rolname = SESSION_USER),
  (SELECT NULLIF(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))";

/// The reader task's latest observations of the server.
#[derive(Debug, Default)]
struct ServerObservations {
    as_of: AtomicI64,
    took_micros: AtomicI64,
    connections_max: AtomicUsize,
    is_behind_pooler: AtomicBool,
    ddl: Arc<DdlTracker>,
    activity: DatabaseActivity,
    error: parking_lot::Mutex<Option<String>>,
}

type RefreshResult = Result<Arc<DatabaseView>, String>;
type RefreshReplySender = oneshot::Sender<RefreshResult>;

/// A handle to the task that watches a database. Dropping it aborts the task.
#[derive(Debug)]
pub struct DatabaseWatch {
    view: watch::Receiver<Option<Arc<DatabaseView>>>,
    refreshes: mpsc::Sender<RefreshReplySender>,
    observed: Arc<ServerObservations>,
    task: JoinHandle<()>,
}

impl Drop for DatabaseWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl DatabaseWatch {
    /// Starts watching `database`. Requires a tokio runtime. Errors are logged, and the task
    /// retries indefinitely.
    #[must_use]
    pub fn start(
        database: Database,
        credentials: Arc<CredentialSources>,
        classifier: ColumnClassifierFn,
        clock: Clock,
        census: Option<CensusPorts>,
        idle_after: Option<Duration>,
    ) -> Self {
        let (publish, view) = watch::channel(None);
        let (refreshes, requests) = mpsc::channel(REFRESH_QUEUE_MAX);
        let observed = Arc::new(ServerObservations::default());
        let reader = CatalogReaderTask {
            examination: TableSamplerHandle::start(
                database.clone(),
                Arc::clone(&credentials),
                classifier,
            ),
            census: census
                .map(|ports| ServerCensus::new(ports, database.clone(), Arc::clone(&credentials))),
            database,
            credentials,
            clock,
            connection: None,
            fingerprint: String::new(),
            unread: DefinitionOids::default(),
            looks: 0,
            publish,
            grants: grants::PrivilegesByLogin::new(),
            observed: Arc::clone(&observed),
        };
        Self { view, refreshes, observed, task: tokio::spawn(reader.run(requests, idle_after)) }
    }

    /// Returns a receiver for the latest view, which is `None` until the database has been read
    /// once. The last view is kept while the database is unreachable.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Option<Arc<DatabaseView>>> {
        self.view.clone()
    }

    /// Counts a client. If the database was idle, the watcher starts to catch up.
    #[must_use]
    pub fn client(&self) -> DatabaseClient {
        self.observed.activity.enter()
    }

    /// Returns false if the view may be outdated, because the database was idle.
    pub(super) fn is_watching(&self) -> bool {
        self.observed.activity.phase() == WatchPhase::Watching
    }

    /// Waits until the view has all changes from the time in which the database was idle. Returns false on timeout.
    pub(super) async fn catch_up(&self) -> bool {
        let _client = self.client();
        tokio::time::timeout(
            CATCH_UP_WAIT_MAX,
            self.observed.activity.reaches(WatchPhase::Watching),
        )
        .await
        .is_ok()
    }

    /// Returns the tracker of the DDL that the latest view may lack.
    #[must_use]
    pub fn ddl(&self) -> &Arc<DdlTracker> {
        &self.observed.ddl
    }

    /// Returns the time at which the latest view was last confirmed to match the database.
    #[must_use]
    pub fn as_of(&self) -> Timestamp {
        Timestamp(self.observed.as_of.load(Ordering::Relaxed))
    }

    /// Returns the duration of the last check for catalog changes.
    #[must_use]
    pub fn look_takes(&self) -> DurationMs {
        Timestamp(self.observed.took_micros.load(Ordering::Relaxed)).since(Timestamp(0))
    }

    /// Returns how many connections the server allows the edge's login; 0 until it has been reached.
    #[must_use]
    pub fn connections_max(&self) -> usize {
        self.observed.connections_max.load(Ordering::Relaxed)
    }

    /// Returns whether the last attempt to connect reached a pooler instead of PostgreSQL.
    #[must_use]
    pub fn is_behind_pooler(&self) -> bool {
        self.observed.is_behind_pooler.load(Ordering::Relaxed)
    }

    /// Returns the error of the last attempt to read the database, if that failed.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        self.observed.error.lock().clone()
    }

    /// Returns a view that is at least as new as this call. Calls that arrive during a read share
    /// the next read.
    pub async fn refresh(&self) -> Result<Arc<DatabaseView>, String> {
        let _client = self.client();
        let (reply, answer) = oneshot::channel();
        let gone = |_| "the database is no longer being watched".to_owned();
        let answer = async {
            self.refreshes.send(reply).await.map_err(|_| gone(()))?;
            answer.await.map_err(|_| gone(()))?
        };
        tokio::time::timeout(REFRESH_WAIT_MAX, answer).await.unwrap_or_else(|_| {
            Err(format!(
                "the catalog was not read within {REFRESH_WAIT_MAX:?}; check the database's load and the network"
            ))
        })
    }
}

/// Returns the pause between two checks of a catalog that is too large to check every second.
fn longer_pause(catalog: &Catalog) -> Option<Duration> {
    let columns: usize = catalog.relations().iter().map(|relation| relation.columns.len()).sum();
    let pause = POLL_EVERY * u32::try_from(columns).unwrap_or(u32::MAX) / COLUMNS_PER_POLL;
    (pause > POLL_EVERY).then(|| pause.min(POLL_EVERY_MAX))
}

/// The task that reads the database's catalog.
struct CatalogReaderTask {
    database: Database,
    credentials: Arc<CredentialSources>,
    clock: Clock,
    connection: Option<UpstreamConnection>,
    /// The catalog fingerprint of the published view. Empty before the first view.
    fingerprint: String,
    /// The definitions that could not be read for the published view.
    unread: DefinitionOids,
    examination: TableSamplerHandle,
    census: Option<ServerCensus>,
    /// The findings' change counter at the time of the published view.
    looks: u64,
    publish: watch::Sender<Option<Arc<DatabaseView>>>,
    grants: grants::PrivilegesByLogin,
    observed: Arc<ServerObservations>,
}

impl CatalogReaderTask {
    async fn run(
        mut self,
        mut requests: mpsc::Receiver<RefreshReplySender>,
        idle_after: Option<Duration>,
    ) {
        let mut ticks = tokio::time::interval(POLL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut waiting = Vec::new();
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.examination.goes_on() => {}
                request = requests.recv() => match request {
                    Some(reply) => waiting.push(reply),
                    None => return,
                },
            }
            // Requests that arrive after this get the next read, because this one may miss their
            // change.
            while let Ok(reply) = requests.try_recv() {
                waiting.push(reply);
            }
            let is_sampled = self.examination.is_done();
            let answer = self.read().await.map_err(|error| error.to_string());
            if let Some(pause) = answer.as_ref().ok().and_then(|view| longer_pause(&view.catalog)) {
                ticks.reset_after(pause);
            }
            let now = answer.as_ref().err().cloned();
            if now != std::mem::replace(&mut *self.observed.error.lock(), now.clone()) {
                let database = self.database.name.as_str();
                match &now {
                    Some(error) => tracing::warn!(database, error, "the database cannot be read"),
                    None => tracing::info!(database, "the database can be read again"),
                }
            }
            for reply in waiting {
                // Whoever no longer waits does not need the answer.
                let _ = reply.send(answer.clone());
            }
            if let Ok(view) = answer
                && is_sampled
                && self.observed.activity.caught_up(idle_after)
            {
                self.leave_alone().await;
                // E3: tables may have been filled meanwhile.
                self.examination.look_into(&view.catalog, Duration::ZERO).await;
                ticks.reset_immediately();
            }
        }
    }

    /// Disconnects from the database until it has a client.
    async fn leave_alone(&mut self) {
        tracing::info!(database = %self.database.name, "the database has no clients; disconnecting");
        self.examination.disconnect();
        if let Some(mut upstream) = self.connection.take() {
            if let Some(census) = &mut self.census {
                census.suspend(&mut upstream, (self.clock)()).await;
            }
            upstream.close().await;
        }
        self.observed.activity.reaches(WatchPhase::CatchingUp).await;
    }

    /// Returns the current view, reloading it if the database has changed.
    async fn read(&mut self) -> Result<Arc<DatabaseView>, DatabaseReadError> {
        if let Some(upstream) = self.connection.take() {
            match self.read_on(upstream).await {
                // A restart or a failover ended the connection since the last poll. A session may be
                // waiting for this catalog, so connect again now.
                Err(DatabaseReadError::Query(error)) if !error.connection_is_usable() => {}
                outcome => return outcome,
            }
        }
        let upstream = self.connect().await?;
        self.read_on(upstream).await
    }

    async fn read_on(
        &mut self,
        mut upstream: UpstreamConnection,
    ) -> Result<Arc<DatabaseView>, DatabaseReadError> {
        let asked = (self.clock)();
        let view = self.read_from(&mut upstream).await?;
        self.observed.as_of.fetch_max(asked.0, Ordering::Relaxed);
        if let Some(census) = &mut self.census
            && let Err(error) = census.look(&mut upstream, asked).await
        {
            tracing::warn!(database = %self.database.name, %error, "could not read the server's session count");
            return Ok(view);
        }
        // Reuse the connection only after success: an error leaves it in an unknown state.
        self.connection = Some(upstream);
        Ok(view)
    }

    async fn connect(&self) -> Result<UpstreamConnection, DatabaseReadError> {
        let target = ConnectTarget { database: &self.database, credentials: &self.credentials };
        let opened = open(target, &CONNECT, CATALOG_TIMEOUT).await;
        let is_pooler = matches!(opened, Err(DatabaseReadError::Pooler));
        self.observed.is_behind_pooler.store(is_pooler, Ordering::Relaxed);
        let mut upstream = opened?;
        let connections = only_text(ask(&mut upstream, CONNECTIONS_QUERY).await?)?;
        let connections = connections.parse().map_err(|_| DatabaseReadError::Shape)?;
        self.observed.connections_max.store(connections, Ordering::Relaxed);
        Ok(upstream)
    }

    async fn read_from(
        &mut self,
        upstream: &mut UpstreamConnection,
    ) -> Result<Arc<DatabaseView>, DatabaseReadError> {
        // Before the catalog: a change in between then shows as a new fingerprint next time.
        let asked = (self.clock)();
        let mut fingerprint = only_text(ask(upstream, CATALOG_FINGERPRINT_QUERY).await?)?;
        fingerprint += &grants::fingerprint(upstream, &self.database).await?;
        // Only this is timed. Sessions check less often when checks are slow, and a full reading says nothing about the next check.
        let took = (self.clock)().0.saturating_sub(asked.0);
        self.observed.took_micros.store(took, Ordering::Relaxed);
        let known = self.publish.borrow().clone();
        let unchanged = known.clone().filter(|_| fingerprint == self.fingerprint);
        let catalog = match &unchanged {
            Some(view) => self.read_the_rest(upstream, &view.catalog).await?,
            None => self.read_anew(upstream, known.as_deref()).await?,
        };
        self.fingerprint = fingerprint;
        Ok(self.renew(known, catalog))
    }

    /// Reloads the catalog after the database has changed.
    async fn read_anew(
        &mut self,
        upstream: &mut UpstreamConnection,
        known: Option<&DatabaseView>,
    ) -> Result<Arc<Catalog>, DatabaseReadError> {
        let before = known.map(|view| Arc::clone(&view.catalog));
        let wait = if before.is_some() { LOOK_WAIT_MAX } else { FIRST_LOOK_WAIT_MAX };
        let reading = read_catalog(upstream, before, &self.unread).await?;
        // E3: new code may copy masked values, and its analysis can take seconds. Masked sessions wait for
        // that, as they do after this edge's own DDL.
        let versions = &reading.catalog.behind().versions;
        let has_new_code = known.is_some_and(|view| view.catalog.behind().versions != *versions);
        if has_new_code && self.observed.ddl.are_read() {
            drop(self.observed.ddl.begin());
        }
        self.grants = grants::read(upstream, &self.database).await?;
        self.unread = reading.unread;
        let catalog = Arc::new(reading.catalog);
        self.examination.look_into(&catalog, wait).await;
        Ok(catalog)
    }

    /// Retries the definitions that could not be read earlier. Returns the same catalog if none has
    /// become readable.
    async fn read_the_rest(
        &mut self,
        upstream: &mut UpstreamConnection,
        catalog: &Arc<Catalog>,
    ) -> Result<Arc<Catalog>, DatabaseReadError> {
        if self.unread.is_empty() || self.unread.is_subset(&locked(upstream).await?) {
            return Ok(Arc::clone(catalog));
        }
        let reading = read_catalog(upstream, Some(Arc::clone(catalog)), &self.unread).await?;
        if reading.unread == self.unread {
            return Ok(Arc::clone(catalog));
        }
        self.unread = reading.unread;
        let catalog = Arc::new(reading.catalog);
        self.examination.look_into(&catalog, LOOK_WAIT_MAX).await;
        Ok(catalog)
    }

    /// Publishes a view of `catalog` with the current findings. Returns the previous view if
    /// nothing has changed.
    fn renew(
        &mut self,
        known: Option<Arc<DatabaseView>>,
        catalog: Arc<Catalog>,
    ) -> Arc<DatabaseView> {
        let looks = self.examination.looks();
        let same = known.clone().filter(|view| Arc::ptr_eq(&view.catalog, &catalog));
        if let Some(view) = same.clone().filter(|_| looks == self.looks) {
            return view;
        }
        self.looks = looks;
        let (mut findings, is_classified) = self.examination.of(&catalog);
        follow_keys(&mut findings, &catalog);
        // Unchanged findings must not create a new view, which would invalidate results cached for
        // the old one.
        let says_so = |view: &Arc<DatabaseView>| {
            *view.findings == findings && view.is_classified == is_classified
        };
        if let Some(view) = same.filter(says_so) {
            return view;
        }
        let version = known.map_or(0, |view| view.version) + 1;
        let (findings, grants) = (Arc::new(findings), self.grants.clone());
        let view = Arc::new(DatabaseView { version, catalog, grants, findings, is_classified });
        self.publish.send_replace(Some(Arc::clone(&view)));
        view
    }
}
