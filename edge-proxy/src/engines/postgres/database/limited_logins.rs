//! The restricted role and the writer role of a database that this edge serves.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_enforcement::InputSource;
use writ_model::config::LoginKind;
use writ_model::{DurationMs, Timestamp};

use super::grants::GrantKeeper;
use super::served::PostgresDatabase;
use crate::database::registry::served::{rebuild_state, reload_catalog};

/// The interval at which a repair that met a lock is tried again.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The time without the control plane after which the edge's classifications may be outdated.
const CONFIG_STALE_AFTER: DurationMs = DurationMs::from_seconds(30);
/// The most rounds of repairing and reading the result. The last one finds what could not be repaired.
const REPAIR_ROUNDS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct LimitedLogins {
    /// See `LimitedRoles::excess`.
    pub(super) excess: Mutex<BTreeSet<(LoginKind, u32)>>,
    /// Notified when the database's state is replaced.
    pub(super) changed: Arc<Notify>,
    grant_keeper: tokio::sync::Mutex<GrantKeeper>,
}

/// Updates the roles' privileges whenever the database's state changes, until the database is removed.
pub(super) async fn run_privilege_repair_loop(
    served: Weak<PostgresDatabase>,
    changed: Arc<Notify>,
) {
    while let Some(one) = served.upgrade().filter(|it| it.has_limited_logins()) {
        if one.catalog_watcher().is_watching() {
            one.repair_role_privileges().await;
        }
        drop(one);
        let _ = tokio::time::timeout(REPAIR_RETRY_INTERVAL, changed.notified()).await;
    }
}

impl PostgresDatabase {
    /// Corrects the roles' privileges, and installs a state that has the result.
    pub(super) async fn repair_role_privileges(&self) {
        let mut keeper = self.roles.grant_keeper.lock().await;
        for _ in 0..REPAIR_ROUNDS_MAX {
            let Some(state) = self.state() else { return };
            // The catalog was confirmed on the same clock, at most a few seconds ago.
            let now: Timestamp = self.catalog_as_of();
            let is_current = now.since(self.last_contact_at(now)) <= CONFIG_STALE_AFTER;
            let Some(outcome) =
                keeper.repair_privileges(self.main_login_target(), &state, is_current).await
            else {
                return;
            };

            if outcome.excess != state.roles.excess {
                *self.roles.excess.lock() = outcome.excess;
                self.invalidate_state();
                rebuild_state(self);
            }
            if !outcome.has_run || !reload_catalog(self).await {
                return;
            }
        }
    }
}
