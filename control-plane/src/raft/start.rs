//! Starts this node's Raft instance.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::type_config::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, ReadPolicy};
use tokio::runtime::{Builder, Runtime};

use super::{
    EventStateMachine, LogStore, PeerFeatureLevel, PeerNetwork, PeerTracker, Raft, RaftNode,
    RaftStore, Types, election_backoff, fast_failover, peer_probes,
};
use crate::raft::OpenError;
use crate::raft::peer_connector::PeerConnector;

/// Timeout for a single-node cluster to elect itself.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of Raft's worker threads.
const WORKER_THREADS: usize = 2;
/// Timeout for those threads to shut down.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for building a snapshot, and for purging the Raft log after it.
const LOG_COMPACTION_TIMEOUT: Duration = Duration::from_secs(10);

type OpenraftState = openraft::RaftState<Types>;

fn open_error(error: impl Display) -> OpenError {
    OpenError::Raft(error.to_string())
}

/// Derives Raft's timers from the election timeout. The comments give the values for its default.
fn raft_config(election_timeout: Duration) -> Result<openraft::Config, OpenError> {
    let timeout_ms = u64::try_from(election_timeout.as_millis()).map_err(open_error)?;
    let settings = openraft::Config {
        cluster_name: "writ".to_owned(),
        // A node waits 350 to 450 ms after its leader's lease has ended. The lease lasts as long
        // as the maximum, so a new leader is elected within a second.
        election_timeout_min: timeout_ms * 7 / 9,
        election_timeout_max: timeout_ms,
        // This is also the timeout of a reply. 225 ms allow for a 150 ms round trip between regions.
        heartbeat_interval: timeout_ms / 2,
        // A leader without a majority is silent for two seconds at a time, so that the others can
        // elect a new one.
        quorum_loss_probe_interval: Some(timeout_ms * 9 / 2),
        enable_pre_vote: Some(true),
        // Applied state is not synced, so a former leader must learn the commit index from the
        // others.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    settings.validate().map_err(open_error)
}

/// A dedicated runtime for Raft, so that heartbeats are on time however busy the request handlers
/// are.
pub(crate) struct RaftRuntime(Option<Runtime>);

impl RaftRuntime {
    pub(crate) fn new() -> Result<Self, OpenError> {
        let mut threads = Builder::new_multi_thread();
        threads.worker_threads(WORKER_THREADS).thread_name("writ-raft").enable_all();
        threads.build().map(|threads| Self(Some(threads))).map_err(open_error)
    }

    /// Runs `work`, and every task that it spawns, on this runtime.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, OpenError>> + Send + 'static,
    ) -> Result<T, OpenError> {
        match &self.0 {
            Some(threads) => threads.spawn(work).await.map_err(open_error)?,
            None => Err(open_error("it is stopping")),
        }
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        if let Some(threads) = self.0.take() {
            // Wait for the shutdown, on a thread that may block. The store closes with its last
            // task, and RocksDB aborts if the process exits meanwhile.
            let _ = std::thread::spawn(move || threads.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT))
                .join();
        }
    }
}

