//! Forwards requests to the leader, so that any node can serve a client.
//!
//! If the leader is lost, the request is retried on the next one. Users and nodes always see the
//! leader's state, and a leader confirms its leadership before it replies.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, Full, Limited, StreamBody};
use openraft::ReadPolicy;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Body as _, BoxFuture, Service, http};
use tonic::transport::Channel;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use writ_control_core::ControlState;
use writ_model::crypto::Sha256;
use writ_node::idempotent_retry::{
    REQUEST_ID_BYTES_MAX, REQUEST_ID_HEADER, RetryOutcome, is_retryable, transport_error_status,
    unknown_outcome_status,
};

use crate::ids::{IdGenerator, REQUEST, RequestDigest, RequestId};
use crate::operations::Routing;
use crate::pki::ca::CertificateSubject;
use crate::raft::Raft;
use crate::raft::cluster_view::{ClusterView, time_since_quorum_ack, wait_until};
use crate::raft::peer_connector::{CertificateStamp, PeerConnector, REQUESTS_PER_CONNECTION};

/// Time that a request waits for a leader to be elected.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout for a client that will retry on another node. It is shorter because this node
/// may be partitioned.
const RETRYABLE_LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a leader to confirm its leadership with a majority.
const LEADERSHIP_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader that has no reply from a majority for this long confirms its leadership before it
/// starts a command.
const QUORUM_ACK_AGE_MAX: Duration = Duration::from_millis(500);
/// Delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Time that the status call waits for a leader.
const STATUS_LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The header of a forwarded request. It holds the forwarding node's log id, a space, and the
/// original client's certificate in hex, if there is one.
const FORWARDED_CLIENT_HEADER: &str = "writ-client-certificate";

pub(crate) type GrpcResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

/// A gRPC service of this node.
pub(crate) trait LocalService:
    Service<
        http::Request<Body>,
        Response = http::Response<Body>,
        Error = Infallible,
        Future = GrpcResponseFuture,
    > + Send
    + 'static
{
}

impl<S> LocalService for S where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future = GrpcResponseFuture,
        > + Send
        + 'static
{
}

/// A request extension which marks that there is no leader, so the reply comes from this node's own
/// state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoLeaderMarker;

/// The original client of a request, whichever node it connected to.
#[derive(Debug, Clone, Default)]
pub(crate) struct OriginalClient {
    pub(crate) certificate: Option<CertificateDer<'static>>,
    /// True if another node forwarded the request.
    pub(crate) relayed: bool,
}

/// Returns the certificate of the connection on which `request` arrived.
pub(crate) fn peer_certificate(request: &http::Request<Body>) -> Option<CertificateDer<'static>> {
    request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?.peer_certs()?.first().cloned()
}

impl OriginalClient {
    /// Determines the original client of `request`, and stores it in the request's extensions.
    ///
    /// The client is the TLS peer, unless another control plane node has forwarded the request and
    /// names the client in a header. Only a node of the same cluster may do that (C6): it must have
    /// the log id `log`, and its node id must not be in `removed`.
    fn attach_to_request(
        request: &mut http::Request<Body>,
        log: &str,
        removed: &BTreeSet<u64>,
    ) -> Result<(), Status> {
        let sender_certificate = peer_certificate(request);
        let forwarded_header = request.headers_mut().remove(FORWARDED_CLIENT_HEADER);

        let sender = sender_certificate.as_ref().and_then(CertificateSubject::from_certificate);
        let is_from_node = matches!(sender, Some(CertificateSubject::ControlPlane(_)));
        if let Some(CertificateSubject::ControlPlane(id)) = sender
            && removed.contains(&id)
        {
            return Err(Status::permission_denied(format!("node {id} was removed")));
        }

        // The header has the form `LOG CERTIFICATE`, where the client's certificate is in
        // hexadecimal and may be empty. It is ignored unless a control plane node sent it.
        let client = if is_from_node && let Some(header) = forwarded_header {
            let text = header.to_str().unwrap_or_default();
            let certificate_hex = match text.split_once(' ') {
                Some((senders_log, certificate_hex)) if senders_log == log => certificate_hex,
                _ => {
                    return Err(Status::unavailable(
                        "the request was forwarded by a node with a different log",
                    ));
                }
            };
            let bytes = hex::decode(certificate_hex).unwrap_or_default();
            let certificate = if bytes.is_empty() { None } else { Some(bytes.into()) };
            Self { certificate, relayed: true }
        } else {
            Self { certificate: sender_certificate, relayed: false }
        };

        request.extensions_mut().insert(client);
        Ok(())
    }
}

