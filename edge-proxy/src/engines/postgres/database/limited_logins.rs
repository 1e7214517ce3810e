//! The restricted role and the writer role of a database that this edge serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use writ_model::config::{Database, LoginKind};
use writ_model::{DurationMs, Timestamp};

use super::DatabaseHandle;
use crate::database::grants::GrantKeeper;

/// The interval at which a repair that met a lock is tried again.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The time without the control plane after which the edge's classifications may be outdated.
const CONFIG_STALE_AFTER: DurationMs = DurationMs::from_seconds(30);
/// The most rounds of repairing and reading the result. The last one finds what could not be repaired.
const REPAIR_ROUNDS_MAX: usize = 3;

pub(super) struct LimitedLogins {
    /// The database's entry with each of its limited logins.
    pub(super) entries: BTreeMap<LoginKind, Database>,
    /// See `LimitedRoles::excess`.
    pub(super) excess: Mutex<BTreeSet<(LoginKind, u32)>>,
    /// Notified when the database's state is replaced.
    pub(super) changed: Arc<Notify>,
    grant_keeper: tokio::sync::Mutex<GrantKeeper>,
}

impl LimitedLogins {
    pub(super) fn for_database(database: &Database) -> Self {
        let entry = |kind| Some((kind, database.with_login(database.limited_login(kind)?)));
        Self {
            entries: LoginKind::LIMITED.into_iter().filter_map(entry).collect(),
            excess: Mutex::default(),
            changed: Arc::default(),
            grant_keeper: tokio::sync::Mutex::default(),
        }
    }
}

/// Updates the roles' privileges whenever the database's state changes, until the database is removed.
pub(super) async fn run_privilege_repair_loop(served: Weak<DatabaseHandle>, changed: Arc<Notify>) {
    while let Some(one) = served.upgrade().filter(|it| !it.roles.entries.is_empty()) {
        if one.watch.is_watching() {
            one.repair_role_privileges().await;
        }
        drop(one);
        let _ = tokio::time::timeout(REPAIR_RETRY_INTERVAL, changed.notified()).await;
    }
}

impl DatabaseHandle {
    /// Corrects the roles' privileges, and installs a state that has the result.
    pub(super) async fn repair_role_privileges(&self) {
        let mut keeper = self.roles.grant_keeper.lock().await;
        for _ in 0..REPAIR_ROUNDS_MAX {
            let Some(state) = self.state.load_full() else { return };
            // The catalog was confirmed on the same clock, at most a few seconds ago.
            let now: Timestamp = self.watch.catalog_confirmed_at();
            let is_current =
                now.since(self.last_contact.load().effective_time(now)) <= CONFIG_STALE_AFTER;
            let Some(outcome) =
                keeper.repair_privileges(self.main_login_target(), &state, is_current).await
            else {
                return;
            };

            if outcome.excess != state.roles.excess {
                *self.roles.excess.lock() = outcome.excess;
                *self.state_inputs.lock() = None;
                self.rebuild_state();
            }
            if !outcome.has_run || !self.reload_catalog().await {
                return;
            }
        }
    }
}
