//! The composition root: the only place that opens listeners, files and clocks.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::type_config::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;
use writ_model::EventSeq;
use writ_node::{Clock, metrics_port};

use crate::approval_expiry::expire_when_due;
use crate::auth::Authenticator;
use crate::bootstrap::bootstrap;
use crate::detections::{Detector, LakeAccess};
use crate::event_shipper::{EventShipper, ShippingCursor, ShippingStatus};
use crate::federation::FederationService;
use crate::federation::login_checks::check_logins;
use crate::federation::node_admission::NodeAdmission;
use crate::fleet::edge_connections::EdgeConnections;
use crate::fleet::{FleetTracker, revocations};
use crate::grpc::admin_handler::AdminHandler;
use crate::grpc::cluster_service::ClusterHandler;
use crate::grpc::edge_service::EdgeHandler;
use crate::grpc::guard::{CallGuard, GuardedHandlers};
use crate::grpc::leader_forwarding::LeaderForwarder;
use crate::grpc::listener::ListenerTls;
use crate::grpc::visibility::DatabaseVisibility;
use crate::grpc::{console, listener};
use crate::http::{HttpListener, scim};
use crate::ids::IdGenerator;
use crate::lake_login::{self, LakeLogin};
use crate::leader::LeaderHandle;
use crate::leader::clock_watch::log_clock_set_backs;
use crate::leader::expiry_notices::announce_expiring_logins;
use crate::local_settings::LocalSettings;
use crate::membership::clone_detection;
use crate::monitoring::NodeMonitor;
use crate::notifications::Notifier;
use crate::pki::keys::ControlPlaneKeys;
use crate::push::ConfigPublisher;
use crate::raft::member_identity::MemberIdentity;
use crate::raft::peer_connector::PeerConnector;
use crate::raft::{Raft, RaftRuntime, RaftStore, ReplicationHandler};
use crate::reviews::ReviewService;
use crate::rotation::KeyRotator;
use crate::{backup, raft, rotation};

pub use writ_control_core::federation::trust::TokenIssuer;
pub use writ_control_core::fleet::workloads::WorkloadRole;

pub use crate::config::{
    ConnectionTimeouts, ControlPlaneConfig, DEFAULT_ELECTION_TIMEOUT, DEFAULT_TOKEN_LIFETIME,
    FirstLogin,
};
pub use crate::console::{ConsoleBackend, ConsoleConfig, ConsoleFactory};
pub use crate::federation::login_checks::LoginTiming;
pub use crate::federation::node_admission::EnrollmentRule;
pub use crate::http::HttpConfig;
pub use crate::ids::RandomSource;
pub use crate::kubernetes::KubernetesApi;
pub use crate::pki::key_files::KeysError;
pub use crate::pki::tokens::TOKEN_LIFETIME_MAX;
pub use crate::ports::{ControlPlanePorts, check_policies_compile};
pub use crate::start_error::StartError;

/// Time that open streams are given to finish during shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running control plane.
pub struct RunningControlPlane {
    /// The address that it listens on.
    pub address: SocketAddr,
    /// The file with the CA certificate, in PEM format.
    pub ca_file: PathBuf,
    /// The file with a token for the first administrator, written at the first start.
    pub admin_token_file: PathBuf,
    raft: Raft,
    closed: watch::Receiver<()>,
    stop: CancellationToken,
    tasks: TaskTracker,
    _threads: RaftRuntime,
}

impl fmt::Debug for RunningControlPlane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningControlPlane")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl RunningControlPlane {
    /// Returns the URL `https://host:port` for `host` and the port that the control plane listens
    /// on.
    #[must_use]
    pub fn url(&self, host: &str) -> String {
        format!("https://{host}:{}", self.address.port())
    }

    /// Waits until the control plane has stopped, on its own or through [`RunningControlPlane::shutdown`].
    pub async fn wait(&self) {
        self.stop.cancelled().await;
    }

    /// Shuts down gracefully: stops accepting connections, ends streams, then closes the log.
    pub async fn shutdown(self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("some tasks did not finish before the shutdown timeout");
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the replicated log did not shut down cleanly");
        }
        drop(self.raft);
        // The store's lock is free once its last user is gone; then the same process may start again.
        let mut closed = self.closed;
        let closed = async { while closed.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, closed).await;
    }
}

