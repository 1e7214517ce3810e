//! The composition root: binds the ports, enrols, opens the lake, follows the configuration and serves.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use writ_audit::CheckpointKeys;
use writ_lake_pg_server::recorder::{LakeRecorder, OwnChainEndFile};
use writ_lake_pg_server::sql_host::{SessionConnector, SessionSupervisors, SqlHost};
use writ_lake_pg_server::{PgPorts, PortUsage, listen};
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::sql::SqlEngine;
use writ_lake_query::workers::{WorkerPoolConfig, WorkerRoster};
use writ_lake_store::bucket::Bucket;
use writ_lake_store::error::StoreError;
use writ_lake_store::ingest::CommitIntervals;
use writ_lake_store::lake_state::{LakeState, LakeStatus};
pub use writ_lake_store::layout::{CHECKPOINT_KEY_FILE, TABLES_DIRECTORY};
use writ_lake_store::retention::RetentionConfig;
use writ_lake_store::witnessing::WitnessConfig;
use writ_model::PrincipalId;
use writ_node::{
    Clock, FollowPorts, FollowerHandle, NodeCommand, NodeConfig, enroll_or_load,
    prepare_data_directory, start_follower,
};
use writ_proto::v1;

use crate::auth::TokenAuthenticator;
use crate::storage::{Lake, StorageConfig};
use crate::worker_registry::WorkerRegistry;
use crate::{grpc, metrics, tls};

/// An error that prevents the lake from starting.
pub type StartError = LakeError;

/// The directory that only the lake itself may write, relative to the data directory.
const KEYS_DIRECTORY: &str = "keys";
/// The maximum number of queued commands to end sessions.
const END_SESSION_QUEUE_MAX: usize = 256;

/// The lake's configuration.
#[derive(Debug, Clone)]
pub struct LakeConfig {
    /// The lake's name, as enrolled.
    pub name: String,
    /// Holds the tables, the keys and the certificate.
    pub data_dir: PathBuf,
    /// The access to the key files in that directory.
    pub key_files: writ_node::KeyFiles,
    /// The bucket that stores the lake. With `None`, the lake is stored only in the data directory.
    pub bucket: Option<Arc<Bucket>>,
    /// The listen address for ingest (gRPC, mTLS).
    pub ingest_listen: SocketAddr,
    /// The listen address for auditors (PostgreSQL protocol, TLS).
    pub sql_listen: SocketAddr,
    /// The listen address for metrics and health checks. `None` disables them.
    pub metrics_listen: Option<SocketAddr>,
    /// The host names and addresses to put in the lake's certificate.
    pub host_names: Vec<String>,
    /// `https://host:port` of the control plane.
    pub control_plane: String,
    /// The control plane's CA certificate, PEM.
    pub ca_file: PathBuf,
    /// The join token, needed only at the first start.
    pub join_token: Option<String>,
    /// The commit and checkpoint intervals.
    pub intervals: CommitIntervals,
    /// The retention rule for records.
    pub retention: RetentionConfig,
    /// The witnesses that cosign the checkpoints.
    pub witnesses: Option<WitnessConfig>,
    /// The size of the files that one core of a worker scans, in bytes.
    pub worker_share_bytes: usize,
    /// The longest that records wait to be added to the derived tables. `None` selects the default.
    pub derive_delay: Option<Duration>,
}

/// The lake's external dependencies.
#[derive(Clone)]
pub struct LakePorts {
    /// The wall clock.
    pub clock: Clock,
    /// The host that runs auditors' SQL.
    pub sql: SqlHost,
}

/// A running lake. Dropping it stops the lake abruptly; [`RunningLake::shutdown`] stops it gracefully.
pub struct RunningLake {
    ingest_address: SocketAddr,
    sql_address: SocketAddr,
    metrics_address: Option<SocketAddr>,
    lake: Option<Lake>,
    chain_end_file: Arc<OwnChainEndFile>,
    usage: Arc<PortUsage>,
    public_key: CheckpointKeys,
    follower: FollowerHandle,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl std::fmt::Debug for RunningLake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningLake")
            .field("ingest_address", &self.ingest_address)
            .field("sql_address", &self.sql_address)
            .finish_non_exhaustive()
    }
}

