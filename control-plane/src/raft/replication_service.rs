//! The server side of Raft's RPCs from the other control plane nodes.

use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tonic::{Request, Response, Status, Streaming};
use writ_control_core::{ControlState, LATEST_FORMAT_LEVEL};
use writ_model::EventSeq;
use writ_node::Clock;
use writ_proto::v1;
use writ_proto::v1::append_reply::Outcome;
use writ_proto::v1::replication_service_server::ReplicationService;

use super::state_machine::{Snapshot, SnapshotMeta};
use super::{LoginChange, PeerTracker, Raft, RaftStore, SnapshotRef, codec, wire};
use crate::pki::ca::CertificateSubject;
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::staging;
use crate::raft::member_identity::MemberIdentity;

/// The implementation of `ReplicationService`.
pub(crate) struct ReplicationHandler {
    pub(crate) raft: Raft,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) identity: MemberIdentity,
    pub(crate) state: watch::Receiver<Arc<ControlState>>,
    pub(crate) peers: PeerTracker,
    pub(crate) clock: Clock,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    /// A random id of this process, generated at each start.
    pub(crate) process_id: Vec<u8>,
    pub(crate) data_dir: std::path::PathBuf,
}

fn error_status(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl ReplicationHandler {
    /// C6: checks that the caller is the node named in its certificate, holds the same log, and has
    /// not been removed.
    fn authorize_peer<T>(
        &self,
        request: &Request<T>,
        call: Option<&v1::NodeCall>,
    ) -> Result<(), Status> {
        let certificates = request.peer_certs().unwrap_or_default();
        let subject = certificates.first().and_then(CertificateSubject::from_certificate);
        self.check_caller_identity(subject.as_ref(), call)
    }

    fn check_caller_identity(
        &self,
        subject: Option<&CertificateSubject>,
        call: Option<&v1::NodeCall>,
    ) -> Result<(), Status> {
        let call = call
            .ok_or_else(|| Status::invalid_argument("the request does not identify its caller"))?;
        let v1::NodeCall { log, from, to } = call;

        if subject != Some(&CertificateSubject::ControlPlane(*from)) {
            return Err(Status::permission_denied(format!(
                "the client certificate does not belong to node {from}"
            )));
        }
        if *log != self.identity.log || *to != self.identity.id {
            return Err(Status::failed_precondition(format!(
                "node {from} and this node have different logs: one of them was restored or belongs to another cluster; join it again as a new node"
            )));
        }
        if self.state.borrow().log.nodes.removed.contains(from) {
            return Err(Status::permission_denied(format!("node {from} was removed")));
        }
        Ok(())
    }

    /// Stores the events of a snapshot and verifies their hash chain. They take effect only once
    /// Raft installs the snapshot. Returns the snapshot's table of logins.
    async fn receive_snapshot_events(
        &self,
        mut chunks: Streaming<v1::InstallChunk>,
        last: EventSeq,
        last_hash: Vec<u8>,
    ) -> Result<Vec<LoginChange>, Status> {
        let mut received_logins = Vec::new();

        // Append the chunks after this node's last event. `links` tracks the end of the hash chain.
        let last_held = self.state.borrow().last;
        let mut links =
            self.store.chain_links(last_held).map_err(error_status)?.unwrap_or_default();
        while let Some(chunk) = chunks.next().await {
            let v1::InstallChunk { events, logins, .. } = chunk?;
            for (id, sealed) in logins {
                received_logins.push(LoginChange { id, sealed: Some(sealed) });
            }

            let store = Arc::clone(&self.store);
            let append_task =
                tokio::task::spawn_blocking(move || store.append_stored_events(links, &events));
            let appended = append_task.await.map_err(error_status)?;
            links = appended.map_err(error_status)?;
        }

        // The chain must end where the snapshot does, unless this node is already past that point.
        let is_complete = links.seq() == last && links.hash().0[..] == last_hash[..];
        if is_complete || last <= last_held {
            return Ok(received_logins);
        }
        Err(Status::data_loss(format!(
            "the snapshot's events end at {}, expected {last}",
            links.seq()
        )))
    }
}

#[tonic::async_trait]
impl ReplicationService for ReplicationHandler {
    async fn append(
        &self,
        request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendReply>, Status> {
        self.authorize_peer(&request, request.get_ref().call.as_ref())?;
        let v1::AppendRequest { call, vote, previous, entries, committed } = request.into_inner();
        self.peers.record_leader_contact(call.map_or(0, |call| call.from));

        // Decode the request and pass it to Raft.
        let rpc = AppendEntriesRequest {
            vote: wire::decode_vote(vote)?,
            prev_log_id: previous.map(wire::decode_log_id),
            entries: wire::decode_entries(&entries)?,
            leader_commit: committed.map(wire::decode_log_id),
        };
        let response = self.raft.append_entries(rpc).await.map_err(error_status)?;

        // On the wire, the response is an outcome with two optional details.
        let (outcome, position, vote) = match response {
            Ok(last_accepted) => (Outcome::Success, last_accepted, None),
            Err(AppendError::Conflict { log_id, hint: _ }) => {
                (Outcome::Conflict, Some(log_id), None)
            }
            Err(AppendError::HigherVote(vote)) => (Outcome::NewerVote, None, Some(vote)),
        };
        Ok(Response::new(v1::AppendReply {
            outcome: outcome.into(),
            position: position.map(wire::encode_log_id),
            vote: vote.as_ref().map(wire::encode_vote),
        }))
    }

    async fn elect(
        &self,
        request: Request<v1::ElectRequest>,
    ) -> Result<Response<v1::ElectReply>, Status> {
        self.authorize_peer(&request, request.get_ref().call.as_ref())?;
        let v1::ElectRequest { call: _, vote, last, transfer_from, pre_vote } =
            request.into_inner();

        let vote = wire::decode_vote(vote)?;
        let last_log_id = last.map(wire::decode_log_id);
        let leadership_transfer_from =
            transfer_from.map(|it| wire::decode_vote(Some(it))).transpose()?;
        let rpc = VoteRequest { vote, last_log_id, leadership_transfer_from };
        let result =
            if pre_vote { self.raft.pre_vote(rpc).await } else { self.raft.vote(rpc).await };
        let reply = result.map_err(error_status)?;

        Ok(Response::new(v1::ElectReply {
            vote: Some(wire::encode_vote(&reply.vote)),
            granted: reply.vote_granted,
            last: reply.last_log_id.map(wire::encode_log_id),
        }))
    }

    async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverReply>, Status> {
        self.authorize_peer(&request, request.get_ref().call.as_ref())?;
        let v1::HandOverRequest { call: _, vote, last, next } = request.into_inner();
        let vote = wire::decode_vote(vote)?;
        let last = last.map(wire::decode_log_id);
        let transfer = TransferLeaderRequest::new(vote, next, last);
        let taken = self.raft.handle_transfer_leader(transfer).await.map_err(error_status)?;
        let refused = taken.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(Response::new(v1::HandOverReply { refused }))
    }

    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<v1::ProbeReply>, Status> {
        self.authorize_peer(&request, request.get_ref().call.as_ref())?;
        let state = self.state.borrow();
        let event = state.last.0;
        let hash = state.last_hash.0.to_vec();
        Ok(Response::new(v1::ProbeReply {
            event,
            hash,
            process: self.process_id.clone(),
            crypto_module: writ_model::crypto::module_description(),
            level: LATEST_FORMAT_LEVEL,
            now_micros: (self.clock)().0,
            last_backup_micros: crate::marker_files::last_backup_time(&self.data_dir).0,
        }))
    }

    async fn install_keys(
        &self,
        request: Request<v1::InstallKeysRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        self.authorize_peer(&request, request.get_ref().call.as_ref())?;
        let keys = request.into_inner().keys;
        staging::install_staged_keys(&self.keys, self.state.clone(), &keys)
            .await
            .map_err(error_status)?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn install(
        &self,
        request: Request<Streaming<v1::InstallChunk>>,
    ) -> Result<Response<v1::InstallReply>, Status> {
        let certificates = request.peer_certs().unwrap_or_default();
        let subject = certificates.first().and_then(CertificateSubject::from_certificate);

        // The first chunk names the caller, which must match the certificate.
        let mut chunks = request.into_inner();
        let Some(first_chunk) = chunks.next().await.transpose()? else {
            return Err(Status::invalid_argument("the snapshot stream is empty"));
        };
        self.check_caller_identity(subject.as_ref(), first_chunk.call.as_ref())?;

        // It also describes the snapshot. The remaining chunks carry the events.
        let v1::InstallChunk { vote, position, last_event, last_hash, dedup_entries, .. } =
            first_chunk;
        let vote = wire::decode_vote(vote)?;
        let last = EventSeq(last_event);
        let codec::AppliedPosition { last_log_id, last_membership, .. } =
            codec::decode_applied_position(&position).map_err(error_status)?;
        let received_logins = self.receive_snapshot_events(chunks, last, last_hash).await?;

        // The stored events take effect only when Raft installs the snapshot.
        let meta = SnapshotMeta { last_log_id, last_membership };
        let snapshot =
            SnapshotRef { store: Arc::clone(&self.store), last, dedup_entries, received_logins };
        let reply = self
            .raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await
            .map_err(error_status)?;
        Ok(Response::new(v1::InstallReply { vote: Some(wire::encode_vote(&reply.vote)) }))
    }
}
