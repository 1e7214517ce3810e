//! The databases that this edge serves. Each has a catalog watcher, and a current state that its
//! sessions' statements are decided against.

mod limited_logins;
mod mysql;
mod reports;
mod templates;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use writ_edge_mysql::MysqlDatabaseState;
use writ_edge_postgres::gate::CatalogFreshness;
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_edge_postgres::policy_gate::hardening::LimitedRoles;
use writ_edge_postgres::policy_gate::sensitivity::KnownColumns;
use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_edge_postgres::screen::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{ApprovedTemplate, InputSource};
use writ_model::config::{
    ColumnClassification, Database, DatabaseEngine, EdgeConfig, LoginKind, PolicyFile,
};
use writ_model::{Catalog, DatabaseName, DurationMs, Timestamp};
use writ_node::{Clock, LastContact};
use writ_policy::{Policies, PolicyError};
use writ_proto::v1;

use self::limited_logins::LimitedLogins;
use self::templates::template_from_proto;
use crate::database::ddl_tracker::DdlTracker;
use crate::database::dry_run::DryRuns;
use crate::database::override_bindings::OverrideBindingStore;
use crate::database::{
    CensusPorts, ColumnClassifierFn, DatabaseView, DatabaseWatch, EngineView, end_census,
};
use crate::telemetry::metrics::EdgeMetrics;
use crate::upstream::pool::{ConnectionPool, IDLE_TIME_MAX, QUEUE_WAIT_MAX};
use crate::upstream::{ConnectTarget, CredentialSources};

/// Time that a client waits for a database whose catalog has not been loaded yet.
pub const FIRST_CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed reload of a catalog that is known to be stale.
const FAILED_RELOAD_DELAY: Duration = Duration::from_millis(200);

/// Reports a database's detected classifications to the control plane.
pub type ReportPort = Arc<
    dyn Fn(
            DatabaseName,
            Vec<ColumnClassification>,
        ) -> futures::future::BoxFuture<'static, Result<(), String>>
        + Send
        + Sync,
>;

/// The configuration and compiled policies of one epoch, shared by all databases.
#[derive(Clone)]
struct AppliedConfig {
    config: Arc<EdgeConfig>,
    policies: Arc<Policies>,
    files: Arc<Vec<PolicyFile>>,
}

/// The registry of the databases that this edge serves.
pub struct DatabaseRegistry {
    databases: Mutex<HashMap<DatabaseName, Arc<DatabaseHandle>>>,
    applied: Arc<Mutex<Option<AppliedConfig>>>,
    last_contact: Arc<ArcSwap<LastContact>>,
    /// The approved templates.
    templates: Arc<ArcSwap<Vec<Arc<ApprovedTemplate>>>>,
    ledger: Arc<UsageLedger>,
    classify: ColumnClassifierFn,
    detector: Arc<dyn ValueDetector>,
    report: ReportPort,
    metrics: Arc<EdgeMetrics>,
    credentials: Arc<CredentialSources>,
    runtime: Handle,
    clock: Clock,
    dir: OnceLock<PathBuf>,
    census: OnceLock<(CensusPorts, super::WatchSettings)>,
}

/// A database that this edge serves, with its catalog watcher, decision state and connection pool.
pub struct DatabaseHandle {
    database: Database,
    roles: LimitedLogins,
    credentials: Arc<CredentialSources>,
    /// Only the state of the database's engine is ever set.
    state: ArcSwapOption<DatabaseState>,
    mysql_state: ArcSwapOption<MysqlDatabaseState>,
    watch: DatabaseWatch,
    applied: Arc<Mutex<Option<AppliedConfig>>>,
    last_contact: Arc<ArcSwap<LastContact>>,
    /// The approved templates.
    templates: Arc<ArcSwap<Vec<Arc<ApprovedTemplate>>>>,
    ledger: Arc<UsageLedger>,
    detector: Arc<dyn ValueDetector>,
    /// The inputs of the current state. The lock also serializes rebuilds.
    state_inputs: Mutex<Option<(Arc<EdgeConfig>, Arc<DatabaseView>)>>,
    /// The last catalog in which every table had been classified.
    classified: Mutex<Option<Arc<Catalog>>>,
    ready: watch::Sender<bool>,
    task: Mutex<Option<JoinHandle<()>>>,
    pool: Option<Arc<ConnectionPool>>,
    ddl_tracker: Arc<DdlTracker>,
    override_bindings: Mutex<OverrideBindingStore>,
    pub(crate) dry_runs: DryRuns,
}

