//! The interfaces through which a session learns that its inputs have changed. No method has a default (C9).

use std::sync::Arc;

use writ_model::Timestamp;

use crate::authorization::PolicyInputs;
use crate::usage::ledger::UsageLedger;

/// The edge's knowledge of one database, whatever its engine.
pub trait InputSource: Send + Sync {
    /// Returns the time of the last contact with the control plane, on the same clock as `now`.
    fn last_contact_at(&self, now: Timestamp) -> Timestamp;
    /// Returns the time at which the catalog was last confirmed to be current.
    fn catalog_as_of(&self) -> Timestamp;
    /// Returns true if DDL has finished through this edge since the catalog was read.
    fn has_unread_ddl(&self) -> bool;
    /// Returns the usage ledger.
    fn ledger(&self) -> Arc<UsageLedger>;
}

/// An engine's immutable view of one database: the configuration of one epoch, and the catalog (E5).
pub trait EngineState: Sized {
    /// The source of these states.
    type Source: InputSource + ?Sized;

    /// Returns the latest state, or `None` if the database was removed.
    fn latest(source: &Self::Source) -> Option<Arc<Self>>;
    /// Returns true if `state` is the latest. Called for every statement.
    fn is_latest(state: &Arc<Self>, source: &Self::Source) -> bool;
    /// Returns the state's configuration.
    fn policy_inputs(&self) -> PolicyInputs<'_>;
    /// Returns true only if an unchanged principal gets the same decisions as under `before`. False is always safe.
    fn keeps_decisions_of(&self, before: &Self) -> bool;
}

/// The freshness of the cached catalog that statements are decided against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogFreshness {
    /// The catalog is current, as far as this edge knows.
    Known,
    /// Another session is committing DDL.
    Changing,
    /// Another session has committed DDL, and the catalog has not been reloaded yet.
    Changed,
    /// The catalog has been reloaded, but this gate still uses an older one.
    Replaced,
}
