//! A MySQL database that this edge serves, and the state that its sessions' statements are decided against.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use writ_decision::limited_roles::LimitedRole;
use writ_decision::sensitivity::KnownColumns;
use writ_edge_mysql::gate::state::{DdlProgress, ServerDescription};
use writ_edge_mysql::{MysqlDatabaseState, MysqlStateSource};
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{ApprovedTemplate, CatalogFreshness, InputSource};
use writ_model::config::ColumnClassification;
use writ_model::database_reference::qualified_name;
use writ_model::{Catalog, Timestamp};

use super::accounts::{AccountUpkeep, run_account_upkeep_loop};
use super::start_watching;
use super::view_reader::ViewReader;
use crate::database::DatabaseView;
use crate::database::registry::served::ServedDatabase;
use crate::database::registry::{AppliedConfig, DatabaseHandle, DatabaseSetup};
use crate::database::role_setup::DatabaseLogin;

/// A MySQL or MariaDB database that this edge serves.
pub(crate) struct MysqlDatabase {
    handle: DatabaseHandle,
    state: ArcSwapOption<MysqlDatabaseState>,
    pub(super) accounts: AccountUpkeep,
    pub(crate) view_reader: ViewReader,
}

impl MysqlDatabase {
    /// Starts to watch the database, and to update the grants of its accounts.
    pub(crate) fn start(setup: &DatabaseSetup<'_>) -> Arc<Self> {
        let watcher = start_watching(
            setup.database.clone(),
            Arc::clone(&setup.credentials),
            setup.classification_inputs(),
            setup.census.clone(),
            Arc::clone(&setup.clock),
            setup.idle_after,
        );
        let served = Arc::new(Self {
            handle: DatabaseHandle::new(setup, watcher),
            state: ArcSwapOption::empty(),
            accounts: AccountUpkeep::new(setup.runtime.clone()),
            view_reader: ViewReader::default(),
        });

        // The task holds only a weak reference, so it does not keep the database alive.
        let changed = Arc::clone(&served.accounts.changed);
        let upkeep = run_account_upkeep_loop(Arc::downgrade(&served), changed);
        served.abort_on_drop(tokio::spawn(upkeep));
        served
    }

    /// Returns the login of a limited account.
    ///
    /// The password depends on the database's name in Writ, so that two databases cannot share an account by accident.
    pub(crate) fn account_login(&self, account: &str) -> DatabaseLogin {
        let entry = self.database();
        let name = qualified_name(entry.environment.as_str(), entry.name.as_str());
        self.login_as(Some(account)).with_password_purpose(&name)
    }

    /// Returns the login of a session's account. `None` stands for the main login.
    pub(crate) fn session_login(&self, role: Option<&LimitedRole>) -> DatabaseLogin {
        match role {
            Some(role) => self.account_login(&role.name),
            None => self.login_as(None),
        }
    }
}

#[async_trait::async_trait]
impl ServedDatabase for MysqlDatabase {
    fn install_state(
        &self,
        applied: &AppliedConfig,
        configured: &[ColumnClassification],
        view: &DatabaseView,
    ) {
        let Some(server) = view.engine_details.downcast_ref::<ServerDescription>() else { return };

        // Tables have no ids, so an override stays with the name.
        let flows = applied.config.flows_of(&self.database().name);
        let known = KnownColumns::new(configured, &view.findings).with_flows(flows);
        let state = MysqlDatabaseState::new(
            Arc::clone(&applied.config),
            Arc::clone(&applied.policies),
            self.database().clone(),
            server.clone(),
            known,
        );
        self.state.store(Some(Arc::new(state)));
        self.accounts.changed.notify_one();
    }

    fn clear_state(&self) {
        self.state.store(None);
    }

    async fn repair_privileges(&self) {
        let retries = false;
        self.update_followed_accounts(retries).await;
    }

    fn template_catalog(&self) -> Option<Arc<Catalog>> {
        None
    }

    fn is_template_intact(&self, _: &ApprovedTemplate, _: &Catalog) -> bool {
        false
    }
}

impl Deref for MysqlDatabase {
    type Target = DatabaseHandle;

    #[inline]
    fn deref(&self) -> &DatabaseHandle {
        &self.handle
    }
}

impl InputSource for MysqlDatabase {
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

impl MysqlStateSource for MysqlDatabase {
    fn latest_state(&self) -> Option<Arc<MysqlDatabaseState>> {
        self.state.load_full()
    }

    fn ddl_progress(&self) -> DdlProgress {
        match self.ddl_tracker().freshness(false) {
            CatalogFreshness::Known => DdlProgress::Loaded,
            CatalogFreshness::Changing => DdlProgress::Running,
            CatalogFreshness::Changed | CatalogFreshness::Replaced => DdlProgress::Unread,
        }
    }

    fn has_outdated_grants(&self, account: &str) -> bool {
        self.state.load().as_ref().is_some_and(|state| self.accounts.is_outdated(account, state))
    }

    fn exposes_table(&self, account: &str, oid: u32) -> bool {
        self.accounts.exposes_table(account, oid)
    }

    fn value_detector(&self) -> &dyn ValueDetector {
        self.sensitive_value_detector().as_ref()
    }
}
