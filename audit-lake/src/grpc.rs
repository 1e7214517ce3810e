//! The ingest port: gRPC with mTLS in front of the writer. A client may ship only as the source in
//! its certificate, or as one of that source's streams.

use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};
use writ_audit::{ChainHash, ChainedRecord};
use writ_lake_pg_server::listen;
use writ_lake_store::bucket::BucketMirror;
use writ_lake_store::error::IngestError;
use writ_lake_store::ingest::peer::ShipRefusal;
use writ_lake_store::ingest::{IngestHandle, IngestPort, PendingCommit, peer};
use writ_model::config::EdgeConfig;
use writ_model::{EdgeId, EnvironmentName};
use writ_node::handshake_limit::HandshakeLimiter;
use writ_node::peer::{PeerIdentity, PeerRole};
use writ_node::preface_timeout::{PREFACE_WAIT_MAX, PrefaceTimeout};
use writ_proto::v1::ingest_service_server::{IngestService, IngestServiceServer};
use writ_proto::v1::worker_registry_service_server::WorkerRegistryServiceServer;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::read_back;
use crate::tls::peer_identity;
use crate::worker_registry::WorkerRegistry;

/// The maximum number of uncommitted batches per source, before backpressure applies.
const BATCHES_IN_FLIGHT_MAX: usize = 32;
/// The maximum number of accepted connections queued for the server.
const ACCEPT_QUEUE_MAX: usize = 64;
/// The time that a client has after shutdown to read the remaining acknowledgements and disconnect.
/// A frozen or partitioned client never does, and learns what was committed at its next `resume`.
const SHUTDOWN_GRACE_MAX: Duration = Duration::from_secs(5);

struct IngestHandler {
    ingest: IngestHandle,
    mirror: Option<Arc<BucketMirror>>,
    config: watch::Receiver<Arc<EdgeConfig>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

fn to_grpc_status(error: &IngestError) -> Status {
    let text = error.to_string();
    match error {
        IngestError::Chain { .. } | IngestError::Forked { .. } | IngestError::Streams(_) => {
            Status::failed_precondition(text)
        }
        IngestError::Malformed { .. }
        | IngestError::Mislabelled { .. }
        | IngestError::NotItsEvent { .. }
        | IngestError::NotItsEnvironment { .. } => Status::invalid_argument(text),
        IngestError::Commit(_) | IngestError::Stopping => Status::unavailable(text),
    }
}

/// An authenticated client that ships records.
pub(crate) struct IngestPeer {
    pub(crate) peer: PeerIdentity,
    /// The SHA-256 of the key in its certificate.
    key: [u8; 32],
    /// The source that it ships as.
    pub(crate) source: String,
    config: watch::Receiver<Arc<EdgeConfig>>,
}

impl IngestPeer {
    pub(crate) fn from_request<T>(
        request: &Request<T>,
        config: &watch::Receiver<Arc<EdgeConfig>>,
    ) -> Result<Self, Status> {
        let (peer, key) = peer_identity(request)?;
        let source = peer::source_name(&peer).ok_or_else(|| {
            let text =
                format!("{peer} may not ship records; only edges and control-plane nodes may");
            Status::permission_denied(text)
        })?;
        let shipper = Self { peer, key, source, config: config.clone() };
        shipper.check_enrolled()?;
        Ok(shipper)
    }

