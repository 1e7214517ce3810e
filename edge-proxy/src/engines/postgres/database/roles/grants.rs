//! Keeps the privileges of the limited roles that the edge follows current as tables and
//! classifications change. The main login makes the grants, so it must own the tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use writ_decision::limited_roles::LimitedRole;
use writ_edge_postgres::policy_gate::hardening::{
    RelationRepair, RolePrivileges, RoleState, map_role_plans, privileges_query,
    role_fingerprint_query,
};
use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_model::config::Database;

use crate::engines::postgres::database::{
    PostgresReadError, expect_single_text_value, open_read_only_connection, run_query,
};
use crate::engines::postgres::upstream::{QueryError, UpstreamConnection};
use crate::upstream::ConnectTarget;

/// The time during which a repair is not repeated if it had no effect, or if somebody undid a grant. Two edges
/// that disagree about a column would otherwise undo each other's work forever.
const REPAIR_COOLDOWN: Duration = Duration::from_secs(60);
/// The SQLSTATEs of a repair that met another session: a lock timeout, a deadlock, a statement timeout and a
/// concurrent update of the catalog.
const CONFLICT_SQLSTATES: [&str; 4] = ["55P03", "40P01", "57014", "XX000"];

/// The followed roles with their privileges, by name.
pub(crate) type RoleStates = BTreeMap<String, RoleState>;

/// Reads the privileges of one role.
pub(super) async fn read_role_privileges(
    upstream: &mut UpstreamConnection,
    database: &Database,
    role: &LimitedRole,
) -> Result<RolePrivileges, PostgresReadError> {
    let rows = run_query(upstream, &privileges_query(database, role)).await?;
    serde_json::from_str(&expect_single_text_value(rows)?).map_err(|_| PostgresReadError::Shape)
}

/// Reads the privileges of the followed roles.
pub(in crate::engines::postgres::database) async fn read_privileges(
    upstream: &mut UpstreamConnection,
    database: &Database,
    roles: &[Arc<LimitedRole>],
) -> Result<RoleStates, PostgresReadError> {
    let mut all = RoleStates::new();
    for role in roles {
        let privileges = Arc::new(read_role_privileges(upstream, database, role).await?);
        all.insert(role.name.clone(), RoleState { role: Arc::clone(role), privileges });
    }
    Ok(all)
}

/// Returns a value that changes with the list of followed roles, and with their attributes and memberships.
pub(in crate::engines::postgres::database) async fn roles_fingerprint(
    upstream: &mut UpstreamConnection,
    roles: &[Arc<LimitedRole>],
) -> Result<String, PostgresReadError> {
    if roles.is_empty() {
        return Ok(String::new());
    }

    let names: Vec<&str> = roles.iter().map(|role| role.name.as_str()).collect();
    let rows = run_query(upstream, &role_fingerprint_query(&names)).await?;
    Ok(expect_single_text_value(rows)? + &names.join(" "))
}

/// Repairs, each with the name of its role.
type Repairs = Vec<(String, RelationRepair)>;

/// Returns the repairs that the roles need, those of a base role first. Analyzing the views can take a while.
async fn needed_privilege_repairs(state: &Arc<DatabaseState>) -> Repairs {
    let state = Arc::clone(state);
    let compare = move || {
        let own_roles = state.roles.iter().filter(|(_, privileges)| privileges.is_own());
        let mut repairs = Repairs::new();
        map_role_plans(
            &state.catalog,
            state.sensitive_columns(),
            &state.declared_views,
            own_roles,
            |plan| {
                let of_role = plan.repair_transactions().into_iter();
                repairs.extend(of_role.map(|repair| (plan.role.name.clone(), repair)));
            },
        );
        repairs
    };
    tokio::task::spawn_blocking(compare).await.unwrap_or_default()
}

/// The last repair of one relation's privileges.
struct Attempt {
    sql: String,
    at: Instant,
    /// True once the privileges were seen to be right afterwards.
    has_succeeded: bool,
}

/// The outcome of [`GrantKeeper::repair_privileges`].
#[derive(Debug, Default)]
pub(super) struct RepairOutcome {
    /// True if a privilege may have changed.
    pub(super) has_run: bool,
    /// The tables on which a role keeps a dangerous privilege although it was revoked.
    pub(super) excess: BTreeSet<(String, u32)>,
}

/// The progress of one database's repairs.
#[derive(Default)]
pub(super) struct GrantKeeper {
    /// The last state that left nothing to do.
    settled_state: Option<Arc<DatabaseState>>,
    attempts: BTreeMap<(String, u32), Attempt>,
}

