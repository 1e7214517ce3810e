//! The databases that this edge serves. Each has a catalog watcher, and a current state that its
//! sessions' statements are decided against.

mod handle;
mod rebuilt_tables;
mod reports;
pub(crate) mod served;
mod templates;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use writ_enforcement::ApprovedTemplate;
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_model::config::{Database, EdgeConfig, PolicyFile};
use writ_model::{DatabaseName, Timestamp};
use writ_node::{Clock, LastContact};
use writ_policy::{Policies, PolicyError};
use writ_proto::v1;

use self::served::{ServedDatabase, rebuild_state, rebuild_state_on_catalog_change};
use self::templates::template_from_proto;
use crate::database::census::record_census_end;
use crate::database::classifier::{SensitiveValueDetector, column_classifier};
use crate::database::tag_keeper::ClassificationInputs;
use crate::database::{CensusPorts, ColumnClassifierFn};
use crate::telemetry::metrics::EdgeMetrics;
use crate::upstream::CredentialSources;

pub use self::handle::DatabaseHandle;

/// Reports a database's detected classifications to the control plane.
pub type ReportPort = Arc<
    dyn Fn(
            writ_proto::v1::ReportClassificationRequest,
        ) -> futures::future::BoxFuture<'static, Result<(), tonic::Status>>
        + Send
        + Sync,
>;

/// Starts to serve a database with the code of its engine.
pub(crate) type DatabaseFactory = fn(&DatabaseSetup<'_>) -> Arc<dyn ServedDatabase>;

/// The inputs with which an engine starts to serve a database.
pub(crate) struct DatabaseSetup<'a> {
    pub(crate) database: Database,
    pub(crate) credentials: Arc<CredentialSources>,
    pub(crate) clock: Clock,
    pub(crate) census: Option<CensusPorts>,
    /// The time without clients after which the edge disconnects.
    pub(crate) idle_after: Option<Duration>,
    pub(crate) metrics: Arc<EdgeMetrics>,
    pub(crate) runtime: Handle,
    /// The directory in which override bindings are persisted.
    pub(crate) override_bindings_dir: Option<PathBuf>,
    registry: &'a DatabaseRegistry,
}

impl DatabaseSetup<'_> {
    /// Returns the classifier, and a reader of the configured classifications that follows their changes.
    pub(crate) fn classification_inputs(&self) -> ClassificationInputs {
        let applied = Arc::clone(&self.registry.applied);
        let name = self.database.name.clone();
        let configured = Box::new(move || {
            let config = applied.lock().as_ref().map(|it| Arc::clone(&it.config));
            config.and_then(|it| it.classifications.get(&name).cloned()).unwrap_or_default()
        });
        ClassificationInputs { classifier: Arc::clone(&self.registry.classify), configured }
    }
}

/// The configuration and compiled policies of one epoch, shared by all databases.
#[derive(Clone)]
pub(crate) struct AppliedConfig {
    pub(crate) config: Arc<EdgeConfig>,
    pub(crate) policies: Arc<Policies>,
    files: Arc<Vec<PolicyFile>>,
}

/// The registry of the databases that this edge serves.
pub struct DatabaseRegistry {
    databases: Mutex<HashMap<DatabaseName, Arc<dyn ServedDatabase>>>,
    applied: Arc<Mutex<Option<AppliedConfig>>>,
    last_contact: Arc<ArcSwap<LastContact>>,
    /// The approved templates.
    templates: Arc<ArcSwap<Vec<Arc<ApprovedTemplate>>>>,
    ledger: Arc<UsageLedger>,
    factory: DatabaseFactory,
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

impl DatabaseRegistry {
    /// Creates an empty registry.
    #[must_use]
    pub(crate) fn new(
        factory: DatabaseFactory,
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
            factory,
            classify: column_classifier(),
            detector: Arc::new(SensitiveValueDetector::default()),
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
        let databases: Vec<Database> = served.values().map(|one| one.database().clone()).collect();
        drop(served);
        let Some((ports, _)) = self.census.get() else { return };
        for database in &databases {
            record_census_end(ports, database, &self.credentials);
        }
    }

    /// Returns the ledger of each principal's budget usage across all databases.
    #[must_use]
    pub fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }

    /// Applies a configuration to all databases at once (E5). Fails if its policies do not compile.
    pub fn apply_config(&self, config: &Arc<EdgeConfig>) -> Result<(), PolicyError> {
        // Policies are compiled again only if their files have changed.
        let mut applied = self.applied.lock();
        let (policies, files) = match applied.as_ref() {
            Some(previous) if *previous.files == config.policies => {
                (Arc::clone(&previous.policies), Arc::clone(&previous.files))
            }
            _ => {
                let compiled = compile_policies(&config.policies)?;
                (Arc::new(compiled), Arc::new(config.policies.clone()))
            }
        };
        *applied = Some(AppliedConfig { config: Arc::clone(config), policies, files });
        drop(applied);

        // Stop serving the databases that were removed or changed, which ends their sessions.
        let mut served = self.databases.lock();
        served.retain(|name, entry| {
            let is_unchanged = config.databases.get(name) == Some(entry.database());
            if !is_unchanged {
                entry.clear_state();
            }
            is_unchanged
        });

        // Start serving the databases that are new or were changed.
        for (name, database) in &config.databases {
            if !served.contains_key(name) {
                served.insert(name.clone(), self.start_serving(database.clone()));
            }
        }

        // Rebuild every database's state from the new configuration, without holding the lock.
        let entries: Vec<_> = served.values().cloned().collect();
        drop(served);
        for entry in entries {
            rebuild_state(&*entry);
        }
        Ok(())
    }

    /// Starts the engine for `database`, and a background task that follows its catalog. The task
    /// ends when the returned database is dropped.
    fn start_serving(&self, database: Database) -> Arc<dyn ServedDatabase> {
        let name = database.name.clone();
        // The census, if enabled, audits the sessions and logins that the server itself sees.
        let census = self.census.get();
        let served = (self.factory)(&DatabaseSetup {
            database,
            credentials: Arc::clone(&self.credentials),
            clock: Arc::clone(&self.clock),
            census: census.map(|(ports, _)| ports.clone()),
            idle_after: census.and_then(|(_, settings)| settings.idle_timeout_for(&name)),
            metrics: Arc::clone(&self.metrics),
            runtime: self.runtime.clone(),
            override_bindings_dir: self.dir.get().cloned(),
            registry: self,
        });

        // A view is a snapshot of the catalog and of which columns are sensitive. For each new
        // view, the state that sessions decide with is rebuilt, and changed classifications are
        // reported to the control plane.
        let views = served.catalog_watcher().subscribe_to_catalog_view();
        let rebuilding = rebuild_state_on_catalog_change(Arc::downgrade(&served), views.clone());
        let reporting =
            reports::report_classification_changes(name, views, Arc::clone(&self.report));

        // Rebuild and report concurrently, so that an unresponsive control plane cannot keep a
        // stale catalog in use.
        let task = tokio::spawn(async move {
            tokio::join!(rebuilding, reporting);
        });
        served.abort_on_drop(task);
        served
    }

    /// Returns the database called `name`.
    #[must_use]
    pub(crate) fn get(&self, name: &DatabaseName) -> Option<Arc<dyn ServedDatabase>> {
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