    /// C6: checks that the peer is still enrolled. A certificate is valid for a day, but the right
    /// to ship ends with the enrolment.
    fn check_enrolled(&self) -> Result<(), Status> {
        check_peer_enrolled(&self.config, &self.peer, &self.key)
    }
}

impl IngestPeer {
    /// Returns the environment for which the peer is enrolled, if the configuration has one.
    fn environment(&self) -> Option<EnvironmentName> {
        if self.peer.role != PeerRole::Edge {
            return None;
        }
        let name = self.peer.name.parse::<EdgeId>().ok()?;
        self.config.borrow().nodes.get(&name)?.environment.clone()
    }
}

/// Checks that the latest configuration enrols `peer` with the key whose SHA-256 is `key`.
pub fn check_peer_enrolled(
    config: &watch::Receiver<Arc<EdgeConfig>>,
    peer: &PeerIdentity,
    key: &[u8; 32],
) -> Result<(), Status> {
    peer::check_may_ship(&config.borrow(), peer, key).map_err(|refusal| match refusal {
        ShipRefusal::NoConfiguration => Status::unavailable(refusal.to_string()),
        ShipRefusal::NotEnrolled(_) => Status::permission_denied(refusal.to_string()),
    })
}

pub(crate) fn check_source_matches_cert(certified: &str, claimed: &str) -> Result<(), Status> {
    if peer::may_ship_as(certified, claimed) {
        return Ok(());
    }
    let text = format!("the certificate belongs to {certified}; it cannot ship as `{claimed}`");
    Err(Status::permission_denied(text))
}

fn record_from_proto(record: v1::FramedRecord) -> Result<ChainedRecord, Status> {
    let v1::FramedRecord { seq, record, chain } = record;
    let chain = ChainHash::from_slice(&chain).ok_or_else(|| {
        let text = format!("record {seq}: its chain hash has {} bytes, not 32", chain.len());
        Status::invalid_argument(text)
    })?;
    Ok(ChainedRecord { seq, bytes: record, chain })
}

/// Hands one batch to the writer.
async fn submit_batch(
    ingest: &IngestHandle,
    shipper: &IngestPeer,
    batch: v1::ShipBatch,
) -> Result<PendingCommit, Status> {
    let v1::ShipBatch { source: claimed, records } = batch;
    shipper.check_enrolled()?;
    check_source_matches_cert(&shipper.source, &claimed)?;
    let records = records.into_iter().map(record_from_proto).collect::<Result<Vec<_>, _>>()?;
    ingest
        .submit(&claimed, shipper.environment(), records)
        .await
        .map_err(|error| to_grpc_status(&error))
}

/// Reads batches until the client or the lake stops, at most [`BATCHES_IN_FLIGHT_MAX`] ahead of the
/// acknowledgements.
async fn receive_and_submit_batches(
    ingest: IngestHandle,
    shipper: IngestPeer,
    mut batches: Streaming<v1::ShipBatch>,
    pending: mpsc::Sender<Result<PendingCommit, Status>>,
    stop: CancellationToken,
) {
    loop {
        let received = tokio::select! {
            () = stop.cancelled() => return,
            received = batches.message() => received,
        };

        let submitted = match received {
            Ok(Some(batch)) => submit_batch(&ingest, &shipper, batch).await,
            // The client has finished sending.
            Ok(None) => return,
            Err(error) => Err(error),
        };

        // An error is queued like a batch, so that the client gets it after the earlier
        // acknowledgements. Nothing is read after it.
        let has_failed = submitted.is_err();
        let is_queue_closed = pending.send(submitted).await.is_err();
        if has_failed || is_queue_closed {
            return;
        }
    }
}

/// Acknowledges in the order of shipping, each batch after its commit; the first error ends the stream.
async fn acknowledge_batches(
    mut pending: mpsc::Receiver<Result<PendingCommit, Status>>,
    acks: mpsc::Sender<Result<v1::ShipAck, Status>>,
) {
    while let Some(next) = pending.recv().await {
        let ack = match next {
            Ok(pending) => pending.wait_for_commit().await.map_err(|error| to_grpc_status(&error)),
            Err(error) => Err(error),
        };
        let failed = ack.is_err();
        if acks.send(ack.map(|seq| v1::ShipAck { seq })).await.is_err() || failed {
            return;
        }
    }
}

#[tonic::async_trait]
impl IngestService for IngestHandler {
    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        let claimed = &request.get_ref().source;
        let peer = IngestPeer::from_request(&request, &self.config)?;
        check_source_matches_cert(&peer.source, claimed)?;

        if let Some(mirror) = self.mirror.clone() {
            // A former writer would answer with an old position, which the source would report as a rollback.
            let confirm = move || mirror.confirm_term_and_bucket().map_err(IngestError::from);
            let joined = tokio::task::spawn_blocking(confirm).await;
            let confirmed = joined.unwrap_or(Err(IngestError::Stopping));
            confirmed.map_err(|error| to_grpc_status(&error))?;
        }

        let state = self.ingest.resume(claimed).await.map_err(|error| to_grpc_status(&error))?;
        Ok(Response::new(v1::ResumeReply { seq: state.seq, chain: state.chain.0.to_vec() }))
    }

    type ShipStream = ReceiverStream<Result<v1::ShipAck, Status>>;

    async fn ship(
        &self,
        request: Request<Streaming<v1::ShipBatch>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let shipper = IngestPeer::from_request(&request, &self.config)?;
        let (pending, waiting) = mpsc::channel(BATCHES_IN_FLIGHT_MAX);
        let (acks, replies) = mpsc::channel(BATCHES_IN_FLIGHT_MAX);
        let ingest = self.ingest.clone();
        let stop = self.stop.clone();
        self.tasks.spawn(receive_and_submit_batches(
            ingest,
            shipper,
            request.into_inner(),
            pending,
            stop,
        ));
        self.tasks.spawn(acknowledge_batches(waiting, acks));
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}

/// Serves ingest until `stop` is cancelled. Every batch already received is still acknowledged.
pub(crate) async fn serve(
    listener: TcpListener,
    ingest: IngestHandle,
    mirror: Option<Arc<BucketMirror>>,
    workers: Arc<WorkerRegistry>,
    config: watch::Receiver<Arc<EdgeConfig>>,
    tls: watch::Receiver<Arc<ServerConfig>>,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let read_back = read_back::control_log_service(Arc::clone(ingest.lake_state()), config.clone());
    let handler =
        IngestHandler { ingest, mirror, config, stop: stop.clone(), tasks: tasks.clone() };
    let ingest_service =
        IngestServiceServer::new(handler).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);

