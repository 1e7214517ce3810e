//! The worker server. It runs parts of plans for enrolled lakes, over the files in the lake's
//! bucket. Its only state is its certificate.

mod announcer;
mod cancellation;
mod watchdog;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use datafusion_distributed::{
    DistributedExt, Worker, WorkerPlanRewriteEvent, WorkerPlanRewriteEventResponse,
    WorkerQueryContext,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;
use writ_lake_pg_server::listen;
use writ_lake_query::internal_udfs;
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::workers::plan_codec::PlanSettings;
use writ_lake_query::workers::{
    VERSION, WorkerChannelResolver, WorkerPool, WorkerPoolConfig, WorkerRoster,
    build_worker_runtime,
};
use writ_lake_store::bucket::{Bucket, BucketReader};
use writ_lake_store::delta::table::file_error;
use writ_lake_store::ingest::run_blocking;
use writ_node::{
    Clock, FollowerHandle, NodeConfig, enroll_or_load, ensure_private_directory, start_follower,
};

use self::announcer::WorkerAnnouncer;
use self::cancellation::{CancelOnRequestEnd, UntilEnded};
use self::watchdog::StuckWorkDetector;
use crate::auth::TokenAuthenticator;
use crate::worker_registry::{ANNOUNCEMENT_TTL, require_enrolled_lake};
use crate::{app, grpc, metrics, tls};

/// The spill directory, relative to the worker's data directory.
const SPILL_DIRECTORY: &str = "sql-spill";
/// The number of streams that may be reset before they are accepted. One more closes the
/// connection. A query that ends early resets all of its streams.
const RESET_STREAMS_MAX: usize = 1_024;

/// A worker's configuration.
#[derive(Debug, Clone)]
pub struct WorkerConfig {
    /// Its node identity. A worker enrols as a lake.
    pub node: NodeConfig,
    /// The listen address for the lake and the other workers (gRPC, mTLS).
    pub listen: SocketAddr,
    /// The `host:port` at which they reach it. The default is its first host name and the port of `listen`.
    pub advertised_address: Option<String>,
    /// The listen address for metrics and health checks.
    pub metrics_listen: Option<SocketAddr>,
    /// The lake's bucket, which the worker only reads.
    pub bucket: Arc<Bucket>,
    /// The ingest addresses of the lake and its standbys, separated by commas.
    pub lake_ingest: String,
}

/// A running worker. Dropping it stops the worker, and its clients fail over to others.
pub struct RunningWorker {
    address: SocketAddr,
    stuck_work: StuckWorkDetector,
    _follower: FollowerHandle,
    _stop: DropGuard,
}

impl std::fmt::Debug for RunningWorker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningWorker").field("address", &self.address).finish_non_exhaustive()
    }
}

impl RunningWorker {
    /// Returns the bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Calls `begin_anew` on a separate thread when a query's work outlives the query, or uses too
    /// much memory. Only exiting stops such work, so use this only in a dedicated process.
    pub fn on_stuck(&self, begin_anew: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        let leftovers = self.stuck_work.clone();
        let runtime = tokio::runtime::Handle::current();
        let watch = move || {
            leftovers.wait_until_stuck(&runtime);
            begin_anew();
        };
        std::thread::Builder::new().name("worker-watch".to_owned()).spawn(watch).map(drop)
    }
}

/// Starts a worker, and returns once it is serving. A worker runs parts of large queries for a
/// lake, and reads the data from the lake's bucket.
///
/// Configure its runtime like that of [`sql_process`](writ_lake_pg_server::sql_process).
pub async fn start(config: WorkerConfig, clock: Clock) -> Result<RunningWorker, LakeError> {
    // This fails only if a provider is installed already.
    let _installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let WorkerConfig { node, listen, advertised_address, metrics_listen, bucket, lake_ingest } =
        config;
    writ_node::prepare_data_directory(&node.data_dir)?;

    let key = run_blocking(|| bucket.read_checkpoint_key())?;
    let files = Arc::new(BucketReader::new(bucket));

    // A killed worker leaves its spill files behind.
    let spill = node.data_dir.join(SPILL_DIRECTORY);
    let _removed = std::fs::remove_dir_all(&spill);
    ensure_private_directory(&spill).map_err(file_error(&spill))?;

    // By default, the worker advertises its first host name and the port that it has bound.
    let listener = listen::bind(listen, "listen").await?;
    let address = app::bound_address(&listener, "listen")?;
    let host = node.host_names.first().map_or("localhost", String::as_str);
    let advertised = advertised_address.unwrap_or_else(|| join_host_and_port(host, address.port()));

    // Obtain a certificate. The follower then keeps it, and the configuration, up to date.
    let identity = enroll_or_load(&node).await?;
    let configs = tls::build_configs(&identity)?;
    let followed = start_follower(node, identity, app::config_follower_ports(&clock))?;
    let stop = CancellationToken::new();

    // A worker connects to other workers too, so its pool needs current credentials. Those come in
    // a roster, along with a list of workers. A worker keeps no such list, so it is empty.
    let other_workers = Arc::new(WorkerPool::default());
    let pool = Arc::clone(&other_workers);
    let (_, empty_team) = watch::channel(WorkerPoolConfig::default());
    let roster_updates =
        WorkerRoster::watch_updates(empty_team, &followed, move |roster| pool.set_roster(roster));
    tokio::spawn(stop.clone().run_until_cancelled_owned(roster_updates));

    // Apply certificate renewals to the listener. A worker has no SQL port.
    let (tls_sender, tls) = watch::channel(configs.ingest);
    let (unused_sql_tls, _) = watch::channel(configs.sql);
    let identity = followed.identity.clone();
    let renewals =
        tls::apply_certificate_renewals(identity, tls_sender, unused_sql_tls, stop.clone());
    tokio::spawn(renewals);

    // Serve plans, but only to lakes and workers that are enrolled.
    let authenticator = Arc::new(TokenAuthenticator::from_follower(&followed, None));
    let admit = move |request| admit_enrolled_lake(request, &authenticator, &clock);
    let worker = build_worker(&files, spill, other_workers)?;
    let stuck_work = StuckWorkDetector::default();
    tokio::spawn(serve(listener, tls, worker, admit, stuck_work.clone(), stop.clone()));

    // The worker reports itself as ready while a lake accepts its announcements.
    let (accepted_at, last_accepted) = watch::channel(None);
    if let Some(address) = metrics_listen {
        let metrics_listener = listen::bind(address, "metrics_listen").await?;
        let serving = serve_metrics(metrics_listener, Arc::clone(&files), last_accepted);
        tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
    }

    // Announce this worker to the lakes periodically, so that they send it work.
    let announcer = WorkerAnnouncer {
        lakes: lake_ingest,
        address: advertised,
        key,
        files,
        identity: followed.identity.clone(),
        config: followed.config.clone(),
        accepted_at,
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(announcer.run()));

    Ok(RunningWorker { address, stuck_work, _follower: followed, _stop: stop.drop_guard() })
}

