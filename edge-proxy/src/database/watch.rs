//! Keeps the view of what a database contains up to date.
//!
//! Nobody can hold it up: definitions that somebody has locked are left out until they can be read (`reading`), and tables are
//! looked into by another task (`examiner`), which is waited for only so long.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;
use writ_classify::follow_keys;
use writ_edge_core::catalog::{CATALOG_FINGERPRINT_QUERY, Definitions};
use writ_edge_core::policy_gate::restricted::Grants;
use writ_model::config::Database;
use writ_model::{Catalog, DurationMs, Timestamp};
use writ_proto::node::Clock;

use super::census::{Census, CensusPorts};
use super::examiner::Examination;
use super::reading::{locked, read_catalog};
use super::{CONNECT, Classifier, DatabaseView, ReadFailure, ask, grants, only_text, open};
use crate::upstream::{Credentials, Target, Upstream};

/// How often the database is asked whether its catalog changed.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// That check reads a row for each column. In a larger database it runs proportionally less often, up to [`POLL_EVERY_MAX`].
const COLUMNS_PER_POLL: u32 = 40_000;
const POLL_EVERY_MAX: Duration = Duration::from_secs(10);
/// The server's bound on reading the catalog. With 10,000 tables that takes about two seconds.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a new catalog waits for what is in its new tables. Who made one is waiting, and so may be others.
const LOOK_WAIT_MAX: Duration = Duration::from_millis(500);
/// The same for the first catalog: no statement is decided without it. Less than sessions wait for it.
const FIRST_LOOK_WAIT_MAX: Duration = Duration::from_secs(4);
/// How many refreshes may wait for the reader.
const REFRESH_QUEUE_MAX: usize = 1_024;
/// How long a refresh may take.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(10);

