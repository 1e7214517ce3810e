//! Creates and checks the limited accounts of a MySQL database (E9).

use writ_edge_mysql::accounts::{
    AccountGrants, AccountProblem, AccountReport, GRANTS_QUERY, grant_object, quote_account,
};
use writ_model::config::{CredentialRef, Database, LimitedLogin, LoginKind};

use super::MysqlReadError;
use crate::database::role_setup::RoleSetupError;
use crate::engines::mysql::upstream::{MysqlConnection, MysqlQueryError};
use crate::upstream::{ConnectTarget, CredentialSources, read_password};

/// Selects the databases of users that the current account can see.
const SCHEMAS_QUERY: &str = "SELECT schema_name FROM information_schema.schemata \
    WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1";
/// The errors of a statement for which the account lacks a privilege.
const ACCESS_DENIED_ERRORS: [u16; 6] = [1044, 1045, 1142, 1227, 1269, 1410];

/// Logs in with each of the database's accounts, and reports the problems with its privileges.
///
/// `main` is the edge's main account. The optional "limited" accounts have fewer privileges, so
/// that the server itself restricts the sessions that use them.
pub(crate) async fn read_account_report(
    main: ConnectTarget<'_>,
) -> Result<AccountReport, MysqlReadError> {
    // Read the server's schemas and the main account's grants.
    let mut connection = MysqlConnection::open_internal(main, "").await?;
    let revokes_setting = connection.query("SHOW GLOBAL VARIABLES LIKE 'partial_revokes'").await?;
    let has_partial_revokes =
        revokes_setting.iter().any(|row| row.last().is_some_and(|value| value == "ON"));
    let schemas = connection.query(SCHEMAS_QUERY).await?;
    let grants = connection.query(GRANTS_QUERY).await?;
    connection.close().await;

    // Name each schema as a GRANT does, which depends on the `partial_revokes` setting.
    let objects =
        schemas.iter().flatten().map(|schema| grant_object(schema, has_partial_revokes)).collect();
    let mut report = AccountReport {
        objects,
        main: AccountGrants::new(&main.database.username, &grants).main_login_problems(),
        limited: Vec::new(),
    };

    // Each limited account must have exactly the privileges that its kind needs.
    for kind in LoginKind::LIMITED {
        let Some(login) = main.database.limited_login(kind) else { continue };
        let database = main.database.with_login(login);
        let target = ConnectTarget { database: &database, ..main };
        match read_grants(target).await {
            Ok(rows) => {
                let grants = AccountGrants::new(&login.username, &rows);
                report.limited.extend(grants.excess_privileges(kind));
                report.limited.extend(grants.missing_privileges(kind, &report.objects));
            }
            Err(error) => report.limited.push(AccountProblem {
                account: login.username.clone(),
                object: "login".to_owned(),
                description: format!("cannot log in: {error}"),
            }),
        }
    }

    Ok(report)
}

async fn read_grants(target: ConnectTarget<'_>) -> Result<Vec<Vec<String>>, MysqlReadError> {
    let mut connection = MysqlConnection::open_internal(target, "").await?;
    let rows = connection.query(GRANTS_QUERY).await?;
    connection.close().await;
    Ok(rows)
}

/// Runs `statements` as the login of `admin`, and gives each account the password that its credential source has.
pub async fn set_up_accounts(
    admin: &Database,
    credentials: &CredentialSources,
    statements: &[String],
    logins: &[&LimitedLogin],
) -> Result<(), RoleSetupError> {
    let result = run_account_setup(admin, credentials, statements, logins).await;

    result.map_err(|error| match &error {
        MysqlReadError::Query(MysqlQueryError::Server(it))
            if ACCESS_DENIED_ERRORS.contains(&it.number) =>
        {
            RoleSetupError::NotPermitted(error.to_string())
        }
        _ => RoleSetupError::Failed(error.to_string()),
    })
}

/// Runs the `statements` that set up the limited accounts, as `admin`. Then sets the password of
/// each of the `logins`, and unlocks it.
async fn run_account_setup(
    admin: &Database,
    credentials: &CredentialSources,
    statements: &[String],
    logins: &[&LimitedLogin],
) -> Result<(), MysqlReadError> {
    let admin_target = ConnectTarget { database: admin, credentials };
    let mut connection = MysqlConnection::open_internal(admin_target, "").await?;
    // Without backslash escapes, doubling the quotes is enough to escape a password.
    connection.query("SET sql_mode = 'NO_BACKSLASH_ESCAPES'").await?;
    for statement in statements {
        connection.query(statement).await?;
    }

    for login in logins {
        let target = ConnectTarget { database: &admin.with_login(login), credentials };
        let identified_by = match login.credential {
            // The cloud provider's plugin authenticates such an account.
            CredentialRef::Cloud(_) => String::new(),
            _ => {
                let password = read_password(target).await?;
                let escaped = password.expose().replace('\'', "''");
                format!(" IDENTIFIED BY '{escaped}'")
            }
        };

        let account = quote_account(&login.username);
        let unlock = format!("ALTER USER {account}{identified_by} ACCOUNT UNLOCK");
        connection.query(unlock).await?;

        // Check that the account can log in.
        read_grants(target).await?;
    }

    connection.close().await;
    Ok(())
}