impl Drop for RunningLake {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Starts a lake, and returns once both ports are serving.
pub fn start(
    config: LakeConfig,
    ports: LakePorts,
) -> BoxFuture<'static, Result<RunningLake, StartError>> {
    // Rust compiles an `async fn` in each crate that polls it. A boxed one is compiled once, here.
    Box::pin(start_services(config, ports))
}

/// Binds the ports, opens the lake, and starts all of its servers and background tasks.
async fn start_services(config: LakeConfig, ports: LakePorts) -> Result<RunningLake, StartError> {
    // This fails only if another part of the process has already installed the same provider.
    let _installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    prepare_data_directory(&config.data_dir)?;

    // The ports are bound first, so a port that is in use fails the start before the lake is
    // opened.
    let ingest_listener = listen::bind(config.ingest_listen, "ingest_listen").await?;
    let sql_listener = listen::bind(config.sql_listen, "sql_listen").await?;
    let metrics_listener = match config.metrics_listen {
        Some(address) => Some(listen::bind(address, "metrics_listen").await?),
        None => None,
    };

    let node = node_config(&config);
    let identity = enroll_or_load(&node).await?;
    let lake = Lake::open(&config.storage_config(), Arc::clone(&ports.clock)).await?;
    let tls_configs = tls::build_configs(&identity)?;

    // The supervisor exists only if SQL sessions run in separate processes.
    let tables = config.data_dir.join(TABLES_DIRECTORY);
    let (connector, supervisor) = ports.sql.clone().into_connector_and_supervisors(
        &lake.engine(),
        &config.data_dir,
        &tables,
    )?;

    // The lake writes audit records of its own, beginning with one for this start. That record is
    // queued now, ahead of any from other nodes. `startup_commit` waits for its commit.
    let clock = Arc::clone(&ports.clock);
    let rule = lake.retention().to_recorded_rule();
    let chain_end_file = OwnChainEndFile::read(&config.data_dir.join(KEYS_DIRECTORY));
    let recorder = LakeRecorder::new(lake.ingest(), &config.name, &chain_end_file, clock, rule);
    let startup_commit = recorder.record_startup().await;

    // The follower keeps this node's configuration and certificate up to date.
    let follower = start_follower(node, identity, config_follower_ports(&ports.clock))?;
    let engine = lake.engine();
    let lake_state = lake.lake_state();

    // Workers are other machines that help with large queries. They read the lake's bucket, so
    // without a bucket (a mirror) the registry gets no key and accepts none.
    let key_for_workers = lake.mirror().map(|_| lake.public_key().clone());
    let workers =
        WorkerRegistry::new(key_for_workers, follower.config.clone(), config.worker_share_bytes);

    let mut running = RunningLake {
        ingest_address: bound_address(&ingest_listener, "ingest_listen")?,
        sql_address: bound_address(&sql_listener, "sql_listen")?,
        metrics_address: metrics_listener.as_ref().and_then(|listener| listener.local_addr().ok()),
        public_key: lake.public_key().clone(),
        lake: Some(lake),
        chain_end_file,
        usage: Arc::default(),
        follower,
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
    };

    // From here on, dropping `running` stops the tasks that are spawned.
    running.supervise_sql_and_workers(&engine, supervisor, &workers);
    if let Some(listener) = metrics_listener {
        running.serve_metrics(listener, lake_state, workers.watch_pool());
    }
    running.spawn_until_stopped(startup_commit);
    let sql = SqlServerParts { listener: sql_listener, connector, recorder, clock: ports.clock };
    running.spawn_ingest_and_sql_servers(ingest_listener, workers, sql, tls_configs);

    Ok(running)
}

pub(crate) fn node_config(config: &LakeConfig) -> NodeConfig {
    NodeConfig {
        kind: v1::NodeKind::Lake,
        name: config.name.clone(),
        environment: None,
        host_names: config.host_names.clone(),
        control_plane: config.control_plane.clone(),
        ca_file: config.ca_file.clone(),
        join_token: config.join_token.clone(),
        data_dir: config.data_dir.clone(),
        key_files: config.key_files.clone(),
    }
}

