//! Gives the sessions of a MySQL database its latest state.

use std::sync::Arc;

use writ_edge_mysql::gate::state::DdlProgress;
use writ_edge_mysql::{MysqlDatabaseState, MysqlStateSource};
use writ_edge_postgres::gate::CatalogFreshness;
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_model::Timestamp;

use super::DatabaseHandle;

impl MysqlStateSource for DatabaseHandle {
    fn latest_state(&self) -> Option<Arc<MysqlDatabaseState>> {
        self.mysql_state.load_full()
    }

    fn control_plane_heard_at(&self, now: Timestamp) -> Timestamp {
        self.last_contact.load().effective_time(now)
    }

    fn catalog_confirmed_at(&self) -> Timestamp {
        self.watch.catalog_confirmed_at()
    }

    fn ddl_progress(&self) -> DdlProgress {
        match self.ddl_tracker.freshness(false) {
            CatalogFreshness::Known => DdlProgress::Loaded,
            CatalogFreshness::Changing => DdlProgress::Running,
            CatalogFreshness::Changed | CatalogFreshness::Replaced => DdlProgress::Unread,
        }
    }

    fn usage_ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }

    fn value_detector(&self) -> &dyn ValueDetector {
        &*self.detector
    }
}
