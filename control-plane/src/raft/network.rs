//! The client side of Raft's RPCs to the other control plane nodes.

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, BasicNode, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Response, Status};
use writ_model::{EventSeq, Timestamp};
use writ_proto::v1;
use writ_proto::v1::append_reply::Outcome;
use writ_proto::v1::replication_service_client::ReplicationServiceClient;

use super::state_machine::Snapshot;
use super::{RaftVote, SnapshotRef, Types, codec, wire};
use crate::raft::peer_connector::{CertificateStamp, PeerConnector};
use crate::raft::peer_tracker::PeerReport;

/// Timeout for another node to persist the entries sent to it.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a probe of another node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for a machine to refuse a connection.
const CONNECTION_REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Time that a commit notification waits for the next entries, which carry the commit index too.
/// This halves the RPCs for a client that writes sequentially. The delay is safe because no reply
/// depends on what a follower has applied.
const COMMIT_NOTIFICATION_DELAY: Duration = Duration::from_millis(10);
/// Soft limit on the events in one snapshot message, in bytes. The last event may exceed it.
const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// The number of logins in one chunk of a snapshot.
const SNAPSHOT_CHUNK_LOGINS: usize = 256;

type ReplicationClient = ReplicationServiceClient<Channel>;
/// The outer `Result` is the transport's, and the inner one is the follower's answer.
type AppendReply = Result<AppendResult<Types>, RPCError<Types>>;

/// The kind of traffic on a connection. Separate connections keep large messages from delaying
/// urgent ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TrafficClass {
    Small,
    Large,
}

/// A client, and the address and the certificate with which it was created.
struct CachedPeerClient {
    client: ReplicationClient,
    address: String,
    stamp: CertificateStamp,
}

/// A cache of connections to the other nodes. They are kept open because a new leader has no time
/// to connect across regions.
#[derive(Clone)]
pub struct PeerNetwork {
    connector: PeerConnector,
    channels: Arc<Mutex<BTreeMap<(u64, TrafficClass), CachedPeerClient>>>,
}

impl PeerNetwork {
    pub(crate) fn new(connector: PeerConnector) -> Self {
        Self { connector, channels: Arc::default() }
    }

    fn client(
        &self,
        id: u64,
        address: &str,
        load: TrafficClass,
    ) -> Result<ReplicationClient, Unreachable<Types>> {
        let mut open = self.channels.lock();
        if let Some(cached) = open.get(&(id, load))
            && cached.address == address
            && self.connector.is_certificate_stamp_current(&cached.stamp)
        {
            return Ok(cached.client.clone());
        }
        let stamp = self.connector.current_certificate_stamp();
        let channel = self.connector.channel(id, address).map_err(unreachable_error)?;
        let client = ReplicationServiceClient::new(channel);
        let cached =
            CachedPeerClient { client: client.clone(), address: address.to_owned(), stamp };
        open.insert((id, load), cached);
        Ok(client)
    }

    /// Probes node `id`. Returns `None` if it does not reply within `within`.
    async fn probe(
        &self,
        id: u64,
        address: &str,
        load: TrafficClass,
        within: Duration,
    ) -> Option<Result<v1::ProbeReply, Status>> {
        let request = v1::ProbeRequest { call: Some(self.connector.call_header(id)) };
        let mut client = self.client(id, address, load).ok()?;
        let reply = tokio::time::timeout(within, client.probe(request)).await.ok()?;
        Some(reply.map(Response::into_inner))
    }

    /// Opens both connections to a node, and returns its feature level and clock offset with its whole reply.
    pub(super) async fn fetch_peer_report(
        &self,
        id: u64,
        address: &str,
    ) -> Option<(PeerReport, v1::ProbeReply)> {
        let sent_at = (self.connector.clock)();
        let ask = |load| self.probe(id, address, load, PROBE_TIMEOUT);
        let (held, _) = tokio::join!(ask(TrafficClass::Small), ask(TrafficClass::Large));
        let reply = held?.ok()?;
        let received_at = (self.connector.clock)();
        let report =
            PeerReport::new(reply.level, Timestamp(reply.now_micros), sent_at, received_at);
        Some((report, reply))
    }

