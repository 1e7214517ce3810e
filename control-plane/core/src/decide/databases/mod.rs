//! Environments, their databases, and column classifications.

use writ_model::config::{
    CA_FILE_TAG, ColumnClassification, ConnectionPooling, Database, Environment, LoginKind,
    POOL_SIZE_MAX, UpstreamTls,
};
use writ_model::database_reference::{self, ReferenceError, qualified_name};
use writ_model::role::ROLE_RULES_MAX;
use writ_model::{ColumnRef, DatabaseKey, DatabaseName, EnvironmentName, Tag};

use crate::decide::{CommandContext, check_length, require_edge_caller, require_group_member};
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_DBA, confusable_names};

pub mod classifications;
pub mod login_methods;

/// The maximum number of databases.
pub const DATABASES_MAX: usize = 10_000;

/// A command that acts on environments or databases. A user may give a database's name as
/// `ENVIRONMENT/NAME`.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DatabaseCommand {
    SetEnvironment {
        environment: Environment,
    },
    SetDatabase {
        database: Database,
    },
    RemoveDatabase {
        name: DatabaseName,
    },
    /// Replaces the detected classifications with an edge's report. Overrides are kept.
    ReportClassification {
        database: DatabaseName,
        columns: Vec<ColumnClassification>,
    },
    OverrideClassification {
        database: DatabaseName,
        column: ColumnRef,
        tag: Option<Tag>,
        reason: String,
        /// True if the column and the tag need not exist yet.
        allow_unknown: bool,
        allow_unknown_tag: bool,
    },
    /// Removes an override, so that the detected classification applies again.
    ResetClassification {
        database: DatabaseName,
        column: ColumnRef,
    },
}

pub(crate) fn decide(
    state: &ControlState,
    by: CommandContext<'_>,
    command: &DatabaseCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, _) = by;
    match command {
        DatabaseCommand::SetEnvironment { environment } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            login_methods::decide_set_environment(state, environment)
        }
        DatabaseCommand::SetDatabase { database } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            set_database(state, database)
        }
        DatabaseCommand::RemoveDatabase { name } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            Ok(vec![Event::DatabaseRemoved { name: state.find_database(name)?.0.clone() }])
        }
        DatabaseCommand::ReportClassification { database, columns } => {
            let (_, node) = require_edge_caller(state, actor)?;
            classifications::decide_detection_report(
                state,
                node.environment.as_ref(),
                database,
                columns,
            )
        }
        DatabaseCommand::OverrideClassification {
            database,
            column,
            tag,
            reason,
            allow_unknown,
            allow_unknown_tag,
        } => {
            require_group_member(state, actor, &[GROUP_ADMINS, GROUP_DBA])?;
            let (key, _) = state.find_database(database)?;
            classifications::decide_override(
                state,
                key,
                column,
                *allow_unknown,
                tag.as_ref(),
                *allow_unknown_tag,
                reason,
            )
        }
        DatabaseCommand::ResetClassification { database, column } => {
            require_group_member(state, actor, &[GROUP_ADMINS, GROUP_DBA])?;
            Ok(classifications::decide_remove_override(
                state,
                state.find_database(database)?.0,
                column,
            ))
        }
    }
}

pub(crate) fn apply_environment_set(state: &mut ControlState, environment: &Environment) {
    state.environments.insert_mut(environment.name.clone(), environment.clone());
}

pub(crate) fn apply_database_set(
    state: &mut ControlState,
    database: &Database,
    key: Option<&DatabaseKey>,
) {
    let key = key.cloned().unwrap_or_else(|| DatabaseKey::from_unique_name(&database.name));
    state.databases.insert_mut(key, database.clone());
}

pub(crate) fn apply_database_removed(state: &mut ControlState, name: &DatabaseKey) {
    state.databases.remove_mut(name);
    state.classifications.remove_mut(name);
}

pub(crate) fn require_environment(
    state: &ControlState,
    name: &EnvironmentName,
) -> Result<(), Refusal> {
    if state.environments.contains_key(name) {
        return Ok(());
    }
    Err(Refusal::NotFound {
        kind: "environment",
        name: name.to_string(),
        list: "writ environments list",
    })
}

impl ControlState {
    /// Returns the database of `environment` that has this name, with its key.
    #[must_use]
    pub fn database_in_environment(
        &self,
        environment: &EnvironmentName,
        name: &DatabaseName,
    ) -> Option<(DatabaseKey, &Database)> {
        let later = qualified_name(environment.as_str(), name.as_str()).parse().ok();
        [DatabaseKey::from_unique_name(name)].into_iter().chain(later).find_map(|key| {
            let database = self.databases.get(&key)?;
            (database.environment == *environment && database.name == *name)
                .then_some((key, database))
        })
    }

    /// Returns the only database that `NAME` or `ENVIRONMENT/NAME` refers to, with its key.
    pub fn find_database(
        &self,
        reference: &DatabaseName,
    ) -> Result<(&DatabaseKey, &Database), Refusal> {
        let found =
            database_reference::resolve(reference.as_str(), self.databases.iter(), |(_, it)| {
                (it.environment.as_str(), it.name.as_str())
            });
        found.map_err(|error| match error {
            ReferenceError::Unknown(name) => {
                Refusal::NotFound { kind: "database", name, list: "writ databases list" }
            }
            ReferenceError::Ambiguous(..) => Refusal::Invalid(error.to_string()),
        })
    }
}