impl Drop for DatabaseHandle {
    fn drop(&mut self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }
}

impl DatabaseRegistry {
    /// Creates an empty registry.
    #[must_use]
    pub fn new(
        classify: ColumnClassifierFn,
        detector: Arc<dyn ValueDetector>,
        report: ReportPort,
        metrics: Arc<EdgeMetrics>,
        credentials: Arc<CredentialSources>,
        runtime: Handle,
        clock: Clock,
    ) -> Self {
        Self {
            metrics,
            credentials,
            runtime,
            clock,
            databases: Mutex::default(),
            applied: Arc::default(),
            last_contact: Arc::new(ArcSwap::from_pointee(LastContact::never())),
            templates: Arc::default(),
            ledger: Arc::default(),
            classify,
            detector,
            report,
            dir: OnceLock::new(),
            census: OnceLock::new(),
        }
    }

    /// Sets the directory in which override bindings are persisted. Call this before the first
    /// configuration is applied.
    pub fn set_override_bindings_dir(&self, dir: &Path) {
        let _ = self.dir.set(dir.to_owned());
    }

    /// Enables recording of the servers' own session counts, and sets when they are read. Call this before the first
    /// configuration is applied.
    pub fn enable_session_census(&self, census: CensusPorts, settings: super::WatchSettings) {
        let _ = self.census.set((census, settings));
    }

    /// Stops serving all databases, and records the end of their session census.
    pub fn shut_down(&self) {
        let served = std::mem::take(&mut *self.databases.lock());
        let databases: Vec<Database> = served.values().map(|one| one.database.clone()).collect();
        drop(served);
        let Some((ports, _)) = self.census.get() else { return };
        databases
            .iter()
            .filter(|it| it.engine.properties().has_session_census)
            .for_each(|database| end_census(ports, database, &self.credentials));
    }

