//! Answers `writ databases harden`, `writ doctor` and `writ policy plan` for a PostgreSQL database.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_decision::limited_roles::{
    LimitedRole, PlannedRole, RoleAction, RoleProblem, RoleReport, RoleRequest, RoleSetupError,
};
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_edge_postgres::policy_gate::hardening::{RoleAccess, RolePrivileges, map_role_plans};
use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_model::config::{LoginKind, PolicyFile};

use super::grants::read_role_privileges;
use super::setup::RoleSetup;
use crate::database::registry::served::refresh_database;
use crate::database::role_setup::{RoleManager, STILL_CLASSIFYING_NOTE, plan_roles, role_status};
use crate::engines::postgres::database::served::PostgresDatabase;
use crate::engines::postgres::database::{
    CATALOG_TIMEOUT, PostgresReadError, READER_CONNECT_LIMITS, open_internal_connection,
    open_read_only_connection,
};

/// Without this, an operator or a function that the main login has created would run with the administrator's rights.
const SCRIPT_SEARCH_PATH: &str = "SET LOCAL search_path = pg_catalog, pg_temp;";
const SCRIPT_HEAD: &str = "-- Run this on the primary, as a role that may create roles and owns the tables. It is safe to run again.\n\
    -- It contains the verifiers of the roles' passwords, so delete it afterwards.";

const MAY_NOT_GRANT_NOTE: &str = "the main login may not pass on all its privileges. Give them to it WITH GRANT OPTION, \
    or run `harden --apply --admin-username ROLE` after each change of tables, tags or safe views.";
const HIDDEN_COLUMNS_NOTE: &str = "the main login lacks REFERENCES on some tables, so information_schema hides their masked \
    columns from the roles. Grant it, and run `harden --apply`.";

/// What the server's privileges show about some roles.
#[derive(Default)]
struct Inspection {
    problems: Vec<RoleProblem>,
    /// The statements that correct the privileges.
    grants_sql: String,
    notes: Vec<String>,
    /// What the base roles can do once they are set up.
    base_roles: Vec<RoleAccess>,
}

#[async_trait::async_trait]
impl RoleManager for PostgresDatabase {
    async fn answer_role_request(
        &self,
        request: RoleRequest,
    ) -> Result<RoleReport, RoleSetupError> {
        match (request.action, &request.row_images) {
            (RoleAction::SetUpRowImages, Some(setup)) => self.set_up_row_images(setup).await,
            (RoleAction::ListDerivedMasks, _) => {
                let derived_masks = self.list_derived_masks().await?;
                Ok(RoleReport { derived_masks, ..RoleReport::default() })
            }
            _ => self.check_or_set_up_roles(request).await,
        }
    }
}

impl PostgresDatabase {
    async fn check_or_set_up_roles(
        &self,
        request: RoleRequest,
    ) -> Result<RoleReport, RoleSetupError> {
        // If the main login does not own the tables, a column that is classified later stays closed until the next set-up.
        let grants_once = matches!(request.action, RoleAction::Script | RoleAction::Apply);
        // A check before the roles take effect must see the masks that they will have.
        let is_preview = request.action == RoleAction::Check && !self.has_limited_roles();
        let is_classified = !(grants_once || is_preview) || self.wait_until_classified().await;

        if !refresh_database(self).await {
            return Err(RoleSetupError::failed("the database's catalog could not be read"));
        }

        let mut setup = RoleSetup::read(self, request.administrator.as_ref()).await?;
        let needed = self.roles_to_set_up(&setup, &request).await?;
        let roles: Vec<&LimitedRole> = needed.iter().map(|it| &it.role).collect();
        let mut report = RoleReport {
            may_create_roles: setup.server.may_create_roles,
            is_standby: setup.server.is_standby,
            ..RoleReport::default()
        };

        // Planning can take long, so it does not hold the lock that sessions wait for.
        let mut base_roles = Vec::new();
        match request.action {
            RoleAction::Plan | RoleAction::ListDerivedMasks | RoleAction::SetUpRowImages => {}
            RoleAction::Check => {
                let _setting_up = self.roles.setup_lock.lock().await;
                let inspection = self.check_roles(&setup, &roles).await?;
                report.problems = inspection.problems;
                report.notes = inspection.notes;
                base_roles = inspection.base_roles;
            }
            RoleAction::Script => {
                let creation = setup.creation_script(&roles, request.takes_over).await?;
                let inspection = self.inspect_privileges(&roles).await?;
                let grants = inspection.grants_sql;
                base_roles = inspection.base_roles;
                report.script = format!(
                    "{SCRIPT_HEAD}\nBEGIN;\n{SCRIPT_SEARCH_PATH}\n\n{creation}\n\n{grants}\n\nCOMMIT;\n"
                );
            }
            RoleAction::Apply => {
                let _setting_up = self.roles.setup_lock.lock().await;
                setup = RoleSetup::read(self, request.administrator.as_ref()).await?;
                let dropped = self.apply_roles(&setup, &needed, &request).await?;
                setup = RoleSetup::read(self, None).await?;

                let inspection = self.check_roles(&setup, &roles).await?;
                report.problems = inspection.problems;
                report.notes = inspection.notes;
                base_roles = inspection.base_roles;
                report
                    .notes
                    .extend(dropped.iter().map(|name| format!("dropped the unused role {name}")));
            }
        }

        self.add_schema_findings(&setup, base_roles, &mut report).await?;
        if !setup.server.may_grant && !setup.server.is_standby {
            report.notes.push(MAY_NOT_GRANT_NOTE.to_owned());
        }
        if !is_classified {
            report.notes.push(STILL_CLASSIFYING_NOTE.to_owned());
        }
        for PlannedRole { role, needed_by } in &needed {
            let exists = setup.server.roles.get(&role.name).is_some_and(|it| it.is_own);
            report.roles.push(role_status(role, needed_by, exists));
        }
        Ok(report)
    }
}

