//! Creates a database's limited roles over a direct connection, for `writ databases harden --apply`.

use std::time::Duration;

use writ_model::config::{CredentialRef, Database, LimitedLogin, UpstreamTls};
use writ_model::credential::CloudCredential;

use super::{PostgresReadError, READER_CONNECT_LIMITS, open_internal_connection, quote_ident};
use crate::database::role_setup::RoleSetupError;
use crate::engines::postgres::upstream::QueryError;
use crate::upstream::{ConnectTarget, CredentialSources, read_password};

/// The time that the script may take. It grants each column of each table.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(600);

/// Runs `script` as the login of `admin`, and gives each role the password that its credential source has.
/// Then checks that each role can log in.
pub async fn set_up_roles(
    admin: &Database,
    credentials: &CredentialSources,
    script: &str,
    logins: &[&LimitedLogin],
) -> Result<(), RoleSetupError> {
    let roles: Vec<Database> = logins.iter().map(|login| admin.with_login(login)).collect();
    let sql = build_setup_sql(script, &roles, credentials)
        .await
        .map_err(|error| RoleSetupError::Failed(error.to_string()))?;
    run_setup_sql(ConnectTarget { database: admin, credentials }, &sql).await?;
    check_roles_can_log_in(&roles, credentials).await
}

/// The SQL that sets up the roles, in two forms.
struct SetupSql {
    with_hashed_passwords: String,
    with_plain_passwords: String,
}

/// Appends to `script` the statements that let each of the `roles` log in.
async fn build_setup_sql(
    script: &str,
    roles: &[Database],
    credentials: &CredentialSources,
) -> Result<SetupSql, PostgresReadError> {
    let common_sql = format!(
        "SET default_transaction_read_only = off; SET lock_timeout = '30s'; COMMIT; {script}"
    );
    let mut sql =
        SetupSql { with_hashed_passwords: common_sql.clone(), with_plain_passwords: common_sql };
    for database in roles {
        let [hashed, plain] =
            enable_role_login_sql(ConnectTarget { database, credentials }).await?;
        sql.with_hashed_passwords += &hashed;
        sql.with_plain_passwords += &plain;
    }
    Ok(sql)
}

/// Runs the setup as the login of `admin`, with hashed passwords if the server accepts them.
async fn run_setup_sql(admin: ConnectTarget<'_>, setup: &SetupSql) -> Result<(), RoleSetupError> {
    const INSUFFICIENT_PRIVILEGE: &str = "42501";

    let opened = open_internal_connection(admin, &READER_CONNECT_LIMITS, SCRIPT_TIME_MAX).await;
    let mut upstream = opened.map_err(|error| RoleSetupError::Failed(error.to_string()))?;
    let mut sql = &setup.with_hashed_passwords;
    let mut outcome = upstream.query(sql).await;

    // Neon accepts no hashed password. Only a verified server gets the password itself.
    let is_verified = admin.database.tls == UpstreamTls::VerifyFull;
    if is_verified && is_server_error_with(&outcome, "plaintext passwords") {
        let _ = upstream.query("ROLLBACK").await;
        sql = &setup.with_plain_passwords;
        outcome = upstream.query(sql).await;
    }

    // Retry once if an edge was correcting the same privileges at that moment.
    if is_server_error_with(&outcome, "concurrently") {
        let _ = upstream.query("ROLLBACK").await;
        outcome = upstream.query(sql).await;
    }

    upstream.close().await;
    match outcome {
        Ok(_) => Ok(()),
        Err(QueryError::Server(error)) if error.sqlstate == INSUFFICIENT_PRIVILEGE => {
            Err(RoleSetupError::NotPermitted(error.message))
        }
        Err(error) => Err(RoleSetupError::Failed(error.to_string())),
    }
}

/// Tries the login of each role, because the server's pg_hba.conf may still reject it.
async fn check_roles_can_log_in(
    roles: &[Database],
    credentials: &CredentialSources,
) -> Result<(), RoleSetupError> {
    for database in roles {
        let target = ConnectTarget { database, credentials };
        match open_internal_connection(target, &READER_CONNECT_LIMITS, SCRIPT_TIME_MAX).await {
            Ok(connection) => connection.close().await,
            Err(error) => {
                let role = &database.username;
                let reason = format!("{role} cannot log in; check pg_hba.conf: {error}");
                return Err(RoleSetupError::Failed(reason));
            }
        }
    }
    Ok(())
}

/// Returns true if the server has answered with an error whose message contains `text`.
fn is_server_error_with<T>(outcome: &Result<T, QueryError>, text: &str) -> bool {
    matches!(outcome, Err(QueryError::Server(error)) if error.message.contains(text))
}

/// Returns the statement that lets a role log in: with a hash, which keeps the password out of the server's log, and without.
async fn enable_role_login_sql(
    target: ConnectTarget<'_>,
) -> Result<[String; 2], PostgresReadError> {
    let role = quote_ident(&target.database.username);
    Ok(match target.database.credential {
        CredentialRef::Cloud(CloudCredential::RdsIam(_)) => {
            [(); 2].map(|()| format!("GRANT rds_iam TO {role};"))
        }
        // The cloud provider creates these roles.
        CredentialRef::Cloud(CloudCredential::CloudSql | CloudCredential::Azure) => {
            Default::default()
        }
        _ => {
            let password = read_password(target).await?;
            let hash = postgres_protocol::password::scram_sha_256(password.expose().as_bytes());
            [&hash, password.expose()].map(|it| {
                format!(
                    "ALTER ROLE {role} PASSWORD {};",
                    postgres_protocol::escape::escape_literal(it)
                )
            })
        }
    })
}
