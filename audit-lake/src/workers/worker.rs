//! A worker: runs parts of plans for enrolled lakes, over the lake's files as its machine has them mounted. It keeps nothing but its certificate.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion_distributed::{
    DistributedExt, Worker, WorkerPlanRewriteEvent, WorkerPlanRewriteEventResponse,
    WorkerQueryContext,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};
use writ_proto::node::{Clock, Followed, NodeConfig, enroll_or_load, follow, private_directory};
use writ_proto::peer::Role;

use super::ending::{Ending, UntilEnded};
use super::plans::Settings;
use super::rest::Leftovers;
use super::{Channels, Roster, Team, VERSION, Workers};
use crate::around::Way;
use crate::auth::TokenAuthenticator;
use crate::error::LakeError;
use crate::shares::Shares;
use crate::spill::Spill;
use crate::sql::{self, QUERY_MEMORY_BYTES_MAX};
use crate::table::{self, file_error};
use crate::{app, derived, functions, grpc, listen, tls};

/// The directory below its data directory where queries put what does not fit into memory.
const SPILL: &str = "sql-spill";
/// How many streams of a connection may be given up before they are accepted; one more ends it. A question that ends early gives up all of its own.
const RESET_STREAMS_MAX: usize = 1_024;

/// Everything that a worker is told.
#[derive(Debug, Clone)]
pub struct Config {
    /// Who it is: it enrols as lakes do.
    pub node: NodeConfig,
    /// Where the lake and the other workers reach it (gRPC, mTLS).
    pub listen: SocketAddr,
    /// The lake's directory of tables; it is only read.
    pub tables: PathBuf,
}

/// A serving worker. Dropping it stops it: whoever has asked it asks others.
pub struct Running {
    address: SocketAddr,
    leftovers: Leftovers,
    _followed: Followed,
    _stop: DropGuard,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Running {
    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Calls `begin_anew`, on a thread of its own, when the work of a question goes on after its end, or takes too much memory. Nothing but the end of the process ends
    /// that, so this is for a process that does nothing else.
    pub fn when_stuck(&self, begin_anew: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        let (leftovers, runtime) = (self.leftovers.clone(), tokio::runtime::Handle::current());
        let watch = move || {
            leftovers.wait_until_stuck(&runtime);
            begin_anew();
        };
        std::thread::Builder::new().name("worker-watch".to_owned()).spawn(watch).map(drop)
    }
}

/// Starts a worker; returns when it serves. Its runtime should be like that of [`sql_process`](crate::sql_process).
pub async fn start(config: Config, clock: Clock) -> Result<Running, LakeError> {
    let _installed = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let Config { node, listen, tables } = config;
    if ![table::DIRECTORY, derived::DIRECTORY].iter().all(|below| tables.join(below).is_dir()) {
        return Err(LakeError::NoTables(tables));
    }
    private_directory(&node.data_dir).map_err(file_error(&node.data_dir))?;
    // One that was killed left what it had there.
    let spill = node.data_dir.join(SPILL);
    let _none = std::fs::remove_dir_all(&spill);
    private_directory(&spill).map_err(file_error(&spill))?;
    let listener = listen::bind(listen, "listen").await?;
    let address = app::address(&listener, "listen")?;
    let identity = enroll_or_load(&node).await?;
    let configs = tls::configs(&identity)?;
    let followed = follow(node, identity, app::follow_ports(&clock))?;
    let stop = CancellationToken::new();
    let others = Arc::new(Workers::default());
    let told = Arc::clone(&others);
    let roster = Roster::follow(Team::default(), &followed, move |roster| told.set(roster));
    tokio::spawn(stop.clone().run_until_cancelled_owned(roster));
    let (own_tls, tls) = watch::channel(configs.ingest);
    let unused = watch::channel(configs.sql).0;
    tokio::spawn(tls::follow(followed.identity.clone(), own_tls, unused, stop.clone()));
    let known = Arc::new(TokenAuthenticator::of(&followed));
    let admit = move |request| admit(request, &known, &clock);
    let (worker, leftovers) = (worker(&tables, spill, others)?, Leftovers::default());
    tokio::spawn(serve(listener, tls, (worker, admit, leftovers.clone()), stop.clone()));
    Ok(Running { address, leftovers, _followed: followed, _stop: stop.drop_guard() })
}

fn worker(
    tables: &std::path::Path,
    spill: PathBuf,
    others: Arc<Workers>,
) -> Result<Worker, LakeError> {
    let runtime =
        sql::runtime(tables, &Shares::new(QUERY_MEMORY_BYTES_MAX), Spill::new(Some(spill))?)?;
    // A plan names its files itself: it finds none but the lake's.
    runtime.deregister_object_store(ObjectStoreUrl::local_filesystem().as_ref())?;
    let functions = functions::all();
    let session = move |WorkerQueryContext { builder, headers }| {
        let builder = builder.with_distributed_channel_resolver(Channels(Arc::clone(&others)));
        let until = UntilEnded::of_request();
        let builder = builder.with_distributed_worker_plan_rewrite_handler(
            move |event: WorkerPlanRewriteEvent<'_>| {
                Ok(WorkerPlanRewriteEventResponse::new(until.clone().around(event.plan)))
            },
        );
        std::future::ready(
            Settings::received(&headers).and_then(|it| it.session(builder, &functions)),
        )
    };
    Ok(Worker::from_session_builder(session).with_runtime_env(runtime).with_version(VERSION))
}

/// C6: who gives a worker a plan reads all of the lake, so it is a lake or a worker that is enrolled with this key at this moment.
fn admit(
    request: Request<()>,
    known: &TokenAuthenticator,
    clock: &Clock,
) -> Result<Request<()>, Status> {
    let (peer, key) = grpc::peer_of(&request)?;
    let config = known.current(clock()).map_err(|why| Status::unavailable(why.to_string()))?;
    if peer.role != Role::Lake || super::keys(&config).get(&peer.name) != Some(&key) {
        return Err(Status::permission_denied(format!("{peer} is no enrolled lake")));
    }
    Ok(request)
}

async fn serve(
    listener: TcpListener,
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    (worker, admit, leftovers): (
        Worker,
        impl tonic::service::Interceptor + Clone + Send + Sync + 'static,
        Leftovers,
    ),
    stop: CancellationToken,
) {
    let (accepting, incoming) = grpc::connections(listener, tls, stop.clone());
    let serving = tonic::transport::Server::builder()
        .http2_adaptive_window(Some(true))
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
        .add_service(InterceptedService::new(Ending(worker.into_worker_server(), leftovers), admit))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    if let (Err(error), ()) = tokio::join!(serving, accepting) {
        tracing::error!(%error, "the worker's server ended");
    }
}