/// A request body, buffered where possible so that it can be resent.
enum ForwardedBody {
    Whole(Bytes),
    /// A streaming body, which can be sent only once.
    Stream(Option<Body>),
}

impl ForwardedBody {
    fn clone_or_take_body(&mut self) -> Body {
        match self {
            Self::Whole(bytes) => Body::new(Full::new(bytes.clone())),
            Self::Stream(body) => body.take().unwrap_or_default(),
        }
    }
}

/// A connection to another node, for forwarded requests.
pub(crate) struct ForwardingChannel {
    node_id: u64,
    address: String,
    channel: Channel,
    stamp: CertificateStamp,
    /// Cloned once for each request in flight.
    in_flight: Arc<()>,
}

/// Routes each request to the local service or to the leader.
pub(crate) struct LeaderForwarder {
    pub(crate) connector: PeerConnector,
    pub(crate) raft: Raft,
    pub(crate) view: watch::Receiver<ClusterView>,
    pub(crate) state: watch::Receiver<Arc<ControlState>>,
    pub(crate) ids: IdGenerator,
    pub(crate) channels: Mutex<Vec<ForwardingChannel>>,
    /// The last term in which this node, as the leader, had applied all earlier acknowledged
    /// writes.
    pub(crate) caught_up_term: AtomicU64,
    pub(crate) stop: CancellationToken,
}

fn no_leader_error(standing: &ClusterView) -> Status {
    let voters = standing.voters.len() / 2 + 1;
    let all = standing.voters.len();
    Status::unavailable(format!(
        "the control plane has no leader: {voters} of {all} voters must be able to reach each other; see `writ cluster status`"
    ))
}

/// Returns true if a majority has recently acknowledged this node.
fn has_recent_quorum(raft: &Raft) -> bool {
    time_since_quorum_ack(raft).is_some_and(|ago| ago < QUORUM_ACK_AGE_MAX)
}

/// Returns the deduplication key of a request: a hash of the sender's request id, the path, the
/// credentials and the body. C6: the result of one request must never be returned for a different
/// request that was not decided.
fn request_dedup_key(
    parts: &http::request::Parts,
    client: &OriginalClient,
    body: &[u8],
) -> RequestDigest {
    let mut hash = Sha256::new();
    let authorization = parts.headers.get(http::header::AUTHORIZATION);
    for part in [
        request_id(&parts.headers).unwrap_or_default().as_bytes(),
        parts.uri.path().as_bytes(),
        authorization.map(http::HeaderValue::as_bytes).unwrap_or_default(),
        client.certificate.as_deref().unwrap_or_default(),
        body,
    ] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    RequestDigest::from_hasher(hash)
        .with_idempotency_key(request_id(&parts.headers).unwrap_or_default())
}

/// Returns the id that the sender assigned to the request for retries.
fn request_id(headers: &http::HeaderMap) -> Option<&str> {
    let id = headers.get(REQUEST_ID_HEADER)?.to_str().ok()?;
    (!id.is_empty() && id.len() <= REQUEST_ID_BYTES_MAX).then_some(id)
}

/// Reads a request's whole body, up to `bytes_max` bytes.
async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    let too_large =
        |_| Status::out_of_range(format!("the request exceeds the limit of {bytes_max} bytes"));
    Ok(Limited::new(body, bytes_max).collect().await.map_err(too_large)?.to_bytes())
}

impl LeaderForwarder {
    /// Identifies the client of `request` and stores it as an extension.
    pub(crate) fn identify_client(&self, request: &mut http::Request<Body>) -> Result<(), Status> {
        OriginalClient::attach_to_request(
            request,
            &self.connector.identity.log,
            &self.state.borrow().log.nodes.removed,
        )
    }

    /// Serves `request` with `service` if this node is the Raft leader, and forwards it to the
    /// leader otherwise. `bytes_max` limits a request body that is buffered.
    pub(crate) fn serve_or_forward<S>(
        self: &Arc<Self>,
        mut service: S,
        request: http::Request<Body>,
        routing: Routing,
        bytes_max: usize,
    ) -> GrpcResponseFuture
    where
        S: LocalService,
    {
        let forwarder = Arc::clone(self);
        let is_stream = routing == Routing::LeaderStream;

        // The only node of a cluster has nobody to forward to.
        if self.view.borrow().is_single_node() {
            return Box::pin(async move {
                // A client may retry a call that has a request id. `serve_single_node` recognizes
                // such a retry, so that the call takes effect only once.
                let is_retryable_call = !is_stream && request_id(request.headers()).is_some();
                let answer = if is_retryable_call {
                    let served =
                        forwarder.serve_single_node(&mut service, request, bytes_max).await;
                    Ok(served.unwrap_or_else(Status::into_http))
                } else {
                    service.call(request).await
                };

                // While the response streams, other nodes may join and take over leadership. This
                // node's data may then be stale, so the response is aborted.
                let leader_change =
                    forwarder.wait_for_leader_change(forwarder.connector.identity.id);
                answer.map(|answer| abort_response_when(answer, leader_change, Arc::default()))
            });
        }

        Box::pin(async move {
            let answer = forwarder.route_to_leader(service, request, routing, bytes_max).await;
            Ok(answer.unwrap_or_else(Status::into_http))
        })
    }

