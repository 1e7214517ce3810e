//! The edge's composition root. It opens the listeners, wires the components together and starts
//! the background tasks.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_audit::UNNUMBERED_ID_BYTES;
use writ_audit::record::RECORD_VERSION;
use writ_model::config::ColumnClassification;
use writ_model::{DatabaseName, EdgeId, EnvironmentName, SessionId};
use writ_node::usage::process_name;
use writ_node::{
    Clock, FollowPorts, NodeConfig, NodeIdentity, enroll_or_load, metrics_port, peer,
    start_follower,
};
use writ_proto::v1;

use crate::accept::acceptor::ClientAcceptor;
use crate::accept::authentication::Authenticator;
use crate::accept::listener::ClientListener;
use crate::control_plane::approvals::ApprovalClient;
use crate::control_plane::commands::run_command_loop;
use crate::control_plane::shared_usage::SharedUsage;
use crate::database::registry::DatabaseRegistry;
use crate::database::{CensusPorts, classifier};
use crate::drain::DrainController;
use crate::health::{EdgeHealth, database_errors, databases_behind_pooler, unready_databases};
use crate::limits::{LimitsConfig, ResourceLimiter};
use crate::login::{LoginService, PENDING_HANDSHAKES_MAX};
use crate::mask_key::MaskKey;
use crate::mcp::{McpConfig, McpListener};
use crate::open_sessions::registry::{SessionEvent, SessionRegistry};
use crate::spool::directories::{self, SpoolDirectories};
use crate::spool::journal::SpoolJournal;
use crate::spool::shipper::{self, ShipPorts, ShipStatus};
use crate::spool::{Spool, backlog};
pub use crate::start_error::StartError;
use crate::start_error::{control_socket_error, listen_error};
use crate::supervision::SessionServices;
use crate::supervision::workers::SessionWorkers;
use crate::takeover::ListenerRole;
use crate::takeover::cancel_router::CancelRouter;
use crate::takeover::control_socket::PendingControlSocket;
use crate::takeover::predecessor::{HandoverDescriptors, TakeoverServer};
use crate::takeover::retire::RetirementTask;
use crate::takeover::successor::{self, TakeoverOffer};
use crate::telemetry::metrics::{self, EdgeMetrics, HealthSource};
use crate::telemetry::{self, SpanExporter, Telemetry};
use crate::upstream::{CredentialSources, CredentialsConfig};

/// Time that an edge with a new, empty spool waits for the lake to report its last sequence number.
const LAKE_FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of unreachable databases that one heartbeat reports.
const REPORTED_UNREACHABLE_MAX: usize = 100;
/// Size of a spool segment file, in bytes. The largest record must fit in one segment.
const SEGMENT_BYTES: u64 = 32 * 1024 * 1024;

/// The configuration of an edge process.
#[derive(Debug, Clone)]
pub struct EdgeProcessConfig {
    /// The edge's name, which is also the source name in its audit records.
    pub name: EdgeId,
    /// The environment whose databases the edge serves.
    pub environment: EnvironmentName,
    /// Directory for the certificate, the last known good configuration and the spool.
    pub data_dir: PathBuf,
    /// Address to listen on for PostgreSQL clients.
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
    pub watching: crate::database::WatchSettings,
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
        let _ = tokio::time::timeout(
            self.restart.flush_timeout,
            backlog::wait_until_shipped(&self.spool),
        )
        .await;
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

    /// Waits until one of the edge's tasks exits, which happens only on a fault.
    pub async fn wait_for_task_exit(&mut self) {
        self.tasks.join_next().await;
    }
}

