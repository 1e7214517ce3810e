//! Creates the components that the edge's tasks share, and connects them to the control plane and the lake.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_audit::UNNUMBERED_ID_BYTES;
use writ_model::config::EdgeConfig;
use writ_node::usage::process_name;
use writ_node::{FollowPorts, NodeConfig, NodeIdentity, peer, start_follower};
use writ_proto::v1;

use super::sockets::EdgeSockets;
use super::{EdgePorts, EdgeProcessConfig};
use crate::accept::ClientAcceptor;
use crate::accept::authenticator::Authenticator;
use crate::accept::tls::ServerTlsProvider;
use crate::control_plane::approvals::ApprovalClient;
use crate::control_plane::commands::{CommandTargets, run_command_loop};
use crate::control_plane::shared_usage::SharedUsage;
use crate::database::CensusPorts;
use crate::database::registry::DatabaseRegistry;
use crate::drain::DrainController;
use crate::engines::{self, ClientPort};
use crate::health::{EdgeHealth, database_errors, databases_behind_pooler, unready_databases};
use crate::limits::ResourceLimiter;
use crate::login::{LoginService, PENDING_HANDSHAKES_MAX, SCRIPT_CHECKS_MAX};
use crate::mask_key::MaskKey;
use crate::open_sessions::registry::{SessionEvent, SessionRegistry};
use crate::spool::directories::{self, SpoolDirectories};
use crate::spool::journal::SpoolJournal;
use crate::spool::shipper::{self, ShipPorts, ShipStatus};
use crate::spool::{Spool, SpoolRecoveryReport, backlog};
use crate::start_error::StartError;
use crate::supervision::SessionServices;
use crate::takeover::cancel_router::CancelRouter;
use crate::telemetry::metrics::EdgeMetrics;
use crate::telemetry::{SpanExporter, Telemetry};
use crate::upstream::CredentialSources;

/// Time that an edge with a new, empty spool waits for the lake to report its last sequence number.
const LAKE_FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of a spool segment file, in bytes. The largest record must fit in one segment.
const SEGMENT_BYTES: u64 = 32 * 1024 * 1024;

/// The shared components of a starting edge.
pub(super) struct EdgeComponents {
    pub(super) config: EdgeProcessConfig,
    ports: EdgePorts,
    pub(super) identity: watch::Sender<Arc<NodeIdentity>>,
    pub(super) metrics: Arc<EdgeMetrics>,
    pub(super) traces: Option<SpanExporter>,
    spools: SpoolDirectories,
    pub(super) spool: Spool,
    recovered: SpoolRecoveryReport,
    journal: SpoolJournal,
    ship_status: watch::Sender<ShipStatus>,
    pub(super) stop_shipping: CancellationToken,
    sessions: Arc<SessionRegistry>,
    limits: Arc<ResourceLimiter>,
    pub(super) drain: Arc<DrainController>,
    pub(super) databases: Arc<DatabaseRegistry>,
    /// The background tasks. Dropping them aborts them.
    pub(super) tasks: JoinSet<()>,
}