fn check_restricted_or_writer_role(database: &Database, kind: LoginKind) -> Result<(), Refusal> {
    let Some(login) = database.limited_login(kind) else { return Ok(()) };
    let is_shared = |other: LoginKind| {
        other != kind
            && database.limited_login(other).is_some_and(|it| it.username == login.username)
    };
    let what = format!("the {}", kind.as_str());
    let problem = if login.username.is_empty() || login.username == database.username {
        "must differ from the role that the edge logs in with"
    } else if LoginKind::LIMITED.into_iter().any(is_shared) {
        "cannot also be its writer role"
    } else if !database.roles.is_empty() {
        "cannot be combined with --role; limit the privileges of those roles instead"
    } else {
        return check_length(&what, &login.username);
    };
    Err(Refusal::Invalid(format!("{what} of database {} {problem}", database.name)))
}

/// Refuses the settings that the database's engine does not support, so that none is ignored (C9).
fn check_engine_settings(database: &Database) -> Result<(), Refusal> {
    let engine = database.engine.properties();
    let is_pooled = database.pooling != ConnectionPooling::Session;
    let chooses_server = database.session_attrs != Default::default();
    let has_label = database.label != Default::default();

    let unsupported = [
        (database.host.contains(',') && !engine.has_replicas, "several hosts"),
        (is_pooled && !engine.has_pooling, "transaction pooling"),
        (chooses_server && !engine.has_replicas, "--target-session-attrs"),
        (has_label && !engine.has_session_labels, "--label"),
        (!database.roles.is_empty() && !engine.has_role_mapping, "--role"),
    ];
    match unsupported.into_iter().find(|(is_set, _)| *is_set) {
        Some((_, setting)) => Err(Refusal::Invalid(format!(
            "database {} is a {} database, which cannot have {setting}",
            database.name, engine.label
        ))),
        None => Ok(()),
    }
}

fn set_database(state: &ControlState, database: &Database) -> Result<Vec<Event>, Refusal> {
    check_length("the owner", &database.owner)?;
    require_environment(state, &database.environment)?;
    check_engine_settings(database)?;

    if database.host.is_empty() || database.port == 0 || database.dbname.is_empty() {
        return Err(Refusal::Invalid(format!(
            "database {} needs a host, a port and the database name on the server",
            database.name
        )));
    }
    if let Err(reason) = database.servers() {
        let name = &database.name;
        return Err(Refusal::Invalid(format!("the host of database {name}: {reason}")));
    }
    if database.roles.len() > ROLE_RULES_MAX {
        return Err(Refusal::Invalid(format!(
            "database {} has {} role rules, more than {ROLE_RULES_MAX}; use groups instead of individual users",
            database.name,
            database.roles.len()
        )));
    }

    if database.client_certificate.is_some() && database.tls == UpstreamTls::Disable {
        return Err(Refusal::Invalid(format!(
            "database {} has a client certificate, but TLS is disabled; set --tls verify-full",
            database.name
        )));
    }
    // Anybody can get a certificate from a public CA.
    if database.tls == UpstreamTls::VerifyCa && !database.tags.contains_key(CA_FILE_TAG) {
        return Err(Refusal::Invalid(
            "verify-ca needs the server's CA; name its file with --tls-ca-file".to_owned(),
        ));
    }

    if let ConnectionPooling::Transaction { connections_max } = database.pooling
        && !(1..=POOL_SIZE_MAX).contains(&connections_max)
    {
        return Err(Refusal::Invalid(format!(
            "sessions of database {} can share 1 to {POOL_SIZE_MAX} connections, not {connections_max}",
            database.name
        )));
    }
    LoginKind::LIMITED
        .into_iter()
        .try_for_each(|kind| check_restricted_or_writer_role(database, kind))?;

    let key = match state.database_in_environment(&database.environment, &database.name) {
        Some((_, known)) if known == database => return Ok(Vec::new()),
        Some((_, known)) if known.engine != database.engine => {
            return Err(Refusal::Conflict(format!(
                "database {0} has the engine {1}; add --engine {1}, or remove the database first",
                known.name,
                known.engine.as_str()
            )));
        }
        Some((key, _)) => key,
        None => allocate_database_key(state, database)?,
    };

    let key = Some(key).filter(|key| key.as_str() != database.name.as_str());
    Ok(vec![Event::DatabaseSet { database: database.clone(), key }])
}

/// Checks that a database may be added, and returns its key.
fn allocate_database_key(
    state: &ControlState,
    database: &Database,
) -> Result<DatabaseKey, Refusal> {
    let name = database.name.as_str();
    if state.databases.size() >= DATABASES_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {DATABASES_MAX} databases is reached"
        )));
    }

    let invalid = || {
        Refusal::Invalid(format!(
            "invalid database name {name}; use a short name without `/`, and give the environment separately"
        ))
    };
    let later: DatabaseKey =
        qualified_name(database.environment.as_str(), name).parse().map_err(|_| invalid())?;
    if name.contains('/') || state.databases.contains_key(&later) {
        return Err(invalid());
    }

    let names = || state.databases.values().map(|it| it.name.as_str());
    if names().any(|known| known == name) {
        return Ok(later);
    }
    confusable_names::check_not_confusable(name, names())?;
    Ok(DatabaseKey::from_unique_name(&database.name))
}
