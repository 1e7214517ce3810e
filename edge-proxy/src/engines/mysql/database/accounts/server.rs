//! Reads, creates and drops accounts on a server, as the main login or as an administrator.

use std::sync::Arc;

use writ_decision::limited_roles::{AdministratorLogin, LimitedRole, RoleSetupError};
use writ_edge_mysql::MysqlDatabaseState;
use writ_edge_mysql::accounts::{
    AccountGrants, GRANTS_QUERY, GrantPlan, GrantRepair, ServerSchemas, quote_account,
};
use writ_mysql::catalog::TextRow;
use writ_mysql::quote_name;

use crate::database::role_setup::DatabaseLogin;
use crate::engines::mysql::database::served::MysqlDatabase;
use crate::engines::mysql::database::{
    CATALOG_TIMEOUT_SECONDS, MysqlReadError, open_reader, read_schemas,
};
use crate::engines::mysql::upstream::{MysqlConnection, MysqlQueryError};
use crate::upstream::{ConnectError, ConnectTarget, read_password};

/// Counts the other connections of the current account.
const OTHER_CONNECTIONS_QUERY: &str = "SELECT COUNT(*) FROM information_schema.processlist \
    WHERE user = SUBSTRING_INDEX(CURRENT_USER(), '@', 1) AND id <> CONNECTION_ID()";
/// The errors of a statement for which the account lacks a privilege, or that a read-only server refuses.
const NOT_PERMITTED_ERRORS: [u16; 9] = [1044, 1045, 1142, 1143, 1227, 1269, 1290, 1370, 1410];
/// The errors of a lock timeout and of a deadlock.
const LOCK_ERRORS: [u16; 2] = [1205, 1213];
/// The error for a table that does not exist.
const NO_SUCH_TABLE_ERROR: u16 = 1146;
/// The error of `CREATE USER` for an account that exists.
const ACCOUNT_EXISTS_ERROR: u16 = 1396;

/// What the main login can use. A limited account gets no more.
#[derive(Clone)]
pub(super) struct MainLoginAccess {
    /// Its account, as SQL.
    account: String,
    /// The rows of [`GRANTS_QUERY`].
    pub(super) grants: Vec<TextRow>,
    pub(super) schemas: ServerSchemas,
}

impl MainLoginAccess {
    pub(super) async fn read(served: &MysqlDatabase) -> Result<Self, RoleSetupError> {
        Self::query(served.main_login_target()).await.map_err(RoleSetupError::failed)
    }

    async fn query(target: ConnectTarget<'_>) -> Result<Self, MysqlReadError> {
        let mut connection = open_reader(target, "", CATALOG_TIMEOUT_SECONDS).await?;
        let current_user = connection.query("SELECT CURRENT_USER()").await?.concat().concat();
        let grants = connection.query(GRANTS_QUERY).await?;
        let schemas = read_schemas(&mut connection).await?;
        connection.close().await;

        let (user, host) = current_user.rsplit_once('@').ok_or(MysqlReadError::Shape)?;
        let account = format!("{}@{}", quote_name(user), quote_name(host));
        Ok(Self { account, grants, schemas })
    }

    /// Returns true if the main login can pass on all of its privileges.
    pub(super) fn may_grant(&self) -> bool {
        AccountGrants::new("", &self.grants).objects_without_grant_option().is_empty()
    }

    /// Returns true if the edge can set up an account when a session first needs it.
    pub(super) fn creates_on_demand(&self) -> bool {
        self.may_grant() && AccountGrants::new("", &self.grants).may_create_accounts()
    }

    /// Returns the statements that let the main login pass on its privileges, except for those on the whole server.
    ///
    /// Each object is spelled as in the existing grant. A second grant that matched the same schema could hide the first.
    pub(super) fn grant_option_statements(&self) -> Vec<String> {
        let mut objects = AccountGrants::new("", &self.grants).objects_without_grant_option();
        objects.remove("*.*");
        objects.iter().map(|it| format!("GRANT GRANT OPTION ON {it} TO {}", self.account)).collect()
    }

    /// Returns the privileges that the account of `role` should have. Analyzing the views can take a while.
    pub(super) async fn plan_grants(
        &self,
        role: &LimitedRole,
        state: &Arc<MysqlDatabaseState>,
    ) -> Result<GrantPlan, RoleSetupError> {
        let main = self.clone();
        let role = role.clone();
        let state = Arc::clone(state);

        let plan = move || {
            let grants = AccountGrants::new("", &main.grants);
            GrantPlan::new(&role, &grants, &main.schemas, &state.tables)
        };
        tokio::task::spawn_blocking(plan).await.map_err(RoleSetupError::failed)
    }
}

/// The outcome of [`AccountServer::run_repairs`].
#[derive(Default)]
pub(super) struct RepairResults {
    /// True if a statement failed because another session had locked its table.
    pub(super) has_met_lock: bool,
    /// The first statement's error that is due to missing privileges.
    pub(super) first_refusal: Option<RoleSetupError>,
}