impl EdgeComponents {
    /// Opens the spool and the other state in the data directory.
    pub(super) fn open(
        config: EdgeProcessConfig,
        ports: EdgePorts,
        identity: NodeIdentity,
    ) -> Result<Self, StartError> {
        let clock = Arc::clone(&ports.clock);
        let metrics = Arc::new(EdgeMetrics::default());

        // Open the spool, which keeps audit records on disk until they are shipped to the lake.
        let spools = SpoolDirectories {
            data_dir: config.data_dir.clone(),
            source: config.name.to_string(),
            bytes_max: config.spool_bytes_max,
            segment_bytes: SEGMENT_BYTES.min(config.spool_bytes_max / 4),
        };
        let (spool, recovered) = spools.open_first_unlocked_spool()?;

        let (telemetry, traces) = start_trace_exporter(&config, &ports, &metrics)?;
        let journal = SpoolJournal::new(spool.clone(), Arc::clone(&metrics), telemetry);
        if recovered.torn_bytes > 0 {
            tracing::warn!(
                bytes = recovered.torn_bytes,
                "truncated a partially written record at the end of the audit spool"
            );
        }

        // Create the registries of sessions and of databases.
        let sessions = Arc::new(SessionRegistry::default());
        let drain = Arc::new(DrainController::open(&config.data_dir, Arc::clone(&sessions))?);
        let identity = watch::Sender::new(Arc::new(identity));
        let credentials = CredentialSources::new(config.credentials.clone())
            .map_err(|error| StartError::Vault(error.to_string()))?;

        let databases = Arc::new(DatabaseRegistry::new(
            engines::start_serving,
            classification_reporter(config.control_plane.clone(), identity.subscribe()),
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
                interval: config.watch_settings.census_every,
            },
            config.watch_settings.clone(),
        );

        Ok(Self {
            limits: Arc::new(ResourceLimiter::new(config.limits)),
            ship_status: watch::Sender::default(),
            stop_shipping: CancellationToken::new(),
            tasks: JoinSet::new(),
            config,
            ports,
            identity,
            metrics,
            traces,
            spools,
            spool,
            recovered,
            journal,
            sessions,
            drain,
            databases,
        })
    }

    /// Starts applying the control plane's configuration and commands. Offers of console queries
    /// are passed to `queries`. Returns a receiver for the latest configuration.
    pub(super) fn follow_control_plane(
        &mut self,
        node: NodeConfig,
        sockets: &EdgeSockets,
        queries: mpsc::Sender<v1::QueryOffer>,
    ) -> Result<watch::Receiver<Arc<EdgeConfig>>, StartError> {
        let Self { config, ports, databases, drain, .. } = &*self;
        let identity = NodeIdentity::clone(&self.identity.borrow());
        let follower_ports = self.build_follower_ports(sockets);
        let follower = start_follower(node, identity, follower_ports)?;
        let latest_config = follower.config.clone();
        databases.note_control_plane_contact(*follower.last_contact.borrow());

        // This edge may already have been removed from the fleet. That is applied now, before any
        // client is accepted. The command loop applies a later removal in the same way.
        if let Some(removal) = *follower.removed.borrow() {
            drain.handle_removal_from_fleet(removal);
        }

        // Budget usage is shared with the other edges under a name that is unique to this process.
        let unique_id = (ports.new_session_id)();
        let process = process_name(config.name.as_str(), unique_id.as_str());
        let usage = SharedUsage::open(
            &config.data_dir,
            process,
            databases.ledger(),
            Arc::clone(&ports.clock),
        );

        // A background task applies the control plane's commands to these components.
        let targets = CommandTargets {
            identity: self.identity.clone(),
            databases: Arc::clone(databases),
            sessions: Arc::clone(&self.sessions),
            drain: Arc::clone(drain),
            shipping: self.stop_shipping.clone(),
            queries,
        };
        self.tasks.spawn(run_command_loop(follower, targets, usage));
        Ok(latest_config)
    }

    /// Builds the callbacks with which the control plane's follower applies a new configuration and
    /// reports this edge's status.
    fn build_follower_ports(&self, sockets: &EdgeSockets) -> FollowPorts {
        let databases = Arc::clone(&self.databases);
        let sessions = Arc::clone(&self.sessions);

        FollowPorts {
            clock: Arc::clone(&self.ports.clock),
            apply: Arc::new(move |config| {
                databases.apply_config(&config).map_err(|error| error.to_string())?;
                sessions.end_revoked_sessions(&config);
                sessions.broadcast(|| SessionEvent::Recheck);
                Ok(())
            }),
            heartbeat: self.build_heartbeat_callback(sockets),
        }
    }

