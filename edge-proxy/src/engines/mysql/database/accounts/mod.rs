//! The limited accounts of a MySQL database that this edge serves (E9, ADR 29).
//!
//! The edge *follows* each account that one of its sessions or a set-up has used: it updates the account's grants whenever
//! the tables or their classification change. It brings any other account up to date before a session uses it.

mod requests;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use writ_decision::limited_roles::{LimitedRole, ROLES_MAX, RoleSetupError, TooManyRoles};
use writ_edge_mysql::accounts::AccountGrants;
use writ_edge_mysql::{MysqlDatabaseState, MysqlStateSource};
use writ_mysql::catalog::TextRow;

use self::server::{AccountServer, MainLoginAccess};
use super::served::MysqlDatabase;
use crate::database::role_setup::wait_for_role_setup;
use crate::refusal::ClientRefusal;

/// The interval at which an update that met a lock or a lost connection is tried again.
const UPDATE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which the edge drops the accounts that nobody uses or needs.
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// What the edge knows about an account that it follows.
#[derive(Clone)]
struct FollowedAccount {
    role: LimitedRole,
    /// The state for which the grants were last updated, successfully or not.
    updated_for: Arc<MysqlDatabaseState>,
    /// The rows of `SHOW GRANTS` after that update.
    grants: Arc<Vec<TextRow>>,
    /// The tables in which the account can still read a masked column.
    exposed_tables: BTreeSet<u32>,
    /// True if another attempt may complete the update.
    needs_retry: bool,
}

/// The state of the edge's work on a database's accounts.
pub(super) struct AccountUpkeep {
    followed: Mutex<BTreeMap<String, FollowedAccount>>,
    /// Notified when the database's state is replaced.
    pub(super) changed: Arc<Notify>,
    /// Held while accounts or their grants are changed.
    lock: tokio::sync::Mutex<()>,
    runtime: Handle,
}

impl AccountUpkeep {
    pub(super) fn new(runtime: Handle) -> Self {
        Self {
            followed: Mutex::default(),
            changed: Arc::default(),
            lock: tokio::sync::Mutex::default(),
            runtime,
        }
    }

    /// Returns true if a followed account's grants were last updated for other tables or classifications than `state` has.
    pub(super) fn is_outdated(&self, account: &str, state: &Arc<MysqlDatabaseState>) -> bool {
        let mut followed = self.followed.lock();
        let Some(FollowedAccount { updated_for, .. }) = followed.get_mut(account) else {
            return false;
        };
        if Arc::ptr_eq(updated_for, state) {
            return false;
        }

        let is_equivalent = Arc::ptr_eq(&updated_for.tables.catalog, &state.tables.catalog)
            && updated_for.tables.sensitive.list() == state.tables.sensitive.list();
        if is_equivalent {
            // Later calls need not compare the columns again.
            *updated_for = Arc::clone(state);
        }
        !is_equivalent
    }

    pub(super) fn exposes_table(&self, account: &str, oid: u32) -> bool {
        self.followed.lock().get(account).is_some_and(|it| it.exposed_tables.contains(&oid))
    }
}

/// Updates the accounts' grants whenever the database's state changes, and drops unused accounts, until the database is removed.
pub(super) async fn run_account_upkeep_loop(served: Weak<MysqlDatabase>, changed: Arc<Notify>) {
    let mut last_unused_check = Instant::now();

    while let Some(one) = served.upgrade().filter(|it| it.has_limited_roles()) {
        if one.catalog_watcher().is_watching() {
            let retries = one.has_current_config();
            one.update_followed_accounts(retries).await;

            if last_unused_check.elapsed() >= UNUSED_CHECK_INTERVAL && one.has_current_config() {
                last_unused_check = Instant::now();
                if let Err(error) = one.drop_idle_accounts().await {
                    tracing::warn!(database = %one.database().name, %error, "could not drop unused accounts");
                }
            }
        }
        drop(one);
        let _ = tokio::time::timeout(UPDATE_RETRY_INTERVAL, changed.notified()).await;
    }
}

impl MysqlDatabase {
    fn current_state(&self) -> Result<Arc<MysqlDatabaseState>, RoleSetupError> {
        self.latest_state()
            .ok_or_else(|| RoleSetupError::failed("the database's entry has changed; try again"))
    }

    /// Returns true if a session can log in as `role` without [`Self::prepare_account`].
    pub(crate) fn is_account_ready(&self, role: &LimitedRole) -> bool {
        let is_followed =
            self.accounts.followed.lock().get(&role.name).is_some_and(|it| it.role == *role);
        is_followed && !self.has_outdated_grants(&role.name)
    }

    /// Returns true if `grants`, the rows of `SHOW GRANTS`, are those that the account had after its last update.
    pub(crate) fn has_expected_grants(&self, role: &LimitedRole, grants: &[TextRow]) -> bool {
        let expected =
            self.accounts.followed.lock().get(&role.name).map(|it| Arc::clone(&it.grants));
        expected.is_some_and(|expected| *expected == grants)
    }

