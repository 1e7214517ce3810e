//! This node's view of the cluster: the leader, the members and their replication progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::Instant;
use openraft::type_config::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::raft::{PeerTracker, Raft};

/// Interval at which a node checks for a lost leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the time without a reply from a majority after which a leader is considered lost: about a
/// second by default. A follower waits as long for a message from its leader.
fn leader_loss_timeout(raft: &Raft) -> Duration {
    Duration::from_millis(raft.config().election_timeout_max * 9 / 4)
}

/// The leader and the members of the cluster, as this node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// This node's id.
    pub(crate) own_id: u64,
    /// The current leader, if known. A failed leader is still reported for a short time.
    pub(crate) leader: Option<u64>,
    /// The Raft term, which differs for each period of leadership.
    pub(crate) term: u64,
    /// All nodes with their addresses.
    pub(crate) nodes: BTreeMap<u64, String>,
    /// The ids of the voting members.
    pub(crate) voters: BTreeSet<u64>,
}

impl ClusterView {
    pub(crate) fn from_raft(raft: &Raft, contact: &PeerTracker) -> Self {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let own_id = metrics.id;
        let members = &metrics.membership_config;
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let decides_alone = voters.iter().eq([&own_id]);
        // By then the others have elected a new leader, or cannot elect one.
        let is_cut_off = |leader: u64| match leader == own_id {
            true => !decides_alone && time_since_quorum_ack(raft) > Some(leader_loss_timeout(raft)),
            // Raft still names it as the leader, but requests forwarded to it would hang.
            false => contact.time_since_leader_contact(leader) > leader_loss_timeout(raft),
        };
        Self {
            own_id,
            leader: metrics.current_leader.filter(|leader| !is_cut_off(*leader)),
            term: metrics.vote.leader_id.term,
            nodes: members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
            voters,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader == Some(self.own_id)
    }

    /// Returns true if this node is the only member.
    pub(crate) fn is_single_node(&self) -> bool {
        self.nodes.len() == 1 && self.nodes.contains_key(&self.own_id)
    }
}

/// The replication progress of another node, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicationProgress {
    /// The number of log entries that the node lacks.
    pub(crate) lag: u64,
    /// True if the node has not replied recently.
    pub(crate) is_silent: bool,
}

/// Returns the progress of node `id`. Meaningful only on the leader.
pub(crate) fn replication_progress(raft: &Raft, id: u64) -> ReplicationProgress {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    if metrics.id == id {
        return ReplicationProgress { lag: 0, is_silent: false };
    }
    let copies = metrics.replication.as_ref();
    let has = copies.and_then(|copies| copies.get(&id).cloned().flatten()).map_or(0, |at| at.index);
    let last_heartbeat = metrics.heartbeat.as_ref().and_then(|all| all.get(&id).cloned().flatten());
    let is_responsive =
        last_heartbeat.is_some_and(|at| at.elapsed() < 2 * leader_loss_timeout(raft));
    ReplicationProgress { lag: last.saturating_sub(has), is_silent: !is_responsive }
}

/// Returns the time since a majority last acknowledged this node as the leader, or `None` if none
/// has yet.
pub(crate) fn time_since_quorum_ack(raft: &Raft) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.last_quorum_acked.map(|at| at.elapsed())
}

/// Starts a task that keeps the view current for as long as Raft runs.
pub(crate) fn spawn_watcher(raft: &Raft, peers: PeerTracker) -> watch::Receiver<ClusterView> {
    let mut metrics = raft.server_metrics();
    let (sender, receiver) = watch::channel(ClusterView::from_raft(raft, &peers));
    let raft = raft.clone();
    tokio::spawn(async move {
        loop {
            let view = ClusterView::from_raft(&raft, &peers);

            // A single node that leads needs no heartbeats or elections, so Raft's timer is
            // disabled.
            let is_sole_leader = view.is_single_node() && view.is_leader();
            raft.runtime_config().tick(!is_sole_leader);

            // In a cluster, the view is also refreshed periodically, to notice a lost leader.
            let refresh_delay =
                if view.is_single_node() { Duration::MAX } else { LEADER_CHECK_INTERVAL };

            // Receivers are woken only if the view has changed.
            sender.send_if_modified(|published| {
                let is_changed = *published != view;
                *published = view;
                is_changed
            });

            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(refresh_delay) => {}
                () = sender.closed() => return,
            }
        }
    });

    receiver
}

/// Waits until `is_so` returns true or Raft stops.
pub(crate) async fn wait_until(
    mut standing: watch::Receiver<ClusterView>,
    is_so: impl Fn(&ClusterView) -> bool,
) {
    // If Raft has stopped, the caller is about to be stopped too.
    let _ = standing.wait_for(|standing| is_so(standing)).await.map(drop);
}
