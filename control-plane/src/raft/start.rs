//! Starting this node's copy of the log.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::type_config::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, ReadPolicy};
use tokio::runtime::{Builder, Runtime};

use super::{
    Contact, KnownToAll, LogStore, Machine, Network, Node, Raft, Store, Types, greetings,
    succession,
};
use crate::app::StartError;
use crate::nodes::Nodes;

/// How long a log of one node may take to come up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a leader says that it is there, in milliseconds; also how long a node may take to answer that. Regions are 150 ms apart, there and
/// back.
const HEARTBEAT_MS: u64 = 225;
/// How long a node waits for its leader beyond [`ELECTION_MS_MAX`], in milliseconds, at the least. So a new one leads within a second.
const ELECTION_MS_MIN: u64 = 350;
/// And at the most. A leader that a majority does not answer for so long takes no commands.
const ELECTION_MS_MAX: u64 = 450;
/// For so long after it heard its leader a node votes for no other.
pub(super) const LEASE: Duration = Duration::from_millis(ELECTION_MS_MAX);
/// A leader without a majority is silent for so long, and then speaks for as long, in milliseconds: others need about one to elect another one.
const SILENT_MS: u64 = 2_000;

/// How many threads Raft has.
const THREADS: usize = 2;
/// How long they may take to end.
const THREADS_END_WITHIN: Duration = Duration::from_secs(5);
/// How long the replicated log may take to give way to a snapshot.
const SHORTENED_WITHIN: Duration = Duration::from_secs(10);

type State = openraft::RaftState<Types>;

fn failed(error: impl Display) -> StartError {
    StartError::Raft(error.to_string())
}

fn settings() -> Result<openraft::Config, StartError> {
    let settings = openraft::Config {
        cluster_name: "writ".to_owned(),
        election_timeout_min: ELECTION_MS_MIN,
        election_timeout_max: ELECTION_MS_MAX,
        heartbeat_interval: HEARTBEAT_MS,
        quorum_loss_probe_interval: Some(SILENT_MS),
        enable_pre_vote: Some(true),
        // What is applied is not synced: whoever led before must hear from the others how far the log is.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    settings.validate().map_err(failed)
}

/// Raft's own threads: however busy those are that answer requests, heartbeats are in time.
pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    pub(crate) fn new() -> Result<Self, StartError> {
        let mut threads = Builder::new_multi_thread();
        threads.worker_threads(THREADS).thread_name("writ-raft").enable_all();
        threads.build().map(|threads| Self(Some(threads))).map_err(failed)
    }

    /// Runs `work` there, with all that it begins.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, StartError>> + Send + 'static,
    ) -> Result<T, StartError> {
        match &self.0 {
            Some(threads) => threads.spawn(work).await.map_err(failed)?,
            None => Err(failed("it is stopping")),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(threads) = self.0.take() {
            // Waited for, on a thread that may wait: the store closes with its last task, and RocksDB aborts where the process ends meanwhile.
            let _ = std::thread::spawn(move || threads.shutdown_timeout(THREADS_END_WITHIN)).join();
        }
    }
}

/// Starts it at `address`. One that is alone answers when this returns; the others as soon as they hear of a leader.
pub(crate) async fn start(
    store: Arc<Store>,
    nodes: Nodes,
    address: String,
) -> Result<Node, StartError> {
    let machine = Machine::open(Arc::clone(&store)).map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => StartError::TooOld(error),
        _ => StartError::Replay(error),
    })?;
    let (state, prepared) = (machine.watch(), machine.prepared());
    let (unchecked, answered) = (machine.unchecked(), machine.answered());
    let (own, log) = (nodes.own.clone(), LogStore::new(Arc::clone(&store)));
    let settings = Arc::new(settings()?);
    let network = Network::new(nodes);
    let raft = Raft::new(own.id, settings, network.clone(), log, machine);
    let raft = raft.await.map_err(failed)?;
    if own.began() && !raft.is_initialized().await.map_err(failed)? {
        let members = BTreeMap::from([(own.id, BasicNode { addr: address.clone() })]);
        raft.initialize(members).await.map_err(failed)?;
    }
    let known_to_all = KnownToAll::default();
    // Asked of Raft itself: its metrics are a moment behind.
    let voters = |state: &State| state.membership_state.effective().voter_ids().collect::<Vec<_>>();
    if raft.with_raft_state(voters).await.map_err(failed)? != [own.id] {
        known_to_all.set(0);
    } else {
        // Nobody else could lead: there is nothing to wait for.
        raft.trigger().elect(false).await.map_err(failed)?;
        let wait = raft.wait(Some(RECOVERY_TIMEOUT));
        wait.current_leader(own.id, "this node leads").await.map_err(failed)?;
        // Everything that was acknowledged before this start is in the state after this.
        raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(failed)?;
        // Those that join will look for it where it is now.
        let known = raft.metrics().borrow_watched().membership_config.clone();
        if !known.nodes().any(|(_, node)| node.addr == address) {
            let own = BTreeMap::from([(own.id, BasicNode { addr: address })]);
            let moved = raft.change_membership(ChangeMembers::SetNodes(own), true);
            moved.await.map_err(failed)?;
        }
    }
    let contact = Contact::default();
    tokio::spawn(succession::watch(raft.clone(), network.clone(), contact.clone()));
    tokio::spawn(greetings::exchange(raft.clone(), network, contact.clone(), known_to_all.clone()));
    Ok(Node { raft, state, prepared, unchecked, answered, known_to_all, contact, store })
}

/// Sees to it that a node which is new gets the event log itself. The replicated one may have begun later: that of a log which was restored
/// has nothing of what came before.
pub(crate) async fn shorten(raft: &Raft) -> Result<(), String> {
    let metrics = raft.metrics().borrow_watched().clone();
    let (None, Some(last)) = (metrics.purged, metrics.last_applied) else { return Ok(()) };
    let wait = raft.wait(Some(SHORTENED_WITHIN));
    raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
    let kept = wait.metrics(|metrics| metrics.snapshot >= Some(last), "a snapshot").await;
    kept.map_err(|e| e.to_string())?;
    raft.trigger().purge_log(last.index).await.map_err(|e| e.to_string())?;
    let purged = wait.metrics(|metrics| metrics.purged >= Some(last), "no log before it").await;
    purged.map(drop).map_err(|e| e.to_string())
}