    /// Returns the ledger of each principal's budget usage across all databases.
    #[must_use]
    pub fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }

    /// Applies a configuration to all databases at once (E5). Fails if its policies do not compile.
    pub fn apply_config(&self, config: &Arc<EdgeConfig>) -> Result<(), PolicyError> {
        let mut applied = self.applied.lock();
        let (policies, files) = match applied.as_ref() {
            Some(before) if *before.files == config.policies => {
                (Arc::clone(&before.policies), Arc::clone(&before.files))
            }
            _ => (Arc::new(compile_policies(&config.policies)?), Arc::new(config.policies.clone())),
        };
        *applied = Some(AppliedConfig { config: Arc::clone(config), policies, files });
        drop(applied);

        let mut served = self.databases.lock();
        served.retain(|name, one| {
            let keep = config.databases.get(name) == Some(&one.database);
            if !keep {
                one.state.store(None);
                one.mysql_state.store(None);
            }
            keep
        });
        for (name, database) in &config.databases {
            if !served.contains_key(name) {
                served.insert(name.clone(), self.start_serving(database.clone()));
            }
        }

        let all: Vec<_> = served.values().cloned().collect();
        drop(served);
        for one in all {
            one.rebuild_state();
        }
        Ok(())
    }

    fn start_watching(&self, database: Database, idle_after: Option<Duration>) -> DatabaseWatch {
        let credentials = Arc::clone(&self.credentials);
        let classify = Arc::clone(&self.classify);
        let clock = Arc::clone(&self.clock);
        let census = self.census.get().map(|it| it.0.clone());
        match database.engine {
            DatabaseEngine::Postgresql => {
                DatabaseWatch::start(database, credentials, classify, clock, census, idle_after)
            }
            DatabaseEngine::Mysql => {
                DatabaseWatch::start_mysql(database, credentials, classify, clock, idle_after)
            }
        }
    }

    fn start_serving(&self, database: Database) -> Arc<DatabaseHandle> {
        let pool = crate::upstream::pool::transaction_pool_size(&database)
            .map(|max| (max, Arc::clone(&self.metrics), self.runtime.clone()))
            .map(|(max, metrics, background)| {
                ConnectionPool::new(max, QUEUE_WAIT_MAX, metrics, background)
            });

        let name = database.name.clone();
        let idle_after = self.census.get().and_then(|it| it.1.idle_timeout_for(&name));
        let watch = self.start_watching(database.clone(), idle_after);
        let served = Arc::new(DatabaseHandle {
            pool: pool.map(Arc::new).inspect(|pool| {
                pool.spawn_idle_reaper(idle_after.unwrap_or(IDLE_TIME_MAX).min(IDLE_TIME_MAX))
            }),
            ddl_tracker: Arc::clone(watch.ddl_tracker()),
            watch,
            credentials: Arc::clone(&self.credentials),
            roles: LimitedLogins::for_database(&database),
            database,
            state: ArcSwapOption::empty(),
            mysql_state: ArcSwapOption::empty(),
            applied: Arc::clone(&self.applied),
            last_contact: Arc::clone(&self.last_contact),
            templates: Arc::clone(&self.templates),
            dry_runs: DryRuns::default(),
            ledger: Arc::clone(&self.ledger),
            detector: Arc::clone(&self.detector),
            state_inputs: Mutex::new(None),
            classified: Mutex::new(None),
            ready: watch::channel(false).0,
            task: Mutex::new(None),
            override_bindings: Mutex::new(
                self.dir.get().map_or_else(OverrideBindingStore::default, |dir| {
                    OverrideBindingStore::open(dir, &name)
                }),
            ),
        });

        let views = served.watch.subscribe_to_catalog_view();
        let name = served.database.name.clone();
        let rebuilt = rebuild_state_on_catalog_change(Arc::downgrade(&served), views.clone());
        let reported =
            reports::report_classification_changes(name, views, Arc::clone(&self.report));
        // Rebuild and report concurrently, so that an unresponsive control plane cannot keep a
        // stale catalog in use.
        let granted = limited_logins::run_privilege_repair_loop(
            Arc::downgrade(&served),
            Arc::clone(&served.roles.changed),
        );

        let task = tokio::spawn(async move {
            tokio::join!(rebuilt, reported, granted);
        });
        *served.task.lock() = Some(task);
        served
    }

    /// Returns the database called `name`.
    #[must_use]
    pub fn get(&self, name: &DatabaseName) -> Option<Arc<DatabaseHandle>> {
        self.databases.lock().get(name).cloned()
    }

    /// Records contact with the control plane.
    pub fn note_control_plane_contact(&self, heard: LastContact) {
        self.last_contact.store(Arc::new(heard));
    }

    /// Replaces the approved templates that may run.
    pub fn set_approved_templates(
        &self,
        v1::ApprovedTemplates { templates }: v1::ApprovedTemplates,
    ) {
        self.templates.store(Arc::new(
            templates.into_iter().filter_map(template_from_proto).map(Arc::new).collect(),
        ));
    }

    /// Returns the approved templates of all databases.
    pub(crate) fn templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>> {
        self.templates.load_full()
    }

    /// Returns the time on the edge's clock.
    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    /// Returns the current configuration.
    #[must_use]
    pub fn config(&self) -> Option<Arc<EdgeConfig>> {
        self.applied.lock().as_ref().map(|a| Arc::clone(&a.config))
    }

    /// Returns the time of the last contact with the control plane, on a clock that currently reads
    /// `now`.
    #[must_use]
    pub fn last_control_plane_contact(&self, now: Timestamp) -> Timestamp {
        self.last_contact.load().effective_time(now)
    }
}