/// Yields how many connections the edge's login can have at once.
const CONNECTIONS_QUERY: &str = "
SELECT LEAST(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int,
  (SELECT NULLIF(rolconnlimit, -1) FROM pg_roles WHERE rolname = SESSION_USER),
  (SELECT NULLIF(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))";

/// What the reader has observed of the server.
#[derive(Debug, Default)]
struct Observed {
    as_of: AtomicI64,
    took_micros: AtomicI64,
    connections_max: AtomicUsize,
    is_behind_pooler: AtomicBool,
}

type Answer = Result<Arc<DatabaseView>, String>;
type Reply = oneshot::Sender<Answer>;

/// A database under watch, until this is dropped.
#[derive(Debug)]
pub struct DatabaseWatch {
    view: watch::Receiver<Option<Arc<DatabaseView>>>,
    refreshes: mpsc::Sender<Reply>,
    observed: Arc<Observed>,
    task: JoinHandle<()>,
}

impl Drop for DatabaseWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl DatabaseWatch {
    /// Starts watching `database`. Needs a tokio runtime. Errors only show in the log: the watch goes on for ever.
    #[must_use]
    pub fn start(
        database: Database,
        credentials: Arc<Credentials>,
        classifier: Classifier,
        clock: Clock,
        census: Option<CensusPorts>,
    ) -> Self {
        let (publish, view) = watch::channel(None);
        let (refreshes, requests) = mpsc::channel(REFRESH_QUEUE_MAX);
        let observed = Arc::new(Observed::default());
        let reader = Reader {
            examination: Examination::start(database.clone(), Arc::clone(&credentials), classifier),
            census: census
                .map(|ports| Census::new(ports, database.clone(), Arc::clone(&credentials))),
            database,
            credentials,
            clock,
            connection: None,
            fingerprint: String::new(),
            unread: Definitions::default(),
            looks: 0,
            publish,
            grants: Arc::default(),
            observed: Arc::clone(&observed),
        };
        Self { view, refreshes, observed, task: tokio::spawn(reader.run(requests)) }
    }

    /// The newest view; `None` until the database has been read once. It stays while the database is away.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Option<Arc<DatabaseView>>> {
        self.view.clone()
    }

    /// When the database was last asked whether it is as the newest view says, and was.
    #[must_use]
    pub fn as_of(&self) -> Timestamp {
        Timestamp(self.observed.as_of.load(Ordering::Relaxed))
    }

    /// How long it took to ask that the last time.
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

    /// A view at least as new as this call. Calls that come while the reader works share its next reading.
    pub async fn refresh(&self) -> Result<Arc<DatabaseView>, String> {
        let (reply, answer) = oneshot::channel();
        let gone = |_| "the watch over the database has ended".to_owned();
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

/// The one task that asks the database what it contains.
struct Reader {
    database: Database,
    credentials: Arc<Credentials>,
    clock: Clock,
    connection: Option<Upstream>,
    /// Of the published view; empty before the first.
    fingerprint: String,
    /// What could not be read of it.
    unread: Definitions,
    examination: Examination,
    census: Option<Census>,
    /// How many looks into tables are in the published view.
    looks: u64,
    publish: watch::Sender<Option<Arc<DatabaseView>>>,
    grants: Arc<Grants>,
    observed: Arc<Observed>,
}

impl Reader {
    async fn run(mut self, mut requests: mpsc::Receiver<Reply>) {
        let mut ticks = tokio::time::interval(POLL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut trouble: Option<String> = None;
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
            // Whoever asks from here on gets the next reading: this one may already be past their change.
            while let Ok(reply) = requests.try_recv() {
                waiting.push(reply);
            }
            let answer = self.read().await.map_err(|error| error.to_string());
            if let Some(pause) = answer.as_ref().ok().and_then(|view| longer_pause(&view.catalog)) {
                ticks.reset_after(pause);
            }
            let now = answer.as_ref().err().cloned();
            if now != trouble {
                let database = self.database.name.as_str();
                match &now {
                    Some(error) => tracing::warn!(database, error, "the database cannot be read"),
                    None => tracing::info!(database, "the database can be read again"),
                }
                trouble = now;
            }
            for reply in waiting {
                // Whoever no longer waits does not need the answer.
                let _ = reply.send(answer.clone());
            }
        }
    }

    /// The current view, read anew where the database changed.
    async fn read(&mut self) -> Result<Arc<DatabaseView>, ReadFailure> {
        let mut upstream = match self.connection.take() {
            Some(upstream) => upstream,
            None => self.connect().await?,
        };
        let asked = (self.clock)();
        let view = self.read_from(&mut upstream).await?;
        self.observed.as_of.fetch_max(asked.0, Ordering::Relaxed);
        if let Some(census) = &mut self.census
            && let Err(error) = census.look(&mut upstream, asked).await
        {
            tracing::warn!(database = %self.database.name, %error, "the server's sessions cannot be counted");
            return Ok(view);
        }
        // Only after success: an error may have left the session anywhere.
        self.connection = Some(upstream);
        Ok(view)
    }

    async fn connect(&self) -> Result<Upstream, ReadFailure> {
        let target = Target { database: &self.database, credentials: &self.credentials };
        let opened = open(target, &CONNECT, CATALOG_TIMEOUT).await;
        let is_pooler = matches!(opened, Err(ReadFailure::Pooler));
        self.observed.is_behind_pooler.store(is_pooler, Ordering::Relaxed);
        let mut upstream = opened?;
        let connections = only_text(ask(&mut upstream, CONNECTIONS_QUERY).await?)?;
        let connections = connections.parse().map_err(|_| ReadFailure::Shape)?;
        self.observed.connections_max.store(connections, Ordering::Relaxed);
        Ok(upstream)
    }

    async fn read_from(
        &mut self,
        upstream: &mut Upstream,
    ) -> Result<Arc<DatabaseView>, ReadFailure> {
        // Before the catalog: a change in between then shows as a new fingerprint next time.
        let asked = (self.clock)();
        let fingerprint = only_text(ask(upstream, CATALOG_FINGERPRINT_QUERY).await?)?;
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

    /// The catalog of a database that changed.
    async fn read_anew(
        &mut self,
        upstream: &mut Upstream,
        known: Option<&DatabaseView>,
    ) -> Result<Arc<Catalog>, ReadFailure> {
        let before = known.map(|view| Arc::clone(&view.catalog));
        let wait = if before.is_some() { LOOK_WAIT_MAX } else { FIRST_LOOK_WAIT_MAX };
        let reading = read_catalog(upstream, before, &self.unread).await?;
        if let Some(restricted) = &self.database.restricted {
            self.grants = Arc::new(grants::read(upstream, &restricted.username).await?);
        }
        self.unread = reading.unread;
        let catalog = Arc::new(reading.catalog);
        self.examination.look_into(&catalog, wait).await;
        Ok(catalog)
    }

    /// The same catalog, or one with definitions that could not be read when the database changed, and now can.
    async fn read_the_rest(
        &mut self,
        upstream: &mut Upstream,
        catalog: &Arc<Catalog>,
    ) -> Result<Arc<Catalog>, ReadFailure> {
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

    /// The view of `catalog` with what is known of its tables by now: the one before it where that says the same.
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
        // Tables that say what they said before must not make a new view: whoever holds results of the old one would drop them.
        let says_so = |view: &Arc<DatabaseView>| {
            *view.findings == findings && view.is_classified == is_classified
        };
        if let Some(view) = same.filter(says_so) {
            return view;
        }
        let version = known.map_or(0, |view| view.version) + 1;
        let (findings, grants) = (Arc::new(findings), Arc::clone(&self.grants));
        let view = Arc::new(DatabaseView { version, catalog, grants, findings, is_classified });
        self.publish.send_replace(Some(Arc::clone(&view)));
        view
    }
}
