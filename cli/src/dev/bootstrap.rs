//! Registers the environment, the sample principals and the database with the control plane. Every
//! step is idempotent.

use std::collections::BTreeMap;
use std::path::Path;

use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::postgres::{PrivatePostgres, RESTRICTED_ROLE};
use super::state_files::{DevSettings, SECRETS};
use crate::client::{AdminClient, submit};
use crate::commands::environments::default_environment;
use crate::failure::{Failure, Result};
use crate::pg_client::PgTarget;
use crate::settings::write_private;

/// The environment of `writ dev`. The default guardrails are strictest in `prod`.
pub(super) const ENVIRONMENT: &str = "prod";
/// Lifetime of a join token, in milliseconds.
const JOIN_VALID_MS: u64 = 10 * 60 * 1_000;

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
pub(super) const SAMPLES: [SamplePrincipal; 7] = [
    sample("DEVELOPER", "user:dana", "Dana (developer)", &["developers"], ""),
    sample("ADMIN", "user:ada", "Ada (administrator)", &["admins"], ""),
    sample("DBA1", "user:dbora", "Dbora (DBA)", &["dba"], ""),
    sample("DBA2", "user:dboris", "Dboris (DBA)", &["dba"], ""),
    sample("AUDITOR", "user:audrey", "Audrey (auditor)", &["auditors"], ""),
    sample("ANALYST", "user:anna", "Anna (analyst)", &["analysts"], ""),
    sample("AGENT", "agent:copilot", "Copilot, for Dana", &["agents"], "user:dana"),
];

pub(super) const fn sample(
    role: &'static str,
    id: &'static str,
    display_name: &'static str,
    groups: &'static [&'static str],
    on_behalf_of: &'static str,
) -> SamplePrincipal {
    SamplePrincipal { role, id, display_name, groups, on_behalf_of }
}

/// Registers whatever is missing, and returns the database's name.
pub(super) async fn run(
    admin: &mut AdminClient,
    dir: &Path,
    choices: &DevSettings,
) -> Result<String> {
    let database = database(dir, choices)?;
    let name = database.name.clone();
    let known = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    if known.iter().all(|d| d.environment != ENVIRONMENT) {
        ensure(admin, default_environment(ENVIRONMENT)).await?;
    }
    let people = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    for sample in &SAMPLES {
        if people.iter().all(|p| p.id != sample.id) {
            submit(admin, add(sample)).await?;
        }
    }
    // A different --port-base changes the database's address.
    let wanted = match known
        .into_iter()
        .find(|known| known.name == name && known.environment == ENVIRONMENT)
    {
        Some(known) if (&known.host, known.port) == (&database.host, database.port) => {
            // A directory created by an older version has no restricted role yet.
            let lacks = known.restricted.is_none() && known.roles.is_empty();
            let restricted = database.restricted.filter(|_| lacks);
            restricted.is_some().then_some(v1::Database { restricted, ..known })
        }
        Some(known) => {
            let v1::Database { host, port, credential, restricted, .. } = database;
            let restricted = restricted.filter(|_| known.roles.is_empty());
            Some(v1::Database { host, port, credential, restricted, ..known })
        }
        None => Some(database),
    };
    if wanted.is_some() {
        let add = v1::Command {
            command: Some(Command::AddDatabase(v1::AddDatabase { database: wanted })),
        };
        super::sample_logins::approved(dir, async |admin| admin.submit(add.clone()).await).await?;
    }
    Ok(name)
}

/// Submits a command that an interrupted run may have submitted already, and ignores the resulting
/// conflict.
pub(super) async fn ensure(admin: &mut AdminClient, command: Command) -> Result<()> {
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

pub(super) fn add(sample: &SamplePrincipal) -> Command {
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

fn database(dir: &Path, choices: &DevSettings) -> Result<v1::Database> {
    let (target, password_file, tls) = match &choices.database_url {
        None => {
            let postgres = PrivatePostgres::new(dir, choices);
            (postgres.direct()?, postgres.password_file(), v1::UpstreamTls::Disable)
        }
        Some(url) => {
            let (target, tls) = theirs(url)?;
            let password_file = dir.join(SECRETS).join("database.password");
            write_private(&password_file, &target.password)?;
            (target, password_file, tls)
        }
    };
    let in_file = |path: &Path| v1::CredentialRef {
        from: Some(v1::credential_ref::From::File(path.display().to_string())),
    };
    // Roles are created only in the private PostgreSQL.
    let restricted = choices.database_url.is_none().then(|| v1::RestrictedLogin {
        username: RESTRICTED_ROLE.to_owned(),
        credential: Some(in_file(&PrivatePostgres::new(dir, choices).restricted_password_file())),
    });
    Ok(v1::Database {
        name: target.dbname.clone(),
        environment: ENVIRONMENT.to_owned(),
        owner: "dba".to_owned(),
        tags: BTreeMap::new(),
        host: target.host,
        port: target.port.into(),
        dbname: target.dbname,
        username: target.user,
        credential: Some(in_file(&password_file)),
        tls: tls.into(),
        shared_connections: 0,
        target_session_attrs: String::new(),
        label: String::new(),
        client_certificate: None,
        roles: Vec::new(),
        restricted,
    })
}

/// Parses the libpq URL of an external database into a target and a TLS mode.
fn theirs(url: &str) -> Result<(PgTarget, v1::UpstreamTls)> {
    let parsed = url::Url::parse(url).map_err(|_| {
        Failure::usage("invalid --database-url; use postgresql://USER:PASSWORD@HOST:PORT/DB")
    })?;
    let mode = parsed.query_pairs().find(|(key, _)| key == "sslmode").map(|(_, v)| v.into_owned());
    let tls = match mode.as_deref() {
        Some("verify-full") => v1::UpstreamTls::VerifyFull,
        Some("require" | "verify-ca") => v1::UpstreamTls::Require,
        _ => v1::UpstreamTls::Disable,
    };
    let mut plain = parsed;
    plain.set_query(Some("sslmode=disable"));
    Ok((PgTarget::parse(plain.as_str())?, tls))
}

/// Returns a join token if the node has no certificate or was removed, and `None` otherwise. If the
/// directory of an enrolled node was deleted, the token lets it re-enroll with a new key.
pub(super) async fn join_token(
    (admin, dir): (&mut AdminClient, &Path),
    kind: v1::NodeKind,
    name: &str,
    has_certificate: bool,
) -> Result<Option<String>> {
    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
    let is_enrolled = nodes.iter().any(|node| node.id == name);
    if is_enrolled && has_certificate {
        return Ok(None);
    }
    let environment =
        if kind == v1::NodeKind::Edge { ENVIRONMENT.to_owned() } else { String::new() };
    let request = v1::IssueJoinTokenRequest {
        kind: kind.into(),
        environment,
        valid_ms: JOIN_VALID_MS,
        replaces: if is_enrolled { name.to_owned() } else { String::new() },
    };
    Ok(Some(
        super::sample_logins::approved(dir, async |admin| {
            admin.issue_join_token(request.clone()).await
        })
        .await?
        .join_token,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_says_which_tls_it_wants() {
        let tls =
            |query: &str| theirs(&format!("postgresql://u:p@h:1/d{query}")).map(|(_, tls)| tls);
        assert_eq!(tls("").expect("a URL"), v1::UpstreamTls::Disable);
        assert_eq!(tls("?sslmode=require").expect("a URL"), v1::UpstreamTls::Require);
        assert_eq!(tls("?sslmode=verify-full").expect("a URL"), v1::UpstreamTls::VerifyFull);
        assert!(theirs("nonsense").is_err());
    }
}