/// Compiles a policy set on top of the default pack.
pub fn compile_policies(files: &[PolicyFile]) -> Result<Policies, PolicyError> {
    Policies::compile(&writ_policy::with_default_pack(files))
}

/// Rebuilds the database's state whenever the catalog watcher publishes a new view.
async fn rebuild_state_on_catalog_change(
    served: std::sync::Weak<DatabaseHandle>,
    mut views: watch::Receiver<Option<Arc<DatabaseView>>>,
) {
    loop {
        views.borrow_and_update();
        let Some(one) = served.upgrade() else { return };
        one.rebuild_state();
        // The watcher may have found DDL that no session will ask about.
        if !one.ddl_tracker.is_catalog_current() {
            one.refresh().await;
        }
        drop(one);
        if views.changed().await.is_err() {
            return;
        }
    }
}

impl DatabaseHandle {
    /// Returns the database's configuration.
    #[must_use]
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the connection target for the main login, with the source of its credential.
    #[must_use]
    pub fn main_login_target(&self) -> ConnectTarget<'_> {
        ConnectTarget { database: &self.database, credentials: &self.credentials }
    }

    /// Returns the connection target for a session's login, or `None` if the database has no such login. There is no fallback.
    #[must_use]
    pub fn connect_target_for_login(&self, login: LoginKind) -> Option<ConnectTarget<'_>> {
        let database = if login == LoginKind::Main {
            &self.database
        } else {
            self.roles.entries.get(&login)?
        };
        Some(ConnectTarget { database, credentials: &self.credentials })
    }

    /// Returns the watcher of the database's catalog and server.
    #[must_use]
    pub fn catalog_watcher(&self) -> &DatabaseWatch {
        &self.watch
    }

    /// Returns the tracker of DDL that this edge's sessions run on the database.
    #[must_use]
    pub fn ddl_tracker(&self) -> &Arc<DdlTracker> {
        &self.ddl_tracker
    }

    /// Returns the connection pool, if the database uses transaction pooling.
    #[must_use]
    pub fn pool(&self) -> Option<&Arc<ConnectionPool>> {
        self.pool.as_ref()
    }

    fn rebuild_state(&self) {
        let mut built_of = self.state_inputs.lock();
        let applied = self.applied.lock().clone();
        let view = self.watch.subscribe_to_catalog_view().borrow().clone();
        let (Some(applied), Some(view)) = (applied, view) else { return };
        if !applied.config.databases.contains_key(&self.database.name) {
            return;
        }

        // Rebuilding from the same inputs would only discard cached decisions.
        let same = |of: &(Arc<EdgeConfig>, Arc<DatabaseView>)| {
            Arc::ptr_eq(&of.0, &applied.config) && Arc::ptr_eq(&of.1, &view)
        };
        if built_of.as_ref().is_some_and(same) {
            return;
        }
        *built_of = Some((Arc::clone(&applied.config), Arc::clone(&view)));

        let configured = applied.config.classifications.get(&self.database.name);
        let configured = configured.map_or(&[][..], Vec::as_slice);
        let privileges = match &view.engine {
            EngineView::Postgresql(privileges) => privileges.clone(),
            // MySQL's tables have no ids, so a classification stays with the name.
            EngineView::Mysql(server) => {
                let known = KnownColumns::new(configured, &view.findings);
                let state = MysqlDatabaseState::new(
                    Arc::clone(&applied.config),
                    applied.policies,
                    self.database.clone(),
                    server.clone(),
                    known,
                );
                self.mysql_state.store(Some(Arc::new(state)));
                self.ready.send_replace(true);
                return;
            }
        };

        let configured = self.override_bindings.lock().follow_renames(configured, &view.catalog);
        let known = KnownColumns::new(&configured, &view.findings);
        // A renamed table keeps its classification until it is sampled again.
        let mut classified = self.classified.lock();
        let renamed =
            classified.as_ref().and_then(|before| known.copy_to_renamed(before, &view.catalog));
        let known = renamed.unwrap_or(known);
        if view.is_classified {
            *classified = Some(Arc::clone(&view.catalog));
        }

        let mut state = DatabaseState::new(
            applied.config,
            applied.policies,
            self.database.clone(),
            Arc::clone(&view.catalog),
            known,
        );
        state.roles = LimitedRoles { privileges, excess: self.roles.excess.lock().clone() };
        let state = match self.state.load_full() {
            Some(before) => {
                state.with_cache_from_predecessor(&before, self.watch.catalog_confirmed_at())
            }
            None => state,
        };

        self.state.store(Some(Arc::new(state)));
        self.ready.send_replace(true);
        self.roles.changed.notify_one();
    }

    /// Reloads and reclassifies the catalog, and installs the new state. Returns false if the
    /// reload failed, in which case the old state stays in use.
    pub async fn refresh(&self) -> bool {
        let changed = self.ddl_tracker.finished_transaction_count();
        let was_read = self.reload_catalog().await;
        if was_read {
            self.ddl_tracker.mark_catalog_loaded(changed);
            // The session's next statement may use the table that it has just created.
            self.repair_role_privileges().await;
        } else if !self.ddl_tracker.is_catalog_current() {
            // Sessions of masked principals retry until the reload succeeds. Pause so that they do
            // not spin.
            tokio::time::sleep(FAILED_RELOAD_DELAY).await;
        }
        was_read
    }

    async fn reload_catalog(&self) -> bool {
        match self.watch.refresh().await {
            Ok(_view) => {
                self.rebuild_state();
                true
            }
            // Unknown names continue to fail closed (E2).
            Err(reason) => {
                tracing::warn!(database = %self.database.name, %reason, "the catalog could not be read");
                false
            }
        }
    }

    /// Waits until the first state is built. Returns false on timeout, or if the database is behind
    /// a pooler.
    pub async fn wait_ready(&self) -> bool {
        let was_idle = !self.watch.is_watching();
        if self.watch.is_behind_pooler() || !self.watch.wait_until_caught_up().await {
            return false;
        }
        // The task that does this may not have seen the new view yet.
        self.rebuild_state();
        if was_idle {
            self.repair_role_privileges().await;
        }
        let mut ready = self.ready.subscribe();
        let waited =
            tokio::time::timeout(FIRST_CATALOG_TIMEOUT, ready.wait_for(|ready| *ready)).await;
        matches!(waited, Ok(Ok(_)))
    }

    /// Returns true once the first state is built.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }
}

impl InputSource for DatabaseHandle {
    fn last_contact_at(&self, now: Timestamp) -> Timestamp {
        self.last_contact.load().effective_time(now)
    }

    fn catalog_as_of(&self) -> Timestamp {
        self.watch.catalog_confirmed_at()
    }

    fn has_unread_ddl(&self) -> bool {
        !self.ddl_tracker.is_catalog_current()
    }

    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }
}

impl DatabaseStateSource for DatabaseHandle {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        self.state.load_full()
    }

    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        self.ddl_tracker.is_catalog_current()
            && self.state.load().as_ref().is_some_and(|newest| Arc::ptr_eq(newest, state))
    }

    fn catalog_freshness(&self, own: bool) -> CatalogFreshness {
        self.ddl_tracker.freshness(own)
    }

    fn catalog_check_time(&self) -> DurationMs {
        self.watch.last_catalog_check_duration()
    }

    fn approved_templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>> {
        self.templates.load_full()
    }

    fn detector(&self) -> Option<Arc<dyn ValueDetector>> {
        Some(Arc::clone(&self.detector))
    }
}
