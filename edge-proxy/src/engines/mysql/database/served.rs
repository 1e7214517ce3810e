//! A MySQL database that this edge serves, and the state that its sessions' statements are decided against.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use writ_decision::sensitivity::KnownColumns;
use writ_edge_mysql::gate::state::{DdlProgress, ServerDescription};
use writ_edge_mysql::{MysqlDatabaseState, MysqlStateSource};
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{ApprovedTemplate, CatalogFreshness, InputSource};
use writ_model::config::{ColumnClassification, LoginKind};
use writ_model::{Catalog, Timestamp};

use super::start_watching;
use crate::database::DatabaseView;
use crate::database::registry::served::ServedDatabase;
use crate::database::registry::{AppliedConfig, DatabaseHandle, DatabaseSetup};
use crate::database::role_setup::{DatabaseLogin, role_settings};

/// A MySQL or MariaDB database that this edge serves.
pub(crate) struct MysqlDatabase {
    handle: DatabaseHandle,
    state: ArcSwapOption<MysqlDatabaseState>,
}

impl MysqlDatabase {
    /// Starts to watch the database.
    pub(crate) fn start(setup: &DatabaseSetup<'_>) -> Arc<Self> {
        let watcher = start_watching(
            setup.database.clone(),
            Arc::clone(&setup.credentials),
            Arc::clone(&setup.classifier),
            Arc::clone(&setup.clock),
            setup.idle_after,
        );
        Arc::new(Self {
            handle: DatabaseHandle::new(setup, watcher),
            state: ArcSwapOption::empty(),
        })
    }

    /// Returns the login of a session's account.
    pub(crate) fn login_of_kind(&self, kind: LoginKind) -> DatabaseLogin {
        match kind {
            LoginKind::Main => self.login_as(None),
            LoginKind::Writer | LoginKind::Restricted => {
                self.login_as(Some(&role_settings(self.database()).base_role_name(kind)))
            }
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

        // Tables have no ids, so a classification stays with the name.
        let known = KnownColumns::new(configured, &view.findings);
        let state = MysqlDatabaseState::new(
            Arc::clone(&applied.config),
            Arc::clone(&applied.policies),
            self.database().clone(),
            server.clone(),
            known,
        );
        self.state.store(Some(Arc::new(state)));
    }

    fn clear_state(&self) {
        self.state.store(None);
    }

    /// The limited accounts have privileges on whole schemas, so a new table needs no grant.
    async fn repair_privileges(&self) {}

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

    fn value_detector(&self) -> &dyn ValueDetector {
        self.sensitive_value_detector().as_ref()
    }
}