/// Serves the worker's metrics and health checks. `last_accepted` is the time at which a lake last
/// accepted the worker's announcement.
async fn serve_metrics(
    listener: TcpListener,
    files: Arc<BucketReader>,
    last_accepted: watch::Receiver<Option<Instant>>,
) {
    let render = move || {
        let read_bytes = metrics::Metric::new(
            "worker_read_bytes",
            "Bytes that this worker has read from the bucket",
            files.read_bytes(),
        );
        let gauges = [];
        let counters = [read_bytes];
        metrics::render(&gauges, &counters)
    };

    // A lake drops a worker whose announcement has expired, so such a worker is not ready.
    let not_ready = move || {
        let is_expired = last_accepted
            .borrow()
            .is_none_or(|accepted_at| accepted_at.elapsed() > ANNOUNCEMENT_TTL);
        is_expired.then_some("no lake has accepted this worker; see its log")
    };

    metrics::serve(listener, render, not_ready).await;
}

/// Builds the service that runs parts of plans over `files`. It spills to the directory `spill`,
/// and reaches the other workers through `others`.
fn build_worker(
    files: &Arc<BucketReader>,
    spill: PathBuf,
    others: Arc<WorkerPool>,
) -> Result<Worker, LakeError> {
    let runtime = build_worker_runtime(files, spill)?;
    let functions = internal_udfs::all_udfs();

    // Each query gets its own session.
    let build_session = move |WorkerQueryContext { builder, headers }| {
        let resolver = WorkerChannelResolver(Arc::clone(&others));
        let builder = builder.with_distributed_channel_resolver(resolver);

        // The plan must stop producing rows when the request that carries it ends.
        let until_ended = UntilEnded::for_current_request();
        let builder = builder.with_distributed_worker_plan_rewrite_handler(
            move |event: WorkerPlanRewriteEvent<'_>| {
                let plan = until_ended.clone().wrap_plan(event.plan);
                Ok(WorkerPlanRewriteEventResponse::new(plan))
            },
        );

        let session = PlanSettings::from_headers(&headers)
            .and_then(|settings| settings.build_worker_session(builder, &functions));
        std::future::ready(session)
    };

    let worker = Worker::from_session_builder(build_session);
    Ok(worker.with_runtime_env(runtime).with_version(VERSION))
}

/// C6: admits only a lake or worker that is currently enrolled with this key, because a plan can
/// read the whole lake.
fn admit_enrolled_lake(
    request: Request<()>,
    known: &TokenAuthenticator,
    clock: &Clock,
) -> Result<Request<()>, Status> {
    let config =
        known.require_fresh_config(clock()).map_err(|why| Status::unavailable(why.to_string()))?;
    require_enrolled_lake(&request, &config)?;
    Ok(request)
}

async fn serve(
    listener: TcpListener,
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    worker: Worker,
    admit: impl tonic::service::Interceptor + Clone + Send + Sync + 'static,
    leftovers: StuckWorkDetector,
    stop: CancellationToken,
) {
    let (accepting, incoming) = grpc::incoming_connections(listener, tls, stop.clone());
    let serving = tonic::transport::Server::builder()
        .http2_adaptive_window(Some(true))
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
        .add_service(InterceptedService::new(
            CancelOnRequestEnd(worker.into_worker_server(), leftovers),
            admit,
        ))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());

    if let (Err(error), ()) = tokio::join!(serving, accepting) {
        tracing::error!(%error, "the worker's server ended");
    }
}

/// Returns `host:port`, with an IPv6 address in brackets.
fn join_host_and_port(host: &str, port: u16) -> String {
    match host.parse() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}
