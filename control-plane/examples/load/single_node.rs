//! A stub Raft network for a single-node cluster.

use std::future::Future;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, BasicNode, OptionalSend};
use writ_control_plane::raft::{SnapshotRef, Types};

/// A Raft network in which every other node is unreachable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SingleNodeNetwork;

fn no_peers_error() -> Unreachable<Types> {
    Unreachable::new(&AnyError::error("this cluster has one node"))
}

impl RaftNetworkFactory<Types> for SingleNodeNetwork {
    type Network = Self;

    async fn new_client(&mut self, _target: u64, _node: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for SingleNodeNetwork {
    type SnapshotData = SnapshotRef;

    async fn append_entries(
        &mut self,
        _rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Err(RPCError::Unreachable(no_peers_error()))
    }

    async fn vote(
        &mut self,
        _rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Err(RPCError::Unreachable(no_peers_error()))
    }

    async fn full_snapshot(
        &mut self,
        _vote: openraft::alias::VoteOf<Types>,
        _snapshot: openraft::alias::SnapshotOf<Types, SnapshotRef>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(StreamingError::Unreachable(no_peers_error()))
    }
}
