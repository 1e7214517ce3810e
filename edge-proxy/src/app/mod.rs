//! The edge's composition root. It opens the listeners, wires the components together and starts
//! the background tasks.

mod components;
mod sockets;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_model::{EdgeId, EnvironmentName, SessionId};
use writ_node::{Clock, NodeConfig, enroll_or_load, metrics_port};
use writ_proto::v1;

use self::components::EdgeComponents;
use self::sockets::{EdgeSockets, publish_control_socket};
use crate::console_queries::QueryRunner;
use crate::database::registry::DatabaseRegistry;
use crate::drain::DrainController;
use crate::engines::{self, PortServices};
use crate::limits::LimitsConfig;
use crate::local_client::LocalConnector;
use crate::mask_key::MaskKey;
use crate::mcp::McpConfig;
use crate::spool::{Spool, backlog};
use crate::supervision::workers::SessionWorkers;
use crate::takeover::predecessor::TakeoverServer;
use crate::takeover::retire::RetirementTask;
use crate::telemetry::metrics::{self, HealthSource};
use crate::telemetry::{self, SpanExporter};
use crate::upstream::CredentialsConfig;

pub use crate::start_error::StartError;

/// The most offers of the console's queries that wait to be claimed.
const QUEUED_QUERY_OFFERS_MAX: usize = 64;

/// The configuration of an edge process.
#[derive(Debug, Clone)]
pub struct EdgeProcessConfig {
    /// The edge's name, which is also the source name in its audit records.
    pub name: EdgeId,
    /// The environment whose databases the edge serves.
    pub environment: EnvironmentName,
    /// Directory for the certificate, the last known good configuration and the spool.
    pub data_dir: PathBuf,
    /// The address of the main port, for PostgreSQL clients and scripts.
    pub listen: SocketAddr,
    /// Host names and IP addresses that clients use to reach the edge.
    pub host_names: Vec<String>,
    /// The control plane's URL, `https://host:port`.
    pub control_plane: String,
    /// Path of the control plane's CA certificate, in PEM format.
    pub ca_file: PathBuf,
    /// Token for enrolling with the control plane. Only the first start needs it.
    pub join_token: Option<String>,
    /// `host:port` of the lake's ingest service. If `None`, records stay in the spool.
    pub lake_ingest: Option<String>,
    /// Maximum size of the spool, in bytes.
    pub spool_bytes_max: u64,
    /// Address that serves `/metrics`, `/livez` and `/readyz`.
    pub metrics_listen: Option<SocketAddr>,
    /// The MCP server for agents. If `None`, the edge has none.
    pub mcp: Option<McpConfig>,
    /// The ways in which clients may connect.
    pub transport: crate::accept::ClientTransport,
    /// Maximum number of concurrent sessions.
    pub sessions_max: usize,
    /// The behavior at startup and shutdown.
    pub restart: RestartConfig,
    /// Resource limits for principals and sessions.
    pub limits: LimitsConfig,
    /// Trace export settings. If `None`, no spans are created.
    pub traces: Option<telemetry::TracingSettings>,
    /// Sources of the passwords that the edge uses to log in to databases.
    pub credentials: CredentialsConfig,
    /// When the edge reads its databases.
    pub watch_settings: crate::database::WatchSettings,
    /// File with the secret for hash masks. If `None`, the edge generates one in its data
    /// directory.
    pub mask_key_file: Option<PathBuf>,
}

/// Settings for replacing one edge process with another.
#[derive(Debug, Clone)]
pub struct RestartConfig {
    /// Grace period for sessions to finish their work at shutdown.
    pub drain_timeout: Duration,
    /// The time for which sessions stay open after another process has taken over.
    pub keep_sessions: Duration,
    /// The longest wait at shutdown for the lake to acknowledge the last records.
    pub flush_timeout: Duration,
    /// Takes over from the process that is serving from this data directory, if there is one.
    pub take_over: bool,
}

