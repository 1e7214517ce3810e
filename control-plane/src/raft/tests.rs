//! Tests of the store against openraft's suite, and of C3: acknowledged writes are on the disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::async_runtime::WatchReceiver;
use openraft::{EntryPayload, RaftLogReader, StorageError};
use writ_control_core::{
    ActorName, Command, ControlState, Event, EventEnvelope, EventHash, LATEST_FORMAT_LEVEL,
    LogStatus, Submission, approvals, chain_events, cluster, identity,
};
use writ_model::config::{PolicyFile, TokenKey};
use writ_model::{EventSeq, Principal, Timestamp};

use super::checkpoint::StateCheckpoint;
use super::{
    ApplyOutcome, Durability, EventBatch, EventStateMachine, LogId, LogStore, PAGE_BYTES_MAX,
    PeerFeatureLevel, PeerNetwork, Raft, RaftEntry, RaftNode, RaftStore, Types,
};
use crate::leader::LeaderHandle;
use crate::pki::keys::ControlPlaneKeys;
use crate::ports::ControlPlanePorts;
use crate::raft::feature_level::SINGLE_NODE_LEVEL;
use crate::raft::member_identity::MemberIdentity;
use crate::raft::peer_connector::PeerConnector;

struct OnDisk;

impl StoreBuilder<Types, LogStore, EventStateMachine, tempfile::TempDir> for OnDisk {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, EventStateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
        let machine = EventStateMachine::open(Arc::clone(&store)).expect("a machine");
        Ok((dir, LogStore::new(store), machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_passes_openrafts_suite() {
    Suite::test_all(OnDisk).await.expect("passes");
}

fn entry(index: u64) -> RaftEntry {
    let leader_id = openraft::impls::leader_id_adv::LeaderId { term: 1, node_id: 1 };
    let batch = EventBatch::new(EventSeq(index), Vec::new());
    RaftEntry { log_id: LogId { leader_id, index }, payload: EntryPayload::Normal(batch) }
}

async fn append(log: &mut LogStore, index: u64) {
    let (done, acknowledged) = Types::oneshot();
    log.append([entry(index)], IOFlushed::signal(done)).await.expect("written");
    acknowledged.await.expect("answered").expect("acknowledged");
}

fn copy_dir(from: &Path, to: &Path) {
    for file in std::fs::read_dir(from).expect("readable") {
        let file = file.expect("a file");
        if file.file_name() != "LOCK" {
            std::fs::copy(file.path(), to.join(file.file_name())).expect("copied");
        }
    }
}

/// Appends entries and simulates a power failure after each acknowledgement by copying the files.
/// Returns the number of acknowledged entries and votes that were lost, and the number of syncs.
async fn lost_after_power_failure(durability: Durability) -> (usize, u64) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(RaftStore::open(dir.path(), durability).expect("opened"));
    let mut log = LogStore::new(Arc::clone(&store));
    let syncs_before = store.wal_sync_count();
    let mut lost = 0;
    for index in 0..5 {
        let vote = openraft::Vote {
            leader_id: openraft::impls::leader_id_adv::LeaderId { term: index, node_id: 1 },
            committed: true,
        };
        log.save_vote(&vote).await.expect("saved");
        append(&mut log, index).await;
        let after = tempfile::tempdir().expect("a directory");
        copy_dir(dir.path(), after.path());
        let found = Arc::new(RaftStore::open(after.path(), Durability::Synced).expect("opened"));
        let mut found = LogStore::new(found);
        let entries = found.try_get_log_entries(..).await.expect("read");
        lost += usize::from(entries.last().map(|e| e.log_id.index) != Some(index));
        lost += usize::from(found.read_vote().await.expect("read") != Some(vote));
    }
    (lost, store.wal_sync_count() - syncs_before)
}

#[tokio::test]
async fn acknowledged_entries_and_votes_survive_a_power_failure() {
    let (lost, syncs) = lost_after_power_failure(Durability::Synced).await;
    assert_eq!(lost, 0);
    assert!(syncs >= 10, "each vote and each append waits for an fsync: {syncs}");
}

#[tokio::test]
async fn store_without_fsync_loses_writes_in_the_simulated_power_failure() {
    let (lost, syncs) = lost_after_power_failure(Durability::Lost).await;
    assert_eq!(lost, 10, "the copy holds only what was flushed");
    assert_eq!(syncs, 0);
}

/// Returns a closed store with five acknowledged entries, and the path of its write-ahead log.
async fn closed_store() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
    let mut log = LogStore::new(Arc::clone(&store));
    for index in 0..5 {
        append(&mut log, index).await;
    }
    let mut closed = store.watch_closed();
    drop((store, log));
    while closed.changed().await.is_ok() {}
    let files = std::fs::read_dir(dir.path()).expect("readable").map(|f| f.expect("a file").path());
    let newest = files.filter(|path| path.extension().is_some_and(|e| e == "log")).max();
    let newest = newest.expect("a write-ahead log");
    (dir, newest)
}

fn count_entries(db: &rocksdb::DB) -> usize {
    let family = db.cf_handle(super::store::LOG_FAMILY).expect("the log");
    db.iterator_cf(family, rocksdb::IteratorMode::Start).count()
}

#[tokio::test]
async fn store_refuses_to_open_if_acknowledged_writes_are_corrupt() {
    let (dir, log) = closed_store().await;
    let whole = std::fs::read(&log).expect("read");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for damaged in [&flipped[..], &whole[..whole.len() / 2], &[]] {
        std::fs::write(&log, damaged).expect("written");
        // What RocksDB does by itself: a shorter log, and no word of it.
        let families = ["log", "meta", "events"];
        let silent = rocksdb::DB::open_cf_for_read_only(
            &rocksdb::Options::default(),
            dir.path(),
            families,
            false,
        );
        assert!(count_entries(&silent.expect("control: it opens")) < 5);
        let refused = RaftStore::open(dir.path(), Durability::Synced).map(drop);
        assert!(matches!(refused, Err(super::StoreError::Damaged { .. })), "{refused:?}");
    }
}

/// A power failure can leave a torn write that was never acknowledged.
#[tokio::test]
async fn store_opens_despite_a_torn_unacknowledged_write() {
    let (dir, log) = closed_store().await;
    let mut torn = std::fs::read(&log).expect("read");
    // A whole record with another checksum, then the beginning of one.
    torn.extend([1, 2, 3, 4, 4, 0, 1, 9, 9, 9, 9, 1, 2]);
    std::fs::write(&log, torn).expect("written");
    let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
    let found = LogStore::new(store).try_get_log_entries(..).await.expect("read");
    assert_eq!(found.len(), 5);
}

/// Returns the network of a node without peers.
fn network(dir: &Path) -> PeerNetwork {
    let ControlPlanePorts { clock, random, .. } = ControlPlanePorts::production();
    let keys = ControlPlaneKeys::load_or_generate(
        &dir.join("keys"),
        clock(),
        &random,
        &writ_node::KeyFiles::PLAIN,
    )
    .expect("keys");
    let identity = MemberIdentity { id: 1, log: "one".to_owned(), founder_id: 1 };
    PeerNetwork::new(PeerConnector { keys: Arc::new(keys), clock, identity })
}

async fn start_node(dir: &Path) -> RaftNode {
    let store = Arc::new(RaftStore::open(dir, Durability::Synced).expect("opened"));
    let machine = EventStateMachine::open(Arc::clone(&store)).expect("a machine");
    let state = machine.watch_state();
    let prepared = machine.prepared_state_slot();
    let last_unverified = machine.last_unverified_event();
    let dedup = machine.dedup_cache();
    let settings = openraft::Config { max_in_snapshot_log_to_keep: 0, ..Default::default() };
    let settings = Arc::new(settings.validate().expect("valid"));
    let log = LogStore::new(Arc::clone(&store));
    let raft = Raft::new(1, settings, network(dir), log, machine).await.expect("a node");
    if !raft.is_initialized().await.expect("known") {
        let members = std::collections::BTreeMap::from([(1, openraft::BasicNode::default())]);
        raft.initialize(members).await.expect("initialised");
    }
    let wait = raft.wait(Some(std::time::Duration::from_secs(20)));
    wait.current_leader(1, "leads").await.expect("a leader");
    raft.ensure_linearizable(openraft::raft::ReadPolicy::ReadIndex).await.expect("caught up");
    let peer_level = PeerFeatureLevel::default();
    let peers = super::PeerTracker::default();
    RaftNode { raft, state, prepared, last_unverified, dedup, peer_level, peers, store }
}

fn add_group_batch(state: &ControlState, name: &str) -> EventBatch {
    let event = Event::GroupAdded { name: name.parse().expect("id") };
    let submission = Submission {
        actor: ActorName::System,
        at: Timestamp(1),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue), // only who and when are used
    };
    let events = chain_events(state, &submission, vec![event]).expect("sealed");
    EventBatch::new(state.last, events)
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_a_raft_log_purge_and_a_stale_batch_is_superseded() {
    let dir = tempfile::tempdir().expect("a directory");
    let RaftNode { raft, state, store, .. } = start_node(dir.path()).await;
    drop(store);
    let start = Arc::clone(&state.borrow());
    for name in ["a", "b", "c"] {
        let batch = add_group_batch(&Arc::clone(&state.borrow()), name);
        assert_eq!(raft.client_write(batch).await.expect("written").data, ApplyOutcome::Done);
    }
    // Decided on a state that is past: not a fact.
    let late = raft.client_write(add_group_batch(&start, "d")).await.expect("written");
    assert_eq!(late.data, ApplyOutcome::Superseded);
    let before = Arc::clone(&state.borrow());
    assert_eq!(before.groups.len(), 3);
    let last = late.log_id;
    raft.trigger().snapshot().await.expect("asked");
    let wait = || raft.wait(Some(std::time::Duration::from_secs(20)));
    wait().snapshot(last, "a snapshot").await.expect("made");
    raft.trigger().purge_log(last.index).await.expect("asked");
    wait().purged(Some(last), "purged").await.expect("purged");
    raft.shutdown().await.expect("stopped");
    drop((raft, state));
    let mut reopened = None;
    while reopened.is_none() {
        tokio::task::yield_now().await;
        reopened = RaftStore::open(dir.path(), Durability::Synced).ok();
    }
    let left = reopened.expect("opened");
    assert_eq!(
        left.iter_rows_from(super::store::LOG_FAMILY, 0).expect("read").count(),
        0,
        "the Raft log is gone"
    );
    drop(left);
    let RaftNode { raft, state, .. } = start_node(dir.path()).await;
    assert_eq!(*state.borrow(), before);
    let more = add_group_batch(&before, "e");
    assert_eq!(raft.client_write(more).await.expect("written").data, ApplyOutcome::Done);
    raft.shutdown().await.expect("stopped");
}

#[tokio::test]
async fn store_cannot_be_opened_twice() {
    let dir = tempfile::tempdir().expect("a directory");
    let _first = RaftStore::open(dir.path(), Durability::Synced).expect("opened");
    let second = RaftStore::open(dir.path(), Durability::Synced);
    assert!(matches!(second, Err(super::StoreError::InUse(_))), "{second:?}");
}

#[tokio::test]
async fn event_pages_are_limited_by_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = RaftStore::open(dir.path(), Durability::Synced).expect("opened");
    let files = |name: &str| {
        let file = PolicyFile { name: name.to_owned(), text: "x".repeat(PAGE_BYTES_MAX / 4) };
        Event::PoliciesApplied { files: vec![file] }
    };
    let submission = Submission {
        actor: ActorName::System,
        at: Timestamp(1),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue),
    };
    let events = (0..6).map(|n| files(&n.to_string())).collect();
    let sealed = chain_events(&ControlState::default(), &submission, events).expect("sealed");
    let mut write = rocksdb::WriteBatch::default();
    for envelope in &sealed {
        store.put_event(&mut write, envelope).expect("put");
    }
    store.write(write).expect("written");
    let page = |from| store.read_events(writ_model::EventSeq(from), 256).expect("read").len();
    assert_eq!(
        (page(1), page(5), page(7)),
        (4, 2, 0),
        "a quarter each, and never none of those that are there"
    );
}

