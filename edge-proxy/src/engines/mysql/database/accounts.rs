//! Creates and checks the limited accounts of a MySQL database (E9).

use writ_decision::limited_roles::{
    LimitedRole, RoleAction, RoleProblem, RoleReport, RoleRequest, RoleSetupError,
};
use writ_edge_mysql::accounts::{
    AccountGrants, GRANTS_QUERY, ServerSchemas, WantedGrants, quote_account, setup_statements,
};
use writ_model::config::LoginKind;

use super::MysqlReadError;
use super::served::MysqlDatabase;
use crate::database::role_setup::{DatabaseLogin, RoleManager, role_settings, role_status};
use crate::engines::mysql::upstream::{MysqlConnection, MysqlQueryError};
use crate::upstream::{ConnectTarget, read_password};

/// Selects the databases of users that the current account can see.
const SCHEMAS_QUERY: &str = "SELECT schema_name FROM information_schema.schemata \
    WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1";
/// The errors of a statement for which the account lacks a privilege.
const ACCESS_DENIED_ERRORS: [u16; 6] = [1044, 1045, 1142, 1227, 1269, 1410];
/// The error of `CREATE USER` for an account that exists.
const ACCOUNT_EXISTS_ERROR: u16 = 1396;
/// The end of the script, which cannot have the passwords: the server accepts no hash that every version understands.
const SCRIPT_END: &str = "-- The accounts stay locked until `writ databases harden --apply --take-over` sets their passwords.\n";

#[async_trait::async_trait]
impl RoleManager for MysqlDatabase {
    async fn answer_role_request(
        &self,
        request: RoleRequest,
    ) -> Result<RoleReport, RoleSetupError> {
        let creator = match &request.administrator {
            Some(administrator) => self.login_as_administrator(administrator),
            None => self.login_as(None),
        };
        let main = MainLoginAccess::read(self.main_login_target()).await.map_err(setup_error)?;
        let mut report = self.check_accounts(&creator, &main).await.map_err(setup_error)?;

        match request.action {
            RoleAction::Plan | RoleAction::Check => {}
            RoleAction::Script => {
                for role in self.limited_accounts() {
                    let statements = setup_statements(&role.name, &main.grants_for(role.kind));
                    report.script.extend(statements.iter().map(|it| format!("{it};\n")));
                }
                report.script.push_str(SCRIPT_END);
            }
            RoleAction::Apply if !self.has_limited_roles() => {
                let reason = "this edge's entry for the database has no roles yet; try again";
                return Err(RoleSetupError::failed(reason));
            }
            RoleAction::Apply if report.problems.is_empty() => {}
            RoleAction::Apply => {
                for (role, status) in self.limited_accounts().iter().zip(&report.roles) {
                    // MySQL cannot mark an account. One that accepts the derived password is this database's.
                    let may_exist = status.exists || request.takes_over;
                    self.set_up_account(&creator, role, &main.grants_for(role.kind), may_exist)
                        .await?;
                }
                report = self.check_accounts(&creator, &main).await.map_err(setup_error)?;
            }
        }
        Ok(report)
    }
}

impl MysqlDatabase {
    /// Returns the restricted account and the writer account.
    fn limited_accounts(&self) -> [LimitedRole; 2] {
        let settings = role_settings(self.database());
        LoginKind::LIMITED.map(|kind| LimitedRole::base(&settings, kind))
    }

    /// Logs in with each of the database's accounts, and reports the problems with its privileges.
    async fn check_accounts(
        &self,
        creator: &DatabaseLogin,
        main: &MainLoginAccess,
    ) -> Result<RoleReport, MysqlReadError> {
        let creator_grants = read_grants(creator.target()).await?;
        let mut report = RoleReport {
            may_create_roles: AccountGrants::new("", &creator_grants).may_create_accounts(),
            main_login_problems: AccountGrants::new(&self.database().username, &main.grants)
                .main_login_problems(),
            ..RoleReport::default()
        };

        for role in self.limited_accounts() {
            let rows = read_grants(self.login_as(Some(&role.name)).target()).await;
            report.roles.push(role_status(&role, "", rows.is_ok()));
            match rows {
                Ok(rows) => {
                    let grants = AccountGrants::new(&role.name, &rows);
                    report.problems.extend(grants.excess_privileges(role.kind));
                    report
                        .problems
                        .extend(grants.differences_from(role.kind, &main.grants_for(role.kind)));
                }
                Err(error) => report.problems.push(RoleProblem {
                    role: role.name,
                    kind: "no_login".to_owned(),
                    object: "login".to_owned(),
                    description: format!("cannot log in: {error}"),
                }),
            }
        }
        Ok(report)
    }