/// A database's server, and the login with which to change its accounts.
pub(super) struct AccountServer<'a> {
    served: &'a MysqlDatabase,
    pub(super) main: MainLoginAccess,
    creator: DatabaseLogin,
}

impl<'a> AccountServer<'a> {
    /// Reads the main login's privileges. Changes are made as `administrator`, or else as the main login.
    pub(super) async fn read(
        served: &'a MysqlDatabase,
        administrator: Option<&AdministratorLogin>,
    ) -> Result<Self, RoleSetupError> {
        let creator = match administrator {
            Some(administrator) => served.login_as_administrator(administrator),
            None => served.login_as(None),
        };
        Ok(Self { served, main: MainLoginAccess::read(served).await?, creator })
    }

    /// Returns true if the login that makes the changes may create accounts.
    pub(super) async fn may_create_accounts(&self) -> Result<bool, RoleSetupError> {
        let grants = self.run(GRANTS_QUERY).await?;
        Ok(AccountGrants::new("", &grants).may_create_accounts())
    }

    /// Runs one statement as the login that makes the changes.
    pub(super) async fn run(&self, sql: &str) -> Result<Vec<TextRow>, RoleSetupError> {
        query_once(self.creator.target(), sql).await.map_err(|error| setup_error(&error))
    }

    /// Returns the rows of [`GRANTS_QUERY`] for an account, or `None` if the server rejects its login.
    ///
    /// MariaDB cannot mark an account. One that accepts the derived password is this database's.
    pub(super) async fn read_account_grants(
        &self,
        role: &LimitedRole,
    ) -> Result<Option<Vec<TextRow>>, RoleSetupError> {
        match self.query_as_account(&role.name, GRANTS_QUERY).await? {
            None if self.replace_first_password(&role.name).await? => {
                self.query_as_account(&role.name, GRANTS_QUERY).await
            }
            grants => Ok(grants),
        }
    }

    /// Returns true if an account has `SELECT` on all of the default database. [`GRANTS_QUERY`] omits what an account
    /// inherits from the anonymous user, so this asks the server.
    pub(super) async fn reads_whole_database(
        &self,
        role: &LimitedRole,
    ) -> Result<bool, RoleSetupError> {
        // The server checks privileges before it looks for the table.
        let database = quote_name(&self.served.database().dbname);
        let probe = format!("SELECT 1 FROM {database}.writ_no_such_table");

        let Err(error) = query_once(self.served.account_login(&role.name).target(), &probe).await
        else {
            return Ok(false);
        };
        match error_number(&error) {
            Some(number) => Ok(number == NO_SUCH_TABLE_ERROR),
            None => Err(RoleSetupError::failed(error)),
        }
    }

    async fn query_as_account(
        &self,
        account: &str,
        sql: &str,
    ) -> Result<Option<Vec<TextRow>>, RoleSetupError> {
        match query_once(self.served.account_login(account).target(), sql).await {
            Err(MysqlReadError::Connect(ConnectError::AuthenticationRefused { .. })) => Ok(None),
            answer => answer.map(Some).map_err(RoleSetupError::failed),
        }
    }

    /// Returns the login with the password that a printed script gives to an account.
    ///
    /// No hash of a password is valid on every server, so the script has a password that works only until the edge has
    /// replaced it. A reader of the script therefore cannot use the account afterwards.
    fn first_login(&self, account: &str) -> DatabaseLogin {
        self.served.account_login(account).with_password_purpose("first login")
    }

    /// Replaces the password from a printed script. Returns false if the account does not have that password.
    async fn replace_first_password(&self, account: &str) -> Result<bool, RoleSetupError> {
        let login = self.served.account_login(account);
        if !login.has_derived_password() {
            return Ok(false);
        }
        let first_login = self.first_login(account);
        let Ok(mut connection) = MysqlConnection::open_internal(first_login.target(), "").await
        else {
            return Ok(false);
        };

        let password = password_literal(&login).await?;
        let sql = match connection.greeting.version.contains("MariaDB") {
            true => format!("SET PASSWORD = PASSWORD({password})"),
            false => format!("SET PASSWORD = {password}"),
        };
        let answer = connection.query(sql).await;
        connection.close().await;
        answer.map(|_| true).map_err(RoleSetupError::failed)
    }

    /// Returns the statements of a printed script that create an account, or reset its password if `takes_over` is set.
    pub(super) async fn creation_script(
        &self,
        role: &LimitedRole,
        takes_over: bool,
    ) -> Result<Vec<String>, RoleSetupError> {
        let password = password_literal(&self.first_login(&role.name)).await?;
        Ok(creation_statements(role, &password, takes_over))
    }