/// The edge's injected dependencies: the clock and the sources of randomness.
#[derive(Clone)]
pub struct EdgePorts {
    /// The current time.
    pub clock: Clock,
    /// Generates session ids that are unique across the fleet.
    pub new_session_id: Arc<dyn Fn() -> SessionId + Send + Sync>,
    /// Fills a buffer with cryptographically secure random bytes.
    pub random: crate::login::RandomSource,
    /// The access to the key files in the data directory.
    pub key_files: writ_node::KeyFiles,
}

/// A running edge.
pub struct RunningEdge {
    /// The address on which the edge accepts PostgreSQL clients.
    pub address: SocketAddr,
    /// The address of the metrics listener.
    pub metrics_address: Option<SocketAddr>,
    stop: watch::Sender<bool>,
    stop_shipping: CancellationToken,
    drain: Arc<DrainController>,
    restart: RestartConfig,
    workers: Arc<SessionWorkers>,
    spool: Spool,
    databases: Arc<DatabaseRegistry>,
    traces: Option<SpanExporter>,
    retired: watch::Receiver<bool>,
    tasks: JoinSet<()>,
}

impl RunningEdge {
    /// Shuts down gracefully: refuses new clients, drains the sessions, then stops shipping and
    /// closes the spool.
    pub async fn shutdown(mut self) {
        // The listener stays open during the drain, so that new clients learn why they are refused.
        self.drain.drain_for_shutdown(self.restart.drain_timeout).await;
        let shipped = backlog::wait_until_shipped(&self.spool);
        let _ = tokio::time::timeout(self.restart.flush_timeout, shipped).await;

        self.stop.send_replace(true);
        self.stop_shipping.cancel();
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}

        // Dropping the workers ends any remaining sessions. This must happen before the spool
        // closes.
        drop(self.workers);
        self.databases.shut_down();
        if let Some(traces) = self.traces {
            traces.shut_down().await;
        }

        if let Err(error) = self.spool.close() {
            tracing::error!(%error, "could not close the audit spool cleanly");
        }
    }

    /// Waits until another process has taken over and the last session has ended. The caller should
    /// then call [`RunningEdge::shutdown`].
    pub async fn wait_for_takeover_and_drain(&mut self) {
        if self.retired.wait_for(|retired| *retired).await.is_err() {
            // Nothing can take over any more.
            std::future::pending().await
        }
    }
}

/// Starts an edge.
pub fn start(
    config: EdgeProcessConfig,
    ports: EdgePorts,
) -> BoxFuture<'static, Result<RunningEdge, StartError>> {
    // Rust compiles an `async fn` in each crate that polls it. A boxed one is compiled once, here,
    // where `deploy/build-release` applies its profile.
    Box::pin(start_services(config, ports))
}

/// Starts the edge's components and background tasks, and then begins to accept clients.
async fn start_services(
    config: EdgeProcessConfig,
    ports: EdgePorts,
) -> Result<RunningEdge, StartError> {
    // Open the local resources, and enroll with the control plane if this is the first start.
    writ_node::prepare_data_directory(&config.data_dir)?;
    let sockets = EdgeSockets::open(&config).await?;
    let node = node_config(&config, &ports);
    let identity = enroll_or_load(&node).await?;
    let mask_key = MaskKey::open(
        config.mask_key_file.as_deref(),
        &config.data_dir,
        &*ports.random,
        &ports.key_files,
    )?;
    let mut edge = EdgeComponents::open(config, ports, identity)?;

    // Follow the control plane, which sends the configuration and offers console queries.
    let (offer_sender, query_offers) = tokio::sync::mpsc::channel(QUEUED_QUERY_OFFERS_MAX);
    let pushed_config = edge.follow_control_plane(node, &sockets, offer_sender)?;
    let is_takeover = sockets.handover.offer.is_some();
    let login = edge.build_login_service(is_takeover);
    let acceptor = Arc::new(edge.build_acceptor(login, mask_key)?);

    // Start the threads that run sessions, and the tasks that sessions depend on.
    let workers = Arc::new(SessionWorkers::start(core_count()).map_err(StartError::Threads)?);
    let approvals = acceptor.login.services.approvals.clone();
    edge.tasks.spawn(approvals.run_background_tasks(Arc::clone(&edge.databases)));
    edge.start_auditing(pushed_config).await?;

    // Console queries run in local sessions of this edge.
    let connector = LocalConnector::new(&acceptor, &workers, engines::local_engine);
    let queries = QueryRunner {
        connector: connector.clone(),
        control_plane: edge.config.control_plane.clone(),
        identity: edge.identity.subscribe(),
    };
    edge.tasks.spawn(queries.run(query_offers));

    start_accepting_clients(edge, sockets, connector, workers).await
}

