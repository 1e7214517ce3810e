//! A PostgreSQL database that this edge serves: its decision state, its connection pool and its dry runs.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::Notify;
use writ_decision::sensitivity::KnownColumns;
use writ_edge_postgres::policy_gate::hardening::LimitedRoles;
use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_edge_postgres::policy_gate::{DatabaseStateSource, are_template_objects_unchanged};
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{ApprovedTemplate, CatalogFreshness, InputSource};
use writ_model::config::ColumnClassification;
use writ_model::{Catalog, DurationMs, Timestamp};

use super::catalog_reader::start_watching;
use super::dry_run::DryRuns;
use super::roles::grants::RoleStates;
use super::roles::{FollowedRoles, RoleUpkeep, run_role_upkeep_loop};
use super::row_images::run_row_image_upkeep_loop;
use crate::database::DatabaseView;
use crate::database::override_bindings::OverrideBindingStore;
use crate::database::registry::served::ServedDatabase;
use crate::database::registry::{AppliedConfig, DatabaseHandle, DatabaseSetup};
use crate::engines::postgres::upstream::pool::{
    ConnectionPool, IDLE_TIME_MAX, QUEUE_WAIT_MAX, transaction_pool_size,
};

/// A PostgreSQL database that this edge serves.
pub(crate) struct PostgresDatabase {
    handle: DatabaseHandle,
    state: ArcSwapOption<DatabaseState>,
    pub(super) roles: RoleUpkeep,
    /// The last catalog in which every table had been classified.
    classified: Mutex<Option<Arc<Catalog>>>,
    override_bindings: Mutex<OverrideBindingStore>,
    pool: Option<Arc<ConnectionPool>>,
    pub(crate) dry_runs: DryRuns,
    /// Wakes the task that adds new tables to the row images.
    state_changed: Arc<Notify>,
}

impl PostgresDatabase {
    /// Starts to watch the database, and to repair the privileges of its roles.
    pub(crate) fn start(setup: &DatabaseSetup<'_>) -> Arc<Self> {
        let followed_roles = FollowedRoles::new(&setup.database);
        let watcher = start_watching(
            setup.database.clone(),
            followed_roles.clone(),
            Arc::clone(&setup.credentials),
            setup.classification_inputs(),
            Arc::clone(&setup.clock),
            setup.census.clone(),
            setup.idle_after,
        );
        let override_bindings = match &setup.override_bindings_dir {
            Some(dir) => OverrideBindingStore::open(dir, &setup.database.name),
            None => OverrideBindingStore::default(),
        };

        let served = Arc::new(Self {
            handle: DatabaseHandle::new(setup, watcher),
            state: ArcSwapOption::empty(),
            roles: RoleUpkeep::new(followed_roles, setup.runtime.clone()),
            classified: Mutex::new(None),
            override_bindings: Mutex::new(override_bindings),
            pool: start_pool(setup),
            dry_runs: DryRuns::default(),
            state_changed: Arc::default(),
        });

        // The repair task holds only a weak reference, so it does not keep the database alive.
        let roles_changed = Arc::clone(&served.roles.changed);
        let repair_loop = run_role_upkeep_loop(Arc::downgrade(&served), roles_changed);
        served.abort_on_drop(tokio::spawn(repair_loop));

        let state_changed = Arc::clone(&served.state_changed);
        let images_loop = run_row_image_upkeep_loop(Arc::downgrade(&served), state_changed);
        served.abort_on_drop(tokio::spawn(images_loop));
        served
    }

    /// Returns the connection pool, if the database uses transaction pooling.
    pub(crate) fn pool(&self) -> Option<&Arc<ConnectionPool>> {
        self.pool.as_ref()
    }
}

fn start_pool(setup: &DatabaseSetup<'_>) -> Option<Arc<ConnectionPool>> {
    let size = transaction_pool_size(&setup.database)?;
    let metrics = Arc::clone(&setup.metrics);
    let pool = Arc::new(ConnectionPool::new(size, QUEUE_WAIT_MAX, metrics, setup.runtime.clone()));

    pool.spawn_idle_reaper(setup.idle_after.unwrap_or(IDLE_TIME_MAX).min(IDLE_TIME_MAX));
    Some(pool)
}

