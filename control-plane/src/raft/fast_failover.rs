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

/// Monitors the leader for as long as Raft runs. A false alarm is harmless: the election starts
/// with a pre-vote, which no node grants while it hears from a leader.
pub(super) async fn monitor_leader(
    raft: Raft,
    network: PeerNetwork,
    peers: PeerTracker,
    lease: Duration,
) {
    let mut metrics = raft.server_metrics();
    loop {
        // Only a voter that follows another node has a leader to monitor.
        let monitored_leader = {
            let current = metrics.borrow_and_update();
            let members = &current.membership_config;
            let is_voter = members.voter_ids().any(|id| id == current.id);
            match current.current_leader {
                Some(leader) if is_voter && leader != current.id => {
                    let member = members.nodes().find(|(id, _)| **id == leader);
                    member.map(|(_, node)| (leader, node.addr.clone()))
                }
                _ => None,
            }
        };

        // Nothing is done until the leader has been silent for the whole lease. After that, an
        // election starts if the leader is known to be down and this node may lead.
        let wait = match monitored_leader {
            None => Duration::MAX,
            Some((id, _)) if peers.time_since_leader_contact(id) < lease => {
                lease.saturating_sub(peers.time_since_leader_contact(id))
            }
            Some((id, address)) => {
                let is_gone = peers.may_lead() && network.is_known_down(id, &address).await;
                // Skip this if an election has started in the meantime.
                let is_still_leader = metrics.borrow_watched().current_leader == Some(id);
                if is_gone && is_still_leader {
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