/// Starts a task for each listening socket, and returns the running edge.
///
/// In a restart without downtime, this process first takes over from the running one, which then
/// stops accepting clients. Nothing may fail after that, or no process would serve them.
async fn start_accepting_clients(
    edge: EdgeComponents,
    sockets: EdgeSockets,
    connector: LocalConnector,
    workers: Arc<SessionWorkers>,
) -> Result<RunningEdge, StartError> {
    let acceptor = Arc::clone(&connector.acceptor);
    let health = Arc::new(edge.build_health_source());
    let EdgeComponents { config, drain, mut tasks, .. } = edge;
    // Setting `stop` makes every listener stop accepting.
    let (stop, stopped) = watch::channel(false);
    let metrics_address = sockets.metrics.as_ref().and_then(|listener| listener.local_addr().ok());

    // `offer` is present if a previous process is running. That process may keep its sessions for a
    // while, so their cancel requests are passed on to it.
    if let Some(offer) = sockets.handover.offer {
        let predecessor = offer.complete_takeover(|| health.takeover_readiness()).await?;
        if let Some(predecessor) = predecessor {
            let cancels = Arc::clone(&acceptor.cancels);
            tasks.spawn(async move { cancels.forward_cancels_to_predecessor(predecessor).await });
        }
    }

    // Serve each socket in a task of its own.
    if let Some(listener) = sockets.metrics {
        let router = metrics::router(edge.metrics, Arc::clone(&health) as Arc<dyn HealthSource>);
        tasks.spawn(metrics_port::serve(listener, router, stopped.clone()));
    }
    if let Some(listener) = sockets.mcp {
        let name = config.name.to_string();
        tasks.spawn(listener.serve(name, &config.data_dir, connector.clone(), stopped.clone()));
    }

    let services = PortServices { connector, workers: Arc::clone(&workers), stopped };
    for (port, listener) in sockets.clients {
        tasks.spawn((port.serve)(listener, services.clone()));
    }

    // Let a later process take over from this one in the same way. The task sets `retired` once
    // that has happened and no sessions remain.
    let (retired, retired_seen) = watch::channel(false);
    let takeover_server = TakeoverServer::new(
        config.name.to_string(),
        sockets.handover.descriptors,
        Arc::new(move || health.takeover_readiness()),
    );
    let retiring = RetirementTask {
        server: Arc::new(takeover_server),
        socket: publish_control_socket(sockets.control),
        cancels: Arc::clone(&acceptor.cancels),
        stop: stop.clone(),
        drain: Arc::clone(&drain),
        login: Arc::clone(&acceptor.login),
        keep_sessions: config.restart.keep_sessions,
        drain_timeout: config.restart.drain_timeout,
        retired,
    };
    tasks.spawn(retiring.run());

    Ok(RunningEdge {
        address: sockets.address,
        metrics_address,
        stop,
        stop_shipping: edge.stop_shipping,
        drain,
        restart: config.restart,
        workers,
        spool: edge.spool,
        databases: edge.databases,
        traces: edge.traces,
        retired: retired_seen,
        tasks,
    })
}

fn node_config(config: &EdgeProcessConfig, ports: &EdgePorts) -> NodeConfig {
    NodeConfig {
        kind: v1::NodeKind::Edge,
        name: config.name.to_string(),
        environment: Some(config.environment.clone()),
        host_names: config.host_names.clone(),
        control_plane: config.control_plane.clone(),
        ca_file: config.ca_file.clone(),
        join_token: config.join_token.clone(),
        data_dir: config.data_dir.clone(),
        key_files: ports.key_files.clone(),
    }
}

fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}