    /// Creates an account, or resets its privileges and its password if `may_exist` is set.
    async fn set_up_account(
        &self,
        creator: &DatabaseLogin,
        role: &LimitedRole,
        grants: &WantedGrants,
        may_exist: bool,
    ) -> Result<(), RoleSetupError> {
        let account = quote_account(&role.name);
        let login = self.login_as(Some(&role.name));

        // The account gets its password first, so that it is known as this database's if a grant fails. A cloud
        // provider's plugin authenticates an account without a derived password, and none is left open without one.
        let unlock = if login.has_derived_password() {
            let password = read_password(login.target()).await.map_err(RoleSetupError::failed)?;
            format!("IDENTIFIED BY '{}' ACCOUNT UNLOCK", password.expose())
        } else if login.target().database.credential.issues_tokens() && may_exist {
            "ACCOUNT UNLOCK".to_owned()
        } else {
            return Err(RoleSetupError::Failed(format!(
                "{account} has no secret for its password. Add the database with --role-secret-file, or create the account \
                 with the cloud provider's plugin and run `harden --apply --take-over`"
            )));
        };

        let if_missing = if may_exist { " IF NOT EXISTS" } else { "" };
        let mut statements = vec![
            format!("CREATE USER{if_missing} {account} ACCOUNT LOCK"),
            format!("ALTER USER {account} {unlock}"),
        ];
        statements.extend(setup_statements(&role.name, grants));
        run_statements(creator.target(), &statements).await.map_err(|error| match error_number(&error) {
            Some(ACCOUNT_EXISTS_ERROR) if !may_exist => RoleSetupError::Failed(format!(
                "the account {account} exists, and does not accept Writ's password. Add the database with another \
                 --role-prefix, or let Writ reset that account with `harden --apply --take-over`"
            )),
            Some(_) | None => setup_error(error),
        })
    }
}

fn error_number(error: &MysqlReadError) -> Option<u16> {
    let MysqlReadError::Query(MysqlQueryError::Server(packet)) = error else { return None };
    Some(packet.number)
}

fn setup_error(error: MysqlReadError) -> RoleSetupError {
    match &error {
        MysqlReadError::Query(MysqlQueryError::Server(packet))
            if ACCESS_DENIED_ERRORS.contains(&packet.number) =>
        {
            RoleSetupError::NotPermitted(format!(
                "the login may not set up the accounts: {}",
                packet.message
            ))
        }
        _ => RoleSetupError::failed(error),
    }
}

/// What the main login can use. A limited account gets no more.
struct MainLoginAccess {
    /// The rows of [`GRANTS_QUERY`].
    grants: Vec<Vec<String>>,
    schemas: ServerSchemas,
}

impl MainLoginAccess {
    async fn read(target: ConnectTarget<'_>) -> Result<Self, MysqlReadError> {
        let mut connection = MysqlConnection::open_internal(target, "").await?;
        let grants = connection.query(GRANTS_QUERY).await?;
        let revokes_setting =
            connection.query("SHOW GLOBAL VARIABLES LIKE 'partial_revokes'").await?;
        let names = connection.query(SCHEMAS_QUERY).await?.into_iter().flatten().collect();
        connection.close().await;

        let has_partial_revokes =
            revokes_setting.iter().any(|row| row.last().is_some_and(|value| value == "ON"));
        Ok(Self { grants, schemas: ServerSchemas { names, has_partial_revokes } })
    }

    fn grants_for(&self, kind: LoginKind) -> WantedGrants {
        AccountGrants::new("", &self.grants).grants_for(kind, &self.schemas)
    }
}

async fn read_grants(target: ConnectTarget<'_>) -> Result<Vec<Vec<String>>, MysqlReadError> {
    let mut connection = MysqlConnection::open_internal(target, "").await?;
    let rows = connection.query(GRANTS_QUERY).await?;
    connection.close().await;
    Ok(rows)
}

async fn run_statements(
    target: ConnectTarget<'_>,
    statements: &[String],
) -> Result<(), MysqlReadError> {
    let mut connection = MysqlConnection::open_internal(target, "").await?;
    for statement in statements {
        connection.query(statement).await?;
    }
    connection.close().await;
    Ok(())
}
