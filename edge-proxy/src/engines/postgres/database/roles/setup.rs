//! Creates and drops limited roles, as the main login or as an administrator.

use std::time::Duration;

use writ_decision::limited_roles::{AdministratorLogin, LimitedRole, PlannedRole, RoleSetupError};
use writ_edge_postgres::policy_gate::hardening::{ServerRoles, drop_role_sql};
use writ_model::config::{CredentialRef, UpstreamTls};
use writ_model::credential::CloudCredential;
use writ_model::limited_role::RoleSettings;

use crate::database::role_setup::{DatabaseLogin, role_settings};
use crate::engines::postgres::database::served::PostgresDatabase;
use crate::engines::postgres::database::{
    APPLICATION_NAME, PostgresReadError, READER_CONNECT_LIMITS, expect_single_text_value,
    open_internal_connection, quote_ident, run_query,
};
use crate::engines::postgres::upstream::{QueryError, connect};
use crate::upstream::read_password;

/// The time that a script may take. It may grant each column of each table.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(600);
/// The most times that a script runs while other edges create the same role or change the same privileges.
const ATTEMPTS_MAX: usize = 4;
/// The pause before a script runs again, in which the other edge can finish.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The SQLSTATEs of such a race: a unique violation, a duplicate object, a deadlock and a concurrent update of the catalog.
const RACE_SQLSTATES: [&str; 4] = ["23505", "42710", "40P01", "XX000"];
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const READ_ONLY_TRANSACTION: &str = "25006";
/// The SQLSTATE with which the creation refuses a role that is not the database's own.
const RAISED_EXCEPTION: &str = "P0001";

/// The form in which a password is sent to the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PasswordForm {
    /// A SCRAM verifier, which keeps the password out of the server's log.
    Verifier,
    Plain,
}

/// The roles that a server has, and the login with which to change them.
pub(super) struct RoleSetup<'a> {
    served: &'a PostgresDatabase,
    pub(super) settings: RoleSettings,
    /// `may_create_roles` refers to `creator`.
    pub(super) server: ServerRoles,
    creator: DatabaseLogin,
}

impl<'a> RoleSetup<'a> {
    /// Reads the server's roles. Changes are made as `administrator`, or else as the main login.
    pub(super) async fn read(
        served: &'a PostgresDatabase,
        administrator: Option<&AdministratorLogin>,
    ) -> Result<Self, RoleSetupError> {
        let settings = role_settings(served.database());
        let query = ServerRoles::query(served.database(), &settings);

        let mut creator = served.login_as(None);
        let mut server = query_server_roles(&creator, &query).await?;
        if let Some(administrator) = administrator {
            creator = served.login_as_administrator(administrator);
            server.may_create_roles = query_server_roles(&creator, &query).await?.may_create_roles;
        }
        Ok(Self { served, settings, server, creator })
    }

    /// Returns the error for a creator that may not create roles.
    pub(super) fn not_permitted_error(&self) -> RoleSetupError {
        if self.server.is_standby {
            return RoleSetupError::Standby;
        }
        let creator = &self.creator.target().database.username;
        RoleSetupError::NotPermitted(format!("{creator} may not create roles"))
    }

    /// Returns the statements that create these roles, or reset their settings and passwords.
    pub(super) async fn creation_script(
        &self,
        roles: &[&LimitedRole],
        takes_over: bool,
    ) -> Result<String, RoleSetupError> {
        self.creation_sql(roles, takes_over, PasswordForm::Verifier).await
    }

    async fn creation_sql(
        &self,
        roles: &[&LimitedRole],
        takes_over: bool,
        form: PasswordForm,
    ) -> Result<String, RoleSetupError> {
        let mut parts = Vec::new();
        for role in roles {
            let creation = self.server.creation_sql(self.served.database(), role, takes_over);
            let login = self.enable_login_sql(role, form).await?;
            parts.push(format!("{creation}\n{login}"));
        }
        Ok(parts.join("\n\n"))
    }

    /// Returns the statement that lets a role log in.
    async fn enable_login_sql(
        &self,
        role: &LimitedRole,
        form: PasswordForm,
    ) -> Result<String, RoleSetupError> {
        let name = quote_ident(&role.name);
        let login = self.served.login_as(Some(&role.name));

        // The other providers give a role its tokens through their own tools.
        if !login.has_derived_password() {
            let credential = &login.target().database.credential;
            let uses_rds_tokens =
                matches!(credential, CredentialRef::Cloud(CloudCredential::RdsIam(_)));
            return Ok(if uses_rds_tokens {
                format!("GRANT rds_iam TO {name};")
            } else {
                String::new()
            });
        }

        let password = read_password(login.target()).await.map_err(RoleSetupError::failed)?;
        let text = match form {
            PasswordForm::Verifier => writ_edge_postgres::auth::scram::client::postgres_verifier(
                password.expose(),
                writ_node::random::bytes(),
            ),
            PasswordForm::Plain => password.expose().clone(),
        };
        let literal = postgres_protocol::escape::escape_literal(&text);
        Ok(format!("ALTER ROLE {name} PASSWORD {literal};"))
    }

