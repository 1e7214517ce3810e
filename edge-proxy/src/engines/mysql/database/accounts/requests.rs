//! Answers `writ databases harden`, `writ doctor` and `writ policy plan` for a MySQL database.

use std::collections::BTreeSet;

use writ_decision::limited_roles::{
    LimitedRole, PlannedRole, RoleAction, RoleProblem, RoleReport, RoleRequest, RoleSetupError,
    derived_masks,
};
use writ_edge_mysql::MysqlDatabaseState;
use writ_edge_mysql::accounts::AccountGrants;
use writ_model::config::PolicyFile;
use writ_model::lineage::generated_columns;

use super::server::{AccountServer, reset_statement};
use crate::database::registry::served::refresh_database;
use crate::database::role_setup::{
    RoleManager, STILL_CLASSIFYING_NOTE, plan_roles, role_settings, role_status,
};
use crate::engines::mysql::database::served::MysqlDatabase;

const SCRIPT_HEAD: &str = "-- Run this as an account that may create users and grant privileges. Then run `writ databases harden --apply`.\n\
    -- That command replaces the passwords below, which work until then.\n";
/// Selects the accounts that can be limited ones.
const ACCOUNTS_QUERY: &str = "SELECT user FROM mysql.user WHERE host = '%'";

#[async_trait::async_trait]
impl RoleManager for MysqlDatabase {
    async fn answer_role_request(
        &self,
        request: RoleRequest,
    ) -> Result<RoleReport, RoleSetupError> {
        if request.action == RoleAction::SetUpRowImages {
            return Err(RoleSetupError::failed("Writ has no row images for MySQL or MariaDB"));
        }
        if request.action == RoleAction::ListDerivedMasks {
            let tables = &self.current_state()?.tables;
            let catalog = &tables.catalog.shared;
            let derived = generated_columns(catalog.implicit_code());
            let derived_masks = derived_masks(catalog, tables.sensitive.list(), derived);
            return Ok(RoleReport { derived_masks, ..RoleReport::default() });
        }

        let grants_once = matches!(request.action, RoleAction::Script | RoleAction::Apply);
        let is_classified = !grants_once || self.wait_until_classified().await;
        if !refresh_database(self).await {
            return Err(RoleSetupError::failed("the database's catalog could not be read"));
        }

        let mut server = AccountServer::read(self, request.administrator.as_ref()).await?;
        let needed = self.accounts_to_set_up(&server, &request).await?;
        let may_create_roles = server.may_create_accounts().await?;
        let mut report = RoleReport { may_create_roles, ..RoleReport::default() };

        // Planning can take long, so it does not hold the lock that sessions wait for.
        let _updating = self.accounts.lock.lock().await;
        match request.action {
            RoleAction::Plan | RoleAction::ListDerivedMasks | RoleAction::SetUpRowImages => {}
            RoleAction::Check => self.check_accounts(&server, &needed, &mut report).await?,
            RoleAction::Script => {
                report.script = self.setup_script(&server, &needed, request.takes_over).await?;
            }
            RoleAction::Apply => {
                report.notes = self.apply_accounts(&server, &needed, &request).await?;
                if may_create_roles {
                    let dropped = self.drop_unused_accounts(&server, &needed).await?;
                    report.notes.extend(
                        dropped.iter().map(|it| format!("dropped the unused account {it}")),
                    );
                }

                server = AccountServer::read(self, None).await?;
                self.check_accounts(&server, &needed, &mut report).await?;
            }
        }

        if !is_classified {
            report.notes.push(STILL_CLASSIFYING_NOTE.to_owned());
        }
        for PlannedRole { role, needed_by } in &needed {
            let exists = matches!(server.read_account_grants(role).await, Ok(Some(_)));
            report.roles.push(role_status(role, needed_by, exists));
        }
        Ok(report)
    }
}