    /// Creates a session's account if the server lacks it, and brings its grants up to date. There is no fallback to
    /// another login.
    pub(crate) async fn prepare_account(
        self: &Arc<Self>,
        role: &Arc<LimitedRole>,
    ) -> Result<(), ClientRefusal> {
        let served = Arc::clone(self);
        let wanted = Arc::clone(role);
        let task = self.accounts.runtime.spawn(async move { served.set_up_account(&wanted).await });
        wait_for_role_setup(self.database(), role, task).await
    }

    async fn set_up_account(&self, role: &LimitedRole) -> Result<(), RoleSetupError> {
        let _updating = self.accounts.lock.lock().await;
        let followed_count = self.accounts.followed.lock().len();
        let other = self.accounts.followed.lock().get(&role.name).map(|it| it.role.clone());
        if other.is_some_and(|other| other.access.describe() != role.access.describe()) {
            return Err(RoleSetupError::failed(
                "another set of readable columns has the same name",
            ));
        }

        let server = AccountServer::read(self, None).await?;
        if server.read_account_grants(role).await?.is_none() {
            if !server.main.creates_on_demand() {
                let reason = "it cannot log in, and the edge may not create accounts; after a change of the password, the set-up needs --take-over";
                return Err(RoleSetupError::failed(reason));
            }
            if followed_count >= ROLES_MAX {
                return Err(RoleSetupError::failed(TooManyRoles));
            }
            let takes_over = false;
            server.create_account(role, takes_over).await?;
        }

        self.update_grants(&server, role).await.map(drop)
    }

    /// Updates the grants of each followed account that needs it. With `retries`, that includes unfinished updates.
    pub(super) async fn update_followed_accounts(&self, retries: bool) {
        let _updating = self.accounts.lock.lock().await;
        let Some(state) = self.latest_state() else { return };

        let followed = self.accounts.followed.lock().clone();
        for FollowedAccount { role, needs_retry, .. } in followed.into_values() {
            if !(self.accounts.is_outdated(&role.name, &state) || (retries && needs_retry)) {
                continue;
            }

            let update = async {
                let server = AccountServer::read(self, None).await?;
                self.update_grants(&server, &role).await
            };
            let Err(error) = update.await else { continue };
            if !needs_retry {
                tracing::warn!(database = %self.database().name, account = role.name, %error, "could not update an account's grants");
            }

            // The account's sessions must not wait for another attempt before each statement.
            if let Some(account) = self.accounts.followed.lock().get_mut(&role.name) {
                account.updated_for = Arc::clone(&state);
                account.needs_retry = true;
            }
        }
    }

    /// Corrects an account's grants, and follows it from now on. Returns the server's first refusal of a correction, if any.
    /// The caller holds the lock.
    async fn update_grants(
        &self,
        server: &AccountServer<'_>,
        role: &LimitedRole,
    ) -> Result<Option<RoleSetupError>, RoleSetupError> {
        let state = self.current_state()?;
        let plan = server.main.plan_grants(role, &state).await?;
        let mut grants = self.read_existing_account(server, role).await?;

        // An edge with outdated classifications must not undo the work of another.
        let mut repairs = plan.repairs(&AccountGrants::new(&role.name, &grants));
        let needed_count = repairs.len();
        if !self.has_current_config() {
            repairs.retain(|repair| repair.is_first_grant);
        }

        let outcome = server.run_repairs(&repairs).await?;
        if !repairs.is_empty() {
            grants = self.read_existing_account(server, role).await?;
        }

        let exposed_tables = if server.reads_whole_database(role).await? {
            plan.guarded_tables()
        } else {
            plan.exposed_tables(&AccountGrants::new(&role.name, &grants))
        };

        let account = FollowedAccount {
            role: role.clone(),
            updated_for: state,
            exposed_tables,
            grants: Arc::new(grants),
            needs_retry: outcome.has_met_lock || repairs.len() < needed_count,
        };
        self.accounts.followed.lock().insert(role.name.clone(), account);
        Ok(outcome.first_refusal)
    }

    /// Returns an account's grants. If it cannot log in, the edge stops following it.
    async fn read_existing_account(
        &self,
        server: &AccountServer<'_>,
        role: &LimitedRole,
    ) -> Result<Vec<TextRow>, RoleSetupError> {
        server.read_account_grants(role).await?.ok_or_else(|| {
            self.accounts.followed.lock().remove(&role.name);
            RoleSetupError::Failed(format!("the account {} cannot log in", role.name))
        })
    }

    /// Drops the unused extended accounts, if the edge can create them again.
    async fn drop_idle_accounts(&self) -> Result<(), RoleSetupError> {
        if !MainLoginAccess::read(self).await?.creates_on_demand() {
            return Ok(());
        }

        // If policy needs too many accounts, only those in use stay.
        let planned = self.plan_accounts(None).await.unwrap_or_default();
        let _updating = self.accounts.lock.lock().await;
        self.drop_unused_accounts(&AccountServer::read(self, None).await?, &planned).await.map(drop)
    }
}
