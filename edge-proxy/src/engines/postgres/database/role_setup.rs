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
    const INSUFFICIENT_PRIVILEGE: &str = "42501";

    let failed = |error: PostgresReadError| RoleSetupError::Failed(error.to_string());
    let roles: Vec<Database> = logins.iter().map(|login| admin.with_login(login)).collect();

    // Build the script twice: with hashed passwords, and with the passwords themselves.
    let common_sql = format!(
        "SET default_transaction_read_only = off; SET lock_timeout = '30s'; COMMIT; {script}"
    );
    let mut sql = common_sql.clone();
    let mut plain_sql = common_sql;
    for database in &roles {
        let [hashed, plain] =
            enable_role_login_sql(ConnectTarget { database, credentials }).await.map_err(failed)?;
        sql += &hashed;
        plain_sql += &plain;
    }

    let admin_target = ConnectTarget { database: admin, credentials };
    let opened =
        open_internal_connection(admin_target, &READER_CONNECT_LIMITS, SCRIPT_TIME_MAX).await;
    let mut upstream = opened.map_err(failed)?;

    let mut outcome = upstream.query(&sql).await;
    // Neon accepts no hashed password. Only a verified server gets the password itself.
    if admin.tls == UpstreamTls::VerifyFull && is_server_error_with(&outcome, "plaintext passwords")
    {
        let _ = upstream.query("ROLLBACK").await;
        sql = plain_sql;
        outcome = upstream.query(&sql).await;
    }

    // Retry once if an edge was correcting the same privileges at that moment.
    if is_server_error_with(&outcome, "concurrently") {
        let _ = upstream.query("ROLLBACK").await;
        outcome = upstream.query(&sql).await;
    }

    upstream.close().await;
    match outcome {
        Ok(_) => {}
        Err(QueryError::Server(error)) if error.sqlstate == INSUFFICIENT_PRIVILEGE => {
            return Err(RoleSetupError::NotPermitted(error.message));
        }
        Err(error) => return Err(RoleSetupError::Failed(error.to_string())),
    }

    // The server's pg_hba.conf may still reject a role, so try each login.
    for database in &roles {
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
