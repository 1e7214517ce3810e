//! Conversions between protobuf messages and model types.
//!
//! Every field is destructured by name, so that a new field breaks the build. Unknown values are
//! errors.

use std::collections::BTreeMap;

use writ_model::config::{
    ClassificationSource, ColumnClassification, ConnectionPooling, CredentialRef, Database,
    DatabaseEngine, Environment, PolicyFile, StaleConfigAction, TokenKey, UpstreamTls,
};
use writ_model::credential::{ClientCertificate, CloudCredential, VaultRef};
use writ_model::ids::IdError;
use writ_model::label::LabelMode;
use writ_model::limited_role::RoleSettings;
use writ_model::login::LoginOptions;
use writ_model::mask::DocumentKeys;
use writ_model::role::RoleRule;
use writ_model::server::SessionAttrs;
use writ_model::{ColumnRef, DurationMs, Principal, Tag};

use crate::v1;

/// The reason that a message cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// A field contains an invalid identifier.
    #[error("{field}: {source}")]
    Id {
        /// The field's name.
        field: &'static str,
        /// The parse error.
        source: IdError,
    },
    /// A required field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A number or enum value that this version does not know.
    #[error("{field} {}", describe_invalid_enum_value(*.value))]
    Unknown {
        /// The field's name.
        field: &'static str,
        /// The field's value.
        value: i64,
    },
    /// A string or byte value that this version cannot parse.
    #[error("{field}: {reason}; the sender may be newer than this process")]
    Word {
        /// The field's name.
        field: &'static str,
        /// The reason that the value is invalid.
        reason: String,
    },
}

/// An absent field arrives as 0.
fn describe_invalid_enum_value(value: i64) -> String {
    match value {
        0 => "is required".to_owned(),
        _ => format!("has the unknown value {value}; the sender may be newer than this process"),
    }
}

/// Returns a function that converts the parse error of `field`.
fn word_error<E: std::fmt::Display>(field: &'static str) -> impl Fn(E) -> ConvertError {
    move |error| ConvertError::Word { field, reason: error.to_string() }
}

/// Parses the name of a database's engine.
pub fn parse_engine(text: &str) -> Result<DatabaseEngine, ConvertError> {
    text.parse::<DatabaseEngine>().map_err(word_error("database.engine"))
}

/// Parses `target_session_attrs`. A request may leave it empty.
fn parse_session_attrs(text: &str) -> Result<SessionAttrs, ConvertError> {
    if text.is_empty() {
        return Ok(SessionAttrs::Any);
    }
    text.parse::<SessionAttrs>().map_err(word_error("database.target_session_attrs"))
}

/// Parses the session label setting. A request may leave it empty.
fn parse_label_mode(text: &str) -> Result<LabelMode, ConvertError> {
    if text.is_empty() {
        return Ok(LabelMode::None);
    }
    text.parse::<LabelMode>().map_err(word_error("database.label"))
}

fn parse_role_rule(text: &str) -> Result<RoleRule, ConvertError> {
    text.parse::<RoleRule>().map_err(word_error("database.roles"))
}

pub(crate) fn parse_id<T: std::str::FromStr<Err = IdError>>(
    field: &'static str,
    text: &str,
) -> Result<T, ConvertError> {
    text.parse().map_err(|source| ConvertError::Id { field, source })
}

impl TryFrom<v1::Principal> for Principal {
    type Error = ConvertError;
    fn try_from(wire: v1::Principal) -> Result<Self, ConvertError> {
        let v1::Principal {
            id,
            display_name,
            groups,
            on_behalf_of,
            disabled,
            token_generation,
            temporary,
        } = wire;

        let id = parse_id("principal.id", &id)?;
        let groups = groups
            .iter()
            .map(|group| parse_id("principal.groups", group))
            .collect::<Result<_, _>>()?;
        // The wire format uses an empty string for a principal that acts for nobody else.
        let on_behalf_of = match on_behalf_of.as_str() {
            "" => None,
            other_id => Some(parse_id("principal.on_behalf_of", other_id)?),
        };
        let temporary = temporary.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;

        Ok(Self { id, display_name, groups, on_behalf_of, disabled, token_generation, temporary })
    }
}

impl From<&Principal> for v1::Principal {
    fn from(model: &Principal) -> Self {
        let Principal {
            id,
            display_name,
            groups,
            on_behalf_of,
            disabled,
            token_generation,
            temporary,
        } = model;
        Self {
            id: id.to_string(),
            display_name: display_name.clone(),
            groups: groups.iter().map(ToString::to_string).collect(),
            on_behalf_of: on_behalf_of.as_ref().map(ToString::to_string).unwrap_or_default(),
            disabled: *disabled,
            token_generation: *token_generation,
            temporary: temporary.iter().map(Into::into).collect(),
        }
    }
}

