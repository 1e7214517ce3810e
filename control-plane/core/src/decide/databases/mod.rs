//! Decides the commands for environments, databases and column classifications.

pub(super) mod classifications;
pub(super) mod flows;

use writ_model::config::{
    CA_FILE_TAG, ConnectionPooling, Database, Environment, POOL_SIZE_MAX, UpstreamTls,
};
use writ_model::database_reference::qualified_name;
use writ_model::limited_role::RoleSettings;
use writ_model::role::ROLE_RULES_MAX;
use writ_model::{DatabaseKey, DatabaseName, DurationMs, EnvironmentName};

use super::confusable_names;
use crate::command::CommandContext;
use crate::command::databases::DatabaseCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_edge_caller, require_group_member, require_system_caller};
use crate::types::actor::ActorName;
use crate::types::databases::login_methods::check_login_options;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The maximum number of databases.
const DATABASES_MAX: usize = 10_000;

/// Decides a command for an environment, a database or the classification of its columns.
pub(super) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &DatabaseCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        // Only administrators change environments and databases.
        DatabaseCommand::SetEnvironment { environment } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            decide_set_environment(state, environment)
        }
        DatabaseCommand::SetDatabase { database } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            set_database(state, database)
        }
        DatabaseCommand::RemoveDatabase { name } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            let (key, _) = state.find_database(name)?;
            Ok(vec![Event::DatabaseRemoved { name: key.clone() }])
        }

        // Edges report the classifications that they detect.
        DatabaseCommand::ReportClassification { database, columns } => {
            let key = database_of_calling_edge(state, actor, database)?;
            classifications::decide_detection_report(state, &key, columns)
        }
        DatabaseCommand::RecordFlows { database, flows, principal } => {
            let key = database_of_calling_edge(state, actor, database)?;
            flows::record_flows(state, &key, flows, principal)
        }
        DatabaseCommand::ConfirmFlows { database, through } => {
            require_system_caller(actor)?;
            Ok(flows::confirm_flows(state, database, *through))
        }

        // Administrators and DBAs may correct a classification by hand.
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
        DatabaseCommand::ConfirmDerived { database, job, names, kept, reason } => {
            require_group_member(state, actor, &[GROUP_ADMINS, GROUP_DBA])?;
            flows::confirm_derived(
                state,
                state.find_database(database)?.0,
                job,
                names,
                kept,
                reason,
            )
        }
        DatabaseCommand::ResetClassification { database, column } => {
            require_group_member(state, actor, &[GROUP_ADMINS, GROUP_DBA])?;
            let (key, _) = state.find_database(database)?;
            Ok(classifications::decide_remove_override(state, key, column))
        }
    }
}

/// Returns the key of the database `name`. An edge may report only on the databases of its own environment.
fn database_of_calling_edge(
    state: &ControlState,
    actor: &ActorName,
    name: &DatabaseName,
) -> Result<DatabaseKey, Refusal> {
    let (_, edge) = require_edge_caller(state, actor)?;
    let environment = edge.environment.as_ref();
    if let Some((key, _)) = environment.and_then(|it| state.database_in_environment(it, name)) {
        return Ok(key);
    }

    // This lookup fails if the database does not exist at all. Otherwise the refusal names its environment.
    let (_, elsewhere) = state.find_database(name)?;
    let required = format!("environment {}", elsewhere.environment);
    Err(Refusal::Forbidden { actor: "this edge".to_owned(), required })
}

