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
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Body as _, BoxFuture, Service, http};
use tonic::transport::Channel;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use writ_control_core::ControlState;
use writ_node::idempotent_retry::{
    REQUEST_BYTES_MAX, REQUEST_HEADER, RetryOutcome, is_lost, no_answer, unknown,
};

use crate::ids::{IdGenerator, REQUEST, RequestDigest, RequestId};
use crate::operations::Routing;
use crate::pki::ca::CertificateSubject;
use crate::raft::Raft;
use crate::raft::cluster_view::{ClusterView, majority_heard, until};
use crate::raft::peer_connector::{CertificateStamp, PeerConnector, REQUESTS_PER_CONNECTION};

/// Time that a request waits for a leader to be elected.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
/// The same timeout for a client that will retry on another node. It is shorter because this node
/// may be partitioned.
const LEADER_OR_ANOTHER_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for a leader to confirm its leadership with a majority.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
/// A leader that has no reply from a majority for this long confirms its leadership before it
/// starts a command.
const MAJORITY_HEARD_WITHIN: Duration = Duration::from_millis(500);
/// Delay before a request is retried.
const AGAIN_AFTER: Duration = Duration::from_millis(25);
/// Time that the status call waits for a leader.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// The header of a forwarded request. It holds the forwarding node's log id, a space, and the
/// original client's certificate in hex, if there is one.
const CLIENT_HEADER: &str = "writ-client-certificate";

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
    /// Identifies the client of `request` and stores it as an extension. C6: only a node that holds
    /// the same `log` and has not been removed may forward requests for others.
    fn note(
        request: &mut http::Request<Body>,
        log: &str,
        removed: &BTreeSet<u64>,
    ) -> Result<(), Status> {
        let own = peer_certificate(request);
        let passed_on = request.headers_mut().remove(CLIENT_HEADER);
        let by_node = match own.as_ref().and_then(CertificateSubject::of) {
            Some(CertificateSubject::ControlPlane(id)) if removed.contains(&id) => {
                return Err(Status::permission_denied(format!("node {id} was removed")));
            }
            Some(CertificateSubject::ControlPlane(_)) => true,
            _ => false,
        };
        let client = match passed_on.filter(|_| by_node) {
            Some(header) => {
                let text = header.to_str().unwrap_or_default();
                let Some((_, certificate)) = text.split_once(' ').filter(|(its, _)| *its == log)
                else {
                    return Err(Status::unavailable(
                        "the request was forwarded by a node with a different log",
                    ));
                };
                let bytes = hex::decode(certificate).unwrap_or_default();
                let certificate = (!bytes.is_empty()).then(|| bytes.into());
                Self { certificate, relayed: true }
            }
            None => Self { certificate: own, relayed: false },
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
    fn body(&mut self) -> Body {
        match self {
            Self::Whole(bytes) => Body::new(Full::new(bytes.clone())),
            Self::Stream(body) => body.take().unwrap_or_default(),
        }
    }
}

/// A connection to another node, for forwarded requests.
pub(crate) struct ForwardingChannel {
    to: u64,
    address: String,
    channel: Channel,
    stamp: CertificateStamp,
    /// Cloned once for each request in flight.
    requests: Arc<()>,
}

/// Routes each request to the local service or to the leader.
pub(crate) struct LeaderForwarder {
    pub(crate) nodes: PeerConnector,
    pub(crate) raft: Raft,
    pub(crate) standing: watch::Receiver<ClusterView>,
    pub(crate) state: watch::Receiver<Arc<ControlState>>,
    pub(crate) ids: IdGenerator,
    pub(crate) open: Mutex<Vec<ForwardingChannel>>,
    /// The last term in which this node, as the leader, had applied all earlier acknowledged
    /// writes.
    pub(crate) caught_up: AtomicU64,
    pub(crate) stop: CancellationToken,
}

fn nobody_leads(standing: &ClusterView) -> Status {
    let (voters, all) = (standing.voters.len() / 2 + 1, standing.voters.len());
    Status::unavailable(format!(
        "the control plane has no leader: {voters} of {all} voters must be able to reach each other; see `writ cluster status`"
    ))
}

/// Returns true if a majority has recently acknowledged this node.
fn is_heard(raft: &Raft) -> bool {
    majority_heard(raft).is_some_and(|ago| ago < MAJORITY_HEARD_WITHIN)
}

/// Returns the deduplication key of a request: a hash of the sender's request id, the path, the
/// credentials and the body. C6: the result of one request must never be returned for a different
/// request that was not decided.
fn known_by(parts: &http::request::Parts, client: &OriginalClient, body: &[u8]) -> RequestDigest {
    let mut hash = Sha256::new();
    let said = parts.headers.get(http::header::AUTHORIZATION);
    for part in [
        request_id(&parts.headers).unwrap_or_default().as_bytes(),
        parts.uri.path().as_bytes(),
        said.map(http::HeaderValue::as_bytes).unwrap_or_default(),
        client.certificate.as_deref().unwrap_or_default(),
        body,
    ] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    RequestDigest::of(hash).under(request_id(&parts.headers).unwrap_or_default())
}

/// Returns the id that the sender assigned to the request for retries.
fn request_id(headers: &http::HeaderMap) -> Option<&str> {
    let id = headers.get(REQUEST_HEADER)?.to_str().ok()?;
    (!id.is_empty() && id.len() <= REQUEST_BYTES_MAX).then_some(id)
}

/// Reads a request's whole body, up to `bytes_max` bytes.
async fn whole(body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    let too_large =
        |_| Status::out_of_range(format!("the request exceeds the limit of {bytes_max} bytes"));
    Ok(Limited::new(body, bytes_max).collect().await.map_err(too_large)?.to_bytes())
}

impl LeaderForwarder {
    /// Identifies the client of `request` and stores it as an extension.
    pub(crate) fn note(&self, request: &mut http::Request<Body>) -> Result<(), Status> {
        OriginalClient::note(request, &self.nodes.own.log, &self.state.borrow().log.nodes.removed)
    }

    /// Serves `request` with `service` if this node is the leader, and forwards it otherwise.
    pub(crate) fn answer<S>(
        self: &Arc<Self>,
        mut service: S,
        request: http::Request<Body>,
        (routing, bytes_max): (Routing, usize),
    ) -> GrpcResponseFuture
    where
        S: LocalService,
    {
        let relay = Arc::clone(self);
        let is_stream = routing == Routing::LeaderStream;
        if self.standing.borrow().is_alone() {
            return Box::pin(async move {
                let answer = match is_stream || request_id(request.headers()).is_none() {
                    true => service.call(request).await,
                    false => {
                        let answer = relay.alone(&mut service, request, bytes_max).await;
                        Ok(answer.unwrap_or_else(Status::into_http))
                    }
                };
                // While the response streams, other nodes may join and take over leadership.
                let gone = relay.leads_no_more(relay.nodes.own.id);
                answer.map(|answer| ended_by(answer, gone, Arc::default()))
            });
        }
        Box::pin(async move {
            let answer = relay.find(service, request, (routing, bytes_max)).await;
            Ok(answer.unwrap_or_else(Status::into_http))
        })
    }

    async fn find<S>(
        &self,
        mut service: S,
        request: http::Request<Body>,
        (routing, bytes_max): (Routing, usize),
    ) -> Result<http::Response<Body>, Status>
    where
        S: LocalService,
    {
        let (mut parts, body) = request.into_parts();
        let client = parts.extensions.get::<OriginalClient>().cloned().unwrap_or_default();
        let mut asked = if routing == Routing::LeaderStream {
            ForwardedBody::Stream(Some(body))
        } else {
            ForwardedBody::Whole(whole(body, bytes_max).await?)
        };
        let is_status = routing == Routing::LeaderOrLocal && !client.relayed;
        let give_up = match request_id(&parts.headers) {
            _ if is_status => STATUS_WITHIN,
            Some(_) => LEADER_OR_ANOTHER_WITHIN,
            None => LEADER_WITHIN,
        };
        let give_up = Instant::now() + give_up;
        if request_id(&parts.headers).is_none() {
            let id = http::HeaderValue::from_str(&self.ids.secret("req"));
            parts.headers.insert(
                REQUEST_HEADER,
                id.map_err(|_| Status::internal("could not create a request id"))?,
            );
        }
        let id = match &asked {
            ForwardedBody::Whole(body) => known_by(&parts, &client, body),
            // A stream is never retried.
            ForwardedBody::Stream(_) => {
                RequestDigest::of(Sha256::new_with_prefix(self.ids.secret("stream")))
            }
        };
        let answer = self.ask(&mut service, (&parts, &mut asked, &id), &client, give_up).await;
        if !is_status || !is_lost(&answer) {
            return Ok(answer);
        }
        parts.extensions.insert(NoLeaderMarker);
        let request = http::Request::from_parts(parts, asked.body());
        Ok(self.here(&mut service, request, &id).await)
    }

    /// Tries successive leaders until one replies or `give_up` is reached.
    async fn ask<S>(
        &self,
        service: &mut S,
        (parts, asked, id): (&http::request::Parts, &mut ForwardedBody, &RequestDigest),
        client: &OriginalClient,
        give_up: Instant,
    ) -> http::Response<Body>
    where
        S: LocalService,
    {
        let mut fate = RetryOutcome::default();
        loop {
            let leader = match self.leader(give_up, client.relayed).await {
                Ok(leader) => leader,
                Err(status) => return fate.tell(status.into_http()),
            };
            let request = http::Request::from_parts(parts.clone(), asked.body());
            let answer = async {
                match leader == self.nodes.own.id {
                    true => self.here_as_leader(service, request, id).await,
                    false => self.there(leader, client, request).await,
                }
            };
            let answer = tokio::select! {
                answer = answer => answer.unwrap_or_else(Status::into_http),
                () = self.leads_no_more(leader) => unknown().into_http(),
            };
            if !is_lost(&answer) {
                let (gone, stop) = (self.leads_no_more(leader), self.stop.clone());
                let ends = async move {
                    tokio::select! { () = gone => {}, () = stop.cancelled() => {} }
                };
                return ended_by(answer, ends, Arc::default());
            }
            fate.note(&answer);
            if client.relayed
                || matches!(asked, ForwardedBody::Stream(_))
                || Instant::now() >= give_up
            {
                return fate.tell(answer);
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }

    /// Returns a future that completes once `leader` is no longer the leader. It stays pending
    /// while this node is the only member.
    fn leads_no_more(&self, leader: u64) -> impl Future<Output = ()> + Send + use<> {
        let another =
            move |standing: &ClusterView| !standing.is_alone() && standing.leader != Some(leader);
        until(self.standing.clone(), another)
    }

    /// Waits for a leader and returns its id. Returns this node only once it has applied all writes
    /// acknowledged before its term.
    async fn leader(&self, give_up: Instant, relayed: bool) -> Result<u64, Status> {
        let mut standing = self.standing.clone();
        loop {
            let now = standing.borrow_and_update().clone();
            if now.leads() {
                let is_sure = self.caught_up.load(Ordering::Relaxed) == now.term;
                if is_sure && is_heard(&self.raft) {
                    return Ok(now.own);
                }
                if let Some(term) = self.confirmed_term().await {
                    self.caught_up.store(term, Ordering::Relaxed);
                    if term == now.term {
                        return Ok(now.own);
                    }
                }
            } else if let Some(leader) = now.leader
                && !relayed
            {
                return Ok(leader);
            }
            // The forwarding node retries with its own view of the leader.
            if relayed || Instant::now() >= give_up {
                return Err(nobody_leads(&now));
            }
            let _ = tokio::time::timeout(AGAIN_AFTER, standing.changed()).await;
        }
    }

    /// Confirms this node's leadership with a majority and returns the term. The state then
    /// contains every acknowledged write.
    async fn confirmed_term(&self) -> Option<u64> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(CONFIRMED_WITHIN, confirmed).await.ok()?.ok()?;
        Some(confirmed.committed_leader_id().term)
    }

    /// Serves a request that has an id, on a single-node cluster.
    async fn alone<S>(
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
        let body = whole(body, bytes_max).await?;
        let id = known_by(&parts, &client, &body);
        let request = http::Request::from_parts(parts, Body::new(Full::new(body)));
        Ok(self.here(service, request, &id).await)
    }

    /// Serves a request locally. `id` is its deduplication key from [`known_by`].
    async fn here<S>(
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
    async fn here_as_leader<S>(
        &self,
        service: &mut S,
        request: http::Request<Body>,
        id: &RequestDigest,
    ) -> Result<http::Response<Body>, Status>
    where
        S: LocalService,
    {
        let term = self.caught_up.load(Ordering::Relaxed);
        let id = RequestId::new(id);
        let Ok(response) = REQUEST.scope(id.clone(), service.call(request)).await;
        let is_certain = id.has_written() || is_lost(&response);
        match is_certain || self.confirmed_term().await == Some(term) {
            true => Ok(response),
            false => {
                Err(Status::unavailable("the control plane's leader lost its majority; try again"))
            }
        }
    }

    async fn there(
        &self,
        leader: u64,
        client: &OriginalClient,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let (mut channel, place) = self.channel(leader)?;
        let certificate = client.certificate.as_ref().map(hex::encode).unwrap_or_default();
        let header = http::HeaderValue::from_str(&format!("{} {certificate}", self.nodes.own.log))
            .map_err(|_| Status::internal("could not build the forwarding header"))?;
        request.headers_mut().insert(CLIENT_HEADER, header);
        request.extensions_mut().clear();
        let gone = |error: tonic::transport::Error| no_answer(&error);
        std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(gone)?;
        let response = channel.call(request).await.map_err(gone)?;
        Ok(ended_by(response, std::future::pending(), place))
    }

    /// Returns a connection to node `id` with spare capacity, and a guard that counts the request
    /// against it.
    fn channel(&self, id: u64) -> Result<(Channel, Arc<()>), Status> {
        let address = self.standing.borrow().nodes.get(&id).cloned();
        let address =
            address.ok_or_else(|| Status::unavailable(format!("node {id} has no address")))?;
        let mut open = self.open.lock();
        // Requests in flight keep using the connections that are dropped here.
        open.retain(|known| self.nodes.is_fresh(&known.stamp));
        let has_room = |known: &&ForwardingChannel| {
            let is_there = known.to == id && known.address == address;
            is_there && Arc::strong_count(&known.requests) <= REQUESTS_PER_CONNECTION
        };
        if let Some(known) = open.iter().find(has_room) {
            return Ok((known.channel.clone(), Arc::clone(&known.requests)));
        }
        let stamp = self.nodes.stamp();
        let channel = self.nodes.channel(id, &address).map_err(Status::unavailable)?;
        let requests = Arc::new(());
        let place = Arc::clone(&requests);
        open.push(ForwardingChannel { to: id, address, channel: channel.clone(), stamp, requests });
        Ok((channel, place))
    }
}

/// Wraps `response` so that it ends with an error once `gone` completes, because a former leader's
/// data may be stale. Holds `place` until the response ends.
fn ended_by(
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