    // One future accepts connections and completes their TLS handshakes. The other serves them.
    let (accepting, incoming) = incoming_connections(listener, tls, stop.clone());
    let serving = tonic::transport::Server::builder()
        .add_service(ingest_service)
        .add_service(read_back)
        .add_service(WorkerRegistryServiceServer::from_arc(workers))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());

    let (served, ()) = tokio::join!(serving, accepting);
    if let Err(error) = served {
        tracing::error!(%error, "the ingest server ended");
    }

    // Wait for the tasks that still acknowledge batches.
    tasks.close();
    tasks.wait().await;
}

/// A connection after its handshake.
type AcceptedConnection = std::io::Result<PrefaceTimeout<TlsStream<TcpStream>>>;

/// Returns a future that accepts connections until `stop` is cancelled, and the stream of those
/// connections.
pub(crate) fn incoming_connections(
    listener: TcpListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    stop: CancellationToken,
) -> (impl Future<Output = ()>, ReceiverStream<AcceptedConnection>) {
    let (accepted, incoming) = mpsc::channel(ACCEPT_QUEUE_MAX);
    (accept_connections(listener, tls, accepted, stop), ReceiverStream::new(incoming))
}

fn is_control_plane_peer(stream: &TlsStream<TcpStream>) -> bool {
    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let peer = leaf.and_then(|leaf| PeerIdentity::from_certificate(leaf).ok());
    peer.is_some_and(|peer| peer.role == PeerRole::ControlPlane)
}

/// Accepts connections until `stop` is cancelled, and passes those that complete their TLS
/// handshake to `accepted`.
async fn accept_connections(
    listener: TcpListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    accepted: mpsc::Sender<AcceptedConnection>,
    stop: CancellationToken,
) {
    let mut handshakes = HandshakeLimiter::default();
    loop {
        let (socket, peer) = tokio::select! {
            () = stop.cancelled() => return,
            next = listen::accept(&listener) => next,
        };

        // The current TLS configuration is marked as seen, so that only a later renewal is
        // reported.
        let mut tls_updates = tls.clone();
        let acceptor = TlsAcceptor::from(Arc::clone(&tls_updates.borrow_and_update()));
        let accepted = accepted.clone();
        let stop = stop.clone();

        // The task is not tracked, because the handshake has a time limit of its own.
        let handshake = handshakes.run_handshake(acceptor.accept(socket));
        tokio::spawn(async move {
            match handshake.await {
                Some(Ok(stream)) => {
                    let stream = limit_connection_lifetime(stream, tls_updates, stop);
                    // Sending fails only if the server has stopped and needs no more connections.
                    let _stopped = accepted.send(Ok(stream)).await;
                }
                Some(Err(error)) => tracing::info!(%peer, %error, "TLS handshake refused"),
                None => tracing::info!(%peer, "TLS handshake timed out"),
            }
        });
    }
}

/// Makes a connection close if its HTTP/2 preface is late, or soon after `stop` is cancelled. A
/// control plane node's connection also closes when `tls_updates` reports a renewal.
fn limit_connection_lifetime(
    stream: TlsStream<TcpStream>,
    mut tls_updates: watch::Receiver<Arc<ServerConfig>>,
    stop: CancellationToken,
) -> PrefaceTimeout<TlsStream<TcpStream>> {
    // After a shutdown, the client has a short time to read its last acknowledgements.
    let shutdown_deadline = async move {
        stop.cancelled().await;
        tokio::time::sleep(SHUTDOWN_GRACE_MAX).await;
    };

    // C6: only the CA vouches for a control plane node, and a renewal may replace the CA. Other
    // peers are also checked against their enrolled keys.
    let is_trusted_by_ca_alone = is_control_plane_peer(&stream);
    let must_close = async move {
        tokio::select! {
            () = shutdown_deadline => {}
            Ok(()) = tls_updates.changed(), if is_trusted_by_ca_alone => {}
        }
    };
    PrefaceTimeout::new(stream, PREFACE_WAIT_MAX).with_shutdown(must_close)
}