/// Starts the control plane and returns once it serves requests.
pub fn start(
    config: ControlPlaneConfig,
    ports: ControlPlanePorts,
) -> BoxFuture<'static, Result<RunningControlPlane, StartError>> {
    // Rust compiles an `async fn` in each crate that polls it. A boxed one is compiled once, here.
    Box::pin(start_services(config, ports))
}

fn prepare_data_directory(config: &ControlPlaneConfig) -> Result<(), StartError> {
    if backup::is_unfinished(&config.data_dir) {
        return Err(StartError::Unrestored(config.data_dir.clone()));
    }
    Ok(writ_node::prepare_data_directory(&config.data_dir)?)
}

fn load_keys(
    config: &ControlPlaneConfig,
    ports: &ControlPlanePorts,
) -> Result<ControlPlaneKeys, StartError> {
    let directory = config.data_dir.join("keys");
    let now = (ports.clock)();
    Ok(ControlPlaneKeys::load_or_generate(&directory, now, &ports.random, &ports.key_files)?)
}

/// Starts a control plane node: its Raft-replicated event log, its servers and its background
/// tasks. `ports` supplies the dependencies that the caller provides, such as the clock and the
/// source of randomness.
async fn start_services(
    config: ControlPlaneConfig,
    ports: ControlPlanePorts,
) -> Result<RunningControlPlane, StartError> {
    // Another part of this process may already have installed the same provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    prepare_data_directory(&config)?;

    // Bind the port first, so that a second control plane fails before it modifies anything.
    let listen_error = |source| StartError::Listen { address: config.listen, source };
    let listener = TcpListener::bind(config.listen).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let (http, console) = crate::http::bind_all(&config).await?;
    let metrics = config.bind_metrics().await?;
    let enrollment_rules = NodeAdmission::new(&config.enrollment, config.kubernetes.as_ref());
    let enrollment_rules = enrollment_rules.map_err(StartError::Enrollment)?;

    // Load this node's log, keys and identity from the data directory.
    let store = Arc::new(RaftStore::open(&config.data_dir.join("raft"), ports.durability)?);
    let keys = Arc::new(load_keys(&config, &ports)?);
    let ids = IdGenerator { random: Arc::clone(&ports.random) };
    let identity = MemberIdentity::load_or_create(&config.data_dir, &store, config.node_id, &ids)?;
    let connector = PeerConnector { keys: Arc::clone(&keys), clock: ports.clock.clone(), identity };

    // Start Raft on its own threads, and create the initial state of a new cluster.
    let raft_runtime = RaftRuntime::new()?;
    let advertised = config.advertised_address(address);
    let start_raft =
        raft::start(Arc::clone(&store), connector.clone(), advertised, config.election_timeout);
    let node = raft_runtime.run(start_raft).await?;
    let raft = node.raft.clone();
    // Startup did not verify the events up to this one, so a background task does that below.
    let last_unverified = node.last_unverified;
    let leader = Arc::new(LeaderHandle::start(node, ports.clock.clone(), ports.check_policies));
    let (ca_file, admin_token_file) = bootstrap(&config, &keys, &ids, &leader).await?;

    // Start the servers and the background tasks, which share these components.
    let components = AppComponents {
        local: Arc::new(config.local_settings()),
        fleet: Arc::default(),
        config,
        keys,
        ids,
        connector,
        leader,
        store,
        clock: ports.clock,
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
        shipping: watch::Sender::new(ShippingStatus::default()),
    };
    let grpc_services =
        components.start_grpc_and_http_servers(listener, http, enrollment_rules, &ca_file)?;
    if let Some(console) = console {
        let backend = components.console_backend(grpc_services, address, &ca_file);
        components.serve_http(console, (ports.console)(backend));
    }
    components.spawn_background_tasks();
    components.publish_metrics_and_ca(metrics);
    components.spawn_key_rotation_tasks(ca_file.clone());
    components.spawn_log_verification(last_unverified);
    tracing::info!(%address, "the control plane is serving requests");

    let AppComponents { store, stop, tasks, .. } = components;
    let closed = store.watch_closed();

    Ok(RunningControlPlane {
        address,
        ca_file,
        admin_token_file,
        raft,
        closed,
        stop,
        tasks,
        _threads: raft_runtime,
    })
}