    /// Returns true if a probe fails promptly, as when the machine refuses the connection. A slow
    /// or unreachable node yields false.
    pub(super) async fn is_known_down(&self, id: u64, address: &str) -> bool {
        matches!(
            self.probe(id, address, TrafficClass::Small, CONNECTION_REFUSAL_TIMEOUT).await,
            Some(Err(_))
        )
    }
}

impl RaftNetworkFactory<Types> for PeerNetwork {
    type Network = PeerRaftClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerRaftClient {
        PeerRaftClient { network: self.clone(), id: target, address: node.addr.clone() }
    }
}

/// The Raft client for one other node.
#[derive(Clone)]
pub struct PeerRaftClient {
    network: PeerNetwork,
    id: u64,
    address: String,
}

fn unreachable_error(reason: impl std::fmt::Display) -> Unreachable<Types> {
    Unreachable::new(&AnyError::error(reason))
}

async fn call_with_timeout<T>(
    within: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RPCError<Types>> {
    match tokio::time::timeout(within, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(RPCError::Unreachable(unreachable_error(status.message()))),
        Err(_) => {
            let late = AnyError::error(format!("no answer within {within:?}"));
            Err(RPCError::Network(NetworkError::new(&late)))
        }
    }
}

impl PeerRaftClient {
    fn client(&self, load: TrafficClass) -> Result<ReplicationClient, Unreachable<Types>> {
        self.network.client(self.id, &self.address, load)
    }

    fn call_header(&self) -> v1::NodeCall {
        self.network.connector.call_header(self.id)
    }

    /// Takes the next AppendEntries request from `requests`, and sends it to the follower.
    ///
    /// Returns the reply, and a flag that is true if the follower accepted all entries. Returns
    /// `None` if `requests` has ended.
    async fn send_next_append_request(
        &self,
        requests: &mut (impl Stream<Item = AppendEntriesRequest<Types>> + Unpin),
        option: RPCOption,
    ) -> Option<(AppendReply, bool)> {
        let mut request = requests.next().await?;
        loop {
            let last_id = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);

            // A request without entries only announces the commit index, which a newer request
            // carries too. If one arrives before the reply, start over with that request.
            let reply = if request.entries.is_empty() {
                match self.send_commit_notification(request, requests, &option).await {
                    ControlFlow::Break(reply) => reply,
                    ControlFlow::Continue(newer_request) => {
                        request = newer_request;
                        continue;
                    }
                }
            } else {
                self.send_append_entries(request, &option).await
            };

            // The node accepted everything if the last entry that it reports is the last one sent.
            let is_fully_accepted =
                matches!(&reply, Ok(Ok(last_accepted)) if *last_accepted == last_id);
            return Some((reply, is_fully_accepted));
        }
    }

    /// Sends a Raft request that has no entries, and so only tells the follower the commit index.
    ///
    /// Returns `Break` with the reply. If the next of `requests` arrives first, returns `Continue`
    /// with that request, because making new entries wait for this reply would add a round trip to
    /// every write.
    ///
    /// The late reply is then dropped. Raft would take it as the answer to later requests too, and
    /// believe that the follower heard from the leader more recently than it did.
    async fn send_commit_notification(
        &self,
        request: AppendEntriesRequest<Types>,
        requests: &mut (impl Stream<Item = AppendEntriesRequest<Types>> + Unpin),
        option: &RPCOption,
    ) -> ControlFlow<AppendReply, AppendEntriesRequest<Types>> {
        // Wait briefly for a next request, which carries the commit index too and makes this one
        // unnecessary. After a heartbeat, `requests` ends, so a heartbeat is not delayed.
        if let Ok(Some(next)) =
            tokio::time::timeout(COMMIT_NOTIFICATION_DELAY, requests.next()).await
        {
            return ControlFlow::Continue(next);
        }

        // A separate task sends the request, so that it completes even if its reply is abandoned.
        let node = self.clone();
        let option = option.clone();
        let sending = tokio::spawn(async move { node.send_append_entries(request, &option).await });
        tokio::select! {
            biased;
            joined = sending => {
                let reply = joined.unwrap_or_else(|error| Err(unreachable_error(error).into()));
                ControlFlow::Break(reply)
            }
            Some(next) = requests.next() => ControlFlow::Continue(next),
        }
    }

    /// Sends one AppendEntries request to the node, and converts its reply.
    async fn send_append_entries(
        &self,
        rpc: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> AppendReply {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = rpc;

        // A request without entries has its own connection, so that large ones cannot delay it.
        let (traffic_class, timeout) = if entries.is_empty() {
            (TrafficClass::Small, option.hard_ttl())
        } else {
            (TrafficClass::Large, APPEND_TIMEOUT)
        };

        let encoded = entries.iter().map(codec::encode_entry).collect::<Result<_, _>>();
        let mut client = self.client(traffic_class)?;
        let request = v1::AppendRequest {
            call: Some(self.call_header()),
            vote: Some(wire::encode_vote(&vote)),
            previous: prev_log_id.map(wire::encode_log_id),
            entries: encoded.map_err(unreachable_error)?,
            committed: leader_commit.map(wire::encode_log_id),
        };

        let reply = call_with_timeout(timeout, client.append(request)).await?;
        let position = reply.position.map(wire::decode_log_id);
        match reply.outcome() {
            Outcome::Success => Ok(Ok(position)),
            Outcome::Conflict => {
                let log_id = position
                    .ok_or_else(|| unreachable_error("the node's conflict names no entry"))?;
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            Outcome::NewerVote => {
                let vote =
                    wire::decode_vote(reply.vote).map_err(|e| unreachable_error(e.message()))?;
                Ok(Err(AppendError::HigherVote(vote)))
            }
            Outcome::Unspecified => Err(RPCError::Unreachable(unreachable_error(
                "the node replied with an unknown outcome",
            ))),
        }
    }

    async fn request_vote(
        &mut self,
        VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<Types>,
        pre_vote: bool,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.client(TrafficClass::Small)?;
        let request = v1::ElectRequest {
            call: Some(self.call_header()),
            vote: Some(wire::encode_vote(&vote)),
            last: last_log_id.map(wire::encode_log_id),
            transfer_from: leadership_transfer_from.as_ref().map(wire::encode_vote),
            pre_vote,
        };
        let reply = call_with_timeout(option.hard_ttl(), client.elect(request)).await?;
        let v1::ElectReply { vote, granted, last } = reply;
        let vote = wire::decode_vote(vote).map_err(|e| unreachable_error(e.message()))?;
        Ok(VoteResponse { vote, vote_granted: granted, last_log_id: last.map(wire::decode_log_id) })
    }

    /// Installs a snapshot on the node: sends the events that it lacks, and their position in the
    /// Raft log.
    async fn send_snapshot(
        mut client: ReplicationClient,
        call: v1::NodeCall,
        vote: RaftVote,
        snapshot: Snapshot,
    ) -> Result<RaftVote, Status> {
        let Snapshot { meta, snapshot } = snapshot;

        // Ask the node for its last event.
        let request = v1::ProbeRequest { call: Some(call.clone()) };
        let probe = client.probe(request).await?.into_inner();
        Self::check_for_divergence(&snapshot, &probe, &call)?;

        // The first chunk describes the snapshot and has no events.
        let last_hash = snapshot
            .store
            .event_hash(snapshot.last)
            .map_err(|error| Status::internal(error.to_string()))?
            .unwrap_or_default();
        let first_chunk = v1::InstallChunk {
            call: Some(call),
            vote: Some(wire::encode_vote(&vote)),
            position: codec::encode_applied_position(
                meta.last_log_id,
                &meta.last_membership,
                snapshot.last,
            ),
            last_event: snapshot.last.0,
            last_hash: last_hash.0.to_vec(),
            dedup_entries: snapshot.dedup_entries.clone(),
            ..v1::InstallChunk::default()
        };

        // The table may be newer than the snapshot. The entries after the snapshot lead to the same table.
        let logins =
            snapshot.store.logins().map_err(|error| Status::internal(error.to_string()))?;
        let mut leading_chunks = vec![first_chunk];
        for part in logins.chunks(SNAPSHOT_CHUNK_LOGINS) {
            let logins = part.iter().cloned().collect();
            leading_chunks.push(v1::InstallChunk { logins, ..v1::InstallChunk::default() });
        }

        let chunks = Self::stream_snapshot_chunks(leading_chunks, snapshot, EventSeq(probe.event));
        let reply = client.install(chunks).await?.into_inner();
        wire::decode_vote(reply.vote)
    }

    /// Fails if the last event that a node reported in `probe` differs from the snapshot's copy.
    /// Committed events must be identical on every node (C1).
    fn check_for_divergence(
        snapshot: &SnapshotRef,
        probe: &v1::ProbeReply,
        call: &v1::NodeCall,
    ) -> Result<(), Status> {
        let peer_last = EventSeq(probe.event);
        if peer_last.0 == 0 || peer_last > snapshot.last {
            return Ok(());
        }

        let internal = |error: std::io::Error| Status::internal(error.to_string());
        let local_hash = snapshot.store.event_hash(peer_last).map_err(internal)?;
        if local_hash.is_none_or(|local_hash| local_hash.0 != probe.hash[..]) {
            let reason = format!("event {peer_last} on node {} differs from this node's", call.to);
            tracing::error!(%reason, "event logs have diverged; remove that node and join it again");
            return Err(Status::data_loss(reason));
        }
        Ok(())
    }

    /// Streams `leading_chunks`, and then the snapshot's events that follow the event `after`.
    fn stream_snapshot_chunks(
        leading_chunks: Vec<v1::InstallChunk>,
        snapshot: SnapshotRef,
        mut after: EventSeq,
    ) -> ReceiverStream<v1::InstallChunk> {
        let (sender, stream) = mpsc::channel(2);
        tokio::task::spawn_blocking(move || {
            let SnapshotRef { store, last, .. } = snapshot;
            let mut chunks = leading_chunks;
            while chunks.into_iter().all(|chunk| sender.blocking_send(chunk).is_ok()) {
                // After a read error the stream ends early, and the receiver rejects the snapshot.
                let page = store.read_raw_events(after, last, SNAPSHOT_CHUNK_BYTES);
                let events = page.unwrap_or_default();
                if events.is_empty() {
                    return;
                }
                after.0 += events.len() as u64;
                chunks = vec![v1::InstallChunk { events, ..v1::InstallChunk::default() }];
            }
        });
        ReceiverStream::new(stream)
    }
}

impl RaftNetworkV2<Types> for PeerRaftClient {
    type SnapshotData = SnapshotRef;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> AppendReply {
        self.send_append_entries(rpc, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendReply>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let node = &*self;
        let replies = futures::stream::unfold(Some(requests.fuse()), move |requests| {
            let option = option.clone();
            async move {
                let mut requests = requests?;
                let (reply, is_whole) =
                    node.send_next_append_request(&mut requests, option).await?;
                // End the stream after a partial or failed append. Raft restarts from there.
                Some((reply, is_whole.then_some(requests)))
            }
        });
        Box::pin(std::future::ready(Ok(replies.boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(rpc, false, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(rpc, true, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let client = self.client(TrafficClass::Large)?;
        let install = Self::send_snapshot(client, self.call_header(), vote, snapshot);
        tokio::select! {
            installed = install => match installed {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(status) => Err(unreachable_error(status.message()).into()),
            },
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let mut client = self.client(TrafficClass::Small)?;
        let wire = v1::HandOverRequest {
            call: Some(self.call_header()),
            vote: Some(wire::encode_vote(request.from_leader())),
            last: request.last_log_id().copied().map(wire::encode_log_id),
            next: *request.to_node_id(),
        };
        let v1::HandOverReply { refused } =
            call_with_timeout(option.hard_ttl(), client.hand_over(wire)).await?;
        // A refusal is only logged: the caller checks which node leads.
        if !refused.is_empty() {
            tracing::warn!(node = self.id, %refused, "a node refused the leadership transfer");
        }
        Ok(Ok(()))
    }
}
