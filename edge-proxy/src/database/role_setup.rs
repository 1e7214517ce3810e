//! The interface through which an engine checks and sets up a database's limited roles, and the logins of those roles.

use std::sync::Arc;

use writ_decision::limited_roles::{
    AdministratorLogin, LimitedRole, RoleReport, RoleRequest, RoleSetupError, RoleStatus,
};
use writ_model::Secret;
use writ_model::config::{CredentialRef, Database};
use writ_model::limited_role::RoleSettings;

use crate::upstream::{ConnectTarget, CredentialSources, PasswordSource};

/// An engine's part of `writ databases harden`.
#[async_trait::async_trait]
pub(crate) trait RoleManager {
    /// Answers a request whose sender is allowed to make it.
    async fn answer_role_request(&self, request: RoleRequest)
    -> Result<RoleReport, RoleSetupError>;
}

/// Returns the settings of a database's roles, or those that it would get by default.
pub(crate) fn role_settings(database: &Database) -> RoleSettings {
    match &database.limited_roles {
        Some(settings) => RoleSettings::clone(settings),
        None => RoleSettings::for_database(database.name.as_str(), database.engine),
    }
}

/// Returns a role's entry in a report.
pub(crate) fn role_status(role: &LimitedRole, needed_by: &str, exists: bool) -> RoleStatus {
    RoleStatus {
        name: role.name.clone(),
        reads: role.access.describe(),
        reads_masked: role.access.describe_masked(),
        needed_by: needed_by.to_owned(),
        exists,
    }
}

/// The owned form of a [`PasswordSource`].
enum Password {
    Stored,
    Derived(String),
    Given(Secret<String>),
}

/// One way to log in to a database.
pub(crate) struct DatabaseLogin {
    /// The database's entry, with this login's user name and credential.
    database: Database,
    credentials: Arc<CredentialSources>,
    password: Password,
}

impl DatabaseLogin {
    pub(super) fn main(database: &Database, credentials: &Arc<CredentialSources>) -> Self {
        Self {
            database: database.clone(),
            credentials: Arc::clone(credentials),
            password: Password::Stored,
        }
    }

    /// Turns the main login into that of a limited role. `username_suffix` follows the role in its user name.
    pub(super) fn into_role(mut self, role: &str, username_suffix: &str) -> Self {
        let database = &mut self.database;
        database.username = format!("{role}{username_suffix}");
        if let Some(secret) = role_settings(database).secret {
            database.credential = secret;
        }

        // A server that learns one password learns nothing about another role's, or another server's.
        if database.credential != CredentialRef::None && !database.credential.issues_tokens() {
            let Database { host, port, .. } = database;
            self.password = Password::Derived(format!("{host}\0{port}\0{role}"));
        }
        self
    }

    /// Turns the main login into an administrator's.
    pub(super) fn into_administrator(mut self, login: &AdministratorLogin) -> Self {
        self.database.username.clone_from(&login.username);
        self.password = Password::Given(Secret::new(login.password.clone()));
        self
    }

    /// Returns true if the edge derives the login's password, and so must set it on the server.
    pub(crate) fn has_derived_password(&self) -> bool {
        matches!(self.password, Password::Derived(_))
    }

    pub(crate) fn target(&self) -> ConnectTarget<'_> {
        let password = match &self.password {
            Password::Stored => PasswordSource::Stored,
            Password::Derived(purpose) => PasswordSource::Derived(purpose),
            Password::Given(password) => PasswordSource::Given(password),
        };
        ConnectTarget { database: &self.database, credentials: &self.credentials, password }
    }
}
