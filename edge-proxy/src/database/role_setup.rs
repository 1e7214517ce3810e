//! The interface through which an engine checks and sets up a database's limited roles, and the logins of those roles.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use writ_decision::limited_roles::{
    AdministratorLogin, LimitedRole, PlannedRole, RolePlanner, RoleReport, RoleRequest,
    RoleSetupError, RoleStatus,
};
use writ_decision::simulation::SimulatedDatabase;
use writ_enforcement::{EngineState, InputSource};
use writ_model::config::{CredentialRef, Database, PolicyFile};
use writ_model::limited_role::RoleSettings;
use writ_model::{Secret, sqlstate};
use writ_policy::{ColumnSensitivity, Policies};

use super::registry::{DatabaseHandle, compile_policies};
use crate::refusal::ClientRefusal;
use crate::upstream::{ConnectTarget, CredentialSources, PasswordSource};

/// The time that a client waits for its role to be set up. The work continues afterwards.
const PREPARE_WAIT_MAX: Duration = Duration::from_secs(20);
/// The note of a set-up that did not wait for the end of the classification.
pub(crate) const STILL_CLASSIFYING_NOTE: &str = "some tables are not classified yet. If the main login may not grant privileges on them, set up the roles again later.";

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
        reads: role.describe(),
        reads_masked: role.describe_masked(),
        needed_by: needed_by.to_owned(),
        exists,
    }
}

/// Returns the roles that the policy in `state` needs, or the `proposed` one.
pub(crate) async fn plan_roles<S: EngineState + Send + Sync + 'static>(
    handle: &DatabaseHandle,
    state: Arc<S>,
    sensitive_columns_of: fn(&S) -> &[ColumnSensitivity],
    proposed: Option<Vec<PolicyFile>>,
) -> Result<Vec<PlannedRole>, RoleSetupError> {
    let now = handle.catalog_as_of();

    // The work continues if the client leaves, so one plan runs at a time.
    let turn = Arc::clone(&handle.role_planning_lock).lock_owned().await;
    let plan = move || {
        let _turn = turn;
        let inputs = state.policy_inputs();
        let compiled = proposed.as_deref().map(compile_policies).transpose();
        let compiled = compiled.map_err(RoleSetupError::failed)?;
        let policies: &Policies = match &compiled {
            Some(compiled) => compiled,
            None => inputs.policies,
        };

        let is_protected = inputs.config.environment.as_ref().is_none_or(|it| it.protected);
        let planner = RolePlanner {
            config: inputs.config,
            policies,
            files: proposed.as_deref().unwrap_or(&inputs.config.policies),
            database: &SimulatedDatabase { entry: inputs.database.clone(), is_protected },
            settings: &role_settings(inputs.database),
            sensitive: sensitive_columns_of(&state),
            now,
        };
        planner.plan().map_err(RoleSetupError::failed)
    };
    tokio::task::spawn_blocking(plan).await.map_err(RoleSetupError::failed)?
}

/// Waits for the `task` that sets up a session's role. Returns the session's refusal if the task fails or takes too long.
pub(crate) async fn wait_for_role_setup(
    database: &Database,
    role: &LimitedRole,
    task: JoinHandle<Result<(), RoleSetupError>>,
) -> Result<(), ClientRefusal> {
    let database = database.name.as_str();
    let apply = format!("ask an administrator to run `writ databases harden {database} --apply`");
    let (problem, hint) = match tokio::time::timeout(PREPARE_WAIT_MAX, task).await {
        Ok(Ok(Ok(()))) => return Ok(()),
        Ok(Ok(Err(RoleSetupError::NotPermitted(_)))) => {
            let hint = format!(
                "{apply} with `--admin-username ROLE`, or to run the SQL of `writ databases harden {database}` on the primary"
            );
            ("does not exist, and the edge may not create it".to_owned(), hint)
        }
        Ok(Ok(Err(RoleSetupError::Standby))) => {
            let hint = format!(
                "ask an administrator to run the SQL of `writ databases harden {database}` on the primary"
            );
            ("does not exist, and the edge may not create it on a standby".to_owned(), hint)
        }
        Ok(Ok(Err(RoleSetupError::Failed(reason)))) => {
            tracing::warn!(database, role = role.name, reason, "could not set up a role");
            (format!("could not be set up: {reason}"), apply)
        }
        Ok(Err(_)) | Err(_) => ("is still being set up".to_owned(), "connect again".to_owned()),
    };

    let LimitedRole { kind, name, .. } = role;
    let reason = format!(
        "this session must use the {} {name} of the database {database}, and that role {problem}",
        kind.as_str()
    );
    Err(ClientRefusal::new(sqlstate::UPSTREAM_UNREACHABLE, reason, hint))
}

/// The shortest separate secret from which the roles' passwords are derived.
const ROLE_SECRET_BYTES_MIN: usize = 16;

/// The owned form of a [`PasswordSource`].
enum Password {
    Stored,
    Derived { purpose: String, secret_bytes_min: usize },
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

        // The main password has more rights than the roles, so its length does not matter here.
        let mut secret_bytes_min = 0;
        if let Some(secret) = role_settings(database).secret {
            database.credential = secret;
            secret_bytes_min = ROLE_SECRET_BYTES_MIN;
        }

        // A server that learns one password learns nothing about another role's, or another server's.
        if database.credential != CredentialRef::None && !database.credential.issues_tokens() {
            let Database { host, port, .. } = database;
            let purpose = format!("{host}\0{port}\0{role}");
            self.password = Password::Derived { purpose, secret_bytes_min };
        }
        self
    }

    /// Turns the main login into an administrator's.
    pub(super) fn into_administrator(mut self, login: &AdministratorLogin) -> Self {
        self.database.username.clone_from(&login.username);
        self.password = Password::Given(Secret::new(login.password.clone()));
        self
    }

    /// Makes a derived password depend on `purpose` too.
    pub(crate) fn with_password_purpose(mut self, purpose: &str) -> Self {
        if let Password::Derived { purpose: purposes, .. } = &mut self.password {
            purposes.push('\0');
            purposes.push_str(purpose);
        }
        self
    }

    /// Returns true if the edge derives the login's password, and so must set it on the server.
    pub(crate) fn has_derived_password(&self) -> bool {
        matches!(self.password, Password::Derived { .. })
    }

    pub(crate) fn target(&self) -> ConnectTarget<'_> {
        let password = match &self.password {
            Password::Stored => PasswordSource::Stored,
            Password::Derived { purpose, secret_bytes_min } => {
                PasswordSource::Derived { purpose, secret_bytes_min: *secret_bytes_min }
            }
            Password::Given(password) => PasswordSource::Given(password),
        };
        ConnectTarget { database: &self.database, credentials: &self.credentials, password }
    }
}
