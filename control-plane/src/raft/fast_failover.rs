//! Fast failover after the leader's process exits.
//!
//! The leader's machine then refuses connections, which distinguishes it from a leader that is
//! merely silent. The followers wait only for the leader's lease to expire instead of a full
//! election timeout.

use std::time::Duration;

use openraft::type_config::async_runtime::WatchReceiver;

use super::{PeerNetwork, Raft};
use crate::raft::peer_tracker::PeerTracker;

/// Interval between election attempts. The other nodes' leases expire slightly before or after this
/// node's.
const ELECTION_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a Raft election early when the leader is known to be down. Runs as long as Raft does.
///
/// Once the leader has been silent for `lease`, this follower probes it, and starts an election if
/// the probe fails promptly. A false alarm is harmless: the election starts with a pre-vote, which
/// no node grants while it hears from a leader.
pub(super) async fn monitor_leader(
    raft: Raft,
    network: PeerNetwork,
    peers: PeerTracker,
    lease: Duration,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let leader = followed_leader(&metrics.borrow_and_update());
        let wait = match leader {
            // This node follows no leader, so it waits until Raft's state changes.
            None => Duration::MAX,
            // Nothing is done until the leader has been silent for the whole lease.
            Some((id, _)) if peers.time_since_leader_contact(id) < lease => {
                lease.saturating_sub(peers.time_since_leader_contact(id))
            }
            Some((id, address)) => {
                let can_take_over = peers.may_lead() && network.is_known_down(id, &address).await;
                // Another election may have started during that check.
                let is_still_leader = metrics.borrow_watched().current_leader == Some(id);
                if can_take_over && is_still_leader {
                    let with_pre_vote = true;
                    let election = raft.trigger().elect(with_pre_vote).await;
                    if election.is_err() {
                        return;
                    }
                }
                ELECTION_RETRY_INTERVAL
            }
        };

        // Check again after the wait, or as soon as Raft's state changes.
        let change = tokio::time::timeout(wait, metrics.changed()).await;
        let has_raft_stopped = change.is_ok_and(|changed| changed.is_err());
        if has_raft_stopped {
            return;
        }
    }
}

/// Returns the id and the address of the leader, if this node is a voter that follows another.
fn followed_leader(
    metrics: &openraft::metrics::RaftServerMetrics<super::Types>,
) -> Option<(u64, String)> {
    let leader = metrics.current_leader?;
    let members = &metrics.membership_config;
    let is_voter = members.voter_ids().any(|id| id == metrics.id);
    if !is_voter || leader == metrics.id {
        return None;
    }

    let (_, node) = members.nodes().find(|(id, _)| **id == leader)?;
    Some((leader, node.addr.clone()))
}