impl LakeConfig {
    /// Returns the lake's storage configuration.
    #[must_use]
    pub fn storage_config(&self) -> StorageConfig {
        let directory = self.data_dir.join(TABLES_DIRECTORY);
        let key_file = self.data_dir.join(CHECKPOINT_KEY_FILE);
        let intervals = self.intervals;
        let retention = self.retention.clone();
        let bucket = self.bucket.clone();
        let witnesses = self.witnesses.clone();
        StorageConfig {
            name: self.name.clone(),
            derive_delay: self.derive_delay,
            key_files: self.key_files.clone(),
            bucket,
            intervals,
            retention,
            witnesses,
            ..StorageConfig::new(directory, key_file)
        }
    }
}

pub(crate) fn config_follower_ports(clock: &Clock) -> FollowPorts {
    FollowPorts {
        clock: Arc::clone(clock),
        apply: Arc::new(|_| Ok(())),
        heartbeat: Arc::new(v1::EdgeHeartbeat::default),
    }
}

pub(crate) fn bound_address(
    listener: &TcpListener,
    option: &'static str,
) -> Result<SocketAddr, LakeError> {
    listener.local_addr().map_err(|source| LakeError::Listen {
        address: "a bound port".to_owned(),
        option,
        source,
    })
}

/// The listener and the dependencies that only the SQL server uses.
struct SqlServerParts {
    listener: TcpListener,
    connector: SessionConnector,
    recorder: Arc<LakeRecorder>,
    clock: Clock,
}

impl RunningLake {
    /// Starts the tasks that keep the SQL engine's roster up to date. The roster lists the remote
    /// workers that help with large queries, and the credentials to reach them.
    ///
    /// `supervisor` is present if SQL runs in a child process, and is then started too.
    fn supervise_sql_and_workers(
        &self,
        engine: &SqlEngine,
        supervisor: Option<SessionSupervisors>,
        workers: &Arc<WorkerRegistry>,
    ) {
        // With a supervisor, the roster reaches the SQL process through this channel. Without one,
        // SQL runs here and the roster goes straight to the engine's pool.
        let (roster_sender, roster_receiver) = watch::channel(WorkerRoster::default());
        let in_process_pool =
            if supervisor.is_none() { Some(Arc::clone(engine.workers())) } else { None };

        let publish_roster = move |roster: WorkerRoster| {
            // Without workers, the SQL process needs no private key.
            let roster = roster.or_empty_without_workers();
            if let Some(pool) = &in_process_pool {
                pool.set_roster(roster);
                return;
            }

            // The supervisor is notified only if the roster has changed.
            roster_sender.send_if_modified(|last| {
                let is_changed = *last != roster;
                *last = roster;
                is_changed
            });
        };

        // Keep the roster current as workers announce themselves and expire.
        self.spawn_until_stopped(Arc::clone(workers).expire_periodically());
        let updates =
            WorkerRoster::watch_updates(workers.watch_pool(), &self.follower, publish_roster);
        self.spawn_until_stopped(updates);

        if let Some(supervisor) = supervisor {
            self.tasks.spawn(supervisor.run(roster_receiver, self.stop.clone()));
        }
    }

    /// Starts the ingest server and the SQL server, with the tasks that they depend on. No tasks
    /// are spawned after these.
    fn spawn_ingest_and_sql_servers(
        &mut self,
        ingest_listener: TcpListener,
        workers: Arc<WorkerRegistry>,
        sql: SqlServerParts,
        configs: tls::PortTlsConfigs,
    ) {
        let SqlServerParts { listener: sql_listener, connector, recorder, clock } = sql;
        let (ingest_tls_sender, ingest_tls) = watch::channel(configs.ingest);
        let (sql_tls_sender, sql_tls) = watch::channel(configs.sql);

        // Commands to end sessions are passed on to the SQL server. The follower's receiver is
        // taken by leaving an unused one in its place.
        let (revocations, _) = broadcast::channel(END_SESSION_QUEUE_MAX);
        let (_, unused_receiver) = mpsc::channel(1);
        let commands = std::mem::replace(&mut self.follower.commands, unused_receiver);
        self.spawn_until_stopped(end_sessions_on_command(commands, revocations.clone()));

        // Both servers get a new TLS configuration whenever the certificate is renewed.
        let identity = self.follower.identity.clone();
        let renewals = tls::apply_certificate_renewals(
            identity,
            ingest_tls_sender,
            sql_tls_sender,
            self.stop.clone(),
        );
        self.tasks.spawn(renewals);

        if let Some(lake) = &self.lake {
            let config = self.follower.config.clone();
            let stop = self.stop.clone();
            let serving = grpc::serve(
                ingest_listener,
                lake.ingest(),
                lake.mirror(),
                workers,
                config,
                ingest_tls,
                stop,
            );
            self.tasks.spawn(serving);
        }

        let mirror = self.lake.as_ref().and_then(Lake::mirror);
        let authenticator = Arc::new(TokenAuthenticator::from_follower(&self.follower, mirror));
        let ports = PgPorts {
            connector: Arc::new(connector),
            authenticator,
            recorder,
            clock,
            tls: sql_tls,
            revocations,
            stop: self.stop.clone(),
            usage: Arc::clone(&self.usage),
        };

        self.tasks.spawn(writ_lake_pg_server::serve(sql_listener, ports));
        self.tasks.close();
    }