impl PostgresDatabase {
    pub(super) fn current_state(&self) -> Result<Arc<DatabaseState>, RoleSetupError> {
        self.state()
            .ok_or_else(|| RoleSetupError::failed("the database's entry has changed; try again"))
    }

    /// Returns the roles that the current policy needs, or the `proposed` one.
    pub(super) async fn plan_roles(
        &self,
        proposed: Option<Vec<PolicyFile>>,
    ) -> Result<Vec<PlannedRole>, RoleSetupError> {
        plan_roles(self, self.current_state()?, DatabaseState::sensitive_columns, proposed).await
    }

    /// Returns the roles that must exist now. If the main login may create roles and grant to them, the others wait for their first session.
    async fn roles_to_set_up(
        &self,
        setup: &RoleSetup<'_>,
        request: &RoleRequest,
    ) -> Result<Vec<PlannedRole>, RoleSetupError> {
        let creates_on_demand = setup.server.may_create_roles
            && setup.server.may_grant
            && request.administrator.is_none()
            && request.action != RoleAction::Script;
        if !creates_on_demand {
            return self.plan_roles(request.proposed_policy.clone()).await;
        }

        let has_extended_roles = setup.server.extended_roles(&setup.settings).next().is_some();
        if has_extended_roles || request.action == RoleAction::Plan {
            let mut planned = self.plan_roles(request.proposed_policy.clone()).await?;
            planned
                .retain(|it| it.role.is_base() || setup.server.roles.contains_key(&it.role.name));
            return Ok(planned);
        }

        let base_roles = LoginKind::LIMITED.map(|kind| LimitedRole::base(&setup.settings, kind));
        Ok(base_roles.map(|role| PlannedRole { role, needed_by: String::new() }).into())
    }

    /// Creates or resets the `needed` roles, and drops the unused ones. Returns the names of those.
    async fn apply_roles(
        &self,
        setup: &RoleSetup<'_>,
        needed: &[PlannedRole],
        request: &RoleRequest,
    ) -> Result<Vec<String>, RoleSetupError> {
        if !self.has_limited_roles() {
            return Err(RoleSetupError::failed(
                "this edge's entry for the database has no roles yet; try again",
            ));
        }
        let roles: Vec<&LimitedRole> = needed.iter().map(|it| &it.role).collect();

        // A DBA may have run the script already.
        let mut dropped = Vec::new();
        if setup.server.may_create_roles {
            let is_due = |_: &str| true;
            dropped = setup.drop_roles(needed, is_due).await?;
            setup.create_roles(&roles, request.takes_over).await?;
        } else if request.takes_over || !self.find_login_problems(&roles).await.is_empty() {
            return Err(setup.not_permitted_error());
        }

        // The main login grants what it can, table by table. The rest needs the administrator, if there is one.
        self.roles.grant_keeper.lock().await.forget_attempts();
        self.follow_roles(&roles).await?;
        if request.administrator.is_none() {
            return Ok(dropped);
        }

        // The second round grants to an extended role what its base role has lost in the first.
        for _round in 0..2 {
            let remaining = self.inspect_privileges(&roles).await?.grants_sql;
            if remaining.is_empty() {
                break;
            }
            setup.run_script(&remaining).await?;
            self.follow_roles(&roles).await?;
        }
        Ok(dropped)
    }

