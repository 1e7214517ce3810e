//! The inputs of a gate: the connecting client, and the source of the database's latest
//! configuration.

use std::net::IpAddr;
use std::sync::Arc;

use writ_model::{AuthenticationFacts, DelegatedContext, DurationMs, PrincipalId, Timestamp};

use super::state::DatabaseState;
use crate::approval_support::ApprovedTemplate;
use crate::gate::CatalogFreshness;
use crate::pre_approval::ApprovedChange;
use crate::screen::ValueDetector;
use crate::usage_ledger::UsageLedger;

/// A source of the latest state of one database.
pub trait DatabaseStateSource: Send + Sync {
    /// Returns the latest state of the session's database, or `None` if the database was removed.
    fn state(&self) -> Option<Arc<DatabaseState>>;
    /// Returns true if `state` is the latest. Called for every statement.
    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        self.state().is_some_and(|newest| Arc::ptr_eq(&newest, state))
    }
    /// Returns the time of the last contact with the control plane, on the same clock as `now`.
    fn last_heard(&self, now: Timestamp) -> Timestamp;
    /// Returns the time at which the cached catalog was last confirmed to be current.
    fn catalog_as_of(&self) -> Timestamp {
        Timestamp(i64::MAX)
    }
    /// Returns the freshness of the catalog with respect to DDL run through this edge.
    fn definitions(&self, _own: bool) -> CatalogFreshness {
        CatalogFreshness::Known
    }
    /// Returns the time that a catalog check took.
    fn look_takes(&self) -> DurationMs {
        DurationMs(0)
    }
    /// Returns the usage ledger.
    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::default()
    }
    /// Returns the pre-approved changes in this edge's environment.
    fn approved_ahead(&self) -> Arc<Vec<Arc<ApprovedChange>>> {
        Arc::default()
    }
    /// Returns the approved templates in this edge's environment.
    fn approved_templates(&self) -> Arc<Vec<Arc<ApprovedTemplate>>> {
        Arc::default()
    }

    /// Returns the detector for sensitive values in results, or `None` if results are not screened.
    fn detect(&self) -> Option<Arc<dyn ValueDetector>> {
        None
    }
}

/// A predicate that is true if a process id on this edge belongs to a session that the connected
/// principal may stop.
pub type OwnSessionPredicate = Box<dyn Fn(i32) -> bool + Send + Sync>;

/// The identity and connection details of a client.
#[derive(Debug, Clone)]
pub struct ConnectingClient {
    /// The authenticated principal.
    pub principal: PrincipalId,
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The `application_name` that the client reported.
    pub application_name: String,
    /// The facts of the login, if the client's token comes from single sign-on.
    pub authentication: Option<Arc<AuthenticationFacts>>,
    /// The delegation and the channel, if the client's token is for a delegation.
    pub delegated: Option<Arc<DelegatedContext>>,
}