    /// Has the Raft leader answer `request`, and retries if leadership changes. If this node is the
    /// leader, `service` answers. `bytes_max` limits the body of a request that is not a stream.
    ///
    /// With `Routing::LeaderOrLocal`, this node answers by itself if no leader does, unless another
    /// node has forwarded the request (`client.relayed`).
    async fn route_to_leader<S>(
        &self,
        mut service: S,
        request: http::Request<Body>,
        routing: Routing,
        bytes_max: usize,
    ) -> Result<http::Response<Body>, Status>
    where
        S: LocalService,
    {
        let (mut parts, body) = request.into_parts();
        let client = parts.extensions.get::<OriginalClient>().cloned().unwrap_or_default();

        // Buffer the body, so that it can be sent again. A stream can be sent only once.
        let mut body = if routing == Routing::LeaderStream {
            ForwardedBody::Stream(Some(body))
        } else {
            ForwardedBody::Whole(read_body(body, bytes_max).await?)
        };

        // The wait for a leader is short if this node can answer by itself, or if the client sent a
        // request id and will retry on another node.
        let may_serve_locally = routing == Routing::LeaderOrLocal && !client.relayed;
        let timeout = if may_serve_locally {
            STATUS_LEADER_WAIT_TIMEOUT
        } else if request_id(&parts.headers).is_some() {
            RETRYABLE_LEADER_WAIT_TIMEOUT
        } else {
            LEADER_WAIT_TIMEOUT
        };
        let deadline = Instant::now() + timeout;

        // All attempts carry the same key, so that the leader applies the request only once.
        let dedup_key = self.prepare_deduplication(&mut parts, &client, &body)?;
        let answer = self
            .retry_until_leader_replies(
                &mut service,
                &parts,
                &mut body,
                &dedup_key,
                &client,
                deadline,
            )
            .await;

        // An answer that is still retryable means that no leader replied. The marker tells the
        // local handler so.
        if may_serve_locally && is_retryable(&answer) {
            parts.extensions.insert(NoLeaderMarker);
            let request = http::Request::from_parts(parts, body.clone_or_take_body());
            return Ok(self.serve_locally(&mut service, request, &dedup_key).await);
        }
        Ok(answer)
    }

    /// Gives the request an id if it has none, so that the leader can recognize a retry. Returns
    /// the key that identifies the request across its attempts.
    fn prepare_deduplication(
        &self,
        parts: &mut http::request::Parts,
        client: &OriginalClient,
        body: &ForwardedBody,
    ) -> Result<RequestDigest, Status> {
        if request_id(&parts.headers).is_none() {
            let new_id = http::HeaderValue::from_str(&self.ids.new_secret("req"))
                .map_err(|_| Status::internal("could not create a request id"))?;
            parts.headers.insert(REQUEST_ID_HEADER, new_id);
        }

        Ok(match body {
            ForwardedBody::Whole(bytes) => request_dedup_key(parts, client, bytes),
            // A stream is never retried, so its key is random.
            ForwardedBody::Stream(_) => RequestDigest::from_hasher(
                Sha256::new().chain_update(self.ids.new_secret("stream")),
            ),
        })
    }