fn credential_from_wire(wire: Option<v1::CredentialRef>) -> Result<CredentialRef, ConvertError> {
    use v1::credential_ref::From;
    match wire.and_then(|w| w.from) {
        Some(From::File(name)) => Ok(CredentialRef::File(name)),
        Some(From::Variable(name)) => Ok(CredentialRef::Variable(name)),
        Some(From::Vault(name)) => name
            .parse::<VaultRef>()
            .map(CredentialRef::Vault)
            .map_err(word_error("database.credential.vault")),
        Some(From::Cloud(name)) => CloudCredential::try_from(name)
            .map(CredentialRef::Cloud)
            .map_err(word_error("database.credential.cloud")),
        Some(From::None(_)) => Ok(CredentialRef::None),
        None => Err(ConvertError::Missing("database.credential")),
    }
}

impl From<&CredentialRef> for v1::CredentialRef {
    fn from(model: &CredentialRef) -> Self {
        use v1::credential_ref::From as Credential;
        let from = match model {
            CredentialRef::File(name) => Credential::File(name.clone()),
            CredentialRef::Variable(name) => Credential::Variable(name.clone()),
            CredentialRef::Vault(reference) => Credential::Vault(reference.to_string()),
            CredentialRef::Cloud(source) => Credential::Cloud(source.to_string()),
            CredentialRef::None => Credential::None(true),
        };
        Self { from: Some(from) }
    }
}

/// Returns the settings of a database's limited roles. They are on unless the entry declines them or maps its own roles.
fn role_settings_from_wire(wire: &v1::Database) -> Result<Option<Box<RoleSettings>>, ConvertError> {
    let has_options = !wire.role_prefix.is_empty() || wire.role_secret.is_some();
    if wire.no_roles || (!wire.roles.is_empty() && !has_options) {
        return Ok(None);
    }

    let mut settings = RoleSettings::for_database(&wire.name, parse_engine(&wire.engine)?);
    if !wire.role_prefix.is_empty() {
        settings.prefix.clone_from(&wire.role_prefix);
    }
    if wire.role_secret.is_some() {
        settings.secret = Some(credential_from_wire(wire.role_secret.clone())?);
    }
    Ok(Some(Box::new(settings)))
}

impl TryFrom<v1::Database> for Database {
    type Error = ConvertError;
    /// Converts a database's configuration from its wire format. Fails on a value that is unknown
    /// or out of range.
    fn try_from(wire: v1::Database) -> Result<Self, ConvertError> {
        let limited_roles = role_settings_from_wire(&wire)?;
        let v1::Database {
            name,
            environment,
            owner,
            tags,
            host,
            port,
            dbname,
            username,
            credential: credential_ref,
            tls,
            pool_connections_max,
            target_session_attrs,
            label: label_word,
            client_certificate,
            roles,
            no_roles: _,
            role_prefix: _,
            role_secret: _,
            engine,
        } = wire;

        let name = parse_id("database.name", &name)?;
        let environment = parse_id("database.environment", &environment)?;
        let port = u16::try_from(port).map_err(|_| unknown_value_error("database.port", port))?;
        let credential = credential_from_wire(credential_ref)?;

        let tls = match v1::UpstreamTls::try_from(tls) {
            Ok(v1::UpstreamTls::Disable) => UpstreamTls::Disable,
            Ok(v1::UpstreamTls::Require) => UpstreamTls::Require,
            Ok(v1::UpstreamTls::VerifyCa) => UpstreamTls::VerifyCa,
            Ok(v1::UpstreamTls::VerifyFull) => UpstreamTls::VerifyFull,
            Ok(v1::UpstreamTls::Unspecified) | Err(_) => {
                return Err(unknown_value_error("database.tls", tls));
            }
        };

        // A pool size of 0 gives each session its own connection.
        let pooling = match u16::try_from(pool_connections_max) {
            Ok(0) => ConnectionPooling::Session,
            Ok(connections_max) => ConnectionPooling::Transaction { connections_max },
            Err(_) => {
                return Err(unknown_value_error(
                    "database.pool_connections_max",
                    pool_connections_max,
                ));
            }
        };

        Ok(Self {
            name,
            environment,
            owner,
            tags: tags.into_iter().collect::<BTreeMap<_, _>>(),
            host,
            port,
            dbname,
            username,
            credential,
            tls,
            pooling,
            session_attrs: parse_session_attrs(&target_session_attrs)?,
            label: parse_label_mode(&label_word)?,
            client_certificate: client_certificate.map(|files| {
                let v1::ClientCertificate { certificate_file, key_file } = files;
                ClientCertificate { certificate_file, key_file }
            }),
            // These rules assign database roles to principals. Skipping an unparsable one would
            // leave its principal with the login's own role, so it is an error (E2).
            roles: roles.iter().map(|rule| parse_role_rule(rule)).collect::<Result<_, _>>()?,
            limited_roles,
            engine: parse_engine(&engine)?,
        })
    }
}