impl MysqlDatabase {
    /// Returns the accounts that the current policy needs, or the `proposed` one.
    pub(super) async fn plan_accounts(
        &self,
        proposed: Option<Vec<PolicyFile>>,
    ) -> Result<Vec<PlannedRole>, RoleSetupError> {
        let state = self.current_state()?;
        plan_roles(self, state, |it: &MysqlDatabaseState| it.tables.sensitive.list(), proposed)
            .await
    }

    /// Returns the accounts that must exist now. If the edge can set up accounts, the others wait for their first session.
    async fn accounts_to_set_up(
        &self,
        server: &AccountServer<'_>,
        request: &RoleRequest,
    ) -> Result<Vec<PlannedRole>, RoleSetupError> {
        let planned = self.plan_accounts(request.proposed_policy.clone()).await?;
        let is_by_main_login =
            request.administrator.is_none() && request.action != RoleAction::Script;

        // An account with an outdated password looks like a missing one, so a take-over resets all of them.
        if request.takes_over || !(is_by_main_login && server.main.creates_on_demand()) {
            return Ok(planned);
        }

        let mut needed = Vec::new();
        for account in planned {
            if account.role.is_base() || server.read_account_grants(&account.role).await?.is_some()
            {
                needed.push(account);
            }
        }
        Ok(needed)
    }

    /// Returns the SQL with which a DBA sets up the `needed` accounts.
    async fn setup_script(
        &self,
        server: &AccountServer<'_>,
        needed: &[PlannedRole],
        takes_over: bool,
    ) -> Result<String, RoleSetupError> {
        let state = self.current_state()?;
        let mut statements = server.main.grant_option_statements();

        for PlannedRole { role, .. } in needed {
            let mut grants = Vec::new();
            match server.read_account_grants(role).await? {
                None => statements.extend(server.creation_script(role, takes_over).await?),
                Some(rows) if has_excess_privileges(role, &rows) => {
                    statements.push(reset_statement(role))
                }
                Some(rows) => grants = rows,
            }

            let plan = server.main.plan_grants(role, &state).await?;
            let repairs = plan.repairs(&AccountGrants::new(&role.name, &grants));
            statements.extend(repairs.into_iter().map(|repair| repair.sql));
        }

        let lines: Vec<String> = statements.iter().map(|it| format!("{it};\n")).collect();
        Ok(format!("{SCRIPT_HEAD}SET NAMES utf8mb4;\n{}", lines.concat()))
    }

    /// Creates the `needed` accounts, or corrects their privileges. Returns notes for the user.
    async fn apply_accounts(
        &self,
        server: &AccountServer<'_>,
        needed: &[PlannedRole],
        request: &RoleRequest,
    ) -> Result<Vec<String>, RoleSetupError> {
        if !self.has_limited_roles() {
            let reason = "this edge's entry for the database has no roles yet; try again";
            return Err(RoleSetupError::failed(reason));
        }

        for PlannedRole { role, .. } in needed {
            match server.read_account_grants(role).await? {
                None => server.create_account(role, request.takes_over).await?,
                Some(rows) if has_excess_privileges(role, &rows) => {
                    server.run(&reset_statement(role)).await?;
                }
                Some(_) => {}
            }

            if let Some(refusal) = self.update_grants(server, role).await? {
                return Err(refusal);
            }
        }

        let statements = server.main.grant_option_statements();
        if request.administrator.is_none() || statements.is_empty() {
            return Ok(Vec::new());
        }
        for statement in &statements {
            server.run(statement).await?;
        }

        let main_login = &self.database().username;
        Ok(vec![format!(
            "{main_login} now has GRANT OPTION on its own databases, so that the edge can keep the accounts' grants current"
        )])
    }