/// Starts Raft for the node at `address`. A single node is ready when this returns. A node in a
/// cluster is ready once it learns of a leader.
pub(crate) async fn start(
    store: Arc<RaftStore>,
    connector: PeerConnector,
    address: String,
    election_timeout: Duration,
) -> Result<RaftNode, OpenError> {
    // Rebuild the state from the stored events, and take its handles before Raft owns it.
    let machine =
        EventStateMachine::open(Arc::clone(&store)).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => OpenError::TooOld(error),
            _ => OpenError::Replay(error),
        })?;
    let state = machine.watch_state();
    let prepared = machine.prepared_state_slot();
    let last_unverified = machine.last_unverified_event();
    let dedup = machine.dedup_cache();

    let identity = connector.identity.clone();
    let log = LogStore::new(Arc::clone(&store));
    let config = Arc::new(raft_config(election_timeout)?);
    let network = PeerNetwork::new(connector);
    let raft =
        Raft::new(identity.id, config, network.clone(), log, machine).await.map_err(open_error)?;

    if identity.is_founding_node() {
        create_cluster_on_first_start(&raft, identity.id, &address).await?;
    }

    let peer_level = PeerFeatureLevel::default();
    if is_only_voter(&raft, identity.id).await? {
        lead_as_only_voter(&raft, identity.id, address).await?;
    } else {
        // Until the other nodes have been probed, assume that they support only the lowest level.
        peer_level.set(0);
    }

    // Start the background tasks that handle failover and watch the other nodes.
    let peers = PeerTracker::default();
    let leader_monitor = fast_failover::monitor_leader(
        raft.clone(),
        network.clone(),
        peers.clone(),
        election_timeout,
    );
    tokio::spawn(leader_monitor);
    tokio::spawn(election_backoff::delay_repeated_elections(raft.clone(), peers.clone()));
    let probes = peer_probes::probe_peers(raft.clone(), network, peers.clone(), peer_level.clone());
    tokio::spawn(probes);

    Ok(RaftNode { raft, state, prepared, last_unverified, dedup, peer_level, peers, store })
}

/// Creates a cluster whose only member is node `id`, unless Raft is already initialized.
async fn create_cluster_on_first_start(
    raft: &Raft,
    id: u64,
    address: &str,
) -> Result<(), OpenError> {
    let is_initialized = raft.is_initialized().await.map_err(open_error)?;
    if !is_initialized {
        let members = BTreeMap::from([(id, BasicNode { addr: address.to_owned() })]);
        raft.initialize(members).await.map_err(open_error)?;
    }
    Ok(())
}

/// Returns true if node `id` is the cluster's only voter.
async fn is_only_voter(raft: &Raft, id: u64) -> Result<bool, OpenError> {
    // Query Raft's state directly, because its metrics lag.
    let read_voters =
        |state: &OpenraftState| state.membership_state.effective().voter_ids().collect::<Vec<_>>();
    let voters = raft.with_raft_state(read_voters).await.map_err(open_error)?;
    Ok(voters == [id])
}

/// Makes the only voter the leader without waiting for an election timeout.
async fn lead_as_only_voter(raft: &Raft, id: u64, address: String) -> Result<(), OpenError> {
    let with_pre_vote = false;
    raft.trigger().elect(with_pre_vote).await.map_err(open_error)?;
    let wait = raft.wait(Some(RECOVERY_TIMEOUT));
    wait.current_leader(id, "this node leads").await.map_err(open_error)?;
    // After this, the state contains every write that was acknowledged before the restart.
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(open_error)?;

    // Register the current address, which joining nodes will connect to.
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    if !membership.nodes().any(|(_, node)| node.addr == address) {
        let members = BTreeMap::from([(id, BasicNode { addr: address })]);
        let change = ChangeMembers::SetNodes(members);
        let retain_as_learner = true;
        raft.change_membership(change, retain_as_learner).await.map_err(open_error)?;
    }
    Ok(())
}

/// Takes a snapshot and purges the Raft log, so that a new node receives the whole event log as a
/// snapshot. The Raft log alone may not be enough: after a restore it contains none of the earlier
/// events.
pub(crate) async fn snapshot_and_purge(raft: &Raft) -> Result<(), String> {
    let metrics = raft.metrics().borrow_watched().clone();
    let (None, Some(last)) = (metrics.purged, metrics.last_applied) else { return Ok(()) };
    let wait = raft.wait(Some(LOG_COMPACTION_TIMEOUT));
    raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
    let kept = wait.metrics(|metrics| metrics.snapshot >= Some(last), "a snapshot").await;
    kept.map_err(|e| e.to_string())?;
    raft.trigger().purge_log(last.index).await.map_err(|e| e.to_string())?;
    let purged = wait.metrics(|metrics| metrics.purged >= Some(last), "no log before it").await;
    purged.map(drop).map_err(|e| e.to_string())
}