struct AppComponents {
    config: ControlPlaneConfig,
    local: Arc<LocalSettings>,
    fleet: Arc<FleetTracker>,
    keys: Arc<ControlPlaneKeys>,
    ids: IdGenerator,
    connector: PeerConnector,
    leader: Arc<LeaderHandle>,
    store: Arc<RaftStore>,
    clock: Clock,
    stop: CancellationToken,
    tasks: TaskTracker,
    shipping: watch::Sender<ShippingStatus>,
}

impl AppComponents {
    /// Runs `task` until it finishes or the control plane stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    fn serve_http(&self, listener: HttpListener, routes: axum::Router) {
        let stopped = self.stop.clone().cancelled_owned();
        self.tasks.spawn(listener.serve(routes, stopped));
    }

    fn console_backend(
        &self,
        admin_service: Routes,
        address: SocketAddr,
        ca_file: &Path,
    ) -> ConsoleBackend {
        let url = self.config.console_url().unwrap_or_default();
        let keys = Arc::clone(&self.keys);
        let own_url = url.clone();
        let proof = Arc::new(move || console::sign_in::create_console_proof(&keys, &own_url));
        let control_plane_url = format!("https://{}", self.config.advertised_address(address));
        ConsoleBackend { url, control_plane_url, admin_service, proof, ca_file: ca_file.to_owned() }
    }

    /// Starts the gRPC and HTTP servers, and returns the gRPC services for calls from this process.
    fn start_grpc_and_http_servers(
        &self,
        listener: TcpListener,
        http: Option<HttpListener>,
        admission: NodeAdmission,
        ca_file: &Path,
    ) -> Result<Routes, StartError> {
        // Accept TLS connections, and track those that have not authenticated yet.
        let tls = ListenerTls::new(self.connector.clone(), self.config.host_names.clone())?;
        let ConnectionTimeouts { preface, unauthenticated, keep_alive } = self.config.timeouts;
        let unauthenticated_tracker = listener::new_unauthenticated_tracker(unauthenticated);
        let incoming = listener::accept_connections(
            listener,
            tls,
            Arc::clone(&unauthenticated_tracker),
            preface,
            self.stop.clone(),
        );

        // Build the services, and the forwarder with which a follower passes calls to the leader.
        let edges = self.build_edge_handler();
        let admin = self.build_admin_handler(&edges, ca_file);
        let cluster = self.build_cluster_handler(admission);
        let forwarder = Arc::new(LeaderForwarder {
            connector: self.connector.clone(),
            raft: self.leader.raft().clone(),
            view: self.leader.cluster_view(),
            state: self.leader.watch_state(),
            ids: self.ids.clone(),
            channels: Mutex::default(),
            caught_up_term: AtomicU64::default(),
            stop: self.stop.clone(),
        });

        // A random id tells this process from any other that runs under the same node id.
        let process_id = self.ids.new_secret("process").into_bytes();
        self.spawn_clone_detection(process_id.clone());

        // Every call passes through the guard before it reaches a service.
        let authenticator =
            Authenticator { leader: Arc::clone(&self.leader), keys: Arc::clone(&self.keys) };
        let handlers = Arc::new(GuardedHandlers {
            authenticator: authenticator.clone(),
            admin: admin.into(),
            cluster: cluster.into(),
            edges: edges.into(),
            replication: self.build_replication_handler(process_id).into(),
        });
        let guard = CallGuard { handlers, forwarder, unauthenticated: unauthenticated_tracker };
        let services = Routes::new(guard).prepare();

        // SCIM and the HTTP API call the same guarded services.
        if let Some(http) = http {
            let routes = scim::router(services.clone(), Arc::clone(&self.leader), http.scheme());
            let api =
                crate::http::api::router(&services, &authenticator).map_err(StartError::Route)?;
            self.serve_http(http, routes.merge(api));
        }

        // When the gRPC server ends for any reason, the whole node stops.
        let server = Server::builder()
            .http2_keepalive_interval(Some(keep_alive))
            .add_routes(services.clone());
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let stopped = stop.clone().cancelled_owned();
            if let Err(error) = server.serve_with_incoming_shutdown(incoming, stopped).await {
                tracing::error!(%error, "the listener failed");
            }
            stop.cancel();
        });

        Ok(services)
    }

    /// Builds the service for users, and starts the tasks that belong to it: notifications, the
    /// expiry of deployment leases, detections and access reviews.
    fn build_admin_handler(&self, edges: &EdgeHandler, ca_file: &Path) -> AdminHandler {
        // The service shares its view of the fleet with the service for edges.
        let fleet = Arc::clone(&edges.fleet);
        let connections = Arc::clone(&edges.connections);

        let notifier = Arc::new(Notifier {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            store: Arc::clone(&self.store),
            console_url: self.config.console_url(),
            failures: Mutex::default(),
            ids: self.ids.clone(),
            slack: Default::default(),
        });
        self.spawn(Arc::clone(&notifier).run(Arc::clone(&fleet)));

        let leases = Arc::new(crate::deployment_leases::DeploymentLeases::default());
        self.spawn(Arc::clone(&leases).run_expiry_loop(Arc::clone(&self.leader)));

        AdminHandler {
            leases,
            limits: Arc::clone(&edges.limits),
            queries: Arc::clone(&edges.queries),
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            fleet,
            connections,
            store: Arc::clone(&self.store),
            ids: self.ids.clone(),
            token_valid: self.config.token_valid,
            sso: self.start_federation(),
            visibility: DatabaseVisibility::default(),
            shipping: self.shipping.subscribe(),
            stream_limiter: Arc::default(),
            links: crate::grpc::console::links::ConsoleLinks::new(self.config.console_url()),
            notifier,
            detector: self.start_detections(ca_file),
            reviews: self.start_reviews(ca_file),
            local: Arc::clone(&self.local),
            stop: self.stop.clone(),
        }
    }

    fn start_federation(&self) -> Arc<FederationService> {
        let mut timing = self.config.login_timing;
        timing.token_valid = timing.token_valid.min(TOKEN_LIFETIME_MAX);

        let service = Arc::new(FederationService::new(
            Arc::clone(&self.leader),
            Arc::clone(&self.keys),
            self.ids.clone(),
            Arc::clone(&self.store),
            timing,
        ));
        self.spawn(check_logins(Arc::clone(&service), Arc::clone(&self.fleet)));
        service
    }

    fn lake_login(&self, ca_file: &Path) -> Option<LakeLogin> {
        Some(LakeLogin {
            address: self.config.lake_sql.clone()?,
            ca_file: ca_file.to_owned(),
            keys: Arc::clone(&self.keys),
            ids: self.ids.clone(),
            leader: Arc::clone(&self.leader),
        })
    }

    fn start_reviews(&self, ca_file: &Path) -> Arc<ReviewService> {
        let leader = Arc::clone(&self.leader);
        let store = Arc::clone(&self.store);
        let reviews = Arc::new(ReviewService::new(leader, store, self.lake_login(ca_file)));
        self.spawn(Arc::clone(&reviews).run());
        reviews
    }

    fn start_detections(&self, ca_file: &Path) -> Arc<Detector> {
        let lake = match (self.lake_login(ca_file), self.config.run_detections) {
            (Some(login), true) => Ok(LakeAccess::new(login)),
            (Some(_), false) => Err("the leader's configuration has run_detections = false"),
            (None, _) => Err(lake_login::UNKNOWN_ADDRESS),
        };
        let detector = Arc::new(Detector {
            leader: Arc::clone(&self.leader),
            lake,
            statuses: Mutex::default(),
        });
        self.spawn(Arc::clone(&detector).run());
        detector
    }

    /// Builds the service for edges and lakes, and starts the tasks that push changes to them.
    fn build_edge_handler(&self) -> EdgeHandler {
        let fleet = Arc::clone(&self.fleet);

        // Query numbers start at the current time, so that a reply to an earlier process is not
        // mistaken for a reply to this one.
        let now_micros = u64::try_from((self.clock)().0).unwrap_or(0);
        let connections = Arc::new(EdgeConnections::new(now_micros));
        self.spawn(Arc::clone(&connections).follow_leadership(Arc::clone(&self.leader)));

        let publisher = Arc::new(ConfigPublisher::new(Arc::clone(&self.keys)));
        self.spawn(Arc::clone(&publisher).run(self.leader.watch_state()));
        self.spawn(revocations::push_revocations(
            self.leader.watch_state(),
            Arc::clone(&fleet),
            Arc::clone(&connections),
        ));

        // A node may not enroll under one of the control plane's host names, unless it runs on the
        // same machine.
        let own_host_names =
            if self.config.shares_host { Vec::new() } else { self.config.host_names.clone() };

        EdgeHandler {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            fleet,
            connections,
            limits: Arc::default(),
            queries: Arc::default(),
            publisher,
            store: Arc::clone(&self.store),
            data_dir: self.config.data_dir.as_path().into(),
            console_url: self.config.console_url(),
            own_host_names,
            ids: self.ids.clone(),
            stop: self.stop.clone(),
        }
    }

    fn build_cluster_handler(&self, admission: NodeAdmission) -> ClusterHandler {
        ClusterHandler {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            ids: self.ids.clone(),
            identity: self.connector.identity.clone(),
            local: Arc::clone(&self.local),
            admission,
            membership_lock: tokio::sync::Mutex::default(),
            rotator: KeyRotator {
                leader: Arc::clone(&self.leader),
                connector: self.connector.clone(),
                fleet: Arc::clone(&self.fleet),
                token_valid: self.config.token_valid.max(self.config.login_timing.token_valid),
            },
        }
    }

    fn build_replication_handler(&self, process_id: Vec<u8>) -> ReplicationHandler {
        ReplicationHandler {
            raft: self.leader.raft().clone(),
            store: Arc::clone(&self.store),
            identity: self.connector.identity.clone(),
            state: self.leader.watch_state(),
            peers: self.leader.peers().clone(),
            clock: self.clock.clone(),
            keys: Arc::clone(&self.keys),
            process_id,
            data_dir: self.config.data_dir.clone(),
        }
    }

    /// Stops this node if another process runs under its id. C3: two processes that vote as one
    /// node could acknowledge writes that are later lost.
    fn spawn_clone_detection(&self, process: Vec<u8>) {
        let leader = Arc::clone(&self.leader);
        let nodes = self.connector.clone();
        let stop = self.stop.clone();
        self.spawn(async move {
            let address = clone_detection::wait_for_duplicate_node(&leader, &nodes, &process).await;
            let id = nodes.identity.id;
            tracing::error!(%address, "another process is running as node {id}; stopping. If this machine runs a copy of that node's disk, join it as a new node");
            stop.cancel();
        });
    }

    /// Starts the tasks that serve the metrics, and that store the CA certificate in Kubernetes.
    fn publish_metrics_and_ca(&self, metrics: Option<TcpListener>) {
        if let Some(listener) = metrics {
            let monitor = NodeMonitor {
                leader: Arc::clone(&self.leader),
                fleet: Arc::clone(&self.fleet),
                shipping: self.shipping.subscribe(),
                local: Arc::clone(&self.local),
            };
            self.spawn(async move {
                let (_running, stopped) = watch::channel(false);
                metrics_port::serve(listener, monitor.router(), stopped).await;
            });
        }
        if let Some((api, name)) =
            self.config.kubernetes.clone().zip(self.config.ca_config_map.clone())
        {
            self.spawn(api.keep_ca_config_map_updated(name, Arc::clone(&self.keys)));
        }
    }

    /// Starts the tasks that apply the steps of key rotations.
    fn spawn_key_rotation_tasks(&self, ca_file: PathBuf) {
        self.spawn(rotation::retire_when_due(Arc::clone(&self.leader)));
        let follow = rotation::watch_and_apply_rotations(
            Arc::clone(&self.keys),
            self.leader.watch_state(),
            ca_file,
        );
        let stop = self.stop.clone();
        self.spawn(async move {
            if let Err(error) = follow.await {
                tracing::error!(%error, "could not switch to the rotated keys; stopping");
                stop.cancel();
            }
        });
    }

    /// Verifies, in the background, the part of the event log that startup did not read. C1:
    /// tampering must not go unnoticed.
    fn spawn_log_verification(&self, end: EventSeq) {
        let store = Arc::clone(&self.store);
        let stop = self.stop.clone();
        self.spawn(async move {
            if let Err(error) = raft::verify_hash_chain(store, end).await {
                let _stops = stop.drop_guard();
                tracing::error!(%error, "the event log is corrupt or was modified; stopping. Restore it from a backup");
            }
        });
    }

    /// Starts the background tasks: approval expiry, the Raft failure monitor and event shipping.
    fn spawn_background_tasks(&self) {
        let leader = Arc::clone(&self.leader);
        self.spawn(log_clock_set_backs(Arc::clone(&leader)));
        self.spawn(announce_expiring_logins(Arc::clone(&leader)));
        let fleet = Arc::clone(&self.fleet);
        self.spawn(crate::fleet::crypto_modules::log_changes(Arc::clone(&leader), fleet));
        self.spawn(expire_when_due(leader));

        // Stop the node as soon as Raft reports a fatal error.
        let raft = self.leader.raft().clone();
        let stop = self.stop.clone();
        self.spawn(async move {
            // C3: a node whose log cannot be written must not appear healthy. However this task
            // ends, even by a panic, the node stops.
            let _stop_on_exit = stop.drop_guard();
            let mut metrics = raft.metrics();
            loop {
                let failure = metrics.borrow_and_update().running_state.clone().err();
                if let Some(error) = failure {
                    tracing::error!(%error, "the replicated log failed; stopping");
                    return;
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        });

        // Events are shipped only if a lake is configured.
        let Some(lake) = self.config.lake_ingest.clone() else { return };
        let shipper = EventShipper {
            connector: self.connector.clone(),
            lake,
            store: Arc::clone(&self.store),
            leader: Arc::clone(&self.leader),
            shipping: self.shipping.clone(),
            cursor: ShippingCursor::load(&self.store),
            foreign_streams: BTreeMap::new(),
        };
        self.spawn(shipper.run());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_check_accepts_the_default_pack_and_names_an_invalid_file() {
        assert_eq!(check_policies_compile(&writ_policy::default_pack()), Ok(()));
        let file = writ_model::config::PolicyFile {
            name: "mine.cedar".to_owned(),
            text: "permit (".to_owned(),
        };
        let problem = check_policies_compile(&[file]).expect_err("does not parse").to_string();
        assert!(problem.contains("mine.cedar"), "{problem}");
    }
}
