//! The limited roles of a PostgreSQL database that this edge serves (E9, ADR 29).
//!
//! The edge *follows* the base roles, and each extended role that one of its sessions has used: it reads their privileges
//! with the catalog, and corrects them. It brings any other role up to date before a session uses it.

pub(super) mod grants;
mod requests;
mod schema_report;
mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use writ_decision::limited_roles::{LimitedRole, ROLES_MAX, RoleSetupError, TooManyRoles};
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_model::config::{Database, LoginKind};

use self::grants::GrantKeeper;
use self::setup::RoleSetup;
use super::served::PostgresDatabase;
use crate::database::registry::served::{rebuild_state, reload_catalog};
use crate::database::role_setup::wait_for_role_setup;
use crate::refusal::ClientRefusal;

/// The interval at which a repair that met a lock is tried again.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The most rounds of repairing and reading the result. The last one finds what could not be repaired.
const REPAIR_ROUNDS_MAX: usize = 3;
/// The interval at which the edge looks for unused roles.
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The time without a connection after which a role is dropped, unless policy names somebody who needs it.
const UNUSED_AFTER: Duration = Duration::from_secs(60 * 60);

/// The roles that the edge follows, by name. The catalog reader shares them.
#[derive(Debug, Clone, Default)]
pub(super) struct FollowedRoles(Arc<Mutex<BTreeMap<String, Arc<LimitedRole>>>>);

impl FollowedRoles {
    /// Starts with the database's base roles, if it has limited roles.
    pub(super) fn new(database: &Database) -> Self {
        let followed = Self::default();
        if let Some(settings) = &database.limited_roles {
            for kind in LoginKind::LIMITED {
                followed.insert(&LimitedRole::base(settings, kind));
            }
        }
        followed
    }

    fn insert(&self, role: &LimitedRole) {
        self.0.lock().insert(role.name.clone(), Arc::new(role.clone()));
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<LimitedRole>> {
        self.0.lock().get(name).cloned()
    }

    pub(super) fn list(&self) -> Vec<Arc<LimitedRole>> {
        self.0.lock().values().cloned().collect()
    }
}

/// The state of the edge's work on a database's roles.
pub(super) struct RoleUpkeep {
    pub(super) followed: FollowedRoles,
    /// The extended roles whose privileges were corrected after the edge began to follow them.
    prepared: Mutex<BTreeSet<String>>,
    /// See `LimitedRoles::excess`.
    pub(super) excess: Mutex<BTreeSet<(String, u32)>>,
    /// Notified when the database's state is replaced.
    pub(super) changed: Arc<Notify>,
    grant_keeper: tokio::sync::Mutex<GrantKeeper>,
    /// Held while roles are created or dropped.
    setup_lock: tokio::sync::Mutex<()>,
    runtime: Handle,
}

impl RoleUpkeep {
    pub(super) fn new(followed: FollowedRoles, runtime: Handle) -> Self {
        Self {
            followed,
            runtime,
            prepared: Mutex::default(),
            excess: Mutex::default(),
            changed: Arc::default(),
            grant_keeper: tokio::sync::Mutex::default(),
            setup_lock: tokio::sync::Mutex::default(),
        }
    }

    fn forget(&self, name: &str) {
        self.prepared.lock().remove(name);
        self.followed.0.lock().remove(name);
    }
}

/// Updates the roles' privileges and settings whenever the database's state changes, and drops unused roles, until the database is removed.
pub(super) async fn run_role_upkeep_loop(served: Weak<PostgresDatabase>, changed: Arc<Notify>) {
    let mut idle_since = BTreeMap::new();
    let mut outdated_settings = BTreeMap::new();
    let mut last_unused_check = Instant::now();

    while let Some(one) = served.upgrade().filter(|it| it.has_limited_roles()) {
        if one.catalog_watcher().is_watching() {
            one.repair_role_privileges().await;
            one.copy_changed_settings(&mut outdated_settings).await;

            if last_unused_check.elapsed() >= UNUSED_CHECK_INTERVAL {
                last_unused_check = Instant::now();
                if let Err(error) = one.drop_idle_roles(&mut idle_since, UNUSED_AFTER).await {
                    tracing::warn!(database = %one.database().name, %error, "could not drop unused roles");
                }
            }
        }
        drop(one);
        let _ = tokio::time::timeout(REPAIR_RETRY_INTERVAL, changed.notified()).await;
    }
}

impl PostgresDatabase {
    fn is_role_ready(&self, role: &LimitedRole) -> bool {
        self.state().is_some_and(|state| self.is_role_ready_in(&state, role))
    }

    /// Returns true if a session that starts under `state` can log in as `role` without [`Self::prepare_role`].
    pub(crate) fn is_role_ready_in(&self, state: &DatabaseState, role: &LimitedRole) -> bool {
        let is_known = state
            .roles
            .by_name
            .get(&role.name)
            .is_some_and(|known| known.privileges.exists() && *known.role == *role);
        is_known && (role.is_base() || self.roles.prepared.lock().contains(&role.name))
    }

    /// Creates a session's role if the server lacks it, and brings its privileges up to date. There is no fallback to
    /// another login.
    pub(crate) async fn prepare_role(
        self: &Arc<Self>,
        role: &Arc<LimitedRole>,
    ) -> Result<(), ClientRefusal> {
        let served = Arc::clone(self);
        let wanted = Arc::clone(role);
        let task = self.roles.runtime.spawn(async move { served.set_up_role(&wanted).await });
        wait_for_role_setup(self.database(), role, task).await
    }

