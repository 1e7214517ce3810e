//! Registers the environment, the sample principals and the database with the control plane. Every
//! step is idempotent.

use std::path::Path;

use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::client::{AdminClient, submit};
use crate::commands::environments::{default_environment, set_environment_command};
use crate::dev_support::state_files::DevSettings;
use crate::engines;
use crate::failure::Result;

/// The environment of `writ dev`. The default guardrails are strictest in `prod`.
pub(super) const ENVIRONMENT: &str = "prod";
/// The group that owns its databases.
const OWNER: &str = "dba";
/// Lifetime of a join token, in milliseconds.
const JOIN_TOKEN_LIFETIME_MS: u64 = 10 * 60 * 1_000;

/// A sample principal.
pub(super) struct SamplePrincipal {
    /// The suffix of its variables in `dev.env`.
    pub(super) role: &'static str,
    pub(super) id: &'static str,
    display_name: &'static str,
    groups: &'static [&'static str],
    /// The principal that an agent acts for. Empty for others.
    pub(super) on_behalf_of: &'static str,
}

/// The sample principals in creation order. An agent comes after the user that it acts for.
pub(super) const SAMPLE_PRINCIPALS: [SamplePrincipal; 7] = [
    sample_principal("DEVELOPER", "user:dana", "Dana (developer)", &["developers"], ""),
    sample_principal("ADMIN", "user:ada", "Ada (administrator)", &["admins"], ""),
    sample_principal("DBA1", "user:dbora", "Dbora (DBA)", &["dba"], ""),
    sample_principal("DBA2", "user:dboris", "Dboris (DBA)", &["dba"], ""),
    sample_principal("AUDITOR", "user:audrey", "Audrey (auditor)", &["auditors"], ""),
    sample_principal("ANALYST", "user:anna", "Anna (analyst)", &["analysts"], ""),
    sample_principal("AGENT", "agent:copilot", "Copilot, for Dana", &["agents"], "user:dana"),
];

pub(super) const fn sample_principal(
    role: &'static str,
    id: &'static str,
    display_name: &'static str,
    groups: &'static [&'static str],
    on_behalf_of: &'static str,
) -> SamplePrincipal {
    SamplePrincipal { role, id, display_name, groups, on_behalf_of }
}

/// Registers the environment, the sample principals and the databases of `writ dev`. An earlier
/// run may have registered some of them already.
pub(super) async fn run(admin: &mut AdminClient, dir: &Path, settings: &DevSettings) -> Result<()> {
    let mut wanted_databases = Vec::new();
    for database in engines::dev::databases_in_use(settings) {
        let entry = database.build_entry(dir, settings).await?;
        wanted_databases.push(v1::Database {
            environment: ENVIRONMENT.to_owned(),
            owner: OWNER.to_owned(),
            ..entry
        });
    }

    // If the environment has a database, an earlier run has set it up.
    let mut registered = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    registered.retain(|entry| entry.environment == ENVIRONMENT);
    if registered.is_empty() {
        let environment =
            v1::Environment { console_query: true, ..default_environment(ENVIRONMENT) };
        submit_ignoring_conflict(admin, set_environment_command(environment)).await?;
    }

    let principals = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    for sample in &SAMPLE_PRINCIPALS {
        let exists = principals.iter().any(|principal| principal.id == sample.id);
        if !exists {
            submit(admin, add_principal_command(sample)).await?;
        }
    }

    for database in wanted_databases {
        let current_entry = registered.iter().find(|entry| entry.name == database.name).cloned();
        add_or_update_database(dir, current_entry, database).await?;
    }

    Ok(())
}

async fn add_or_update_database(
    dir: &Path,
    known: Option<v1::Database>,
    database: v1::Database,
) -> Result<()> {
    // A different --port-base changes the database's address.
    let wanted = match known {
        Some(known) if known.host == database.host && known.port == database.port => return Ok(()),
        Some(known) => {
            let v1::Database { host, port, credential, .. } = database;
            v1::Database { host, port, credential, ..known }
        }
        None => database,
    };

    let command = Command::AddDatabase(v1::AddDatabase { database: Some(wanted) });
    let request = v1::Command { command: Some(command) };
    super::sample_logins::call_and_approve(dir, async |admin| admin.submit(request.clone()).await)
        .await?;

    Ok(())
}

/// Submits a command that an interrupted run may have submitted already, and ignores the resulting
/// conflict.
pub(super) async fn submit_ignoring_conflict(
    admin: &mut AdminClient,
    command: Command,
) -> Result<()> {
    match admin.submit(v1::Command { command: Some(command) }).await {
        Ok(_) => Ok(()),
        Err(status)
            if matches!(
                status.code(),
                tonic::Code::AlreadyExists | tonic::Code::FailedPrecondition
            ) =>
        {
            Ok(())
        }
        Err(status) => Err(status.into()),
    }
}

pub(super) fn add_principal_command(sample: &SamplePrincipal) -> Command {
    let principal = v1::Principal {
        id: sample.id.to_owned(),
        display_name: sample.display_name.to_owned(),
        groups: sample.groups.iter().map(|g| (*g).to_owned()).collect(),
        on_behalf_of: sample.on_behalf_of.to_owned(),
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    };
    Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) })
}

/// Returns a join token if the node has no certificate or was removed, and `None` otherwise.
pub(super) async fn join_token_if_needed(
    admin: &mut AdminClient,
    dir: &Path,
    kind: v1::NodeKind,
    name: &str,
    has_certificate: bool,
) -> Result<Option<String>> {
    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
    let is_enrolled = nodes.iter().any(|node| node.id == name);
    if is_enrolled && has_certificate {
        return Ok(None);
    }

    // Only an edge belongs to an environment.
    let is_edge = kind == v1::NodeKind::Edge;
    let environment = if is_edge { ENVIRONMENT.to_owned() } else { String::new() };

    // An enrolled node without a certificate has lost its directory. A token that names the node
    // lets it enroll again with a new key.
    let replaces = if is_enrolled { name.to_owned() } else { String::new() };

    let request = v1::IssueJoinTokenRequest {
        kind: kind.into(),
        environment,
        valid_ms: JOIN_TOKEN_LIFETIME_MS,
        replaces,
    };
    let reply = super::sample_logins::call_and_approve(dir, async |admin| {
        admin.issue_join_token(request.clone()).await
    })
    .await?;
    Ok(Some(reply.join_token))
}