#[tokio::test]
async fn log_with_a_newer_level_fails_to_open_and_names_the_required_version() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
    let submission = Submission {
        actor: ActorName::System,
        at: Timestamp(1),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue),
    };
    let raised = |level| Event::LevelRaised { level, required_version: "7.1".to_owned() };
    let open = |level| {
        let sealed = chain_events(&ControlState::default(), &submission, vec![raised(level)])
            .expect("sealed");
        let mut write = rocksdb::WriteBatch::default();
        store.put_event(&mut write, &sealed[0]).expect("put");
        store.write(write).expect("written");
        EventStateMachine::open(Arc::clone(&store)).map(drop)
    };
    open(LATEST_FORMAT_LEVEL).expect("control: one that is known");
    let refused =
        open(LATEST_FORMAT_LEVEL + 1).expect_err("it would leave out what it does not know");
    assert_eq!(refused.kind(), std::io::ErrorKind::Unsupported);
    assert!(refused.to_string().contains("Writ 7.1"), "{refused}");
}

fn start_leader(node: RaftNode) -> LeaderHandle {
    let clock = || Timestamp(1_800_000_000_000_000);
    LeaderHandle::start(node, Arc::new(clock), Arc::new(|_| Ok(())))
}

fn person(name: &str, groups: &[&str]) -> Principal {
    Principal {
        id: format!("user:{name}").parse().expect("id"),
        display_name: String::new(),
        groups: groups.iter().map(|group| group.parse().expect("group")).collect(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

/// Runs on one thread, so that all commands are queued before the first is decided.
#[tokio::test]
async fn queued_commands_are_batched_into_one_raft_entry() {
    let dir = tempfile::tempdir().expect("a directory");
    let leader = start_leader(start_node(dir.path()).await);
    let token_key = TokenKey { id: "t".into(), ed25519_public: vec![1; 32] };
    let admin = person("admin", &["admins"]);
    let first = Command::Bootstrap { cluster: "c".into(), admin: admin.clone(), token_key };
    leader.submit(ActorName::System, first).await.expect("begun");
    let entries = || leader.raft().metrics().borrow_watched().last_log_index;
    let before = entries();
    let at = leader.state().last;
    let add = |number: u32| {
        // Every tenth is refused, each on top of those before it.
        let name = format!("p{}", if number % 10 == 9 { number - 1 } else { number });
        let principal = Principal { display_name: number.to_string(), ..person(&name, &[]) };
        leader.submit(
            ActorName::Principal(admin.id.clone()),
            Command::Identity(identity::IdentityCommand::AddPrincipal { principal }),
        )
    };
    let answers = futures::future::join_all((0..60).map(add)).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 6);
    let done = answers.iter().flatten();
    assert!(done.clone().all(|done| done.events.len() == 1));
    let (lasts, epochs): (Vec<u64>, Vec<u64>) = done.map(|d| (d.last.0, d.epoch.0)).unzip();
    assert_eq!(lasts, (at.0 + 1..=at.0 + 54).collect::<Vec<_>>(), "each has its own place");
    assert!(epochs.is_sorted_by(|a, b| a < b), "and its own epoch");
    assert_eq!(entries(), before.map(|index| index + 1));
    // What the writer prepared is what a replay gives.
    let state = leader.state();
    let raft = leader.raft().clone();
    drop(leader);
    raft.shutdown().await.expect("stopped");
    drop(raft);
    let mut reopened = None;
    while reopened.is_none() {
        tokio::task::yield_now().await;
        reopened = RaftStore::open(dir.path(), Durability::Synced).ok();
    }
    let machine = EventStateMachine::open(Arc::new(reopened.expect("opened"))).expect("replayed");
    assert_eq!(*machine.watch_state().borrow(), state);
}

/// Sets the log's level to the one below this version's, as the previous release would have left it.
async fn lower_log_level(leader: &LeaderHandle) {
    let state = leader.state();
    let submission = Submission {
        actor: ActorName::System,
        at: leader.now(),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue),
    };
    let level = LATEST_FORMAT_LEVEL - 1;
    let event = Event::LevelRaised { level, required_version: "0.0".to_owned() };
    let events = chain_events(&state, &submission, vec![event]).expect("sealed");

    let batch = EventBatch::new(state.last, events);
    leader.raft().client_write(batch).await.expect("written");
    assert_eq!(leader.state().log.level, level);
}

/// A node of the previous release stops at an event that it does not know (C8).
#[tokio::test(flavor = "multi_thread")]
async fn new_event_kinds_require_upgraded_nodes_and_an_admins_finalize() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start_node(dir.path()).await;
    let known_to_all = node.peer_level.clone();
    let leader = start_leader(node);
    let token_key = TokenKey { id: "t".into(), ed25519_public: vec![1; 32] };
    let admin = person("admin", &["admins"]);
    let first = Command::Bootstrap { cluster: "c".into(), admin, token_key };
    leader.submit(ActorName::System, first).await.expect("begun");

    let admin = ActorName::Principal("user:admin".parse().expect("id"));
    let finalize =
        |by: ActorName| leader.submit(by, cluster::ClusterCommand::FinalizeUpgrade.into());
    // The event of this command needs the latest level.
    let add = |name: &str| {
        let command = identity::IdentityCommand::AddPrincipal { principal: person(name, &[]) };
        leader.submit(admin.clone(), command.into())
    };

    // Another node still runs the previous release.
    lower_log_level(&leader).await;
    let before = leader.state();
    known_to_all.set(LATEST_FORMAT_LEVEL - 1);
    let refused = add("dana").await.expect_err("another node would stop");
    assert!(refused.to_string().contains("upgrade them"), "{refused}");
    finalize(admin.clone()).await.expect_err("nor on anybody's word");

    // All nodes are upgraded, and can still be rolled back.
    known_to_all.set(LATEST_FORMAT_LEVEL);
    let refused = add("dana").await.expect_err("there would be no way back");
    assert!(refused.to_string().contains("writ cluster finalize"), "{refused}");
    finalize(ActorName::System).await.expect_err("it takes an administrator");
    assert_eq!(leader.state(), before);

    finalize(admin.clone()).await.expect("all know it");
    assert_eq!(leader.state().log.level, LATEST_FORMAT_LEVEL);
    assert!(finalize(admin.clone()).await.expect("it is so already").events.is_empty());
    add("dana").await.expect("the log may hold it");

    // A single node raises the level with the first event that needs it, and only then.
    lower_log_level(&leader).await;
    known_to_all.set(SINGLE_NODE_LEVEL);
    let last = leader.state().last;
    add("lee").await.expect("no other node must follow");
    add("kim").await.expect("the level is raised");
    assert_eq!(leader.state().log.level, LATEST_FORMAT_LEVEL);
    assert_eq!(leader.state().last.0, last.0 + 3, "one raise and two principals");
}