impl From<&Database> for v1::Database {
    fn from(model: &Database) -> Self {
        let Database {
            name,
            environment,
            owner,
            tags,
            host,
            port,
            dbname,
            username,
            credential,
            tls,
            pooling,
            session_attrs,
            label,
            client_certificate,
            roles,
            limited_roles,
            engine,
        } = model;

        let tls = match tls {
            UpstreamTls::Disable => v1::UpstreamTls::Disable,
            UpstreamTls::Require => v1::UpstreamTls::Require,
            UpstreamTls::VerifyCa => v1::UpstreamTls::VerifyCa,
            UpstreamTls::VerifyFull => v1::UpstreamTls::VerifyFull,
        };
        // A pool size of 0 gives each session its own connection.
        let pool_connections_max = match pooling {
            ConnectionPooling::Session => 0,
            ConnectionPooling::Transaction { connections_max } => u32::from(*connections_max),
        };

        Self {
            name: name.to_string(),
            environment: environment.to_string(),
            owner: owner.clone(),
            tags: tags.clone().into_iter().collect(),
            host: host.clone(),
            port: u32::from(*port),
            dbname: dbname.clone(),
            username: username.clone(),
            credential: Some(credential.into()),
            tls: tls.into(),
            pool_connections_max,
            target_session_attrs: session_attrs.as_str().to_owned(),
            label: label.as_str().to_owned(),
            client_certificate: client_certificate.as_ref().map(|files| {
                let ClientCertificate { certificate_file, key_file } = files.clone();
                v1::ClientCertificate { certificate_file, key_file }
            }),
            roles: roles.iter().map(ToString::to_string).collect(),
            no_roles: limited_roles.is_none(),
            role_prefix: limited_roles.as_ref().map(|it| it.prefix.clone()).unwrap_or_default(),
            role_secret: limited_roles.as_ref().and_then(|it| it.secret.as_ref()).map(Into::into),
            engine: engine.as_str().to_owned(),
        }
    }
}

impl TryFrom<v1::ColumnClassification> for ColumnClassification {
    type Error = ConvertError;
    fn try_from(wire: v1::ColumnClassification) -> Result<Self, ConvertError> {
        let v1::ColumnClassification {
            schema,
            relation,
            column,
            tag,
            confidence_percent,
            reason,
            source,
            untrusted: _,
            other_tags,
            harmless_keys,
            filled_from,
            position,
            type_category,
        } = wire;

        // An empty tag means that the column was examined and is not sensitive.
        let tag = match tag.as_str() {
            "" => None,
            text => Some(parse_id::<Tag>("classification.tag", text)?),
        };
        let other_tags = other_tags
            .iter()
            .map(|text| parse_id::<Tag>("classification.other_tags", text))
            .collect::<Result<_, _>>()?;
        let source = match v1::ClassificationSource::try_from(source) {
            Ok(v1::ClassificationSource::Detected) => ClassificationSource::Detected,
            Ok(v1::ClassificationSource::Override) => ClassificationSource::Override,
            Ok(v1::ClassificationSource::Unspecified) | Err(_) => {
                return Err(unknown_value_error("classification.source", source));
            }
        };

        // The edge writes these keys into SQL. A key that is left out stays masked.
        let valid_keys = harmless_keys.into_iter().filter(|key| DocumentKeys::is_valid_path(key));
        let harmless = valid_keys.take(DocumentKeys::HARMLESS_MAX).collect();

        let filled_from = filled_from
            .into_iter()
            .take(writ_model::config::FILLED_FROM_MAX)
            .map(ColumnRef::from)
            .collect();

        let position = u16::try_from(position).unwrap_or(u16::MAX);
        let definition = type_category
            .chars()
            .next()
            .map(|type_category| writ_model::config::ColumnDefinition { position, type_category });

        // A confidence above 100 percent is clamped instead of refused.
        let confidence_percent = u8::try_from(confidence_percent).unwrap_or(100).min(100);

        Ok(Self {
            column: ColumnRef { schema, relation, column },
            tag,
            other_tags,
            keys: DocumentKeys { harmless, ..DocumentKeys::default() },
            filled_from,
            definition,
            pseudonym_length: None,
            confidence_percent,
            reason,
            source,
        })
    }
}

