//! Runs the planes as processes. A plane's configuration comes from a TOML file and `WRIT_*`
//! variables, and the plane runs until it receives a shutdown signal.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use writ_model::PrincipalId;

use crate::args::{LakeArgs, LakeCommand};
use crate::failure::{CommandOutcome, Failure, Result, file};
use crate::settings::ClientSettings;

pub(crate) mod backups;
#[cfg(feature = "control-plane")]
mod http;
mod http_options;
#[cfg_attr(not(feature = "lake"), path = "planes/no_lake.rs")]
pub(crate) mod lake;
pub(crate) mod members;
mod sd_notify;
mod startup;

pub(crate) use http_options::is_secure;
pub(crate) use startup::{RunningPlane, compile_policies, default_pack};

/// The contents of `control-plane.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ControlPlaneFile {
    /// This node's ID in the cluster.
    #[serde(default = "first_node")]
    pub(crate) node_id: u64,
    /// The directory for keys, log and state.
    pub(crate) data_dir: PathBuf,
    /// The gRPC listen address.
    pub(crate) listen: SocketAddr,
    /// The host names and addresses at which the node is reached.
    pub(crate) host_names: Vec<String>,
    /// The `host:port` of the lake's ingest endpoint, which receives control events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_ingest: Option<String>,
    /// The default token lifetime, in seconds.
    #[serde(default = "token_valid_seconds")]
    pub(crate) token_valid_seconds: u64,
    /// The lifetime of a token from single sign-on or workload identity, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sso_token_valid_seconds: Option<u64>,
    /// The issuer URL of a new cluster's identity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) oidc_issuer: Option<String>,
    /// Writ's client ID at that provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) oidc_client_id: Option<String>,
    /// The first administrator's user name at that provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_admin: Option<String>,
    /// The listen address for HTTP, which serves SCIM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http_listen: Option<SocketAddr>,
    /// The HTTP listener's certificate chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http_cert_file: Option<PathBuf>,
    /// The HTTP listener's private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http_key_file: Option<PathBuf>,
    /// Allows HTTP without TLS on an address other than loopback, behind a proxy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) http_plaintext: bool,
    /// The console's listen address. It uses the three `http_` options above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_listen: Option<SocketAddr>,
    /// The URL at which browsers reach the console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_url: Option<String>,
    /// The `host:port` of the lake's SQL endpoint, which the console queries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_sql: Option<String>,
}