    /// Builds the callback that reports this edge's current status to the control plane.
    fn build_heartbeat_callback(
        &self,
        sockets: &EdgeSockets,
    ) -> Arc<dyn Fn() -> v1::EdgeHeartbeat + Send + Sync> {
        let listeners = client_listeners(sockets);
        let mcp_url =
            self.config.mcp.as_ref().map(|mcp| mcp.settings.url.clone()).unwrap_or_default();

        // The callback outlives `self`, so it needs its own handles.
        let drain = Arc::clone(&self.drain);
        let shipping = self.ship_status.subscribe();
        let databases = Arc::clone(&self.databases);
        let sessions = Arc::clone(&self.sessions);
        let metrics = Arc::clone(&self.metrics);
        let spool = self.spool.clone();
        let clock = Arc::clone(&self.ports.clock);
        let last_gap = last_audit_gap_time_getter(Arc::clone(&metrics), Arc::clone(&clock));
        let lag = backlog::LagMeter::default();

        Arc::new(move || {
            let (epoch, mut unreachable_databases) = unready_databases(&databases);
            unreachable_databases.truncate(writ_proto::UNREACHABLE_DATABASES_MAX);

            // In this order, a drained edge without sessions has already written all of its records.
            let drain_event = drain.drain_event();
            let session_count = sessions.count() as u64;
            let stats = spool.stats();
            let now = clock();

            v1::EdgeHeartbeat {
                now_micros: now.0,
                audit_lag_ms: lag.measure_lag(stats.acked_seq, stats.last_seq, now).0,
                drain_event,
                sessions: session_count,
                spool_bytes: stats.bytes_used,
                unshipped_records: stats.last_seq.saturating_sub(stats.acked_seq),
                held_statements: metrics.held.get(),
                draining: drain.new_session_refusal_reason().is_some(),
                diverged: shipping.borrow().divergence_description(),
                epoch,
                database_errors: database_errors(&databases, &unreachable_databases),
                behind_pooler: databases_behind_pooler(&databases, &unreachable_databases),
                unreachable_databases,
                credential_digests: sessions.credential_digests(),
                logins: sessions.single_sign_on_logins(),
                listeners: listeners.clone(),
                mcp_url: mcp_url.clone(),
                last_gap_micros: last_gap(),
            }
        })
    }

    /// Builds the services that the sessions of every engine share. `is_takeover` is true if this
    /// process is taking over from a running edge.
    pub(super) fn build_login_service(&self, is_takeover: bool) -> LoginService {
        let Self {
            config, ports, databases, sessions, metrics, spool, journal, drain, limits, ..
        } = self;

        let approvals = ApprovalClient::new(
            config.control_plane.clone(),
            self.identity.subscribe(),
            Arc::clone(&ports.clock),
            Handle::current(),
            is_takeover,
            &config.data_dir,
        );
        let services = SessionServices {
            journal: journal.clone(),
            spool: spool.clone(),
            approvals,
            sessions: Arc::clone(sessions),
            metrics: Arc::clone(metrics),
            clock: Arc::clone(&ports.clock),
            background_runtime: Handle::current(),
            long_step_permits: Arc::new(Semaphore::new(super::core_count())),
        };

        // A semaphore panics if it is given more than `MAX_PERMITS`.
        let session_permit_count = config.sessions_max.min(Semaphore::MAX_PERMITS);
        LoginService {
            databases: Arc::clone(databases),
            sessions: Arc::clone(sessions),
            drain: Arc::clone(drain),
            sessions_max: config.sessions_max,
            session_permits: Arc::new(Semaphore::new(session_permit_count)),
            handshake_permits: Arc::new(Semaphore::new(PENDING_HANDSHAKES_MAX)),
            script_check_permits: Semaphore::new(SCRIPT_CHECKS_MAX),
            limits: Arc::clone(limits),
            services: Arc::new(services),
            new_session_id: Arc::clone(&ports.new_session_id),
            random: Arc::clone(&ports.random),
        }
    }

    pub(super) fn build_acceptor(
        &self,
        login: LoginService,
        mask_key: MaskKey,
    ) -> Result<ClientAcceptor, StartError> {
        let EdgePorts { clock, random, .. } = self.ports.clone();
        let metrics = Arc::clone(&self.metrics);
        let timeout = self.limits.login_timeout();
        Ok(ClientAcceptor {
            tls: ServerTlsProvider::new(self.identity.subscribe(), engines::ALPN_PROTOCOL)
                .map_err(|error| StartError::Tls(error.to_string()))?,
            authenticator: Authenticator::new(Arc::clone(&clock), random, metrics, timeout),
            transport: self.config.transport.clone(),
            cancels: Arc::new(CancelRouter::new(Arc::clone(&self.sessions), clock)),
            mask_key,
            login: Arc::new(login),
        })
    }