    fn serve_metrics(
        &self,
        listener: TcpListener,
        lake: Arc<LakeState>,
        workers: watch::Receiver<WorkerPoolConfig>,
    ) {
        let config = self.follower.config.clone();
        let counted = Arc::clone(&lake);
        let usage = Arc::clone(&self.usage);
        let not_ready = move || {
            let unconfigured =
                (config.borrow().epoch.0 == 0).then_some("no configuration yet: nobody can log in");
            unconfigured.or(lake
                .has_last_commit_failed()
                .then_some("records cannot be committed; see the lake's log for the cause"))
        };
        let render = move || {
            metrics::render_lake(&counted.status(), &usage, workers.borrow().addresses.len())
        };
        self.spawn_until_stopped(metrics::serve(listener, render, not_ready));
    }

    /// Runs `task` until it ends or the lake stops.
    fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move { stop.run_until_cancelled(task).await });
    }

    /// Returns the bound ingest address.
    #[must_use]
    pub fn ingest_address(&self) -> SocketAddr {
        self.ingest_address
    }

    /// Returns the bound SQL address.
    #[must_use]
    pub fn sql_address(&self) -> SocketAddr {
        self.sql_address
    }

    /// Returns the bound address for metrics and health checks.
    #[must_use]
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address
    }

    /// The key that verifies this lake's checkpoints.
    #[must_use]
    pub fn public_key(&self) -> &CheckpointKeys {
        &self.public_key
    }

    /// Returns the current status, for metrics and health checks.
    #[must_use]
    pub fn status(&self) -> Option<LakeStatus> {
        self.lake.as_ref().map(Lake::status)
    }

    /// Returns true once the lake has a configuration. Nobody can log in before that.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.follower.config.borrow().epoch.0 > 0
    }

    /// Returns when the lake has stopped serving.
    pub async fn wait(&self) {
        self.tasks.wait().await;
    }

    /// Waits until another lake has taken over the bucket, and returns the error to show the
    /// operator.
    pub async fn wait_superseded(&self) -> StoreError {
        match &self.lake {
            Some(lake) => lake.wait_superseded().await,
            None => std::future::pending().await,
        }
    }

    /// Stops gracefully: stops accepting records, then acknowledges, commits and seals those
    /// already received.
    pub async fn shutdown(mut self) -> Result<(), LakeError> {
        self.stop.cancel();
        self.tasks.wait().await;
        if let Some(lake) = self.lake.take() {
            lake.close().await?;
        }
        self.chain_end_file.mark_clean_shutdown();
        Ok(())
    }

    /// Stops at once, as a kill would: nothing more is committed or sealed.
    pub async fn abort(mut self) {
        if let Some(lake) = self.lake.take() {
            lake.abort().await;
        }
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

async fn end_sessions_on_command(
    mut commands: mpsc::Receiver<NodeCommand>,
    end_sessions: broadcast::Sender<PrincipalId>,
) {
    while let Some(command) = commands.recv().await {
        // The other commands apply only to edges.
        let NodeCommand::EndSessions(principal) = command else { continue };
        // No session is there: nothing to end.
        let _none = end_sessions.send(principal);
    }
}
