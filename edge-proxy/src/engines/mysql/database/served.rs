//! Gives the sessions of a MySQL database its latest state.

use std::sync::Arc;

use writ_edge_mysql::gate::state::DdlProgress;
use writ_edge_mysql::{MysqlDatabaseState, MysqlStateSource};
use writ_edge_postgres::gate::CatalogFreshness;
use writ_enforcement::screening::ValueDetector;

use super::DatabaseHandle;

impl MysqlStateSource for DatabaseHandle {
    fn latest_state(&self) -> Option<Arc<MysqlDatabaseState>> {
        self.mysql_state.load_full()
    }

    fn ddl_progress(&self) -> DdlProgress {
        match self.ddl_tracker.freshness(false) {
            CatalogFreshness::Known => DdlProgress::Loaded,
            CatalogFreshness::Changing => DdlProgress::Running,
            CatalogFreshness::Changed | CatalogFreshness::Replaced => DdlProgress::Unread,
        }
    }

    fn value_detector(&self) -> &dyn ValueDetector {
        &*self.detector
    }
}