/// Starts an edge.
pub async fn start(config: EdgeProcessConfig, ports: EdgePorts) -> Result<RunningEdge, StartError> {
    let mut offered = match config.restart.take_over {
        true => successor::request_takeover(&config.data_dir, config.name.as_str()).await?,
        false => None,
    };
    let serving = match offered.as_mut().and_then(TakeoverOffer::take_serving_lock) {
        Some(serving) => serving,
        None => directories::try_serving_lock(&config.data_dir)?
            .ok_or_else(|| StartError::Busy(config.data_dir.clone()))?,
    };
    let mut holdings = HandoverDescriptors::new(serving);
    let listener =
        inherit_or_bind_listener(&mut offered, &mut holdings, ListenerRole::Clients, config.listen)
            .await?;
    let address = listener.local_addr().map_err(|e| listen_error(config.listen, e))?;
    let listener = ClientListener::new(listener).map_err(|e| listen_error(config.listen, e))?;
    let metrics_listener = match config.metrics_listen {
        Some(address) => Some(
            inherit_or_bind_listener(&mut offered, &mut holdings, ListenerRole::Metrics, address)
                .await?,
        ),
        None => None,
    };
    let mcp_listener = match &config.mcp {
        Some(mcp) => {
            let socket = inherit_or_bind_listener(
                &mut offered,
                &mut holdings,
                ListenerRole::Mcp,
                mcp.http.listen,
            );
            Some(McpListener::new(socket.await?, mcp)?)
        }
        None => None,
    };
    let mcp_url = config.mcp.as_ref().map(|mcp| mcp.settings.url.clone()).unwrap_or_default();
    let control = PendingControlSocket::new(&config.data_dir)
        .map_err(|e| control_socket_error(&config.data_dir, e))?;
    let port = address.port();
    let node = node_config(&config);
    let identity = enroll_or_load(&node).await?;
    let mask_key =
        MaskKey::open(config.mask_key_file.as_deref(), &config.data_dir, &*ports.random)?;
    let clock = Arc::clone(&ports.clock);
    let metrics = Arc::new(EdgeMetrics::default());
    let spools = SpoolDirectories {
        data_dir: config.data_dir.clone(),
        source: config.name.to_string(),
        bytes_max: config.spool_bytes_max,
        segment_bytes: SEGMENT_BYTES.min(config.spool_bytes_max / 4),
    };
    let (spool, recovered) = spools.open_first_unlocked_spool()?;
    let mut lone_id = [0; UNNUMBERED_ID_BYTES];
    (ports.random)(&mut lone_id);
    let (telemetry, traces) = start_trace_exporter(&config, &ports, &metrics)?;
    let journal = SpoolJournal::new(spool.clone(), Arc::clone(&metrics), telemetry);
    if recovered.torn_bytes > 0 {
        tracing::warn!(
            bytes = recovered.torn_bytes,
            "truncated a partially written record at the end of the audit spool"
        );
    }
    let sessions = Arc::new(SessionRegistry::default());
    let drain = Arc::new(DrainController::open(&config.data_dir, Arc::clone(&sessions))?);
    let (identity_sent, identity_seen) = watch::channel(Arc::new(identity.clone()));
    let credentials =
        CredentialSources::new(config.credentials.clone()).map_err(StartError::Vault)?;
    let databases = Arc::new(DatabaseRegistry::new(
        classifier::column_classifier(),
        Arc::new(classifier::SensitiveValueDetector::default()),
        classification_reporter(config.control_plane.clone(), identity_seen.clone()),
        Arc::clone(&metrics),
        Arc::new(credentials),
        Handle::current(),
        Arc::clone(&clock),
    ));
    databases.set_override_bindings_dir(&config.data_dir);
    databases.enable_session_census(
        CensusPorts {
            records: journal.database_server_record_sink(&clock),
            process_since: clock(),
            interval: config.watching.census_every,
        },
        config.watching.clone(),
    );
    let (status, mut status_seen) = watch::channel(ShipStatus::default());
    let followed = start_follower(
        node,
        identity,
        build_follower_ports(
            (&ports, port, mcp_url),
            &databases,
            &sessions,
            &metrics,
            &spool,
            &drain,
            &status_seen,
        ),
    )?;
    let config_seen = followed.config.clone();
    databases.note_control_plane_contact(*followed.last_contact.borrow());
    // Apply a known removal before any client is accepted. A later removal takes the same path.
    if let Some(removal) = *followed.removed.borrow() {
        drain.handle_removal_from_fleet(removal);
    }
    let process = process_name(config.name.as_str(), (ports.new_session_id)().as_str());
    let usage =
        SharedUsage::open(&config.data_dir, process, databases.ledger(), Arc::clone(&clock));

    let shared = SessionServices {
        journal: journal.clone(),
        spool: spool.clone(),
        approvals: ApprovalClient::new(
            config.control_plane.clone(),
            identity_seen.clone(),
            Arc::clone(&clock),
            Handle::current(),
            offered.is_some(),
            &config.data_dir,
        ),
        sessions: Arc::clone(&sessions),
        metrics: Arc::clone(&metrics),
        clock: Arc::clone(&clock),
        background: Handle::current(),
    };
    let limits = Arc::new(ResourceLimiter::new(config.limits));
    let cancels = Arc::new(CancelRouter::new(Arc::clone(&sessions), Arc::clone(&clock)));
    let (random, timeout) = (ports.random.clone(), limits.login_timeout());
    let acceptor = Arc::new(ClientAcceptor {
        tls: crate::accept::tls::ServerTlsProvider::new(identity_seen.clone())
            .map_err(StartError::Tls)?,
        authenticator: Authenticator::new(clock.clone(), random, metrics.clone(), timeout),
        transport: config.transport.clone(),
        cancels: Arc::clone(&cancels),
        mask_key,
        login: Arc::new(LoginService {
            databases: Arc::clone(&databases),
            sessions: Arc::clone(&sessions),
            drain: Arc::clone(&drain),
            sessions_max: config.sessions_max,
            session_permits: Arc::new(Semaphore::new(
                config.sessions_max.min(Semaphore::MAX_PERMITS),
            )),
            handshake_permits: Arc::new(Semaphore::new(PENDING_HANDSHAKES_MAX)),
            limits: Arc::clone(&limits),
            services: Arc::new(shared),
            new_session_id: ports.new_session_id,
            random: ports.random,
        }),
    });

    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let workers = Arc::new(SessionWorkers::start(cores).map_err(StartError::Threads)?);
    let (stop, stopped) = watch::channel(false);
    let stop_shipping = CancellationToken::new();
    let mut tasks = JoinSet::new();
    tasks.spawn(
        acceptor.login.services.approvals.clone().run_background_tasks(Arc::clone(&databases)),
    );
    tasks.spawn(run_command_loop(
        followed,
        identity_sent,
        Arc::clone(&databases),
        Arc::clone(&sessions),
        Arc::clone(&drain),
        usage,
        stop_shipping.clone(),
    ));
    // Sequence numbers continue from the lake's last record, so a new spool must learn that number
    // before its first write.
    let started = {
        let journal = journal.clone();
        let environment = config.environment.to_string();
        let clock = Arc::clone(&clock);
        move || journal.record_process_start(clock(), &environment, &recovered)
    };
    let ours = spools.clone();
    match config.lake_ingest {
        Some(lake) => {
            let route =
                shipper::mtls_route_to_lake(identity_seen, config_seen, format!("https://{lake}"));
            tasks.spawn(directories::ship_orphaned_spools(
                spools,
                route.clone(),
                stop_shipping.clone(),
            ));
            let ports = ShipPorts { route, status, metrics: metrics.shipper.clone() };
            tasks.spawn(shipper::run(spool.clone(), ports, stop_shipping.clone()));
            if recovered.fresh {
                let agreed = status_seen.wait_for(|status| *status != ShipStatus::Connecting);
                if tokio::time::timeout(LAKE_FIRST_CONTACT_TIMEOUT, agreed).await.is_err() {
                    ours.switch_to_new_stream(&spool, lone_id)?;
                }
            }
            started();
        }
        None => {
            // No lake is configured. Assume that a future one accepts the current record version.
            spool.set_lake_format_version(RECORD_VERSION);
            started();
        }
    }
    let metrics_address = metrics_listener.as_ref().and_then(|l| l.local_addr().ok());
    let health = Arc::new(EdgeHealth {
        databases: Arc::clone(&databases),
        spool: spool.clone(),
        clock,
        drain: Arc::clone(&drain),
        sessions,
        limits,
    });
    // Initialization is complete. From here on this process serves clients.
    if let Some(offered) = offered
        && let Some(before) = offered.complete_takeover(|| health.takeover_readiness()).await?
    {
        let cancels = Arc::clone(&cancels);
        tasks.spawn(async move { cancels.forward_cancels_to_predecessor(before).await });
    }
    if let Some(listener) = metrics_listener {
        let router = metrics::router(metrics, Arc::clone(&health) as Arc<dyn HealthSource>);
        tasks.spawn(metrics_port::serve(listener, router, stopped.clone()));
    }
    if let Some(listener) = mcp_listener {
        let edge = (config.name.to_string(), &*config.data_dir);
        tasks.spawn(listener.serve(edge, (&acceptor, &workers), stopped.clone()));
    }
    tasks.spawn(listener.run(Arc::clone(&acceptor), Arc::clone(&workers), stopped));
    let (retired, retired_seen) = watch::channel(false);
    let retiring = RetirementTask {
        server: Arc::new(TakeoverServer::new(
            config.name.to_string(),
            holdings,
            Arc::new(move || health.takeover_readiness()),
        )),
        socket: publish_control_socket(control),
        cancels,
        stop: stop.clone(),
        drain: Arc::clone(&drain),
        login: Arc::clone(&acceptor.login),
        keep_sessions: config.restart.keep_sessions,
        drain_timeout: config.restart.drain_timeout,
        retired,
    };
    tasks.spawn(retiring.run());
    Ok(RunningEdge {
        address,
        metrics_address,
        stop,
        stop_shipping,
        drain,
        restart: config.restart,
        workers,
        spool,
        databases,
        traces,
        retired: retired_seen,
        tasks,
    })
}