    /// Drops the extended accounts that have no connection and are not `planned`. Returns their names.
    pub(super) async fn drop_unused_accounts(
        &self,
        server: &AccountServer<'_>,
        planned: &[PlannedRole],
    ) -> Result<Vec<String>, RoleSetupError> {
        // A login that may create accounts cannot always list them.
        let mut names: BTreeSet<String> = self.accounts.followed.lock().keys().cloned().collect();
        names.extend(server.run(ACCOUNTS_QUERY).await.unwrap_or_default().concat());

        let settings = role_settings(self.database());
        let mut dropped = Vec::new();
        for name in names {
            let is_extended = settings
                .kind_of_role(&name)
                .is_some_and(|kind| settings.base_role_name(kind) != name);
            let is_planned = planned.iter().any(|it| it.role.name == name);

            if is_extended && !is_planned && server.drop_account_if_unused(&name).await? {
                self.accounts.followed.lock().remove(&name);
                dropped.push(name);
            }
        }
        Ok(dropped)
    }

    /// Adds to `report` everything that is wrong with the `needed` accounts and with the main login.
    async fn check_accounts(
        &self,
        server: &AccountServer<'_>,
        needed: &[PlannedRole],
        report: &mut RoleReport,
    ) -> Result<(), RoleSetupError> {
        let state = self.current_state()?;
        let mut notes = BTreeSet::new();

        for PlannedRole { role, .. } in needed {
            // The grants of an account that no session has used may be outdated, as its first session would find.
            let reads_whole_database = server.reads_whole_database(role).await.unwrap_or_default();
            if self.has_limited_roles() && (reads_whole_database || !self.is_account_ready(role)) {
                let _ = self.update_grants(server, role).await;
            }
            if reads_whole_database {
                report.problems.push(RoleProblem {
                    role: role.name.clone(),
                    kind: "reads_masked".to_owned(),
                    object: self.database().dbname.clone(),
                    description: "can read the whole database; revoke SELECT from the account, from PUBLIC and from the anonymous user".to_owned(),
                });
            }

            let plan = server.main.plan_grants(role, &state).await?;
            notes.extend(plan.notes().iter().cloned());
            match server.read_account_grants(role).await {
                Ok(Some(rows)) => {
                    report.problems.extend(plan.problems(&AccountGrants::new(&role.name, &rows)));
                }
                Ok(None) => report
                    .problems
                    .push(login_problem(role, "it is missing, or has another password, which `harden --apply --take-over` resets")),
                Err(error) => report.problems.push(login_problem(role, &error.to_string())),
            }
        }

        report.notes.extend(notes);
        self.check_main_login(server, report);

        // The set-up does not grant this privilege, because it also covers the server's other databases.
        if let Some(privilege) = state.tables.catalog.missing_routine_privilege() {
            let main_login = &self.database().username;
            let description = format!(
                "lacks {privilege}, so calls of the routines that other accounts have defined need an approval"
            );
            report.notes.push(format!("{main_login} {description}"));
            report.main_login_problems.push(RoleProblem {
                role: main_login.clone(),
                kind: "privileges".to_owned(),
                object: "routines".to_owned(),
                description,
            });
        }
        Ok(())
    }

    fn check_main_login(&self, server: &AccountServer<'_>, report: &mut RoleReport) {
        let main_login = &self.database().username;
        report.main_login_problems = AccountGrants::new(main_login, &server.main.grants)
            .main_login_problems(&server.main.schemas);

        if self.has_limited_roles() && !server.main.may_grant() {
            let description = "lacks GRANT OPTION, so a new or changed table fails under the limited accounts until `harden --apply`";
            report.notes.push(format!("{main_login} {description}"));
            report.main_login_problems.push(RoleProblem {
                role: main_login.clone(),
                kind: "privileges".to_owned(),
                object: "its databases".to_owned(),
                description: description.to_owned(),
            });
        }
    }
}

fn has_excess_privileges(role: &LimitedRole, grants: &[Vec<String>]) -> bool {
    !AccountGrants::new(&role.name, grants).excess_privileges(role).is_empty()
}

fn login_problem(role: &LimitedRole, reason: &str) -> RoleProblem {
    RoleProblem {
        role: role.name.clone(),
        kind: "no_login".to_owned(),
        object: "login".to_owned(),
        description: format!("cannot log in: {reason}"),
    }
}