impl GrantKeeper {
    /// Runs the GRANTs and REVOKEs ("repairs") that bring the edge's limited database roles in line
    /// with the tables and sensitive columns in `state`. Returns `None` if there are no such roles,
    /// or if an equivalent state already needed no repair.
    ///
    /// If `is_current` is false, this edge's configuration may be outdated. It then only makes the
    /// first grants on a relation.
    pub(super) async fn repair_privileges(
        &mut self,
        target: ConnectTarget<'_>,
        state: &Arc<DatabaseState>,
        is_current: bool,
    ) -> Option<RepairOutcome> {
        let has_limited_roles = !state.roles.by_name.is_empty();
        if !has_limited_roles || self.is_settled_for(state) {
            return None;
        }

        // Compare the needed repairs with earlier attempts. `excess` has the dangerous privileges
        // that an attempt has already failed to revoke.
        let needed = needed_privilege_repairs(state).await;
        self.update_earlier_attempts(&needed);
        let excess = self.find_unremoved_dangerous_privileges(&needed);

        // A repair that was attempted recently waits for its cooldown to pass.
        let due: Repairs = needed
            .into_iter()
            .filter(|(role, repair)| !self.is_cooling_down(role, repair))
            .filter(|(_, repair)| is_current || repair.is_new)
            .collect();

        // Remember a state that leaves nothing to do, so that the next call can return at once.
        let is_settled = due.is_empty() && is_current;
        self.settled_state = if is_settled { Some(Arc::clone(state)) } else { None };
        if due.is_empty() {
            return Some(RepairOutcome { has_run: false, excess });
        }

        let has_run = self.run_privilege_repairs(target, due).await.unwrap_or_else(|error| {
            tracing::warn!(database = %target.database.name, %error, "could not update the privileges of a role");
            false
        });
        Some(RepairOutcome { has_run, excess })
    }

    /// Lets every repair run again at once.
    pub(super) fn forget_attempts(&mut self) {
        *self = Self::default();
    }

    /// Marks each attempt whose repair is no longer `needed` as successful, and forgets it once its
    /// cooldown has passed.
    fn update_earlier_attempts(&mut self, needed: &[(String, RelationRepair)]) {
        let needed_keys: BTreeSet<_> =
            needed.iter().map(|(role, repair)| (role.clone(), repair.oid)).collect();
        self.attempts.retain(|key, attempt| {
            if needed_keys.contains(key) {
                return true;
            }
            attempt.has_succeeded = true;
            attempt.at.elapsed() < REPAIR_COOLDOWN
        });
    }

    /// Returns the role and the relation of each dangerous privilege that the same repair has
    /// already failed to remove.
    fn find_unremoved_dangerous_privileges(
        &self,
        needed: &[(String, RelationRepair)],
    ) -> BTreeSet<(String, u32)> {
        let mut unremoved = BTreeSet::new();
        for (role, repair) in needed {
            if let Some(attempt) = self.earlier_attempt_of(role, repair)
                && repair.is_dangerous
                && !attempt.has_succeeded
            {
                unremoved.insert((role.clone(), repair.oid));
            }
        }
        unremoved
    }

    /// Returns true if `repair` ran too recently to be repeated. The cooldown does not apply if a
    /// revoked privilege has been granted again, or if a schema has been created again.
    fn is_cooling_down(&self, role: &str, repair: &RelationRepair) -> bool {
        self.earlier_attempt_of(role, repair).is_some_and(|attempt| {
            let is_needed_again =
                attempt.has_succeeded && (repair.revokes || repair.is_of_schemas());
            attempt.at.elapsed() < REPAIR_COOLDOWN && !is_needed_again
        })
    }

    /// Returns the last attempt on the relation of `repair`, if it ran the same SQL.
    fn earlier_attempt_of(&self, role: &str, repair: &RelationRepair) -> Option<&Attempt> {
        self.attempts
            .get(&(role.to_owned(), repair.oid))
            .filter(|attempt| attempt.sql == repair.sql)
    }

    /// Returns true if the last state that left nothing to repair is equivalent to `state`.
    fn is_settled_for(&self, state: &DatabaseState) -> bool {
        self.settled_state.as_ref().is_some_and(|settled| settled.shares_cache_with(state))
    }

    /// Runs each repair, which is a set of GRANTs and REVOKEs for one role and relation, in a
    /// transaction of its own. Returns true if at least one counts as an attempt, because the
    /// server completed or refused it. A repair that conflicted with another session does not
    /// count.
    async fn run_privilege_repairs(
        &mut self,
        target: ConnectTarget<'_>,
        repairs: Repairs,
    ) -> Result<bool, PostgresReadError> {
        let mut upstream = open_read_only_connection(target).await?;
        let mut has_attempted = false;
        for (role, RelationRepair { oid, sql, revokes, .. }) in repairs {
            // A grant that a crash loses is made again, so it need not wait for the disk.
            let durability = if revokes { "" } else { "SET LOCAL synchronous_commit = off;" };
            let transaction = format!("BEGIN READ WRITE; {durability} {sql} COMMIT");
            match run_query(&mut upstream, &transaction).await {
                Ok(_) => {}
                Err(PostgresReadError::Query(QueryError::Server(server_error))) => {
                    run_query(&mut upstream, "ROLLBACK").await?;
                    // A conflict is not recorded as an attempt, so no cooldown delays the retry.
                    if CONFLICT_SQLSTATES.contains(&server_error.sqlstate.as_str()) {
                        continue;
                    }
                    tracing::warn!(
                        database = %target.database.name, role, relation = oid, error = %server_error,
                        "the main login cannot update a role's privileges; run `writ databases harden --apply`"
                    );
                }
                Err(error) => return Err(error),
            }

            // Record the attempt, which starts a cooldown before the next one. It counts as
            // successful only when a later check finds the privileges right.
            has_attempted = true;
            let attempt = Attempt { sql, at: Instant::now(), has_succeeded: false };
            self.attempts.insert((role, oid), attempt);
        }

        upstream.close().await;
        Ok(has_attempted)
    }
}