/// Starts the trace exporter if a collector is configured.
fn start_trace_exporter(
    config: &EdgeProcessConfig,
    ports: &EdgePorts,
    metrics: &EdgeMetrics,
) -> Result<(Option<Telemetry>, Option<SpanExporter>), StartError> {
    let Some(settings) = &config.traces else { return Ok((None, None)) };
    let ports = (Arc::clone(&ports.clock), Arc::clone(&ports.random));
    let (edge, environment) = (config.name.as_str(), config.environment.as_str());
    let started = Telemetry::start(settings, edge, environment, ports, metrics);
    let (telemetry, exporter) = started.map_err(StartError::Traces)?;
    Ok((Some(telemetry), Some(exporter)))
}

/// Moves the takeover socket to its final path. A failure is only logged, because clients already
/// depend on this process.
fn publish_control_socket(control: PendingControlSocket) -> Option<UnixListener> {
    let placed = control.publish();
    let failed = |error: &_| tracing::error!(%error, "could not install the takeover socket; --take-over cannot replace this process");
    placed.inspect_err(failed).ok()
}

/// Returns a listener for `address`: the one inherited from the running process if there is one,
/// otherwise a new one. Keeps a duplicate in `holdings` for the next takeover.
async fn inherit_or_bind_listener(
    offered: &mut Option<TakeoverOffer>,
    holdings: &mut HandoverDescriptors,
    role: ListenerRole,
    address: SocketAddr,
) -> Result<TcpListener, StartError> {
    let failed = |e| listen_error(address, e);
    let listener = match offered.as_mut().and_then(|offered| offered.take_listener(role, address)) {
        Some(listener) => TcpListener::from_std(listener).map_err(failed)?,
        None => bind(address).await?,
    };
    holdings.add_listener(role, address, &listener).map_err(failed)?;
    Ok(listener)
}