    /// Sends a request to the current Raft leader, which may be this node, and repeats it after a
    /// failure that is retryable, until `deadline`. Returns the leader's answer or an error
    /// response.
    ///
    /// `dedup_key` is the same for all attempts, so that the request takes effect only once.
    async fn retry_until_leader_replies<S>(
        &self,
        service: &mut S,
        parts: &http::request::Parts,
        request_body: &mut ForwardedBody,
        dedup_key: &RequestDigest,
        client: &OriginalClient,
        deadline: Instant,
    ) -> http::Response<Body>
    where
        S: LocalService,
    {
        // An attempt can take effect although it fails. The final error must then tell the client
        // that the outcome is unknown, so failures are recorded here.
        let mut failed_attempts = RetryOutcome::default();
        loop {
            let leader = match self.wait_for_leader(deadline, client.relayed).await {
                Ok(leader) => leader,
                Err(status) => return failed_attempts.final_response(status.into_http()),
            };

            // Send the request. If the leader changes before it answers, the outcome is unknown.
            let request =
                http::Request::from_parts(parts.clone(), request_body.clone_or_take_body());
            let attempt = async {
                if leader == self.connector.identity.id {
                    self.serve_as_leader(service, request, dedup_key).await
                } else {
                    self.forward_to_leader(leader, client, request).await
                }
            };
            let answer = tokio::select! {
                answer = attempt => answer.unwrap_or_else(Status::into_http),
                () = self.wait_for_leader_change(leader) => unknown_outcome_status().into_http(),
            };

            // This answer is final. Its body is cut off if this node stops, or if the leader
            // changes, because a former leader's data may be stale.
            if !is_retryable(&answer) {
                let leader_change = self.wait_for_leader_change(leader);
                let stop = self.stop.clone();
                let leader_change_or_stop = async move {
                    tokio::select! { () = leader_change => {}, () = stop.cancelled() => {} }
                };
                return abort_response_when(answer, leader_change_or_stop, Arc::default());
            }

            failed_attempts.record_failure(&answer);
            let is_stream = matches!(request_body, ForwardedBody::Stream(_));
            // A request that another node relayed is retried by that node. A streamed body has been
            // consumed, so it cannot be sent again.
            if client.relayed || is_stream || Instant::now() >= deadline {
                return failed_attempts.final_response(answer);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns a future that completes once `leader` is no longer the leader. It stays pending
    /// while this node is the only member.
    fn wait_for_leader_change(&self, leader: u64) -> impl Future<Output = ()> + Send + use<> {
        let another = move |standing: &ClusterView| {
            !standing.is_single_node() && standing.leader != Some(leader)
        };
        wait_until(self.view.clone(), another)
    }

    /// Waits until `deadline` for a Raft leader that can serve a request, and returns its node id.
    ///
    /// A node that believes it leads may have been replaced, or may not have applied its
    /// predecessor's writes yet. This node's own id is therefore returned only after a majority has
    /// confirmed it and it has caught up. `caught_up_term` remembers the last term in which it did.
    ///
    /// `relayed` is true if another node forwarded the request. It is then not forwarded again, and
    /// this fails at once unless this node leads.
    async fn wait_for_leader(&self, deadline: Instant, relayed: bool) -> Result<u64, Status> {
        let mut view_updates = self.view.clone();
        loop {
            let view = view_updates.borrow_and_update().clone();
            if view.is_leader() {
                // An earlier confirmation in this term holds while a majority keeps responding.
                let is_caught_up = self.caught_up_term.load(Ordering::Relaxed) == view.term;
                if is_caught_up && has_recent_quorum(&self.raft) {
                    return Ok(view.own_id);
                }

                // Otherwise, a majority must confirm that this node still leads.
                if let Some(confirmed_term) = self.confirm_leadership().await {
                    self.caught_up_term.store(confirmed_term, Ordering::Relaxed);
                    if confirmed_term == view.term {
                        return Ok(view.own_id);
                    }
                }
            } else if let Some(leader) = view.leader
                && !relayed
            {
                return Ok(leader);
            }

            // The forwarding node retries with its own view of the leader.
            if relayed || Instant::now() >= deadline {
                return Err(no_leader_error(&view));
            }

            // Check again when the view changes, or after a short delay.
            let _ = tokio::time::timeout(RETRY_DELAY, view_updates.changed()).await;
        }
    }

    /// Confirms this node's leadership with a majority and returns the term. The state then
    /// contains every acknowledged write.
    async fn confirm_leadership(&self) -> Option<u64> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let confirmed =
            tokio::time::timeout(LEADERSHIP_CONFIRM_TIMEOUT, confirmed).await.ok()?.ok()?;
        Some(confirmed.committed_leader_id().term)
    }

    /// Serves a request that has an id, on a single-node cluster.
    async fn serve_single_node<S>(
        &self,
        service: &mut S,
        request: http::Request<Body>,
        bytes_max: usize,
    ) -> Result<http::Response<Body>, Status>
    where
        S: LocalService,
    {
        let (parts, body) = request.into_parts();
        let client = parts.extensions.get::<OriginalClient>().cloned().unwrap_or_default();
        let body = read_body(body, bytes_max).await?;
        let id = request_dedup_key(&parts, &client, &body);
        let request = http::Request::from_parts(parts, Body::new(Full::new(body)));
        Ok(self.serve_locally(service, request, &id).await)
    }

    /// Serves a request locally. `id` is its deduplication key from [`request_dedup_key`].
    async fn serve_locally<S>(
        &self,
        service: &mut S,
        request: http::Request<Body>,
        id: &RequestDigest,
    ) -> http::Response<Body>
    where
        S: LocalService,
    {
        let Ok(response) = REQUEST.scope(RequestId::new(id), service.call(request)).await;
        response
    }

    /// Serves a request as the leader. A committed write proves leadership. Any other reply is
    /// returned only after leadership is confirmed, because a newer leader may have a newer state.
    async fn serve_as_leader<S>(
        &self,
        service: &mut S,
        request: http::Request<Body>,
        id: &RequestDigest,
    ) -> Result<http::Response<Body>, Status>
    where
        S: LocalService,
    {
        let term = self.caught_up_term.load(Ordering::Relaxed);
        let id = RequestId::new(id);
        let Ok(response) = REQUEST.scope(id.clone(), service.call(request)).await;
        let is_certain = id.has_committed_events() || is_retryable(&response);
        match is_certain || self.confirm_leadership().await == Some(term) {
            true => Ok(response),
            false => {
                Err(Status::unavailable("the control plane's leader lost its majority; try again"))
            }
        }
    }

    async fn forward_to_leader(
        &self,
        leader: u64,
        client: &OriginalClient,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let (mut channel, place) = self.acquire_channel(leader)?;
        let certificate = client.certificate.as_ref().map(hex::encode).unwrap_or_default();
        let header =
            http::HeaderValue::from_str(&format!("{} {certificate}", self.connector.identity.log))
                .map_err(|_| Status::internal("could not build the forwarding header"))?;
        request.headers_mut().insert(FORWARDED_CLIENT_HEADER, header);
        request.extensions_mut().clear();
        let gone = |error: tonic::transport::Error| transport_error_status(&error);
        std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(gone)?;
        let response = channel.call(request).await.map_err(gone)?;
        Ok(abort_response_when(response, std::future::pending(), place))
    }

    /// Returns a connection to node `id` with spare capacity, and a guard that counts the request
    /// against it.
    fn acquire_channel(&self, id: u64) -> Result<(Channel, Arc<()>), Status> {
        let address = self.view.borrow().nodes.get(&id).cloned();
        let address =
            address.ok_or_else(|| Status::unavailable(format!("node {id} has no address")))?;

        // Drop connections that use an outdated certificate. Requests in flight keep using them.
        let mut channels = self.channels.lock();
        channels.retain(|pooled| self.connector.is_certificate_stamp_current(&pooled.stamp));

        // Reuse a connection if possible. Each request in flight holds a clone of `in_flight`.
        for pooled in channels.iter() {
            let is_to_node = pooled.node_id == id && pooled.address == address;
            if is_to_node && Arc::strong_count(&pooled.in_flight) <= REQUESTS_PER_CONNECTION {
                return Ok((pooled.channel.clone(), Arc::clone(&pooled.in_flight)));
            }
        }

        // No connection to the node has spare capacity, so open another one.
        let stamp = self.connector.current_certificate_stamp();
        let channel = self.connector.channel(id, &address).map_err(Status::unavailable)?;
        let in_flight = Arc::new(());
        let request_guard = Arc::clone(&in_flight);
        channels.push(ForwardingChannel {
            node_id: id,
            address,
            channel: channel.clone(),
            stamp,
            in_flight,
        });
        Ok((channel, request_guard))
    }
}

/// Wraps `response` so that it ends with an error once `gone` completes, because a former leader's
/// data may be stale. Holds `place` until the response ends.
fn abort_response_when(
    response: http::Response<Body>,
    gone: impl Future<Output = ()> + Send + 'static,
    place: Arc<()>,
) -> http::Response<Body> {
    let begin = |body: Body| Some((BodyStream::new(body), Box::pin(gone), place));
    response.map(|body| {
        if body.is_end_stream() {
            return body;
        }

        let frames = stream::unfold(begin(body), |open| async move {
            let (mut frames, mut gone, place) = open?;
            tokio::select! {
                frame = frames.next() => Some((frame?, Some((frames, gone, place)))),
                () = &mut gone => {
                    let status = Status::unavailable("the control plane's leader changed; connect again");
                    Some((Err(status), None))
                }
            }
        });
        Body::new(StreamBody::new(frames))
    })
}
