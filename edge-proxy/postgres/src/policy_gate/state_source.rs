//! The source of a database's latest configuration and catalog.

use std::sync::Arc;

use writ_enforcement::{ApprovedTemplate, InputSource};
use writ_model::DurationMs;

use super::state::DatabaseState;
use crate::gate::CatalogFreshness;
use crate::screen::ValueDetector;

/// A source of the latest state of one database.
pub trait DatabaseStateSource: InputSource {
    /// Returns the latest state of the session's database, or `None` if the database was removed.
    fn state(&self) -> Option<Arc<DatabaseState>>;
    /// Returns true if `state` is the latest. Called for every statement.
    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool;
    /// Returns the freshness of the catalog with respect to DDL run through this edge.
    fn catalog_freshness(&self, own: bool) -> CatalogFreshness;
    /// Returns the time that a catalog check took.
    fn catalog_check_time(&self) -> DurationMs;
    /// Returns the approved templates in this edge's environment.
    fn approved_templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>>;

    /// Returns the detector for sensitive values in results, or `None` if results are not screened.
    fn detector(&self) -> Option<Arc<dyn ValueDetector>>;
}
