//! The configuration of a control plane node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::net::TcpListener;
use writ_model::DurationMs;
use writ_node::http_listener::HttpConfig;

use crate::console::ConsoleConfig;
use crate::federation::login_checks::LoginTiming;
use crate::federation::node_admission::EnrollmentRule;
use crate::kubernetes::KubernetesApi;
use crate::local_settings::LocalSettings;
use crate::start_error::StartError;

/// The default for [`ControlPlaneConfig::election_timeout`].
pub const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_millis(450);

/// The configuration of a control plane node.
#[derive(Debug, Clone)]
pub struct ControlPlaneConfig {
    /// This node's id in the cluster, starting at 1.
    pub node_id: u64,
    /// The directory that holds all persistent data.
    pub data_dir: PathBuf,
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The host names and IP addresses that clients connect to. They are put into the certificate.
    pub host_names: Vec<String>,
    /// `host:port` of the lake that events are shipped to. `None` disables shipping.
    pub lake_ingest: Option<String>,
    /// Default lifetime of a token, in milliseconds.
    pub token_valid: DurationMs,
    /// The periods of single sign-on and workload identity.
    pub login_timing: LoginTiming,
    /// The identity provider and the first administrator of a new cluster.
    pub first_login: Option<FirstLogin>,
    /// The HTTP listener, which serves the JSON API and SCIM. `None` disables it.
    pub http: Option<HttpConfig>,
    /// The console. `None` disables it.
    pub console: Option<ConsoleConfig>,
    /// `host:port` of the lake's SQL service. Join tokens pass it on to new nodes.
    pub lake_sql: Option<String>,
    /// The `host:port` at which users reach that endpoint, if it differs.
    pub lake_public_address: Option<String>,
    /// Runs the detection rules on that lake while this node is the leader.
    pub run_detections: bool,
    /// The address for `/metrics`, `/livez` and `/readyz`.
    pub metrics_listen: Option<SocketAddr>,
    /// Allows edges and lakes to use this node's host names, because they run on the same machine.
    pub shares_host: bool,
    /// The service accounts whose pods may enroll.
    pub enrollment: Vec<EnrollmentRule>,
    /// The Kubernetes cluster that this node runs in.
    pub kubernetes: Option<KubernetesApi>,
    /// The ConfigMap in that cluster that receives the CA certificate.
    pub ca_config_map: Option<String>,
    /// The timeouts of the gRPC listener's connections.
    pub timeouts: ConnectionTimeouts,
    /// The timeout of the first election after a leader is lost. Raft's other timers follow it.
    pub election_timeout: Duration,
}

/// The timeouts that close idle connections to the gRPC listener.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionTimeouts {
    /// The time that a client has to send the HTTP/2 preface.
    pub preface: Duration,
    /// The lifetime of a connection that does not authenticate. Enrolling or logging in takes one call.
    pub unauthenticated: Duration,
    /// The interval of the HTTP/2 pings that detect dead clients.
    pub keep_alive: Duration,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self {
            preface: writ_node::preface_timeout::PREFACE_WAIT_MAX,
            unauthenticated: Duration::from_secs(15),
            keep_alive: Duration::from_secs(10),
        }
    }
}

impl ControlPlaneConfig {
    /// Returns the address at which other control plane nodes reach this node, given that it
    /// listens on `bound`.
    pub(crate) fn advertised_address(&self, bound: SocketAddr) -> String {
        let host = self.host_names.first().map_or("localhost", String::as_str);
        format!("{host}:{}", bound.port())
    }

    pub(crate) async fn bind_metrics(&self) -> Result<Option<TcpListener>, StartError> {
        let bind = async |address| {
            TcpListener::bind(address)
                .await
                .map_err(|source| StartError::Listen { address, source })
        };
        OptionFuture::from(self.metrics_listen.map(bind)).await.transpose()
    }

    pub(crate) fn local_settings(&self) -> LocalSettings {
        let lake_ingest = self.lake_ingest.clone();
        let lake_sql = self.lake_sql.clone();
        LocalSettings {
            data_dir: self.data_dir.clone(),
            lake_ingest,
            lake_sql,
            lake_public_address: self.lake_public_address.clone(),
        }
    }

    pub(crate) fn console_url(&self) -> Option<String> {
        self.console.as_ref().map(|console| console.url.clone())
    }

    /// Returns the configuration for a single node on loopback with its data under `data_dir`.
    #[must_use]
    pub fn loopback(data_dir: PathBuf, port: u16) -> Self {
        Self {
            node_id: 1,
            data_dir,
            listen: SocketAddr::from(([127, 0, 0, 1], port)),
            host_names: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
            lake_ingest: None,
            token_valid: DEFAULT_TOKEN_LIFETIME,
            login_timing: LoginTiming::default(),
            first_login: None,
            http: None,
            console: None,
            lake_sql: None,
            lake_public_address: None,
            run_detections: true,
            metrics_listen: None,
            shares_host: false,
            enrollment: Vec::new(),
            kubernetes: None,
            ca_config_map: None,
            timeouts: ConnectionTimeouts::default(),
            election_timeout: DEFAULT_ELECTION_TIMEOUT,
        }
    }
}

/// Default lifetime of a token.
pub const DEFAULT_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(12 * 60 * 60);

/// The identity provider and the first administrator of a new cluster. It is ignored once the
/// cluster exists.
#[derive(Debug, Clone)]
pub struct FirstLogin {
    /// The provider's issuer URL, and Writ's client ID there.
    pub provider: Option<(String, String)>,
    /// The administrator's user name, such as `ada@example.com`.
    pub admin: String,
}