/// The contents of `edge.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EdgeFile {
    /// The edge's name.
    pub(crate) name: String,
    /// The environment it serves.
    pub(crate) environment: String,
    /// The directory for the certificate, the last known good configuration and the spool.
    pub(crate) data_dir: PathBuf,
    /// The listen address for PostgreSQL clients.
    pub(crate) listen: SocketAddr,
    /// The host names and addresses at which clients reach the edge.
    pub(crate) host_names: Vec<String>,
    /// The control plane's URL, as `https://host:port`.
    pub(crate) control_plane: String,
    /// The control plane's CA.
    pub(crate) ca_file: PathBuf,
    /// The join token. Only needed for enrollment, at the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) join_token: Option<String>,
    /// The `host:port` of the lake's ingest endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_ingest: Option<String>,
    /// Maximum size of the spool, which holds records until the lake has them, in bytes.
    #[serde(default = "spool_bytes_max")]
    pub(crate) spool_bytes_max: u64,
    /// The listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metrics_listen: Option<SocketAddr>,
    /// Allows clients to connect without TLS. Intended for benchmarks on loopback.
    #[serde(default)]
    pub(crate) plaintext: bool,
    /// Maximum number of concurrent sessions.
    #[serde(default = "sessions_max")]
    pub(crate) sessions_max: usize,
    /// The grace period for sessions at shutdown, in seconds.
    #[serde(default = "drain_seconds")]
    pub(crate) drain_seconds: u64,
    /// Interval at which each database server's session counter is read, in seconds.
    #[serde(default = "census_seconds")]
    pub(crate) census_seconds: u64,
    /// Takes over from the running process with the same `data_dir`, if there is one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) take_over: bool,
    /// Maximum number of concurrent sessions per user or service; 0 means no limit. The default is
    /// three quarters of what each database allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sessions_per_principal_max: Option<usize>,
    /// Maximum number of concurrent sessions per agent; 0 means no limit.
    #[serde(default = "sessions_per_agent_max")]
    pub(crate) sessions_per_agent_max: usize,
    /// Maximum statements per second for each user or service; 0 means no limit.
    #[serde(default)]
    pub(crate) statements_per_second: u32,
    /// Maximum statements per second for each agent; 0 means no limit.
    #[serde(default = "statements_per_second_of_agents")]
    pub(crate) statements_per_second_of_agents: u32,
    /// Maximum total size of all sessions' buffers, in bytes; 0 means no limit.
    #[serde(default = "buffer_bytes_max")]
    pub(crate) buffer_bytes_max: usize,
    /// The directory that database credential files must be in.
    #[serde(default = "credentials_dir")]
    pub(crate) credentials_dir: PathBuf,
    /// The address of the Vault server that holds database passwords, as `https://host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) vault_address: Option<String>,
    /// The file that contains the Vault token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) vault_token_file: Option<PathBuf>,
    /// The CA to trust for Vault instead of the system's CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) vault_ca_file: Option<PathBuf>,
    /// The Vault namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) vault_namespace: Option<String>,
    /// The file with the secret key for hash masks. It must be the same on every edge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mask_key_file: Option<PathBuf>,
    /// The OTLP trace collector, as `http://host:port` or `https://host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) otlp_endpoint: Option<String>,
    /// Includes the principal and the client's address in spans.
    #[serde(default = "otlp_people")]
    pub(crate) otlp_people: bool,
    /// The listen address for MCP clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mcp_listen: Option<SocketAddr>,
    /// The URL at which MCP clients reach the edge, as `https://host/mcp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mcp_url: Option<String>,
    /// The MCP listener's certificate chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mcp_cert_file: Option<PathBuf>,
    /// The MCP listener's private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mcp_key_file: Option<PathBuf>,
    /// Allows MCP without TLS on an address other than loopback, behind a proxy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) mcp_plaintext: bool,
    /// The console's URL, where MCP clients are authorized and people confirm statements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_url: Option<String>,
}

/// The contents of `lake.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LakeFile {
    /// The lake's name.
    pub(crate) name: String,
    /// The directory for tables, checkpoints and keys.
    pub(crate) data_dir: PathBuf,
    /// The bucket that stores the lake, as `s3://NAME/PREFIX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bucket: Option<String>,
    /// The listen address for ingesting records from edges.
    pub(crate) ingest_listen: SocketAddr,
    /// The listen address for SQL clients.
    pub(crate) sql_listen: SocketAddr,
    /// The listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metrics_listen: Option<SocketAddr>,
    /// Number of days after ingestion at which records are deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retention_days: Option<u32>,
    /// The reason for a legal hold, which suspends all deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) legal_hold: Option<String>,
    /// The text of a legal hold that has been lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) legal_hold_lifted: Option<String>,
    /// The `host:port` of each worker that large queries are distributed to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) workers: Vec<String>,
    /// The amount of file data that makes up the work of one worker core, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) worker_share_bytes: Option<usize>,
    /// The host names and addresses at which the lake is reached.
    pub(crate) host_names: Vec<String>,
    /// The control plane's URL, as `https://host:port`.
    pub(crate) control_plane: String,
    /// The control plane's CA.
    pub(crate) ca_file: PathBuf,
    /// The join token. Only needed for enrollment, at the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) join_token: Option<String>,
}

