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
    let mut metrics = raft.server_metrics();
    loop {
        let view = ClusterView::from_raft(&raft, &contact);
        let peers = || view.nodes.iter().filter(|(id, _)| **id != view.own_id);
        let probes = peers().map(async |(id, address)| {
            let (report, last_backup) = network.fetch_peer_report(*id, address).await?;
            contact.record_backup(last_backup);
            Some((*id, report))
        });
        let replies = join_all(probes).await;
        let mut reports: Vec<(u64, PeerReport)> = replies.into_iter().flatten().collect();
        for (id, report) in &reports {
            contact.record_report(*id, *report);
        }

        // A node that does not reply counts as level 0: it may be rolling back to the previous
        // version.
        let level_of = |id: &u64| {
            let reply = reports.iter().find(|(sender, _)| sender == id);
            reply.map_or(0, |(_, report)| report.level)
        };
        let lowest_level = peers().map(|(id, _)| level_of(id)).min();
        known_to_all.set(lowest_level.unwrap_or(SINGLE_NODE_LEVEL));

        reports.retain(|(id, _)| view.voters.contains(id));
        block_leadership_if_clock_skewed(&raft, &contact, &view, &reports).await;

        let has_peers = lowest_level.is_some();
        let wait = if has_peers { PROBE_INTERVAL } else { Duration::MAX };
        let change = tokio::time::timeout(wait, metrics.changed()).await;
        let has_raft_stopped = change.is_ok_and(|changed| changed.is_err());
        if has_raft_stopped {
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