    /// Returns everything that is wrong with these roles.
    async fn check_roles(
        &self,
        setup: &RoleSetup<'_>,
        roles: &[&LimitedRole],
    ) -> Result<Inspection, RoleSetupError> {
        let is_own =
            |role: &&LimitedRole| setup.server.roles.get(&role.name).is_some_and(|it| it.is_own);
        let existing: Vec<&LimitedRole> = roles.iter().copied().filter(is_own).collect();

        // The privileges of a role that no session has used may be outdated, as its first session would find.
        if self.has_limited_roles() && !existing.iter().all(|role| self.is_role_ready(role)) {
            self.follow_roles(&existing).await?;
        }

        let mut inspection = self.inspect_privileges(roles).await?;
        let mut may_log_in = existing;
        may_log_in.retain(|role| {
            !inspection.problems.iter().any(|it| it.role == role.name && it.kind == "no_login")
        });
        inspection.problems.extend(self.find_login_problems(&may_log_in).await);
        Ok(inspection)
    }

    /// Tries the login of each role, because its password may be outdated, or pg_hba.conf may reject it.
    async fn find_login_problems(&self, roles: &[&LimitedRole]) -> Vec<RoleProblem> {
        let mut problems = Vec::new();
        for role in roles {
            match open_read_only_connection(self.login_as(Some(&role.name)).target()).await {
                Ok(connection) => connection.close().await,
                Err(error) => problems.push(RoleProblem {
                    role: role.name.clone(),
                    kind: "no_login".to_owned(),
                    object: "login".to_owned(),
                    description: format!("the role cannot log in; run `harden --apply`, and check pg_hba.conf: {error}"),
                }),
            }
        }
        problems
    }

    /// Compares the privileges of these roles with those that they should have. A base role must precede its members.
    async fn inspect_privileges(
        &self,
        roles: &[&LimitedRole],
    ) -> Result<Inspection, RoleSetupError> {
        let state = self.current_state()?;
        let privileges = self.read_privileges(roles).await.map_err(RoleSetupError::failed)?;

        let inspect = move || inspect_roles(&state, &privileges);
        tokio::task::spawn_blocking(inspect).await.map_err(RoleSetupError::failed)
    }

    async fn read_privileges(
        &self,
        roles: &[&LimitedRole],
    ) -> Result<Vec<(LimitedRole, RolePrivileges)>, PostgresReadError> {
        let target = self.main_login_target();
        let mut upstream =
            open_internal_connection(target, &READER_CONNECT_LIMITS, CATALOG_TIMEOUT).await?;

        let mut all = Vec::new();
        for &role in roles {
            all.push((
                role.clone(),
                read_role_privileges(&mut upstream, self.database(), role).await?,
            ));
        }
        upstream.close().await;
        Ok(all)
    }
}

fn inspect_roles(state: &DatabaseState, roles: &[(LimitedRole, RolePrivileges)]) -> Inspection {
    let mut inspection = Inspection::default();
    let mut grants = Vec::new();
    let mut of_base_roles = BTreeSet::new();
    let mut indexes = BTreeSet::new();
    let mut hides_columns = false;

    let roles = roles.iter().map(|(role, privileges)| (role, privileges));
    map_role_plans(
        &state.catalog,
        state.sensitive_columns(),
        &state.declared_views,
        roles,
        |plan| {
            // An extended role has most problems of its base role, and these are listed once.
            for problem in plan.find_role_problems() {
                let key = (plan.role.kind, problem.object.clone(), problem.description.clone());
                let is_repeated = of_base_roles.contains(&key);
                if plan.role.is_base() {
                    of_base_roles.insert(key);
                }
                if !is_repeated {
                    inspection.problems.push(problem);
                }
            }
            if plan.role.is_base() {
                inspection.base_roles.push(plan.planned_access());
            }
            grants.push(plan.grants_sql());
            hides_columns |= plan.hides_masked_columns();
            indexes.extend(plan.readable.ordering_indexes());
        },
    );

    grants.retain(|sql| !sql.is_empty());
    inspection.grants_sql = grants.join("\n\n");

    if hides_columns {
        inspection.notes.push(HIDDEN_COLUMNS_NOTE.to_owned());
    }

    // No privilege prevents a scan in index order, so such an index is not a problem of the roles.
    for (index, column) in indexes {
        inspection.notes.push(format!(
            "the index {index} can return rows in the order of the masked column {column}. \
             Masked principals need an approval to write that column."
        ));
    }
    inspection
}