/// The contents of `worker.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WorkerFile {
    /// The worker's name.
    pub(crate) name: String,
    /// The directory for the worker's certificate.
    pub(crate) data_dir: PathBuf,
    /// The listen address for the lake and other workers.
    pub(crate) listen: SocketAddr,
    /// The mount point of the lake's table directory.
    pub(crate) tables: PathBuf,
    /// The host names and addresses at which the worker is reached.
    pub(crate) host_names: Vec<String>,
    /// The control plane's URL, as `https://host:port`.
    pub(crate) control_plane: String,
    /// The control plane's CA.
    pub(crate) ca_file: PathBuf,
    /// A join token for a lake. Only needed for enrollment, at the first start.
    #[serde(default)]
    pub(crate) join_token: Option<String>,
}

fn first_node() -> u64 {
    1
}

fn token_valid_seconds() -> u64 {
    12 * 3_600
}

fn otlp_people() -> bool {
    true
}

fn sessions_max() -> usize {
    10_000
}

fn drain_seconds() -> u64 {
    10
}

fn census_seconds() -> u64 {
    60
}

/// Returns the default of `sessions_per_agent_max`. It duplicates the edge's constant, which a
/// build without the edge lacks.
pub(crate) const fn sessions_per_agent_max() -> usize {
    40
}

#[cfg(feature = "edge")]
const _: () = assert!(sessions_per_agent_max() == writ_edge_proxy::limits::SESSIONS_PER_AGENT_MAX);

fn statements_per_second_of_agents() -> u32 {
    500
}

fn buffer_bytes_max() -> usize {
    1024 * 1024 * 1024
}

fn credentials_dir() -> PathBuf {
    "/etc/writ/credentials".into()
}

fn spool_bytes_max() -> u64 {
    1024 * 1024 * 1024
}

/// A configuration file whose options can be overridden by environment variables.
pub(crate) trait ConfigFile: DeserializeOwned {
    /// The variables' prefix. With `WRIT_EDGE_`, `WRIT_EDGE_LISTEN` overrides the option `listen`.
    const PREFIX: &'static str;
    /// The options' names.
    const NAMES: &'static [&'static str];
}

impl ConfigFile for ControlPlaneFile {
    const PREFIX: &'static str = "WRIT_CONTROL_PLANE_";
    const NAMES: &'static [&'static str] = &[
        "node_id",
        "data_dir",
        "listen",
        "host_names",
        "lake_ingest",
        "token_valid_seconds",
        "sso_token_valid_seconds",
        "oidc_issuer",
        "oidc_client_id",
        "first_admin",
        "http_listen",
        "http_cert_file",
        "http_key_file",
        "http_plaintext",
        "console_listen",
        "console_url",
        "lake_sql",
    ];
}

impl ConfigFile for EdgeFile {
    const PREFIX: &'static str = "WRIT_EDGE_";
    const NAMES: &'static [&'static str] = &[
        "name",
        "environment",
        "data_dir",
        "listen",
        "host_names",
        "control_plane",
        "ca_file",
        "join_token",
        "lake_ingest",
        "spool_bytes_max",
        "metrics_listen",
        "plaintext",
        "sessions_max",
        "drain_seconds",
        "census_seconds",
        "take_over",
        "sessions_per_principal_max",
        "sessions_per_agent_max",
        "statements_per_second",
        "statements_per_second_of_agents",
        "buffer_bytes_max",
        "credentials_dir",
        "vault_address",
        "vault_token_file",
        "vault_ca_file",
        "vault_namespace",
        "mask_key_file",
        "otlp_endpoint",
        "otlp_people",
        "mcp_listen",
        "mcp_url",
        "mcp_cert_file",
        "mcp_key_file",
        "mcp_plaintext",
        "console_url",
    ];
}

impl ConfigFile for LakeFile {
    const PREFIX: &'static str = "WRIT_LAKE_";
    const NAMES: &'static [&'static str] = &[
        "name",
        "data_dir",
        "bucket",
        "ingest_listen",
        "sql_listen",
        "metrics_listen",
        "retention_days",
        "legal_hold",
        "legal_hold_lifted",
        "workers",
        "worker_share_bytes",
        "host_names",
        "control_plane",
        "ca_file",
        "join_token",
    ];
}