    /// Creates an account, or resets its password if `takes_over` is set.
    pub(super) async fn create_account(
        &self,
        role: &LimitedRole,
        takes_over: bool,
    ) -> Result<(), RoleSetupError> {
        let password = password_literal(&self.served.account_login(&role.name)).await?;

        for statement in creation_statements(role, &password, takes_over) {
            let Err(error) = query_once(self.creator.target(), &statement).await else { continue };
            if error_number(&error) != Some(ACCOUNT_EXISTS_ERROR) {
                return Err(setup_error(&error));
            }

            // Another edge may have just created it.
            if self.read_account_grants(role).await?.is_none() {
                return Err(RoleSetupError::Failed(format!(
                    "the account {} exists, and does not accept Writ's password. Add the database with another \
                     --role-prefix, or let Writ reset that account with `harden --apply --take-over`",
                    role.name
                )));
            }
        }

        tracing::info!(database = %self.served.database().name, account = role.name, "set up a limited account");
        Ok(())
    }

    /// Drops an account if it is this database's and has no connection. Returns true if it was dropped.
    pub(super) async fn drop_account_if_unused(
        &self,
        account: &str,
    ) -> Result<bool, RoleSetupError> {
        let connections = self.query_as_account(account, OTHER_CONNECTIONS_QUERY).await?;
        if connections.is_none_or(|rows| rows.concat() != ["0"]) {
            return Ok(false);
        }

        self.run(&format!("DROP USER IF EXISTS {}", quote_account(account))).await?;
        tracing::info!(database = %self.served.database().name, account, "dropped an unused account");
        Ok(true)
    }

    /// Runs each repair. One that fails does not stop the others.
    pub(super) async fn run_repairs(
        &self,
        repairs: &[GrantRepair],
    ) -> Result<RepairResults, RoleSetupError> {
        let mut outcome = RepairResults::default();
        if repairs.is_empty() {
            return Ok(outcome);
        }

        let opened = open_reader(self.creator.target(), "", CATALOG_TIMEOUT_SECONDS).await;
        let mut connection = opened.map_err(RoleSetupError::failed)?;
        for repair in repairs {
            let Err(error) = connection.query(&repair.sql).await else { continue };
            let error = MysqlReadError::from(error);

            // Any other error of the server concerns a table that has changed since the catalog was read.
            match error_number(&error) {
                None => return Err(RoleSetupError::failed(error)),
                Some(number) if LOCK_ERRORS.contains(&number) => outcome.has_met_lock = true,
                Some(number) if NOT_PERMITTED_ERRORS.contains(&number) => {
                    outcome.first_refusal.get_or_insert_with(|| setup_error(&error));
                }
                Some(_) => {}
            }
        }

        connection.close().await;
        Ok(outcome)
    }
}

/// Returns the statement that removes all privileges of an account.
pub(super) fn reset_statement(role: &LimitedRole) -> String {
    format!("REVOKE ALL PRIVILEGES, GRANT OPTION FROM {}", quote_account(&role.name))
}

fn creation_statements(role: &LimitedRole, password: &str, takes_over: bool) -> Vec<String> {
    let account = quote_account(&role.name);
    if !takes_over {
        return vec![format!("CREATE USER {account} IDENTIFIED BY {password}")];
    }

    vec![
        format!("CREATE USER IF NOT EXISTS {account} IDENTIFIED BY {password}"),
        reset_statement(role),
        format!("ALTER USER {account} IDENTIFIED BY {password} ACCOUNT UNLOCK"),
    ]
}

/// Returns the derived password of a login as SQL. Fails if the login has none, so that no account is left open.
async fn password_literal(login: &DatabaseLogin) -> Result<String, RoleSetupError> {
    if !login.has_derived_password() {
        return Err(RoleSetupError::Failed(format!(
            "{} has no secret for its password. Add the database with --role-secret-file, or create the account \
             with the cloud provider's plugin and run `harden --apply`",
            login.target().database.username
        )));
    }

    let password = read_password(login.target()).await.map_err(RoleSetupError::failed)?;
    Ok(format!("'{}'", password.expose()))
}

async fn query_once(target: ConnectTarget<'_>, sql: &str) -> Result<Vec<TextRow>, MysqlReadError> {
    let mut connection = open_reader(target, "", CATALOG_TIMEOUT_SECONDS).await?;
    let answer = connection.query(sql).await;
    connection.close().await;
    Ok(answer?)
}

fn error_number(error: &MysqlReadError) -> Option<u16> {
    let MysqlReadError::Query(MysqlQueryError::Server(packet)) = error else { return None };
    Some(packet.number)
}

fn setup_error(error: &MysqlReadError) -> RoleSetupError {
    let MysqlReadError::Query(MysqlQueryError::Server(packet)) = error else {
        return RoleSetupError::failed(error);
    };

    if NOT_PERMITTED_ERRORS.contains(&packet.number) {
        let reason = format!("the login may not set up the accounts: {}", packet.message);
        return RoleSetupError::NotPermitted(reason);
    }
    RoleSetupError::failed(packet)
}