    /// Starts shipping audit records to the lake, if there is one, and records the start of this process.
    pub(super) async fn start_auditing(
        &mut self,
        pushed_config: watch::Receiver<Arc<EdgeConfig>>,
    ) -> Result<(), StartError> {
        if let Some(lake) = &self.config.lake_ingest {
            let route =
                shipper::mtls_route_to_lake(self.identity.subscribe(), pushed_config, lake.clone());
            self.start_shipping(route).await?;
        }

        self.journal.record_process_start(
            (self.ports.clock)(),
            self.config.environment.as_str(),
            &self.recovered,
        );
        Ok(())
    }

    async fn start_shipping(&mut self, route: shipper::LakeRoute) -> Result<(), StartError> {
        let Self { tasks, spools, spool, stop_shipping: stop, .. } = self;
        tasks.spawn(directories::ship_orphaned_spools(spools.clone(), route.clone(), stop.clone()));

        let mut status = self.ship_status.subscribe();
        let ports = ShipPorts {
            route,
            status: self.ship_status.clone(),
            metrics: self.metrics.shipper.clone(),
        };
        tasks.spawn(shipper::run(spool.clone(), ports, stop.clone()));

        // Sequence numbers continue from the lake's last record, so a new spool must learn that number
        // before its first write.
        let contact = status.wait_for(|status| *status != ShipStatus::Connecting);
        if self.recovered.is_empty
            && tokio::time::timeout(LAKE_FIRST_CONTACT_TIMEOUT, contact).await.is_err()
        {
            let mut stream_id = [0; UNNUMBERED_ID_BYTES];
            (self.ports.random)(&mut stream_id);
            spools.switch_to_new_stream(spool, stream_id)?;
        }
        Ok(())
    }

    pub(super) fn build_health_source(&self) -> EdgeHealth {
        EdgeHealth {
            databases: Arc::clone(&self.databases),
            spool: self.spool.clone(),
            clock: Arc::clone(&self.ports.clock),
            drain: Arc::clone(&self.drain),
            sessions: Arc::clone(&self.sessions),
            limits: Arc::clone(&self.limits),
        }
    }
}

/// Starts the trace exporter if a collector is configured.
fn start_trace_exporter(
    config: &EdgeProcessConfig,
    ports: &EdgePorts,
    metrics: &EdgeMetrics,
) -> Result<(Option<Telemetry>, Option<SpanExporter>), StartError> {
    let Some(settings) = &config.traces else { return Ok((None, None)) };
    let clock = Arc::clone(&ports.clock);
    let random = Arc::clone(&ports.random);
    let edge = config.name.as_str();
    let environment = config.environment.as_str();
    let started = Telemetry::start(settings, edge, environment, clock, random, metrics);
    let (telemetry, exporter) = started.map_err(|error| StartError::Traces(error.to_string()))?;
    Ok((Some(telemetry), Some(exporter)))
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

fn classification_reporter(
    control_plane: String,
    identity: watch::Receiver<Arc<NodeIdentity>>,
) -> crate::database::registry::ReportPort {
    Arc::new(move |report| {
        let channel = identity.borrow().channel(&control_plane, peer::PeerRole::ControlPlane);
        Box::pin(async move {
            let channel = channel.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
            let mut client = v1::edge_service_client::EdgeServiceClient::new(channel);
            client.report_classification(report).await.map(drop)
        })
    })
}

/// Returns the ports on which the edge accepts clients. The main port is first.
fn client_listeners(sockets: &EdgeSockets) -> Vec<v1::ClientListener> {
    let describe = |port: &ClientPort| v1::ClientListener {
        engine: port.engine.as_str().to_owned(),
        database: port.database.as_ref().map(ToString::to_string).unwrap_or_default(),
        port: port.address.port().into(),
    };
    sockets.clients.iter().map(|(port, _)| describe(port)).collect()
}