    async fn set_up_role(&self, role: &LimitedRole) -> Result<(), RoleSetupError> {
        let _setting_up = self.roles.setup_lock.lock().await;
        if self.is_role_ready(role) {
            return Ok(());
        }
        if self.roles.followed.get(&role.name).is_some_and(|other| *other != *role) {
            return Err(RoleSetupError::failed(
                "another set of readable columns has the same name",
            ));
        }

        let setup = RoleSetup::read(self, None).await?;
        let base = LimitedRole::base(&setup.settings, role.kind);
        let mut missing: Vec<&LimitedRole> = vec![&base, role];
        missing.dedup();
        missing.retain(|it| !setup.server.roles.contains_key(&it.name));

        if !missing.is_empty() {
            let extended_count = setup.server.extended_roles(&setup.settings).count();
            if !role.is_base() && extended_count + LoginKind::LIMITED.len() >= ROLES_MAX {
                return Err(RoleSetupError::failed(TooManyRoles));
            }
            let takes_over = false;
            setup.create_roles(&missing, takes_over).await?;
        }

        self.follow_roles(&[role]).await
    }

    /// Starts to follow these roles, reads their privileges and corrects them.
    async fn follow_roles(&self, roles: &[&LimitedRole]) -> Result<(), RoleSetupError> {
        for role in roles {
            self.roles.followed.insert(role);
        }
        if !reload_catalog(self).await {
            return Err(RoleSetupError::failed("the database's catalog could not be read"));
        }

        self.repair_role_privileges().await;
        self.roles.prepared.lock().extend(roles.iter().map(|role| role.name.clone()));
        Ok(())
    }

    /// Sets up a role again after the server has rejected its login, as it does after the secret has changed. Returns
    /// true if another attempt may succeed.
    pub(super) async fn restore_role_login(&self, name: &str) -> bool {
        let Some(role) = self.roles.followed.get(name) else { return false };
        let _setting_up = self.roles.setup_lock.lock().await;

        let restore = async {
            let setup = RoleSetup::read(self, None).await?;
            let takes_over = false;
            setup.create_roles(&[&role], takes_over).await?;
            self.follow_roles(&[&role]).await
        };
        let outcome = restore.await;
        if let Err(error) = &outcome {
            tracing::warn!(database = %self.database().name, role = name, %error, "could not reset a role's password and settings");
        }
        outcome.is_ok()
    }

    /// Copies the main login's settings to each role whose settings differ, because a time zone changes answers.
    /// `attempted` has each role's differences at the last call. The same ones are not tried again.
    async fn copy_changed_settings(&self, attempted: &mut BTreeMap<String, Vec<String>>) {
        let Some(state) = self.state() else { return };

        for (role, privileges) in state.roles.iter().filter(|(_, privileges)| privileges.is_own()) {
            let mut differences = privileges.differing_settings();
            let is_new = !differences.is_empty() && attempted.get(&role.name) != Some(&differences);

            // The result is read at once, because the same setting may change again before the next call.
            if is_new
                && self.restore_role_login(&role.name).await
                && let Some(after) = self.state()
                && let Some(restored) = after.roles.by_name.get(&role.name)
            {
                // A difference that appeared during the attempt has not been tried yet.
                let remaining = restored.privileges.differing_settings();
                differences.retain(|setting| remaining.contains(setting));
            }
            attempted.insert(role.name.clone(), differences);
        }
    }

    /// Drops the extended roles that had no connection at any check in the last `idle_time`, and that nobody whom policy
    /// names needs. `idle_since` has the time at which each was first seen without one.
    async fn drop_idle_roles(
        &self,
        idle_since: &mut BTreeMap<String, Instant>,
        idle_time: Duration,
    ) -> Result<(), RoleSetupError> {
        let _setting_up = self.roles.setup_lock.lock().await;
        let setup = RoleSetup::read(self, None).await?;

        // Another edge may have dropped a role.
        for role in self.roles.followed.list() {
            if !role.is_base() && !setup.server.roles.contains_key(&role.name) {
                self.roles.forget(&role.name);
            }
        }

        let mut still_idle = BTreeMap::new();
        for (name, role) in setup.server.extended_roles(&setup.settings) {
            if !role.is_connected {
                let since = idle_since.get(name).copied().unwrap_or_else(Instant::now);
                still_idle.insert(name.clone(), since);
            }
        }
        *idle_since = still_idle;

        let is_due = |name: &str| idle_since.get(name).is_some_and(|it| it.elapsed() >= idle_time);
        let has_due_role = idle_since.keys().any(|name| is_due(name));
        if has_due_role && setup.server.may_create_roles && self.has_current_config() {
            // If policy needs too many roles, only those in use stay.
            let planned = self.plan_roles(None).await.unwrap_or_default();
            setup.drop_roles(&planned, is_due).await?;
        }
        Ok(())
    }

    /// Corrects the roles' privileges, and installs a state that has the result.
    pub(super) async fn repair_role_privileges(&self) {
        let mut keeper = self.roles.grant_keeper.lock().await;
        for _ in 0..REPAIR_ROUNDS_MAX {
            let Some(state) = self.state() else { return };
            let is_current = self.has_current_config();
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
