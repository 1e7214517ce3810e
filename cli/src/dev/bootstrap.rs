//! Registers the environment, the sample principals and the database with the control plane. Every
//! step is idempotent.

use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::postgres::{PrivatePostgres, RESTRICTED_ROLE, WRITER_ROLE};
use super::state_files::{DevSettings, SECRETS_DIRECTORY};
use crate::client::{AdminClient, submit};
use crate::commands::environments::{default_environment, set_environment_command};
use crate::failure::{Failure, Result, file_error};
use crate::pg_client::PgTarget;
use crate::settings::write_private;

/// The environment of `writ dev`. The default guardrails are strictest in `prod`.
pub(super) const ENVIRONMENT: &str = "prod";
/// The group that owns its databases.
const OWNER: &str = "dba";
/// Lifetime of a join token, in milliseconds.
const JOIN_TOKEN_LIFETIME_MS: u64 = 10 * 60 * 1_000;
/// An SSLRequest: its length, and the request code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The time in which an external database must say whether it offers TLS.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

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

/// Registers whatever is missing, and returns the PostgreSQL database's name if there is one.
pub(super) async fn run(
    admin: &mut AdminClient,
    dir: &Path,
    choices: &DevSettings,
) -> Result<Option<String>> {
    let mut databases = Vec::new();
    if choices.has_postgres() {
        databases.push(build_database_entry(dir, choices).await?);
    }
    let name = databases.first().map(|it| it.name.clone());

    if let Some((entry_name, target)) = super::mysql::find_database(dir, choices)? {
        let entry = super::mysql::build_entry(dir, entry_name, target).await?;
        // Accounts are created only in the private MariaDB.
        let logins = super::mariadb::PrivateMariadb { dir, settings: choices }.limited_logins();
        let [restricted, writer] = logins.map(|it| choices.database_url.is_none().then_some(it));
        databases.push(v1::Database {
            environment: ENVIRONMENT.to_owned(),
            owner: OWNER.to_owned(),
            restricted,
            writer,
            ..entry
        });
    }

    let known = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    if known.iter().all(|d| d.environment != ENVIRONMENT) {
        let environment =
            v1::Environment { console_query: true, ..default_environment(ENVIRONMENT) };
        submit_ignoring_conflict(admin, set_environment_command(environment)).await?;
    }

    let people = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    for sample in &SAMPLE_PRINCIPALS {
        if people.iter().all(|p| p.id != sample.id) {
            submit(admin, add_principal_command(sample)).await?;
        }
    }

    for database in databases {
        let known =
            known.iter().find(|it| it.name == database.name && it.environment == ENVIRONMENT);
        add_or_update_database(dir, known.cloned(), database).await?;
    }

    Ok(name)
}

