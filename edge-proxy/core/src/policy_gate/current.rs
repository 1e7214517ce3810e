//! What a gate is made with: who connects, and where the newest configuration of the database comes from.

use std::net::IpAddr;
use std::sync::Arc;

use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::state::DatabaseState;
use crate::ahead::ApprovedChange;
use crate::gate::Definitions;
use crate::ledger::Ledger;
use crate::screen::Detect;

/// Where the newest state comes from.
pub trait Current: Send + Sync {
    /// The newest state of the session's database; `None` where the database is gone.
    fn state(&self) -> Option<Arc<DatabaseState>>;
    /// Whether `state` is the newest. Asked for each statement.
    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        self.state().is_some_and(|newest| Arc::ptr_eq(&newest, state))
    }
    /// When the control plane was last heard, by a clock that says `now`.
    fn last_heard(&self, now: Timestamp) -> Timestamp;
    /// When the catalog was last found to be what the database has.
    fn catalog_as_of(&self) -> Timestamp {
        Timestamp(i64::MAX)
    }
    /// Whether sessions of this edge are changing what the database defines.
    fn definitions(&self, _own: bool) -> Definitions {
        Definitions::Known
    }
    /// How long it took to ask the database whether it is as it was.
    fn look_takes(&self) -> DurationMs {
        DurationMs(0)
    }
    /// What principals took in the last hour.
    fn ledger(&self) -> Arc<Ledger> {
        Arc::default()
    }
    /// The changes that were approved in this edge's environment before they run.
    fn approved_ahead(&self) -> Arc<Vec<Arc<ApprovedChange>>> {
        Arc::default()
    }
    /// What finds sensitive values in results; `None`: results are not screened.
    fn detect(&self) -> Option<Arc<dyn Detect>> {
        None
    }
}

/// Tells whether a process id of this edge belongs to a session that the connected principal may stop.
pub type OwnSessions = Box<dyn Fn(i32) -> bool + Send + Sync>;

/// Who is connected, and how.
#[derive(Debug, Clone)]
pub struct Client {
    /// The principal that proved itself.
    pub principal: PrincipalId,
    /// Its address.
    pub address: Option<IpAddr>,
    /// What it calls its program.
    pub application_name: String,
}
