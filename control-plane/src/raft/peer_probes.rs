//! Periodically probes the other nodes for their feature levels and clocks. This also keeps open
//! the connections that a new leader needs.

use std::time::Duration;

use futures::future::join_all;
use openraft::type_config::async_runtime::WatchReceiver;

use super::{PeerFeatureLevel, PeerNetwork, Raft, transfer_leadership};
use crate::raft::cluster_view::ClusterView;
use crate::raft::feature_level::SINGLE_NODE_LEVEL;
use crate::raft::peer_tracker::{PeerReport, PeerTracker, is_clock_skewed};

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Probes the other nodes for as long as Raft runs.
pub(super) async fn probe_peers(
    raft: Raft,
    network: PeerNetwork,
    contact: PeerTracker,
    known_to_all: PeerFeatureLevel,
) {
    let mut members = raft.server_metrics();
    loop {
        let standing = ClusterView::from_raft(&raft, &contact);
        let others = || standing.nodes.iter().filter(|(id, _)| **id != standing.own_id);
        let ask = others().map(async |(id, address)| {
            let (report, last_backup) = network.fetch_peer_report(*id, address).await?;
            contact.record_backup(last_backup);
            Some((*id, report))
        });
        let mut answers: Vec<(u64, PeerReport)> =
            join_all(ask).await.into_iter().flatten().collect();
        answers.iter().for_each(|(id, greeting)| contact.record_report(*id, *greeting));

        // A node that does not reply counts as level 0: it may be rolling back to the previous
        // version.
        let level = |id: &u64| {
            answers.iter().find(|(its, _)| its == id).map_or(0, |(_, greeting)| greeting.level)
        };
        let known = others().map(|(id, _)| level(id)).min();
        known_to_all.set(known.unwrap_or(SINGLE_NODE_LEVEL));

        answers.retain(|(id, _)| standing.voters.contains(id));
        block_leadership_if_clock_skewed(&raft, &contact, &standing, &answers).await;

        let wait = if known.is_none() { Duration::MAX } else { PROBE_INTERVAL };
        if let Ok(Err(_)) = tokio::time::timeout(wait, members.changed()).await {
            return;
        }
    }
}

/// Prevents a node with a skewed clock from leading. It still replicates and votes, which need no
/// clock.
async fn block_leadership_if_clock_skewed(
    raft: &Raft,
    contact: &PeerTracker,
    standing: &ClusterView,
    voters: &[(u64, PeerReport)],
) {
    let greetings: Vec<PeerReport> = voters.iter().map(|(_, greeting)| *greeting).collect();
    let is_off = is_clock_skewed(&greetings, standing.voters.len());
    if contact.set_clock_skewed(is_off) {
        contact.update_election_timer(raft);
        if is_off {
            tracing::error!(
                "this machine's clock differs from the other nodes'; this node will not lead until the clock is corrected"
            );
        }
    }

    let next = voters.iter().find(|(_, greeting)| greeting.exceeds_clock_skew());
    if let Some((next, _)) = next
        && is_off
        && standing.is_leader()
        && let Err(error) = transfer_leadership(raft.clone(), *next).await
    {
        tracing::warn!(%error, "no other node has taken over yet");
    }
}
