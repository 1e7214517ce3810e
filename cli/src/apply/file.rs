//! The contents of `writ.yaml`, and their conversion to the control plane's messages.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use writ_model::config::{Database, POOL_SIZE_DEFAULT};
use writ_proto::v1;
use writ_proto::v1::add_channel_request::Target;

use crate::args::{
    AddDatabase, PoolingMode, ProviderPreset, RoleChoice, RoleOptions, StaleBehavior, TlsFiles,
    TlsMode,
};
use crate::failure::{Failure, Result, file_error, suggest_for_unknown_field};

/// The start of the name of every environment variable that the file may read.
const SECRET_PREFIX: &str = "WRIT_SECRET_";

/// The desired configuration. Writ leaves alone whatever belongs to a section that is absent.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    pub(super) environments: Option<BTreeMap<String, Option<EnvironmentSpec>>>,
    /// The members of each group.
    pub(super) groups: Option<BTreeMap<String, Vec<String>>>,
    pub(super) identity_providers: Option<BTreeMap<String, ProviderSpec>>,
    pub(super) channels: Option<BTreeMap<String, ChannelSpec>>,
    pub(super) services: Option<Vec<String>>,
    pub(super) agents: Option<BTreeMap<String, Option<AgentSpec>>>,
    /// What each service or group sees and owns.
    pub(super) access: Option<writ_policy::declarations::Declarations>,
    /// The directory with the template files.
    pub(super) templates: Option<PathBuf>,
    /// The directory with the policy files.
    pub(super) policies: Option<PathBuf>,
    pub(super) two_administrators: Option<RuleSpec>,
    /// True if a placeholder may stand for a secret that is not set.
    #[serde(skip)]
    pub(super) is_dry_run: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RuleSpec {
    pub(super) open_groups: Option<std::collections::BTreeSet<String>>,
    pub(super) step_up: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AgentSpec {
    pub(super) on_behalf_of: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EnvironmentSpec {
    pub(super) protected: Option<bool>,
    pub(super) console_connect: Option<bool>,
    #[serde(default)]
    pub(super) console_query: bool,
    pub(super) staleness_max: Option<String>,
    pub(super) when_stale: Option<StaleBehavior>,
    #[serde(default)]
    pub(super) databases: BTreeMap<String, DatabaseSpec>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientCertificateSpec {
    file: String,
    key_file: String,
}

/// The options of `writ databases add`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DatabaseSpec {
    pub(super) owner: String,
    engine: Option<writ_model::config::DatabaseEngine>,
    host: String,
    port: Option<u16>,
    dbname: Option<String>,
    username: String,
    #[serde(flatten)]
    password: PasswordSpec,
    #[serde(flatten)]
    limited_roles: RoleSpec,
    client_certificate: Option<ClientCertificateSpec>,
    tls: Option<TlsMode>,
    tls_ca_file: Option<String>,
    target_session_attrs: Option<String>,
    pooling: Option<PoolingMode>,
    connections_max: Option<std::num::NonZeroU16>,
    label: Option<String>,
    #[serde(default)]
    roles: Vec<String>,
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// The tag of each `SCHEMA.TABLE.COLUMN`.
    #[serde(default)]
    pub(super) columns: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct RoleSpec {
    #[serde(default)]
    no_roles: bool,
    role_prefix: Option<String>,
    role_secret_file: Option<String>,
    role_secret_variable: Option<String>,
    role_secret_from: Option<String>,
}

#[derive(Debug, Deserialize)]
struct PasswordSpec {
    #[serde(rename = "password_file")]
    file: Option<String>,
    #[serde(rename = "password_variable")]
    variable: Option<String>,
    #[serde(rename = "password_from")]
    from: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProviderSpec {
    issuer: String,
    issuer_ca_file: Option<PathBuf>,
    client_id: String,
    /// The environment variable with the client secret.
    client_secret_env: Option<String>,
    #[serde(default)]
    scopes: Vec<String>,
    #[serde(default)]
    omitted_scopes: Vec<String>,
    #[serde(default)]
    authorization_parameters: BTreeMap<String, String>,
    preset: Option<ProviderPreset>,
    name_claim: Option<String>,
    subject_claim: Option<SubjectClaim>,
    groups_claim: Option<String>,
    #[serde(default)]
    required_claims: BTreeMap<String, String>,
    /// For each group in Writ, the provider's groups that grant it.
    #[serde(default)]
    pub(super) groups: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SubjectClaim {
    Sub,
    Oid,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChannelSpec {
    webhook: Option<WebhookSpec>,
    slack: Option<SecretUrlSpec>,
    slack_app: Option<SlackAppSpec>,
    teams: Option<SecretUrlSpec>,
    pagerduty: Option<PagerDutySpec>,
    email: Option<EmailSpec>,
    #[serde(default)]
    environments: Vec<String>,
    #[serde(default)]
    groups: Vec<String>,
    #[serde(default)]
    events: Vec<String>,
    #[serde(default)]
    allow_private: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WebhookSpec {
    url: String,
    secret_env: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretUrlSpec {
    url_env: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PagerDutySpec {
    key_env: String,
    api_url: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SlackAppSpec {
    channel: String,
    bot_token_env: String,
    app_token_env: String,
    api_url: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct EmailSpec {
    smtp: String,
    password_env: Option<String>,
    #[serde(default)]
    no_tls: bool,
    from: String,
    to: Vec<String>,
}

/// Parses YAML. An error starts with the line number, and suggests the nearest key.
pub(crate) fn parse_yaml<T: serde::de::DeserializeOwned>(
    text: &str,
) -> std::result::Result<T, String> {
    serde_saphyr::from_str(text).map_err(|error| {
        let message = error.without_snippet().to_string();
        let message =
            message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
        // This part is advice for programmers.
        let message = message.split(", set DuplicateKeyPolicy").next().unwrap_or(message);
        let line = error.location().map(|at| format!("line {}: ", at.line())).unwrap_or_default();
        format!("{line}{}", suggest_for_unknown_field(message))
    })
}

impl Manifest {
    /// Parses a file's text. An error starts with the line number.
    pub(super) fn parse(text: &str) -> std::result::Result<Self, String> {
        let manifest: Self = parse_yaml(text)?;
        match manifest {
            Self {
                environments: None,
                groups: None,
                identity_providers: None,
                channels: None,
                services: None,
                agents: None,
                access: None,
                templates: None,
                policies: None,
                two_administrators: None,
                ..
            } => Err(
                "the file declares nothing; add a section such as environments, groups or policies"
                    .to_owned(),
            ),
            manifest => Ok(manifest),
        }
    }
}

/// Reads the secrets of one object from environment variables. Secrets are never in the file, so that it can be in
/// version control.
pub(super) struct SecretReader {
    is_dry_run: bool,
    /// The variable for which a placeholder was used.
    pub(super) missing_variable: Option<String>,
}

impl SecretReader {
    pub(super) fn new(is_dry_run: bool) -> Self {
        Self { is_dry_run, missing_variable: None }
    }

    fn read_from_env(&mut self, variable: &str, placeholder: &str) -> Result<String> {
        // C6: the file also says where a secret is sent, so it must not be able to name WRIT_TOKEN.
        if !variable.starts_with(SECRET_PREFIX) {
            return Err(Failure::usage(format!(
                "the file cannot read {variable}; use a variable whose name starts with {SECRET_PREFIX}"
            )));
        }
        match std::env::var(variable).ok().filter(|value| !value.is_empty()) {
            Some(value) => Ok(value),
            None if self.is_dry_run => {
                self.missing_variable = Some(variable.to_owned());
                Ok(placeholder.to_owned())
            }
            None => Err(Failure::usage(format!(
                "set the environment variable {variable} to its secret"
            ))),
        }
    }
}

fn parse_optional<T: FromStr<Err: ToString>>(
    key: &str,
    text: Option<&String>,
) -> Result<Option<T>> {
    let value = text.map(|text| text.parse()).transpose();
    value.map_err(|error: T::Err| Failure::usage(format!("invalid {key}: {}", error.to_string())))
}

impl PasswordSpec {
    fn check_single_source(&self) -> Result<()> {
        match [&self.file, &self.variable, &self.from].into_iter().flatten().count() {
            0 | 1 => Ok(()),
            _ => Err(Failure::usage(
                "set only one of password_file, password_variable and password_from",
            )),
        }
    }
}

impl RoleSpec {
    fn to_choice(&self) -> Result<RoleChoice> {
        let secrets = [&self.role_secret_file, &self.role_secret_variable, &self.role_secret_from];
        let secret_count = secrets.into_iter().flatten().count();
        if secret_count > 1 {
            return Err(Failure::usage(
                "set only one of role_secret_file, role_secret_variable and role_secret_from",
            ));
        }
        if self.no_roles && (secret_count > 0 || self.role_prefix.is_some()) {
            return Err(Failure::usage(
                "no_roles cannot be combined with a role prefix or a role secret",
            ));
        }

        let options = RoleOptions {
            role_prefix: self.role_prefix.clone(),
            role_secret_file: self.role_secret_file.clone(),
            role_secret_variable: self.role_secret_variable.clone(),
            role_secret_from: parse_optional("role_secret_from", self.role_secret_from.as_ref())?,
        };
        Ok(RoleChoice { no_roles: self.no_roles, options, administrator: Default::default() })
    }
}

impl DatabaseSpec {
    /// Validates the settings, and converts them to the database `name` in `environment`.
    pub(super) fn to_model(&self, environment: &str, name: &str) -> Result<Database> {
        self.password.check_single_source()?;

        // The file holds these settings as text.
        let target_session_attrs =
            parse_optional("target_session_attrs", self.target_session_attrs.as_ref())?;
        let password_from = parse_optional("password_from", self.password.from.as_ref())?;
        let label = parse_optional("label", self.label.as_ref())?;
        let mut roles = Vec::new();
        for rule in &self.roles {
            if let Some(role) = parse_optional("role", Some(rule))? {
                roles.push(role);
            }
        }

        // The settings become the options of `writ databases add`, so both have the same rules.
        let certificate = self.client_certificate.as_ref();
        let tls_files = TlsFiles {
            tls_ca_file: self.tls_ca_file.clone(),
            client_certificate_file: certificate.map(|certificate| certificate.file.clone()),
            client_key_file: certificate.map(|certificate| certificate.key_file.clone()),
        };
        let options = AddDatabase {
            name: name.to_owned(),
            environment: environment.to_owned(),
            owner: self.owner.clone(),
            host: self.host.clone(),
            engine: self.engine.unwrap_or(writ_model::config::DatabaseEngine::USER_DEFAULT),
            port: self.port,
            target_session_attrs: target_session_attrs.unwrap_or_default(),
            dbname: self.dbname.clone(),
            username: self.username.clone(),
            password_file: self.password.file.clone(),
            password_variable: self.password.variable.clone(),
            password_from,
            limited_roles: self.limited_roles.to_choice()?,
            files: tls_files,
            tls: self.tls.unwrap_or(TlsMode::VerifyFull),
            pooling: self.pooling.unwrap_or(PoolingMode::Session),
            connections_max: self.connections_max.map_or(POOL_SIZE_DEFAULT, Into::into),
            label: label.unwrap_or_default(),
            roles,
            tags: self.tags.iter().map(|(tag, value)| format!("{tag}={value}")).collect(),
        };

        let database = crate::commands::databases::database_from_args(options)?;
        Database::try_from(database).map_err(|error| Failure::usage(error.to_string()))
    }
}

impl ProviderSpec {
    /// Converts the provider. `directory` is the base of a relative file name.
    pub(super) fn to_proto(
        &self,
        name: &str,
        directory: &Path,
        secrets: &mut SecretReader,
    ) -> Result<v1::IdentityProvider> {
        let ca_pem = match &self.issuer_ca_file {
            Some(path) => std::fs::read_to_string(directory.join(path))
                .map_err(|error| file_error(path, error))?,
            None => String::new(),
        };

        // The file only names the secret's variable. A dry run uses a placeholder if it is not set.
        let placeholder = "unset";
        let client_secret = match &self.client_secret_env {
            Some(variable) => secrets.read_from_env(variable, placeholder)?,
            None => String::new(),
        };

        // Unless the file chooses a claim, only Entra identifies users by `oid`.
        let subject_is_oid = match &self.subject_claim {
            Some(claim) => *claim == SubjectClaim::Oid,
            None => self.preset == Some(ProviderPreset::Entra),
        };

        let provider = v1::IdentityProvider {
            name: name.to_owned(),
            issuer: Some(v1::TokenIssuer { url: self.issuer.clone(), ca_pem }),
            client_id: self.client_id.clone(),
            client_secret,
            scopes: self.scopes.clone(),
            name_claim: self.name_claim.clone().unwrap_or_default(),
            groups_claim: self.groups_claim.clone().unwrap_or_else(|| "groups".to_owned()),
            required_claims: self.required_claims.clone(),
            subject_is_oid,
            omitted_scopes: self.omitted_scopes.clone(),
            authorization_parameters: self.authorization_parameters.clone(),
        };

        Ok(crate::commands::identity_providers::apply_preset_defaults(provider, self.preset))
    }
}

impl ChannelSpec {
    /// Says which secret is used for which server.
    pub(super) fn describe_destination(&self) -> String {
        let webhook = self.webhook.iter().map(|it| format!("{}, with ${}", it.url, it.secret_env));
        let slack = self.slack.iter().map(|it| format!("Slack, at ${}", it.url_env));
        let email = self.email.iter().map(|it| match &it.password_env {
            Some(variable) => format!("{}, with ${variable}", it.smtp),
            None => it.smtp.clone(),
        });
        let app = self.slack_app.iter().map(|it| {
            let server = it.api_url.as_deref().unwrap_or("Slack");
            format!(
                "{} at {server}, with ${} and ${}",
                it.channel, it.bot_token_env, it.app_token_env
            )
        });
        let teams = self.teams.iter().map(|it| format!("Teams, at ${}", it.url_env));
        let pagerduty = self.pagerduty.iter().map(|it| {
            format!("{}, with ${}", it.api_url.as_deref().unwrap_or("PagerDuty"), it.key_env)
        });
        webhook.chain(slack).chain(app).chain(teams).chain(pagerduty).chain(email).collect()
    }

    /// Returns each target that is set, with its secrets read from environment variables. In a dry
    /// run, a well-formed placeholder stands for a variable that is not set.
    fn targets(&self, secrets: &mut SecretReader) -> Result<Vec<Target>> {
        let mut targets = Vec::new();
        if let Some(WebhookSpec { url, secret_env }) = &self.webhook {
            let placeholder_key = STANDARD.encode([0; 32]);
            let key = secrets.read_from_env(secret_env, &placeholder_key)?;
            let encoded_secret = key.trim_start_matches("whsec_");
            let secret = STANDARD.decode(encoded_secret).map_err(|_| {
                Failure::usage(format!(
                    "{secret_env} is not Base64; create a secret with `openssl rand -base64 32`"
                ))
            })?;
            targets.push(Target::Webhook(v1::WebhookTarget { url: url.clone(), secret }));
        }

        // For Slack and Teams, the URL itself is the secret.
        let placeholder_url = "https://127.0.0.1/";
        if let Some(slack) = &self.slack {
            let url = secrets.read_from_env(&slack.url_env, placeholder_url)?;
            targets.push(Target::Slack(v1::SlackTarget { url }));
        }
        if let Some(teams) = &self.teams {
            let url = secrets.read_from_env(&teams.url_env, placeholder_url)?;
            targets.push(Target::Teams(v1::TeamsTarget { url }));
        }

        if let Some(app) = &self.slack_app {
            let bot_token = secrets.read_from_env(&app.bot_token_env, "xoxb-unset")?;
            let app_token = secrets.read_from_env(&app.app_token_env, "xapp-unset")?;
            targets.push(Target::SlackApp(v1::SlackAppTarget {
                conversation: app.channel.clone(),
                bot_token,
                app_token,
                api_url: app.api_url.clone().unwrap_or_default(),
            }));
        }

        if let Some(PagerDutySpec { key_env, api_url }) = &self.pagerduty {
            let placeholder_key = "0".repeat(32);
            let routing_key = secrets.read_from_env(key_env, &placeholder_key)?;
            targets.push(Target::Pagerduty(v1::PagerDutyTarget {
                routing_key,
                url: api_url.clone().unwrap_or_default(),
            }));
        }

        if let Some(email) = &self.email {
            let password = match &email.password_env {
                Some(variable) => secrets.read_from_env(variable, "unset")?,
                None => String::new(),
            };
            targets.push(Target::Email(v1::EmailTarget {
                smtp_url: email.smtp.clone(),
                password,
                plaintext: email.no_tls,
                from: email.from.clone(),
                to: email.to.clone(),
            }));
        }

        Ok(targets)
    }

    /// Returns the request that creates or replaces the channel `name`.
    pub(super) fn to_add_channel_request(
        &self,
        name: &str,
        secrets: &mut SecretReader,
    ) -> Result<v1::AddChannelRequest> {
        let targets = self.targets(secrets)?;
        let Ok([target]) = <[Target; 1]>::try_from(targets) else {
            return Err(Failure::usage(
                "set exactly one of webhook, slack, slack_app, teams, pagerduty and email",
            ));
        };

        // The URL of Slack or Teams is a secret. If it is not set, a dry run uses a loopback
        // address as its placeholder, and that address must be allowed.
        let has_secret_url = self.slack.is_some() || self.teams.is_some();
        let has_placeholder_url = has_secret_url && secrets.missing_variable.is_some();
        let allow_private = self.allow_private || has_placeholder_url;

        let filter = v1::ChannelFilter {
            environments: self.environments.clone(),
            groups: self.groups.clone(),
            events: self.events.clone(),
        };

        Ok(v1::AddChannelRequest {
            name: name.to_owned(),
            target: Some(target),
            filter: Some(filter),
            allow_private,
            replace: true,
        })
    }
}
