//! The inputs of a gate: the connecting client, and the source of the database's latest
//! configuration.

use std::sync::Arc;

use writ_enforcement::ApprovedTemplate;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_model::{DurationMs, Timestamp};

use super::state::DatabaseState;
use crate::gate::CatalogFreshness;
use crate::screen::ValueDetector;

/// A source of the latest state of one database.
pub trait DatabaseStateSource: Send + Sync {
    /// Returns the latest state of the session's database, or `None` if the database was removed.
    fn state(&self) -> Option<Arc<DatabaseState>>;
    /// Returns true if `state` is the latest. Called for every statement.
    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool;
    /// Returns the time of the last contact with the control plane, on the same clock as `now`.
    fn last_contact_at(&self, now: Timestamp) -> Timestamp;
    /// Returns the time at which the cached catalog was last confirmed to be current.
    fn catalog_as_of(&self) -> Timestamp;
    /// Returns the freshness of the catalog with respect to DDL run through this edge.
    fn catalog_freshness(&self, own: bool) -> CatalogFreshness;
    /// Returns the time that a catalog check took.
    fn catalog_check_time(&self) -> DurationMs;
    /// Returns the usage ledger.
    fn ledger(&self) -> Arc<UsageLedger>;
    /// Returns the approved templates in this edge's environment.
    fn approved_templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>>;

    /// Returns the detector for sensitive values in results, or `None` if results are not screened.
    fn detector(&self) -> Option<Arc<dyn ValueDetector>>;
}