#[async_trait::async_trait]
impl ServedDatabase for PostgresDatabase {
    /// Builds and publishes the state with which sessions decide statements, from the configuration
    /// `applied` and the catalog and detected sensitive columns in `view`. `configured` has the
    /// column classifications from the configuration.
    fn install_state(
        &self,
        applied: &AppliedConfig,
        configured: &[ColumnClassification],
        view: &DatabaseView,
    ) {
        let Some(roles) = view.engine_details.downcast_ref::<RoleStates>() else { return };
        if let Some(role) = roles.values().next() {
            self.note_main_role(&role.privileges.main_role);
        }

        // Configured classifications follow their columns through renames.
        let overrides = self.override_bindings.lock().follow_renames(configured, &view.catalog);
        let flows = applied.config.flows_of(&self.database().name);
        let mut known_columns = KnownColumns::new(&overrides, &view.findings).with_flows(flows);

        // A renamed table must keep its classification until it is sampled again. Renames are found
        // by comparing with the last catalog in which every table was classified.
        let mut classified_catalog = self.classified.lock();
        if let Some(old_catalog) = classified_catalog.as_ref()
            && let Some(renamed) = known_columns.copy_to_renamed(old_catalog, &view.catalog)
        {
            known_columns = renamed;
        }
        if view.is_classified {
            *classified_catalog = Some(Arc::clone(&view.catalog));
        }

        let mut state = DatabaseState::new(
            Arc::clone(&applied.config),
            Arc::clone(&applied.policies),
            self.database().clone(),
            Arc::clone(&view.catalog),
            known_columns,
        );
        // `excess` has the dangerous privileges of the limited roles that could not be revoked.
        let excess = self.roles.excess.lock().clone();
        state.roles = LimitedRoles { by_name: roles.clone(), excess };

        // Cached decisions carry over from the previous state if their inputs are unchanged.
        if let Some(previous) = self.state.load_full() {
            state = state.with_cache_from_predecessor(&previous, self.catalog_as_of());
        }

        // Publish the state, and wake the task that repairs privileges.
        self.state.store(Some(Arc::new(state)));
        self.roles.changed.notify_one();
        self.state_changed.notify_one();
    }

    fn clear_state(&self) {
        self.state.store(None);
    }

    async fn repair_privileges(&self) {
        self.repair_role_privileges().await;
    }

    fn template_catalog(&self) -> Option<Arc<Catalog>> {
        self.state.load_full().map(|state| Arc::clone(&state.catalog))
    }

    fn is_template_intact(&self, template: &ApprovedTemplate, catalog: &Catalog) -> bool {
        are_template_objects_unchanged(template, catalog)
    }
}

impl Deref for PostgresDatabase {
    type Target = DatabaseHandle;

    #[inline]
    fn deref(&self) -> &DatabaseHandle {
        &self.handle
    }
}

impl InputSource for PostgresDatabase {
    fn last_contact_at(&self, now: Timestamp) -> Timestamp {
        self.handle.last_contact_at(now)
    }

    fn catalog_as_of(&self) -> Timestamp {
        self.handle.catalog_as_of()
    }

    fn has_unread_ddl(&self) -> bool {
        self.handle.has_unread_ddl()
    }

    fn ledger(&self) -> Arc<UsageLedger> {
        self.handle.ledger()
    }
}

impl DatabaseStateSource for PostgresDatabase {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        self.state.load_full()
    }

    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        self.ddl_tracker().is_catalog_current()
            && self.state.load().as_ref().is_some_and(|newest| Arc::ptr_eq(newest, state))
    }

    fn catalog_freshness(&self, own: bool) -> CatalogFreshness {
        self.ddl_tracker().freshness(own)
    }

    fn catalog_check_time(&self) -> DurationMs {
        self.catalog_watcher().last_catalog_check_duration()
    }

    fn approved_templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>> {
        self.templates()
    }

    fn detector(&self) -> Option<Arc<dyn ValueDetector>> {
        Some(Arc::clone(self.sensitive_value_detector()))
    }
}