impl From<&ColumnClassification> for v1::ColumnClassification {
    fn from(model: &ColumnClassification) -> Self {
        let ColumnClassification {
            column,
            tag,
            other_tags,
            keys,
            filled_from,
            definition,
            pseudonym_length: _,
            confidence_percent,
            reason,
            source,
        } = model;
        let filled_from = filled_from.iter().map(Into::into).collect();

        Self {
            schema: column.schema.clone(),
            relation: column.relation.clone(),
            column: column.column.clone(),
            tag: tag.as_ref().map(ToString::to_string).unwrap_or_default(),
            other_tags: other_tags.iter().map(ToString::to_string).collect(),
            harmless_keys: keys.harmless.iter().cloned().collect(),
            filled_from,
            position: definition.map_or(0, |it| u32::from(it.position)),
            type_category: definition.map(|it| it.type_category.to_string()).unwrap_or_default(),
            confidence_percent: u32::from(*confidence_percent),
            reason: reason.clone(),
            untrusted: false,
            source: match source {
                ClassificationSource::Detected => v1::ClassificationSource::Detected,
                ClassificationSource::Override => v1::ClassificationSource::Override,
            }
            .into(),
        }
    }
}

impl TryFrom<v1::Environment> for Environment {
    type Error = ConvertError;
    /// Converts an environment's settings from their wire format. `when_stale` says what an edge
    /// does once its configuration is older than the staleness limit.
    fn try_from(wire: v1::Environment) -> Result<Self, ConvertError> {
        let v1::Environment {
            name,
            staleness_max_ms,
            when_stale,
            logins,
            protected,
            console_connect,
            console_query,
        } = wire;

        let name = parse_id("environment.name", &name)?;
        let logins = logins.unwrap_or_default().try_into()?;
        let when_stale = match v1::WhenStale::try_from(when_stale) {
            Ok(v1::WhenStale::Refuse) => StaleConfigAction::Refuse,
            Ok(v1::WhenStale::ReadOnly) => StaleConfigAction::ReadOnly,
            Ok(v1::WhenStale::GoOn) => StaleConfigAction::GoOn,
            Ok(v1::WhenStale::Unspecified) | Err(_) => {
                return Err(unknown_value_error("environment.when_stale", when_stale));
            }
        };

        // The wire format defines both optional flags as true when they are absent.
        let protected = protected.unwrap_or(true);
        let console = writ_model::login::ConsoleFeatures {
            connect: console_connect.unwrap_or(true),
            query: console_query,
        };

        Ok(Self {
            protected,
            console,
            name,
            staleness_max: DurationMs(staleness_max_ms),
            logins,
            when_stale,
        })
    }
}

impl From<&Environment> for v1::Environment {
    fn from(model: &Environment) -> Self {
        let Environment { name, staleness_max, when_stale, logins, protected, console } = model;
        Self {
            console_connect: (!console.connect).then_some(false),
            console_query: console.query,
            protected: Some(*protected),
            name: name.to_string(),
            staleness_max_ms: staleness_max.0,
            logins: (*logins != LoginOptions::default()).then(|| logins.into()),
            when_stale: match when_stale {
                StaleConfigAction::Refuse => v1::WhenStale::Refuse,
                StaleConfigAction::ReadOnly => v1::WhenStale::ReadOnly,
                StaleConfigAction::GoOn => v1::WhenStale::GoOn,
            }
            .into(),
        }
    }
}

impl From<v1::PolicyFile> for PolicyFile {
    fn from(wire: v1::PolicyFile) -> Self {
        let v1::PolicyFile { name, text } = wire;
        Self { name, text }
    }
}

impl From<&PolicyFile> for v1::PolicyFile {
    fn from(model: &PolicyFile) -> Self {
        let PolicyFile { name, text } = model;
        Self { name: name.clone(), text: text.clone() }
    }
}

impl From<v1::TokenKey> for TokenKey {
    fn from(wire: v1::TokenKey) -> Self {
        let v1::TokenKey { id, ed25519_public } = wire;
        Self { id, ed25519_public }
    }
}

impl From<&TokenKey> for v1::TokenKey {
    fn from(model: &TokenKey) -> Self {
        let TokenKey { id, ed25519_public } = model;
        Self { id: id.clone(), ed25519_public: ed25519_public.clone() }
    }
}

/// Returns the error for a number that `field` cannot have.
pub(crate) fn unknown_value_error(field: &'static str, value: impl Into<i64>) -> ConvertError {
    ConvertError::Unknown { field, value: value.into() }
}
