//! The options in the planes' configuration files.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::KeyOptions;
use crate::args::Plane;

/// The contents of `control-plane.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ControlPlaneFile {
    /// This node's ID in the cluster.
    #[serde(default = "first_node")]
    pub(crate) node_id: u64,
    /// The directory for keys, log and state.
    pub(crate) data_dir: PathBuf,
    /// The options for the key files and for Vault. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) keys: KeyOptions,
    /// The gRPC listen address.
    pub(crate) listen: SocketAddr,
    /// The host names and addresses at which the node is reached.
    pub(crate) host_names: Vec<String>,
    /// The default token lifetime, in seconds.
    #[serde(default = "token_valid_seconds")]
    pub(crate) token_valid_seconds: u64,
    /// The periods of single sign-on. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) single_sign_on: SingleSignOnOptions,
    /// The options that only a new cluster reads. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) bootstrap: BootstrapOptions,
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
    /// The networks of the reverse proxies whose `X-Forwarded-For` header is accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) trusted_proxies: Vec<String>,
    /// The console's listen address. It uses the three `http_` options above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_listen: Option<SocketAddr>,
    /// The URL at which browsers reach the console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) console_url: Option<String>,
    /// The options about the lake. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) lake: LakeOptions,
    /// The listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metrics_listen: Option<SocketAddr>,
    /// Allows edges and lakes to use this node's host names.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) shares_host: bool,
    /// Raft's election timeout, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) election_timeout_ms: Option<u64>,
    /// The settings for running in Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kubernetes: Option<KubernetesOptions>,
}

/// The options of `control-plane.toml` for the periods of single sign-on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SingleSignOnOptions {
    /// The lifetime of a token from single sign-on or workload identity, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sso_token_valid_seconds: Option<u64>,
    /// How long the sessions of a single sign-on login go on while the provider does not answer, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sso_grace_seconds: Option<u64>,
}

/// The first login of a new cluster, in `control-plane.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapOptions {
    /// The issuer URL of a new cluster's identity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) oidc_issuer: Option<String>,
    /// Writ's client ID at that provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) oidc_client_id: Option<String>,
    /// The first administrator's user name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_admin: Option<String>,
}

/// The lake that receives the events, and that the console and the detection rules query, in `control-plane.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LakeOptions {
    /// The `host:port` of the lake's ingest endpoint, which receives control events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_ingest: Option<String>,
    /// The `host:port` of the lake's SQL endpoint, which the console queries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_sql: Option<String>,
    /// The `host:port` at which users reach that endpoint, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lake_public_address: Option<String>,
    /// Runs the detection rules on that lake while this node is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) run_detections: Option<bool>,
}

impl ControlPlaneFile {
    /// Returns the `host:port` at which other nodes reach this one.
    pub(crate) fn address(&self) -> String {
        format!(
            "{}:{}",
            self.host_names.first().map_or("localhost", String::as_str),
            self.listen.port()
        )
    }
}

/// The table `[kubernetes]` in `control-plane.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KubernetesOptions {
    /// The first host name of the node that creates the cluster. All other nodes join it.
    pub(crate) first_node: Option<String>,
    /// The URLs of the cluster's nodes, separated by commas.
    pub(crate) control_plane: String,
    /// The cluster's CA. The file does not exist before the cluster does.
    pub(crate) ca_file: PathBuf,
    /// The ConfigMap that receives the CA certificate.
    pub(crate) ca_config_map: Option<String>,
    /// The service account token with which this node joins.
    pub(crate) workload_token_file: PathBuf,
    /// The directory with this pod's credentials for the API server.
    pub(crate) credentials_dir: PathBuf,
    /// The service accounts whose pods may enroll.
    #[serde(default)]
    pub(crate) enroll: Vec<EnrollOptions>,
}

