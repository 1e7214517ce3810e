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

/// Periodically asks the other control plane nodes for their status, for as long as Raft runs.
///
/// The replies serve two purposes. `peer_level` gets the newest event format (the "level") that all
/// peers can read, which limits what this node writes. The peers' clocks show whether this node's
/// clock is too far off for it to lead.
pub(super) async fn probe_peers(
    raft: Raft,
    network: PeerNetwork,
    tracker: PeerTracker,
    peer_level: PeerFeatureLevel,
) {
    let mut metrics = raft.server_metrics();
    loop {
        // Probe all other nodes at once, and record the reports of those that reply.
        let view = ClusterView::from_raft(&raft, &tracker);
        let peers = || view.nodes.iter().filter(|(id, _)| **id != view.own_id);
        let probes = peers().map(async |(id, address)| {
            let (report, reply) = network.fetch_peer_report(*id, address).await?;
            tracker.record_backup(writ_model::Timestamp(reply.last_backup_micros));
            tracker.record_crypto_module(*id, reply.crypto_module);
            Some((*id, report))
        });
        let replies = join_all(probes).await;
        let mut reports: Vec<(u64, PeerReport)> = replies.into_iter().flatten().collect();
        for (id, report) in &reports {
            tracker.record_report(*id, *report);
        }

        // Find the highest format level that all peers support. A node that does not reply counts
        // as level 0: it may be rolling back to the previous version.
        let level_of = |id: &u64| {
            let reply = reports.iter().find(|(sender, _)| sender == id);
            reply.map_or(0, |(_, report)| report.level)
        };
        let lowest_level = peers().map(|(id, _)| level_of(id)).min();
        peer_level.set(lowest_level.unwrap_or(SINGLE_NODE_LEVEL));

        // Only the clocks of voters are compared with this node's.
        reports.retain(|(id, _)| view.voters.contains(id));
        block_leadership_if_clock_skewed(&raft, &tracker, &view, &reports).await;

        // Without peers, there is nothing to do until Raft's state changes.
        let has_peers = lowest_level.is_some();
        let wait = if has_peers { PROBE_INTERVAL } else { Duration::MAX };
        let change = tokio::time::timeout(wait, metrics.changed()).await;
        let has_raft_stopped = change.is_ok_and(|changed| changed.is_err());
        if has_raft_stopped {
            return;
        }
    }
}

/// Prevents this node from leading while its clock disagrees with those of the other `voters`.
///
/// The leader's clock timestamps the log and expires approvals, so it must be right. The node still
/// replicates and votes, which need no clock.
async fn block_leadership_if_clock_skewed(
    raft: &Raft,
    tracker: &PeerTracker,
    view: &ClusterView,
    voters: &[(u64, PeerReport)],
) {
    let reports: Vec<PeerReport> = voters.iter().map(|(_, report)| *report).collect();
    let is_skewed = is_clock_skewed(&reports, view.voters.len());
    let has_changed = tracker.set_clock_skewed(is_skewed);
    if has_changed {
        // A node with a skewed clock must not start elections.
        tracker.update_election_timer(raft);
        if is_skewed {
            tracing::error!(
                "this machine's clock differs from the other nodes'; this node will not lead until the clock is corrected"
            );
        }
    }

    // A leader with a skewed clock hands over. A report measures a voter's clock against this
    // node's wrong one, so a suitable successor is one whose clock differs.
    let must_step_down = is_skewed && view.is_leader();
    let successor = voters.iter().find(|(_, report)| report.exceeds_clock_skew());
    if must_step_down
        && let Some((successor_id, _)) = successor
        && let Err(error) = transfer_leadership(raft.clone(), *successor_id).await
    {
        tracing::warn!(%error, "no other node has taken over yet");
    }
}