/// Writes enough events to trigger a checkpoint. They change only the state's position in the log.
fn write_many_events(store: &RaftStore) -> EventSeq {
    let submission = Submission {
        actor: ActorName::System,
        at: Timestamp(1),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue),
    };
    let event = Event::PrincipalEnabled { id: "user:dana".parse().expect("id") };
    let sealed =
        chain_events(&ControlState::default(), &submission, vec![event; 10_001]).expect("sealed");
    let mut write = rocksdb::WriteBatch::default();
    sealed.iter().for_each(|envelope| store.put_event(&mut write, envelope).expect("put"));
    store.write(write).expect("written");
    EventSeq(10_001)
}

#[tokio::test]
async fn slow_startup_uses_a_valid_checkpoint_and_otherwise_replays_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
    let end = write_many_events(&store);
    let open = || {
        let machine = EventStateMachine::open(Arc::clone(&store)).expect("opened");
        let state = Arc::clone(&machine.watch_state().borrow());
        (machine.last_unverified_event(), state)
    };
    let (unchecked, first) = open();
    assert_eq!((unchecked, first.last), (EventSeq(0), end), "all of it, the first time");
    assert_eq!(open(), (end, Arc::clone(&first)));
    // Whatever is wrong with the file, the log is what counts.
    let file = dir.path().join("checkpoint");
    let whole = std::fs::read_to_string(&file).expect("kept");
    let others = [
        whole.replacen("user", "usex", 1).replacen(r#""epoch":1"#, r#""epoch":2"#, 1),
        whole.replacen(r#""format":"#, r#""format":9"#, 1),
        whole[..whole.len() / 2].to_owned(),
        String::new(),
    ];
    for other in others {
        assert_ne!(other, whole, "control");
        std::fs::write(&file, other).expect("written");
        assert_eq!(open(), (EventSeq(0), Arc::clone(&first)));
        std::fs::remove_file(&file).expect("made again");
    }
    // A newer version's, or another log's: each is whole.
    let newer = LogStatus { level: LATEST_FORMAT_LEVEL + 1, ..first.log.clone() };
    for other in [
        ControlState { log: newer, ..(*first).clone() },
        ControlState { last_hash: EventHash([1; 32]), ..(*first).clone() },
    ] {
        StateCheckpoint::new(dir.path()).write_or_warn(&other);
        assert_eq!(open(), (EventSeq(0), Arc::clone(&first)));
    }
}

#[tokio::test]
async fn background_chain_verification_detects_a_tampered_event() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(RaftStore::open(dir.path(), Durability::Synced).expect("opened"));
    let end = write_many_events(&store);
    super::verify_hash_chain(Arc::clone(&store), end).await.expect("control: nobody touched it");
    let row = store.read_events(EventSeq(5_000), 1).expect("read").remove(0);
    let altered = row.stored_json().replacen("user:dana", "user:dora", 1);
    let mut write = rocksdb::WriteBatch::default();
    let altered = EventEnvelope::from_stored_json(&altered).expect("an event");
    store.put_event(&mut write, &altered).expect("put");
    store.write(write).expect("written");
    let found =
        super::verify_hash_chain(Arc::clone(&store), end).await.expect_err("it is another text");
    assert!(found.to_string().contains("5000"), "{found}");
}