pub(super) fn require_environment(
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

fn check_role_settings(database: &Database) -> Result<(), Refusal> {
    let Some(settings) = &database.limited_roles else { return Ok(()) };
    let bytes_max = RoleSettings::prefix_bytes_max(database.engine);
    let is_valid_prefix = (1..=bytes_max).contains(&settings.prefix.len())
        && settings.prefix.chars().all(RoleSettings::is_prefix_character);

    let problem = if !is_valid_prefix {
        format!(
            "need a --role-prefix of 1 to {bytes_max} lower-case letters, digits and underscores"
        )
    } else if settings.kind_of_role(&database.username).is_some() {
        format!("would include the main login {}; choose another --role-prefix", database.username)
    } else if !database.roles.is_empty() {
        "cannot be combined with --role; limit the privileges of those roles instead".to_owned()
    } else if settings.secret.is_none() && database.credential.is_rotated_automatically() {
        "cannot derive their passwords from a credential that changes. Name a secret with --role-secret-file, \
         let them use tokens with --role-secret-from rds-iam, or pass --no-roles"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid(format!("the limited roles of database {} {problem}", database.name)))
}

/// Refuses the settings that the database's engine does not support, so that none is ignored (C9).
fn check_engine_settings(database: &Database) -> Result<(), Refusal> {
    let engine = database.engine.properties();
    let is_pooled = database.pooling != ConnectionPooling::Session;
    let chooses_server = database.session_attrs != Default::default();
    let has_label = database.label != Default::default();

    let unsupported = [
        (is_pooled && !engine.has_pooling, "transaction pooling"),
        (chooses_server && !engine.has_session_attrs, "--target-session-attrs"),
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

/// Checks a database's settings, and returns the event that adds or changes it.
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

    // The TLS settings must be consistent with each other.
    if database.client_certificate.is_some() && database.tls == UpstreamTls::Disable {
        return Err(Refusal::Invalid(format!(
            "database {} has a client certificate, but TLS is disabled; set --tls verify-full",
            database.name
        )));
    }
    // `verify-ca` does not check the host name, and anybody can get a certificate from a public CA.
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
    check_role_settings(database)?;

    // The key identifies the database in the state. An existing database keeps its key and its
    // engine, and identical settings need no event.
    let key = match state.database_in_environment(&database.environment, &database.name) {
        Some((_, existing)) if existing == database => return Ok(Vec::new()),
        Some((_, existing)) if existing.engine != database.engine => {
            return Err(Refusal::Conflict(format!(
                "database {0} has the engine {1}; add --engine {1}, or remove the database first",
                existing.name,
                existing.engine.as_str()
            )));
        }
        Some((key, _)) => key,
        None => allocate_database_key(state, database)?,
    };

    // The event records the key only if it differs from the name.
    let recorded_key = if key.as_str() == database.name.as_str() { None } else { Some(key) };
    Ok(vec![Event::DatabaseSet { database: database.clone(), key: recorded_key }])
}

/// Checks that a database may be added, and returns its key. The key is the database's name, or
/// `ENVIRONMENT/NAME` if another database already has that name.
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

    // The qualified form must be valid and unused, even if the name alone becomes the key.
    let invalid = || {
        Refusal::Invalid(format!(
            "invalid database name {name}; use a short name without `/`, and give the environment separately"
        ))
    };
    let qualified_key: DatabaseKey =
        qualified_name(database.environment.as_str(), name).parse().map_err(|_| invalid())?;
    if name.contains('/') || state.databases.contains_key(&qualified_key) {
        return Err(invalid());
    }

    // Another environment may use the very same name, but not one that only looks the same.
    let existing_names = || state.databases.values().map(|existing| existing.name.as_str());
    if existing_names().any(|existing| existing == name) {
        return Ok(qualified_key);
    }
    confusable_names::check_not_confusable(name, existing_names())?;
    Ok(DatabaseKey::from_unique_name(&database.name))
}

/// The shortest staleness limit. An edge hears from the control plane every two seconds.
const STALENESS_MIN: DurationMs = DurationMs::from_seconds(5);

fn decide_set_environment(state: &ControlState, new: &Environment) -> Result<Vec<Event>, Refusal> {
    check_login_options(&new.logins)?;
    if new.staleness_max < STALENESS_MIN {
        let minimum = STALENESS_MIN.describe();
        return Err(Refusal::Invalid(format!(
            "the staleness limit must be at least {minimum}, or a healthy edge would exceed it between two heartbeats"
        )));
    }

    let known = state.environments.get(&new.name);
    if known.is_none() {
        let all = state.environments.keys().map(EnvironmentName::as_str);
        confusable_names::check_not_confusable(new.name.as_str(), all)?;
    }

    if known == Some(new) {
        return Ok(Vec::new());
    }
    Ok(vec![Event::EnvironmentSet { environment: new.clone() }])
}