impl ConfigFile for WorkerFile {
    const PREFIX: &'static str = "WRIT_WORKER_";
    const NAMES: &'static [&'static str] = &[
        "name",
        "data_dir",
        "listen",
        "tables",
        "host_names",
        "control_plane",
        "ca_file",
        "join_token",
    ];
}

/// Reads a configuration file and applies the overrides from environment variables.
pub(crate) fn load<T: ConfigFile>(path: &Path) -> Result<T> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::usage(file(path, error).to_string()))?;
    parse(&text, |name| std::env::var(name).ok())
        .map_err(|problem| Failure::usage(format!("{}: {problem}", path.display())))
}

fn parse<T: ConfigFile>(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> std::result::Result<T, String> {
    let mut table: toml::Table = toml::from_str(text).map_err(|e| e.message().to_owned())?;
    for name in T::NAMES {
        if let Some(value) = variable(&format!("{}{}", T::PREFIX, name.to_uppercase())) {
            table.insert((*name).to_owned(), scalar(value));
        }
    }
    table.try_into().map_err(|e: toml::de::Error| e.message().to_owned())
}

/// Parses a variable's value as TOML (a number or a list, for example), and falls back to a string.
fn scalar(text: String) -> toml::Value {
    let parsed = toml::from_str::<toml::Table>(&format!("value = {text}"));
    parsed.ok().and_then(|mut table| table.remove("value")).unwrap_or(toml::Value::String(text))
}

/// Returns client settings that authenticate with a proof of access to the control plane's keys.
/// The proof allows inviting `id`.
pub(crate) fn on_its_machine(config: &ControlPlaneFile, id: &str) -> Result<ClientSettings> {
    let id = id.parse::<PrincipalId>().map_err(|error| Failure::usage(error.to_string()))?;
    Ok(with_proof(config, startup::machine_proof(&config.data_dir, &id)?))
}

/// Returns client settings that present `proof` to the control plane described by `config`.
fn with_proof(config: &ControlPlaneFile, proof: String) -> ClientSettings {
    let host = config.host_names.first().map_or("localhost", String::as_str);
    let url = format!("https://{host}:{}", config.listen.port());
    ClientSettings::of(url, config.data_dir.join("ca.pem"), proof)
}

/// Runs a control plane node until it receives a shutdown signal.
pub(crate) async fn run_control_plane(config: &Path) -> Result<CommandOutcome> {
    until_ended(startup::start_control_plane(load(config)?).await?).await
}

/// Runs an edge until it receives a shutdown signal.
pub(crate) async fn run_edge(config: &Path, take_over: bool) -> Result<CommandOutcome> {
    let mut file: EdgeFile = load(config)?;
    file.take_over |= take_over;
    until_ended(startup::start_edge(file).await?).await
}

/// Runs a lake or a worker until it receives a shutdown signal, or erases records in a stopped
/// lake.
pub(crate) async fn run_lake(
    settings: &ClientSettings,
    LakeArgs { config, command }: LakeArgs,
) -> Result<CommandOutcome> {
    match command {
        None => until_ended(lake::start(load(&config.unwrap_or_default())?).await?).await,
        Some(LakeCommand::Worker(worker)) => lake::run_worker(load(&worker.config)?).await,
        Some(LakeCommand::Erase(erase)) => lake::erase(settings, &erase).await,
    }
}

/// Starts `plane` in this process from its configuration file.
pub(crate) async fn start(plane: crate::args::DevComponent, config: &Path) -> Result<RunningPlane> {
    match plane {
        crate::args::DevComponent::ControlPlane => {
            startup::start_control_plane(load(config)?).await
        }
        crate::args::DevComponent::Edge => startup::start_edge(load(config)?).await,
        crate::args::DevComponent::Lake => lake::start(load(config)?).await,
    }
}

async fn until_ended(mut running: RunningPlane) -> Result<CommandOutcome> {
    sd_notify::ready();
    let ended = tokio::select! {
        asked = asked_to_end() => Ok(asked?),
        retired = running.retired() => retired,
    };
    running.shutdown().await;
    ended.map(|()| CommandOutcome::Done)
}

/// Waits for SIGINT (Ctrl-C) or SIGTERM.
pub(crate) async fn asked_to_end() -> Result<()> {
    let failed = |error: std::io::Error| Failure::no(format!("cannot wait for signals: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAKE: &str = r#"
        name = "lake-1"
        data_dir = "/d"
        ingest_listen = "127.0.0.1:1"
        sql_listen = "127.0.0.1:2"
        host_names = ["localhost"]
        control_plane = "https://127.0.0.1:3"
        ca_file = "/ca.pem"
    "#;

    #[test]
    fn variables_win_over_the_file() {
        let variable = |name: &str| match name {
            "WRIT_LAKE_SQL_LISTEN" => Some("127.0.0.1:9".to_owned()),
            "WRIT_LAKE_HOST_NAMES" => Some(r#"["a", "b"]"#.to_owned()),
            // What `dev.env` sets for clients is no option, and changes nothing.
            "WRIT_LAKE_URL" => Some("postgresql://…".to_owned()),
            _ => None,
        };
        let lake: LakeFile = parse(LAKE, variable).expect("a configuration");
        assert_eq!(lake.sql_listen.port(), 9);
        assert_eq!(lake.host_names, ["a", "b"]);
        assert_eq!(lake.ingest_listen.port(), 1);
    }

    #[test]
    fn an_unknown_option_is_an_error_that_names_it() {
        let text = format!("{LAKE}\nsql_lisen = \"x\"");
        let problem = parse::<LakeFile>(&text, |_| None).expect_err("a typing error");
        assert!(problem.contains("sql_lisen"), "{problem}");
    }

    #[test]
    fn every_option_of_a_file_can_be_set_by_a_variable() {
        let edge = EdgeFile {
            name: "e".into(),
            environment: "prod".into(),
            data_dir: "/d".into(),
            listen: ([127, 0, 0, 1], 1).into(),
            host_names: vec![],
            control_plane: "https://h:1".into(),
            ca_file: "/c".into(),
            join_token: Some("j".into()),
            lake_ingest: Some("h:2".into()),
            spool_bytes_max: 1,
            metrics_listen: Some(([127, 0, 0, 1], 2).into()),
            plaintext: false,
            sessions_max: 1,
            drain_seconds: 1,
            census_seconds: 1,
            take_over: true,
            sessions_per_principal_max: Some(1),
            sessions_per_agent_max: 1,
            statements_per_second: 1,
            statements_per_second_of_agents: 1,
            buffer_bytes_max: 1,
            credentials_dir: "/s".into(),
            vault_address: Some("https://h:3".into()),
            vault_token_file: Some("/t".into()),
            vault_ca_file: Some("/v".into()),
            vault_namespace: Some("n".into()),
            mask_key_file: Some("/m".into()),
            otlp_endpoint: Some("http://h:3".into()),
            otlp_people: true,
            mcp_listen: Some(([127, 0, 0, 1], 3).into()),
            mcp_url: Some("https://h/mcp".into()),
            mcp_cert_file: Some("/c".into()),
            mcp_key_file: Some("/k".into()),
            mcp_plaintext: true,
            console_url: Some("https://h".into()),
        };
        let table = toml::Table::try_from(&edge).expect("a table");
        let mut names: Vec<&str> = table.keys().map(String::as_str).collect();
        let mut known = EdgeFile::NAMES.to_vec();
        names.sort_unstable();
        known.sort_unstable();
        assert_eq!(names, known);
    }
}
