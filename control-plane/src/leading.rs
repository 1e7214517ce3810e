//! Who leads the control plane, as this node knows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::Instant;
use openraft::type_config::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::raft::{Contact, Raft};

/// A node that was not heard for so long is silent.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// A leader that no majority answered for so long leads nobody, and a node that did not hear its leader for so long has none.
const CUT_OFF_AFTER: Duration = Duration::from_secs(1);
/// How often a node looks whether that is so.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Where the cluster stands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    /// This node.
    pub(crate) own: u64,
    /// Who leads, as far as is known: one that is gone is known for a moment longer.
    pub(crate) leader: Option<u64>,
    /// Of whose lead this is: each has another one.
    pub(crate) term: u64,
    /// All nodes with their addresses.
    pub(crate) nodes: BTreeMap<u64, String>,
    /// Those that decide.
    pub(crate) voters: BTreeSet<u64>,
}

impl Standing {
    pub(crate) fn of(raft: &Raft, contact: &Contact) -> Self {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let (own, members) = (metrics.id, &metrics.membership_config);
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let decides_alone = voters.iter().eq([&own]);
        // The others have elected another one by then, or cannot.
        let is_cut_off = |leader: u64| match leader == own {
            true => !decides_alone && majority_heard(raft) > Some(CUT_OFF_AFTER),
            // Raft goes on naming it, and what is passed on to it would wait for ever.
            false => contact.silence(leader) > CUT_OFF_AFTER,
        };
        Self {
            own,
            leader: metrics.current_leader.filter(|leader| !is_cut_off(*leader)),
            term: metrics.vote.leader_id.term,
            nodes: members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
            voters,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.own)
    }

    /// Whether this node is all there is.
    pub(crate) fn is_alone(&self) -> bool {
        self.nodes.len() == 1 && self.nodes.contains_key(&self.own)
    }
}

/// How another node does, as its leader knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Entries of the log that it does not have yet.
    pub(crate) behind: u64,
    /// Whether it does not answer.
    pub(crate) is_silent: bool,
}

/// How node `id` does; where this node leads.
pub(crate) fn progress(raft: &Raft, id: u64) -> Progress {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    if metrics.id == id {
        return Progress { behind: 0, is_silent: false };
    }
    let copies = metrics.replication.as_ref();
    let has = copies.and_then(|copies| copies.get(&id).cloned().flatten()).map_or(0, |at| at.index);
    let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(&id).cloned().flatten());
    let is_heard = heard.is_some_and(|at| at.elapsed() < SILENT_AFTER);
    Progress { behind: last.saturating_sub(has), is_silent: !is_heard }
}

/// How long ago a majority answered this node, where it leads; `None`: not yet.
pub(crate) fn majority_heard(raft: &Raft) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.last_quorum_acked.map(|at| at.elapsed())
}

/// Follows it for as long as the log runs.
pub(crate) fn follow(raft: &Raft, contact: Contact) -> watch::Receiver<Standing> {
    let mut metrics = raft.server_metrics();
    let (sender, standing) = watch::channel(Standing::of(raft, &contact));
    let raft = raft.clone();
    tokio::spawn(async move {
        loop {
            let now = Standing::of(&raft, &contact);
            // Nobody has to hear of a node that is alone, and nothing wakes it.
            raft.runtime_config().tick(!now.is_alone() || !now.leads());
            let look = if now.is_alone() { Duration::MAX } else { LOOK_EVERY };
            sender.send_if_modified(|known| {
                let is_news = *known != now;
                *known = now;
                is_news
            });
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(look) => {}
                () = sender.closed() => return,
            }
        }
    });
    standing
}

/// Returns once `is_so`, or when the log ends.
pub(crate) async fn until(
    mut standing: watch::Receiver<Standing>,
    is_so: impl Fn(&Standing) -> bool,
) {
    // Who waits is stopped with the rest.
    let _ = standing.wait_for(|standing| is_so(standing)).await.map(drop);
}
