//! `writ environments`: manages environments, their staleness rules and their client
//! authentication.

use std::path::Path;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::print_submit_result;
use crate::args::{AddEnvironment, ClientNames, EnvironmentsCommand, StaleBehavior};
use crate::client;
use crate::failure::{CommandOutcome, Result, file_error};
use crate::output::{format_duration, print_rows};
use crate::settings::ClientSettings;

/// Runs a `writ environments` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: EnvironmentsCommand,
) -> Result<CommandOutcome> {
    match command {
        EnvironmentsCommand::List => list(settings).await,
        EnvironmentsCommand::Add(add) => add_or_replace_environment(settings, add).await,
    }
}

async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let reply = admin.list_environments(v1::Empty {}).await?.into_inner();
    let list: Vec<Value> = reply.environments.into_iter().map(environment_row).collect();
    let columns = [
        ("ENVIRONMENT", "name"),
        ("PROTECTED", "protected"),
        ("CONSOLE", "console"),
        ("CONFIGURATION'S AGE", "age_max"),
        ("PAST THAT", "when_stale"),
        ("CERTIFICATES", "certificate_names"),
        ("OAUTH ISSUER", "oauth_issuer"),
    ];
    let none = "no environments yet; add one with `writ environments add`";
    print_rows(settings.format, &columns, &list, none);
    Ok(CommandOutcome::Done)
}

/// Describes an environment for `writ environments list`.
fn environment_row(environment: v1::Environment) -> Value {
    let when_stale = match environment.when_stale() {
        v1::WhenStale::Refuse => "refuse",
        v1::WhenStale::ReadOnly => "read-only",
        v1::WhenStale::GoOn => "go-on",
        v1::WhenStale::Unspecified => "unknown",
    };

    let v1::Environment {
        name,
        staleness_max_ms,
        when_stale: _,
        logins,
        protected,
        console_connect,
        console_query,
    } = environment;

    // These two options are on unless the environment turns them off.
    let is_protected = protected.unwrap_or(true);
    let console_can_connect = console_connect.unwrap_or(true);

    let mut console_features = Vec::new();
    if console_can_connect {
        console_features.push("connect");
    }
    if console_query {
        console_features.push("query");
    }

    let v1::LoginOptions { certificates, oauth } = logins.unwrap_or_default();
    let certificate_names = certificates.as_ref().map(cert_identity_field_label);

    json!({
        "protected": is_protected,
        "console": console_features,
        "name": name,
        "staleness_max_ms": staleness_max_ms,
        "age_max": format_duration(staleness_max_ms),
        "when_stale": when_stale,
        "certificate_names": certificate_names,
        "oauth_issuer": oauth.map(|issuer| issuer.url),
    })
}

fn cert_identity_field_label(certificates: &v1::CertificateLogin) -> &'static str {
    match certificates.names() {
        v1::CertificateNames::Uri => "uri",
        v1::CertificateNames::UriOrCommonName => "uri-or-common-name",
        v1::CertificateNames::Unspecified => "unknown",
    }
}

/// Adds an environment, or replaces the one that has the same name.
async fn add_or_replace_environment(
    settings: &ClientSettings,
    args: AddEnvironment,
) -> Result<CommandOutcome> {
    let AddEnvironment {
        name,
        protected,
        console_connect,
        console_query,
        staleness_max,
        when_stale,
        client_ca,
        client_names,
        oauth_issuer,
        oauth_scope,
    } = args;
    let message = format!("environment {name} is added");

    // Logins with a client certificate or with OAuth are enabled only if their options are given.
    let certificates = match client_ca {
        Some(path) => Some(read_client_ca(&path, client_names)?),
        None => None,
    };
    let oauth = oauth_issuer.map(|url| v1::OauthIssuer { url, scope: oauth_scope });

    let command = set_environment_command(v1::Environment {
        name,
        staleness_max_ms: staleness_max,
        when_stale: v1::WhenStale::from(when_stale).into(),
        logins: Some(v1::LoginOptions { certificates, oauth }),
        protected,
        console_connect,
        console_query: console_query.unwrap_or(false),
    });

    let mut admin = client::connect(settings).await?;
    let reply = client::submit(&mut admin, command).await?;
    print_submit_result(settings, &message, reply)
}

fn read_client_ca(path: &Path, names: ClientNames) -> Result<v1::CertificateLogin> {
    let names = match names {
        ClientNames::Uri => v1::CertificateNames::Uri,
        ClientNames::UriOrCommonName => v1::CertificateNames::UriOrCommonName,
    };
    let ca_pem = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    Ok(v1::CertificateLogin { ca_pem, names: names.into() })
}

impl From<StaleBehavior> for v1::WhenStale {
    fn from(behavior: StaleBehavior) -> Self {
        match behavior {
            StaleBehavior::Refuse => Self::Refuse,
            StaleBehavior::ReadOnly => Self::ReadOnly,
            StaleBehavior::GoOn => Self::GoOn,
        }
    }
}

/// The default maximum age of an edge's configuration, in milliseconds.
pub(crate) const STALENESS_MAX_MS: u64 = 3_600 * 1_000;

/// Returns an environment with the default settings.
pub(crate) fn default_environment(name: &str) -> v1::Environment {
    v1::Environment {
        name: name.to_owned(),
        staleness_max_ms: STALENESS_MAX_MS,
        when_stale: v1::WhenStale::ReadOnly.into(),
        ..v1::Environment::default()
    }
}

/// Builds the command that adds or replaces an environment.
pub(crate) fn set_environment_command(environment: v1::Environment) -> Command {
    Command::AddEnvironment(v1::AddEnvironment { environment: Some(environment) })
}
