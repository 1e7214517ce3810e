//! Conversions between openraft's types and protobuf messages.

use openraft::impls::leader_id_adv::LeaderId;
use tonic::Status;
use writ_proto::v1;

use super::{LogId, RaftEntry, RaftVote, codec};

pub(super) fn encode_log_id(id: LogId) -> v1::LogPosition {
    v1::LogPosition { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

pub(super) fn decode_log_id(wire: v1::LogPosition) -> LogId {
    let v1::LogPosition { term, node, index } = wire;
    LogId { leader_id: LeaderId { term, node_id: node }, index }
}

pub(super) fn encode_vote(vote: &RaftVote) -> v1::LeaderVote {
    let RaftVote { leader_id, committed } = vote;
    v1::LeaderVote { term: leader_id.term, node: leader_id.node_id, committed: *committed }
}

/// Converts a vote, which every message must have.
pub(super) fn decode_vote(wire: Option<v1::LeaderVote>) -> Result<RaftVote, Status> {
    let v1::LeaderVote { term, node, committed } =
        wire.ok_or_else(|| Status::invalid_argument("the message contains no vote"))?;
    Ok(RaftVote { leader_id: LeaderId { term, node_id: node }, committed })
}

pub(super) fn decode_entries(wire: &[Vec<u8>]) -> Result<Vec<RaftEntry>, Status> {
    let read = |bytes: &Vec<u8>| codec::decode_entry(bytes);
    let entries = wire.iter().map(read).collect::<Result<_, _>>();
    entries.map_err(|error| Status::invalid_argument(error.to_string()))
}