/// One `[[kubernetes.enroll]]` table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EnrollOptions {
    /// The service account, as `NAMESPACE:NAME`.
    pub(crate) service_account: String,
    /// The kind of node that its pods become.
    pub(crate) kind: Plane,
    /// The environment of an edge.
    pub(crate) environment: Option<String>,
    /// The token issuer of another Kubernetes cluster.
    pub(crate) issuer: Option<String>,
    /// The CA to trust for that issuer instead of the system's CAs.
    pub(crate) issuer_ca_file: Option<PathBuf>,
    /// The text before the pod's name in the node's name.
    #[serde(default)]
    pub(crate) name_prefix: String,
    /// The control plane pod that created the cluster, if it has this service account.
    pub(crate) first_pod: Option<String>,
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
    /// The options for the key files and for Vault. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) keys: KeyOptions,
    /// The listen address for PostgreSQL clients.
    pub(crate) listen: SocketAddr,
    /// The listen address for the clients of each MySQL database, as `NAME=ADDRESS`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) mysql_listen: Vec<String>,
    /// The host names and addresses at which clients reach the edge.
    pub(crate) host_names: Vec<String>,
    /// The control plane's URL, as `https://host:port`.
    pub(crate) control_plane: String,
    /// The control plane's CA.
    pub(crate) ca_file: PathBuf,
    /// The join token. Only needed for enrollment, at the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) join_token: Option<String>,
    /// A Kubernetes service account token, which replaces the join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) workload_token_file: Option<PathBuf>,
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
    /// The networks of the load balancers that send a PROXY header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) proxy_protocol_networks: Vec<String>,
    /// Maximum number of concurrent sessions.
    #[serde(default = "sessions_max")]
    pub(crate) sessions_max: usize,
    /// The grace period for sessions at shutdown, in seconds.
    #[serde(default = "drain_seconds")]
    pub(crate) drain_seconds: u64,
    /// The longest wait at shutdown for the lake to store the last records, in seconds.
    #[serde(default)]
    pub(crate) flush_seconds: u64,
    /// The time for which sessions stay open after another process has taken over, in seconds.
    #[serde(default = "keep_sessions_seconds")]
    pub(crate) keep_sessions_seconds: u64,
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
    /// The time for a client's startup handshake, and again for its authentication, in seconds.
    #[serde(default = "login_timeout_seconds")]
    pub(crate) login_timeout_seconds: u64,
    /// The directory that database credential files must be in.
    #[serde(default = "credentials_dir")]
    pub(crate) credentials_dir: PathBuf,
    /// The secrets and cloud logins that databases may use. A name may end in `*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) credential_sources: Vec<String>,
    /// The database servers that may receive a credential, as `HOST[:PORT]` or `*.DOMAIN[:PORT]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) credential_hosts: Vec<String>,
    /// The time without clients after which the edge disconnects from a database, in seconds; 0 means never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) database_idle_seconds: Option<u64>,
    /// The databases from which it never disconnects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) always_watched: Vec<String>,
    /// The networks of the reverse proxies whose `X-Forwarded-For` header the MCP listener accepts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) trusted_proxies: Vec<String>,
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
    /// The options for the key files and for Vault. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) keys: KeyOptions,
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
    /// The witness policy, which lists the witnesses that cosign the checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) witness_policy: Option<PathBuf>,
    /// The interval between submissions to the witnesses, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) witness_seconds: Option<u64>,
    /// The longest that records wait to be added to the derived tables, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) derive_seconds: Option<u64>,
    /// The nice value of the processes that run queries, relative to the lake's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) query_nice: Option<u8>,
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
    /// A Kubernetes service account token, which replaces the join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) workload_token_file: Option<PathBuf>,
}

/// The contents of `worker.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WorkerFile {
    /// The worker's name.
    pub(crate) name: String,
    /// The directory for the worker's certificate.
    pub(crate) data_dir: PathBuf,
    /// The options for the key files and for Vault. [`super::config_file`] fills them.
    #[serde(flatten, skip_deserializing)]
    pub(crate) keys: KeyOptions,
    /// The listen address for the lake and other workers.
    pub(crate) listen: SocketAddr,
    /// The `host:port` at which they reach it, if it is not the first host name and the port of `listen`.
    #[serde(default)]
    pub(crate) advertised_address: Option<String>,
    /// The listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(default)]
    pub(crate) metrics_listen: Option<SocketAddr>,
    /// The lake's bucket, as `s3://NAME/PREFIX`.
    pub(crate) bucket: String,
    /// The `host:port` of the ingest endpoints of the lake and its standbys, separated by commas.
    pub(crate) lake_ingest: String,
    /// The host names and addresses at which the worker is reached.
    pub(crate) host_names: Vec<String>,
    /// The control plane's URL, as `https://host:port`.
    pub(crate) control_plane: String,
    /// The control plane's CA.
    pub(crate) ca_file: PathBuf,
    /// A join token for a lake. Only needed for enrollment, at the first start.
    #[serde(default)]
    pub(crate) join_token: Option<String>,
    /// A Kubernetes service account token, which replaces the join token.
    #[serde(default)]
    pub(crate) workload_token_file: Option<PathBuf>,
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

fn keep_sessions_seconds() -> u64 {
    12 * 3_600
}

fn login_timeout_seconds() -> u64 {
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
