//! The part of a served database that is the same for every engine.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use writ_decision::limited_roles::AdministratorLogin;
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{ApprovedTemplate, InputSource};
use writ_model::config::{Database, EdgeConfig};
use writ_model::{DurationMs, Timestamp};
use writ_node::LastContact;

use super::{AppliedConfig, DatabaseSetup};
use crate::database::ddl_tracker::DdlTracker;
use crate::database::role_setup::DatabaseLogin;
use crate::database::{DatabaseView, DatabaseWatch};
use crate::upstream::{ConnectTarget, CredentialSources};

/// The time without the control plane after which the edge's classifications may be outdated.
const CONFIG_STALE_AFTER: DurationMs = DurationMs::from_seconds(30);
/// The time that a set-up of roles waits for a new database's columns to be classified.
const CLASSIFICATION_WAIT_MAX: Duration = Duration::from_secs(30);

/// A database that this edge serves, with its logins and its catalog watcher.
pub struct DatabaseHandle {
    database: Database,
    /// The part of the main login's user name after its role, by which a hosted service may route.
    username_suffix: Mutex<String>,
    credentials: Arc<CredentialSources>,
    watch: DatabaseWatch,
    ddl_tracker: Arc<DdlTracker>,
    pub(super) applied: Arc<Mutex<Option<AppliedConfig>>>,
    last_contact: Arc<ArcSwap<LastContact>>,
    templates: Arc<ArcSwap<Vec<Arc<ApprovedTemplate>>>>,
    ledger: Arc<UsageLedger>,
    detector: Arc<dyn ValueDetector>,
    /// The inputs of the current state. The lock also serializes rebuilds.
    pub(super) state_inputs: Mutex<Option<(Arc<EdgeConfig>, Arc<DatabaseView>)>>,
    pub(super) ready: watch::Sender<bool>,
    /// Held while the roles of a policy are planned.
    pub(in crate::database) role_planning_lock: Arc<tokio::sync::Mutex<()>>,
    tasks: Mutex<Vec<AbortOnDropHandle<()>>>,
}

impl DatabaseHandle {
    pub(crate) fn new(setup: &DatabaseSetup<'_>, watcher: DatabaseWatch) -> Self {
        let database = &setup.database;
        let registry = setup.registry;

        Self {
            database: database.clone(),
            username_suffix: Mutex::default(),
            credentials: Arc::clone(&setup.credentials),
            ddl_tracker: Arc::clone(watcher.ddl_tracker()),
            watch: watcher,
            applied: Arc::clone(&registry.applied),
            last_contact: Arc::clone(&registry.last_contact),
            templates: Arc::clone(&registry.templates),
            ledger: Arc::clone(&registry.ledger),
            detector: Arc::clone(&registry.detector),
            state_inputs: Mutex::new(None),
            ready: watch::channel(false).0,
            role_planning_lock: Arc::default(),
            tasks: Mutex::default(),
        }
    }

    /// Returns the database's configuration.
    #[must_use]
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the connection target for the main login, with the source of its credential.
    #[must_use]
    pub fn main_login_target(&self) -> ConnectTarget<'_> {
        ConnectTarget::new(&self.database, &self.credentials)
    }

    /// Returns the login of a limited role, or the main login for `None`.
    pub(crate) fn login_as(&self, role: Option<&str>) -> DatabaseLogin {
        let main = DatabaseLogin::main(&self.database, &self.credentials);
        match role {
            Some(role) => main.into_role(role, &self.username_suffix.lock()),
            None => main,
        }
    }

    /// Returns the login of an administrator on the database's server.
    pub(crate) fn login_as_administrator(&self, login: &AdministratorLogin) -> DatabaseLogin {
        self.login_as(None).into_administrator(login)
    }

    /// Notes the role that the main login's user name stands for. The user names of limited roles get the same suffix.
    pub(crate) fn note_main_role(&self, role: &str) {
        if self.database.logs_in_as(role) {
            let suffix = self.database.username.strip_prefix(role).unwrap_or_default();
            suffix.clone_into(&mut self.username_suffix.lock());
        }
    }

    /// Returns true if sessions with masks use limited roles.
    pub(crate) fn has_limited_roles(&self) -> bool {
        self.database.limited_roles.is_some()
    }

    /// Returns false if the edge has been without the control plane for so long that its policy may be outdated.
    pub(crate) fn has_current_config(&self) -> bool {
        // The catalog was confirmed on the same clock, at most a few seconds ago.
        let now = self.catalog_as_of();
        now.since(self.last_contact_at(now)) <= CONFIG_STALE_AFTER
    }

    /// Waits until every table has been sampled. Returns false on timeout.
    pub(crate) async fn wait_until_classified(&self) -> bool {
        let mut views = self.watch.subscribe_to_catalog_view();
        let classified = views.wait_for(|view| view.as_ref().is_some_and(|it| it.is_classified));
        matches!(tokio::time::timeout(CLASSIFICATION_WAIT_MAX, classified).await, Ok(Ok(_)))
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

    /// Returns the approved templates of all databases.
    pub(crate) fn templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>> {
        self.templates.load_full()
    }

    /// Returns the detector for sensitive values in results.
    pub(crate) fn sensitive_value_detector(&self) -> &Arc<dyn ValueDetector> {
        &self.detector
    }

    /// Returns true once the first state is built.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Makes the next rebuild replace the state, because an input that only the engine has was changed.
    pub(crate) fn invalidate_state(&self) {
        *self.state_inputs.lock() = None;
    }

    /// Lets a task run for as long as the database is served.
    pub(crate) fn abort_on_drop(&self, task: JoinHandle<()>) {
        self.tasks.lock().push(AbortOnDropHandle::new(task));
    }
}

impl InputSource for DatabaseHandle {
    #[inline]
    fn last_contact_at(&self, now: Timestamp) -> Timestamp {
        self.last_contact.load().effective_time(now)
    }

    #[inline]
    fn catalog_as_of(&self) -> Timestamp {
        self.watch.catalog_confirmed_at()
    }

    #[inline]
    fn has_unread_ddl(&self) -> bool {
        !self.ddl_tracker.is_catalog_current()
    }

    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }
}
