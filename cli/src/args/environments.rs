//! Arguments of `writ environments`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::parse_duration_ms;

#[derive(Debug, Subcommand)]
pub(crate) enum EnvironmentsCommand {
    /// List the environments of the databases that you may connect to
    List,
    /// Add an environment, or replace the settings of an existing one
    ///
    /// Options that you omit are reset to their defaults.
    Add(AddEnvironment),
}

#[derive(Debug, Args)]
pub(crate) struct AddEnvironment {
    /// Name of the environment, such as prod
    pub(crate) name: String,
    /// Whether DDL and large changes need an approval under the default policy [default: true]
    #[arg(long, value_name = "BOOL")]
    pub(crate) protected: Option<bool>,
    /// Whether the console issues tokens for database clients [default: true]
    #[arg(long, value_name = "BOOL")]
    pub(crate) console_connect: Option<bool>,
    /// Whether the console runs SQL; results then pass through the control plane [default: false]
    #[arg(long, value_name = "BOOL")]
    pub(crate) console_query: Option<bool>,
    /// Maximum age of an edge's configuration before it counts as stale
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms, default_value = "1h")]
    pub(crate) staleness_max: u64,
    /// What an edge does when its configuration is stale
    #[arg(long, default_value = "read-only")]
    pub(crate) when_stale: StaleBehavior,
    /// CA certificates to trust for client certificate authentication (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) client_ca: Option<PathBuf>,
    /// Which name in a client certificate identifies the principal
    #[arg(long, default_value = "uri", requires = "client_ca")]
    pub(crate) client_names: ClientNames,
    /// OAuth issuer from which clients get tokens for OAUTHBEARER authentication
    #[arg(long, value_name = "URL")]
    pub(crate) oauth_issuer: Option<String>,
    /// OAuth scope that clients request from the issuer
    #[arg(long, default_value = "openid", requires = "oauth_issuer")]
    pub(crate) oauth_scope: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClientNames {
    /// Only a `writ://principal/KIND:NAME` URI among the subject alternative names
    Uri,
    /// That URI, or the common name if there is no such URI
    UriOrCommonName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StaleBehavior {
    /// Refuse all statements
    Refuse,
    /// Allow only reads
    ReadOnly,
    /// Keep serving with the last known configuration
    GoOn,
}