fn open_store(dir: &Path) -> Arc<RaftStore> {
    Arc::new(RaftStore::open(dir, Durability::Synced).expect("opened"))
}

/// Returns a snapshot of a log with three groups, as a leader sends it to an empty node.
async fn snapshot(store: &Arc<RaftStore>) -> super::state_machine::Snapshot {
    let mut machine = EventStateMachine::open(Arc::clone(store)).expect("a machine");
    let mut state = ControlState::default();
    let mut write = rocksdb::WriteBatch::default();
    for name in ["a", "b", "c"] {
        for envelope in add_group_batch(&state, name).events {
            state.apply(&envelope).expect("it follows");
            store.put_event(&mut write, &envelope).expect("put");
        }
    }
    store.write(write).expect("written");
    drop(machine);
    machine = EventStateMachine::open(Arc::clone(store)).expect("a machine");
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.expect("built")
}

#[tokio::test]
async fn partially_received_snapshot_is_discarded_on_restart() {
    let there = tempfile::tempdir().expect("one");
    let here = tempfile::tempdir().expect("another");
    let whole = snapshot(&open_store(there.path())).await;
    let store = open_store(here.path());
    let mut machine = EventStateMachine::open(Arc::clone(&store)).expect("a machine");
    // As after the first entry of a node that is new.
    machine
        .install_snapshot(&Default::default(), empty_snapshot(&store))
        .await
        .expect("nothing yet");
    let events =
        whole.snapshot.store.read_raw_events(EventSeq(0), EventSeq(2), usize::MAX).expect("read");
    store.append_stored_events(Default::default(), &events).expect("put");
    drop(machine);
    // It was stopped there.
    let mut machine = EventStateMachine::open(Arc::clone(&store)).expect("a machine");
    assert_eq!(machine.watch_state().borrow().last, EventSeq(0));
    assert!(store.read_events(EventSeq(1), 10).expect("read").is_empty());
    machine.install_snapshot(&whole.meta, whole.snapshot).await.expect("installed");
    let state = Arc::clone(&machine.watch_state().borrow());
    assert_eq!((state.last, state.groups.len()), (EventSeq(3), 3));
    drop(machine);
    let machine = EventStateMachine::open(store).expect("a machine");
    assert_eq!(*machine.watch_state().borrow(), state, "and after a start");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_logins_are_overwritten_outside_the_event_log_and_replaced_by_a_snapshot() {
    let change = |id: &str, sealed: Option<&str>| super::LoginChange {
        id: id.to_owned(),
        sealed: sealed.map(str::to_owned),
    };
    let dir = tempfile::tempdir().expect("a directory");
    let RaftNode { raft, state, store, .. } = start_node(dir.path()).await;
    let first_event = add_group_batch(&Arc::clone(&state.borrow()), "a");
    raft.client_write(first_event).await.expect("written");

    for login_changes in [
        vec![change("a", Some("old")), change("b", Some("old"))],
        vec![change("a", Some("new")), change("b", None)],
    ] {
        let outdated = EventBatch::new(EventSeq(0), Vec::new());
        raft.client_write(EventBatch { login_changes, ..outdated }).await.expect("written");
    }
    assert_eq!(store.logins().expect("read"), [("a".to_owned(), "new".to_owned())]);
    assert_eq!(state.borrow().last, EventSeq(1));
    raft.shutdown().await.expect("stopped");

    let mut machine = EventStateMachine::open(Arc::clone(&store)).expect("a machine");
    let received_logins = vec![change("c", Some("sent"))];
    let snapshot = super::SnapshotRef { received_logins, ..empty_snapshot(&store) };
    machine.install_snapshot(&Default::default(), snapshot).await.expect("installed");
    assert_eq!(store.logins().expect("read"), [("c".to_owned(), "sent".to_owned())]);
}

fn empty_snapshot(store: &Arc<RaftStore>) -> super::SnapshotRef {
    super::SnapshotRef {
        store: Arc::clone(store),
        last: EventSeq(0),
        dedup_entries: Vec::new(),
        received_logins: Vec::new(),
    }
}