    /// Creates these roles, or resets their settings and passwords. A base role must precede its members.
    pub(super) async fn create_roles(
        &self,
        roles: &[&LimitedRole],
        takes_over: bool,
    ) -> Result<(), RoleSetupError> {
        if !self.server.may_create_roles {
            return Err(self.not_permitted_error());
        }

        let mut outcome = self.run_script(&self.creation_script(roles, takes_over).await?).await;

        // Neon accepts no verifier. Only a verified server gets the password itself.
        let database = self.served.database();
        let wants_plain =
            outcome.as_ref().is_err_and(|it| it.to_string().contains("plaintext passwords"));
        if wants_plain && database.tls == UpstreamTls::VerifyFull {
            let sql = self.creation_sql(roles, takes_over, PasswordForm::Plain).await?;
            outcome = self.run_script(&sql).await;
        }

        if outcome.is_ok() {
            let roles: Vec<&str> = roles.iter().map(|role| role.name.as_str()).collect();
            tracing::info!(database = %database.name, ?roles, "set up limited roles");
        }
        outcome
    }

    /// Drops the extended roles that have no connection, are not `planned`, and pass `is_due`. Returns their names.
    pub(super) async fn drop_roles(
        &self,
        planned: &[PlannedRole],
        is_due: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, RoleSetupError> {
        let mut dropped = Vec::new();
        for (name, role) in self.server.extended_roles(&self.settings) {
            let is_planned = planned.iter().any(|it| it.role.name == *name);
            if role.is_connected || is_planned || !is_due(name) {
                continue;
            }

            // A role that somebody has used for another purpose stays, and does not keep the others.
            let database = &self.served.database().name;
            match self.run_script(&drop_role_sql(name)).await {
                Ok(()) => {
                    self.served.roles.forget(name);
                    tracing::info!(%database, role = name, "dropped an unused role");
                    dropped.push(name.clone());
                }
                Err(error) => {
                    tracing::warn!(%database, role = name, %error, "could not drop an unused role")
                }
            }
        }
        Ok(dropped)
    }

    /// Runs statements in one transaction, as the creator.
    pub(super) async fn run_script(&self, sql: &str) -> Result<(), RoleSetupError> {
        let opened = open_internal_connection(
            self.creator.target(),
            &READER_CONNECT_LIMITS,
            SCRIPT_TIME_MAX,
        )
        .await;
        let mut upstream = opened.map_err(RoleSetupError::failed)?;

        let transaction =
            format!("BEGIN READ WRITE; SET LOCAL lock_timeout = '30s';\n{sql}\nCOMMIT");
        let mut outcome = upstream.query(&transaction).await;
        for _ in 1..ATTEMPTS_MAX {
            let has_lost_race = matches!(&outcome, Err(QueryError::Server(error)) if RACE_SQLSTATES.contains(&error.sqlstate.as_str()));
            if !has_lost_race || upstream.query("ROLLBACK").await.is_err() {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            outcome = upstream.query(&transaction).await;
        }
        upstream.close().await;

        match outcome {
            Ok(_) => Ok(()),
            Err(QueryError::Server(error)) => Err(match error.sqlstate.as_str() {
                INSUFFICIENT_PRIVILEGE | READ_ONLY_TRANSACTION => {
                    let creator = &self.creator.target().database.username;
                    RoleSetupError::NotPermitted(format!(
                        "{creator} may not set up the roles: {}",
                        error.message
                    ))
                }
                RAISED_EXCEPTION => RoleSetupError::Failed(format!(
                    "{}. Add the database with another --role-prefix, or let Writ reset that role with `harden --apply --take-over`",
                    error.message
                )),
                _ => RoleSetupError::failed(error),
            }),
            Err(error) => Err(RoleSetupError::failed(error)),
        }
    }
}

/// Runs [`ServerRoles::query`] in a session that has the login's own settings.
async fn query_server_roles(
    login: &DatabaseLogin,
    query: &str,
) -> Result<ServerRoles, RoleSetupError> {
    let read = async {
        let startup = [("client_encoding", "UTF8"), ("application_name", APPLICATION_NAME)];
        let startup = startup.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut upstream = connect(login.target(), &startup, &READER_CONNECT_LIMITS).await?;

        let json = expect_single_text_value(run_query(&mut upstream, query).await?)?;
        upstream.close().await;
        serde_json::from_str(&json).map_err(|_| PostgresReadError::Shape)
    };
    read.await.map_err(RoleSetupError::failed)
}