async fn add_or_update_database(
    dir: &Path,
    known: Option<v1::Database>,
    database: v1::Database,
) -> Result<()> {
    // A different --port-base changes the database's address.
    let wanted = match known {
        Some(known) if (&known.host, known.port) == (&database.host, database.port) => None,
        Some(known) => {
            let v1::Database { host, port, credential, restricted, writer, .. } = database;
            let (restricted, writer) =
                if known.roles.is_empty() { (restricted, writer) } else { (None, None) };
            Some(v1::Database { host, port, credential, restricted, writer, ..known })
        }
        None => Some(database),
    };

    if wanted.is_some() {
        let add = v1::Command {
            command: Some(Command::AddDatabase(v1::AddDatabase { database: wanted })),
        };
        super::sample_logins::call_and_approve(dir, async |admin| admin.submit(add.clone()).await)
            .await?;
    }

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

async fn build_database_entry(dir: &Path, choices: &DevSettings) -> Result<v1::Database> {
    let (target, password_file, tls) = match &choices.database_url {
        None => {
            let postgres = PrivatePostgres::new(dir, choices);
            (postgres.app_role_target()?, postgres.password_file(), v1::UpstreamTls::Disable)
        }
        Some(url) => {
            let (target, tls) = parse_external_url(url)?;
            let tls = match tls {
                Some(tls) => tls,
                None if offers_tls(&target).await? => v1::UpstreamTls::Require,
                None => v1::UpstreamTls::Disable,
            };
            let password_file = dir.join(SECRETS_DIRECTORY).join("database.password");
            write_private(&password_file, &target.password)?;
            (target, password_file, tls)
        }
    };

    let in_file = |path: &Path| v1::CredentialRef {
        from: Some(v1::credential_ref::From::File(path.display().to_string())),
    };
    // Roles are created only in the private PostgreSQL.
    let [restricted, writer] = [RESTRICTED_ROLE, WRITER_ROLE].map(|role| {
        let credential =
            Some(in_file(&PrivatePostgres::new(dir, choices).role_password_file(role)));
        choices
            .database_url
            .is_none()
            .then(|| v1::LimitedLogin { username: role.to_owned(), credential })
    });

    Ok(v1::Database {
        name: target.dbname.clone(),
        environment: ENVIRONMENT.to_owned(),
        engine: writ_model::config::DatabaseEngine::Postgresql.as_str().to_owned(),
        owner: OWNER.to_owned(),
        tags: target
            .ca
            .iter()
            .map(|ca| (writ_model::config::CA_FILE_TAG.to_owned(), ca.display().to_string()))
            .collect(),
        host: target.host,
        port: target.port.into(),
        dbname: target.dbname,
        username: target.user,
        credential: Some(in_file(&password_file)),
        tls: tls.into(),
        pool_connections_max: 0,
        target_session_attrs: String::new(),
        label: String::new(),
        client_certificate: None,
        roles: Vec::new(),
        restricted,
        writer,
    })
}

/// Parses the libpq URL of an external database into a target and a TLS mode. The mode is `None` if
/// the URL leaves it to the server. Fails for a mode that the edge could only weaken.
pub(super) fn parse_external_url(url: &str) -> Result<(PgTarget, Option<v1::UpstreamTls>)> {
    let mut url = url::Url::parse(url).map_err(|_| {
        Failure::usage("invalid --database-url; use postgresql://USER:PASSWORD@HOST:PORT/DB")
    })?;

    let option =
        |name| url.query_pairs().find(|(key, _)| key == name).map(|(_, it)| it.into_owned());
    let mode = option("sslmode");
    let root = option("sslrootcert");

    let tls = match (mode.as_deref(), root.as_deref()) {
        (Some("disable"), _) => Some(v1::UpstreamTls::Disable),
        (Some("verify-full"), _) | (None, Some("system")) => Some(v1::UpstreamTls::VerifyFull),
        (Some("require"), None) => Some(v1::UpstreamTls::Require),
        (None | Some("prefer" | "allow"), None) => None,
        // With a root certificate, libpq treats the other modes as verify-ca.
        (None | Some("verify-ca" | "require" | "prefer" | "allow"), Some(root))
            if root != "system" =>
        {
            Some(v1::UpstreamTls::VerifyCa)
        }
        (Some("verify-ca"), _) | (None | Some("require" | "prefer" | "allow"), Some(_)) => {
            return Err(Failure::usage(
                "--database-url names no CA file; add sslrootcert=FILE, or use sslmode=verify-full",
            ));
        }
        (Some(mode), _) => {
            return Err(Failure::usage(format!(
                "unknown sslmode \"{mode}\" in --database-url; use verify-full, verify-ca, require, prefer or disable"
            )));
        }
    };

    url.set_query(Some("sslmode=disable"));
    let root = root.filter(|root| root != "system" && tls != Some(v1::UpstreamTls::Disable));
    let ca = root
        .map(|root| std::path::absolute(&root).map_err(|error| file_error(root.as_ref(), error)));
    Ok((PgTarget { ca: ca.transpose()?, ..PgTarget::parse(url.as_str())? }, tls))
}

/// Asks the server whether it accepts TLS, as libpq does for `sslmode=prefer`.
async fn offers_tls(PgTarget { host, port, .. }: &PgTarget) -> Result<bool> {
    let ask = async {
        let mut server = TcpStream::connect((host.trim_matches(['[', ']']), *port)).await?;
        server.write_all(&SSL_REQUEST).await?;
        server.read_u8().await
    };
    let answer =
        tokio::time::timeout(PROBE_TIMEOUT, ask).await.unwrap_or_else(|late| Err(late.into()));
    answer.map(|answer| answer == b'S').map_err(|error| {
        Failure::other(format!(
            "the database at {host}:{port} cannot be reached: {error}; check --database-url"
        ))
    })
}

/// Returns a join token if the node has no certificate or was removed, and `None` otherwise. If the
/// directory of an enrolled node was deleted, the token lets it re-enroll with a new key.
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

    let environment =
        if kind == v1::NodeKind::Edge { ENVIRONMENT.to_owned() } else { String::new() };
    let request = v1::IssueJoinTokenRequest {
        kind: kind.into(),
        environment,
        valid_ms: JOIN_TOKEN_LIFETIME_MS,
        replaces: if is_enrolled { name.to_owned() } else { String::new() },
    };

    Ok(Some(
        super::sample_logins::call_and_approve(dir, async |admin| {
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
    fn sslmode_in_a_url_selects_the_tls_mode_and_is_never_weakened() {
        let tls = |query: &str| {
            parse_external_url(&format!("postgresql://u:p@h:1/d{query}")).map(|(_, tls)| tls)
        };
        for query in ["", "?sslmode=prefer", "?sslmode=allow"] {
            assert_eq!(tls(query).expect("a URL"), None, "the server decides");
        }
        assert_eq!(tls("?sslmode=disable").expect("a URL"), Some(v1::UpstreamTls::Disable));
        assert_eq!(tls("?sslmode=require").expect("a URL"), Some(v1::UpstreamTls::Require));
        assert_eq!(tls("?sslmode=verify-full").expect("a URL"), Some(v1::UpstreamTls::VerifyFull));
        assert_eq!(
            tls("?sslmode=require&sslrootcert=ca.pem").expect("a URL"),
            Some(v1::UpstreamTls::VerifyCa)
        );
        for query in ["?sslmode=verify-ca", "?sslmode=require&sslrootcert=system", "?sslmode=on"] {
            assert!(tls(query).is_err(), "{query} must not be weakened");
        }
        let private_ca =
            parse_external_url("postgresql://u:p@h:1/d?sslmode=verify-full&sslrootcert=/ca.pem");
        assert_eq!(private_ca.expect("a URL").0.ca, Some("/ca.pem".into()));
        assert!(parse_external_url("nonsense").is_err());
    }

    #[tokio::test]
    async fn prefer_uses_tls_if_the_server_offers_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("postgresql://u:p@{}/d", listener.local_addr().expect("an address"));
        let (target, _) = parse_external_url(&url).expect("a URL");
        for (answer, expected) in [(b'S', true), (b'N', false)] {
            let serve = async {
                let (mut client, _) = listener.accept().await.expect("a client");
                assert_eq!(client.read_u64().await.expect("a request").to_be_bytes(), SSL_REQUEST);
                client.write_u8(answer).await.expect("sent");
            };
            assert_eq!(tokio::join!(offers_tls(&target), serve).0.expect("an answer"), expected);
        }
    }
}
