//! Creates a database's limited roles over a direct connection, for `writ databases harden --apply`.

use std::time::Duration;

use writ_model::config::{CredentialRef, Database, LimitedLogin};
use writ_model::credential::CloudCredential;

use super::{CONNECT, DatabaseReadError, open};
use crate::upstream::{ConnectTarget, CredentialSources, QueryError, read_password};

/// The time that the script may take. It grants each column of each table.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(600);

/// The reason that the roles were not set up.
#[derive(Debug, thiserror::Error)]
pub enum RoleSetupError {
    /// The administrator's login lacks a privilege.
    #[error("{0}")]
    NotPermitted(String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

/// Runs `script` as the login of `admin`, and gives each role the password that its credential source has.
/// Then checks that each role can log in.
pub async fn apply(
    admin: &Database,
    credentials: &CredentialSources,
    script: &str,
    logins: &[&LimitedLogin],
) -> Result<(), RoleSetupError> {
    let failed = |error: DatabaseReadError| RoleSetupError::Failed(error.to_string());
    // Only the edge gets these tokens, and the cloud provider creates their roles.
    let is_token = |it: &LimitedLogin| {
        matches!(
            it.credential,
            CredentialRef::Cloud(CloudCredential::CloudSql | CloudCredential::Azure)
        )
    };
    let entries: Vec<Database> =
        logins.iter().filter(|it| !is_token(it)).map(|login| admin.with_login(login)).collect();
    let mut sql = format!(
        "SET default_transaction_read_only = off; SET lock_timeout = '30s'; COMMIT; {script}"
    );
    for database in &entries {
        if let CredentialRef::Cloud(CloudCredential::RdsIam(_)) = database.credential {
            sql.push_str(&format!("GRANT rds_iam TO {};", super::quoted(&database.username)));
            continue;
        }
        let password = read_password(ConnectTarget { database, credentials }).await;
        let password = password.map_err(|error| failed(error.into()))?;
        // The server's log must not get the password itself.
        let verifier = postgres_protocol::password::scram_sha_256(password.expose().as_bytes());
        sql.push_str(&format!(
            "ALTER ROLE {} PASSWORD '{verifier}';",
            super::quoted(&database.username)
        ));
    }
    let mut upstream =
        open(ConnectTarget { database: admin, credentials }, &CONNECT, SCRIPT_TIME_MAX)
            .await
            .map_err(failed)?;
    let mut done = upstream.query(&sql).await;
    // An edge was correcting the same privileges at that moment.
    if matches!(&done, Err(QueryError::Server(said)) if said.message.contains("concurrently")) {
        let _ = upstream.query("ROLLBACK").await;
        done = upstream.query(&sql).await;
    }
    upstream.close().await;
    match done {
        Ok(_) => {}
        Err(QueryError::Server(said)) if said.sqlstate == "42501" => {
            return Err(RoleSetupError::NotPermitted(said.message));
        }
        Err(error) => return Err(RoleSetupError::Failed(error.to_string())),
    }
    for database in &entries {
        let opened = open(ConnectTarget { database, credentials }, &CONNECT, SCRIPT_TIME_MAX).await;
        let refused = |error| {
            RoleSetupError::Failed(format!(
                "{} cannot log in; check pg_hba.conf: {error}",
                database.username
            ))
        };
        opened.map_err(refused)?.close().await;
    }
    Ok(())
}