async fn bind(address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).await.map_err(|e| listen_error(address, e))
}

fn node_config(config: &EdgeProcessConfig) -> NodeConfig {
    NodeConfig {
        kind: v1::NodeKind::Edge,
        name: config.name.to_string(),
        environment: Some(config.environment.clone()),
        host_names: config.host_names.clone(),
        control_plane: config.control_plane.clone(),
        ca_file: config.ca_file.clone(),
        join_token: config.join_token.clone(),
        data_dir: config.data_dir.clone(),
    }
}

/// Returns a function that gives the time at which the loss of audit records was last noticed, or 0.
fn last_audit_gap_time_getter(
    metrics: Arc<EdgeMetrics>,
    clock: writ_node::Clock,
) -> impl Fn() -> i64 {
    let noticed = parking_lot::Mutex::new((0, 0));
    move || {
        let losses = metrics.records_lost.get() + metrics.spool_losses.get();
        let mut noticed = noticed.lock();
        if losses != noticed.0 {
            *noticed = (losses, clock().0);
        }
        noticed.1
    }
}

fn build_follower_ports(
    (ports, port, mcp_url): (&EdgePorts, u16, String),
    databases: &Arc<DatabaseRegistry>,
    sessions: &Arc<SessionRegistry>,
    metrics: &Arc<EdgeMetrics>,
    spool: &Spool,
    drain: &Arc<DrainController>,
    shipping: &watch::Receiver<ShipStatus>,
) -> FollowPorts {
    let (drain, shipping) = (Arc::clone(drain), shipping.clone());
    let (databases, served) = (Arc::clone(databases), Arc::clone(databases));
    let sessions = Arc::clone(sessions);
    let (metrics, spool, swept) = (Arc::clone(metrics), spool.clone(), Arc::clone(&sessions));
    let last_gap = last_audit_gap_time_getter(Arc::clone(&metrics), Arc::clone(&ports.clock));
    let (lag, clock) = (backlog::LagMeter::default(), Arc::clone(&ports.clock));
    FollowPorts {
        clock: Arc::clone(&ports.clock),
        apply: Arc::new(move |config| {
            databases.apply_config(&config)?;
            swept.end_revoked_sessions(&config);
            swept.broadcast(|| SessionEvent::Recheck);
            Ok(())
        }),
        heartbeat: Arc::new(move || {
            let (epoch, mut unreached) = unready_databases(&served);
            unreached.truncate(REPORTED_UNREACHABLE_MAX);
            let (stats, now) = (spool.stats(), clock());
            v1::EdgeHeartbeat {
                now_micros: now.0,
                audit_lag_ms: lag.measure_lag(stats.acked_seq, stats.last_seq, now).0,
                sessions: sessions.count() as u64,
                spool_bytes: stats.bytes_used,
                held: metrics.held.get(),
                draining: drain.new_session_refusal_reason().is_some(),
                diverged: shipping.borrow().divergence_description(),
                epoch,
                database_errors: database_errors(&served, &unreached),
                behind_pooler: databases_behind_pooler(&served, &unreached),
                unreached,
                grounds: sessions.credential_digests(),
                port: port.into(),
                mcp_url: mcp_url.clone(),
                last_gap_micros: last_gap(),
            }
        }),
    }
}

fn classification_reporter(
    control_plane: String,
    identity: watch::Receiver<Arc<NodeIdentity>>,
) -> crate::database::registry::ReportPort {
    Arc::new(move |database: DatabaseName, columns: Vec<ColumnClassification>| {
        let channel = identity.borrow().channel(&control_plane, peer::PeerRole::ControlPlane);
        Box::pin(async move {
            let channel = channel.map_err(|e| e.to_string())?;
            let classification = v1::DatabaseClassification {
                database: database.to_string(),
                columns: columns.iter().map(Into::into).collect(),
            };
            v1::edge_service_client::EdgeServiceClient::new(channel)
                .report_classification(v1::ReportClassificationRequest {
                    classification: Some(classification),
                })
                .await
                .map(|_| ())
                .map_err(|status| status.message().to_owned())
        })
    })
}
