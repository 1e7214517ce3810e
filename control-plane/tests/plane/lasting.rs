//! Tests of durability: acknowledged writes survive a restart with an intact hash chain.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use writ_control_core::{ControlState, EventEnvelope};
use writ_control_plane::app::{self, ControlPlanePorts};
use writ_control_plane::raft::{Durability, RaftStore};
use writ_model::config::PolicyFile;
use writ_model::{DurationMs, EventSeq};
use writ_node::{NodeConfig, enroll_or_load};
use writ_proto::v1;

use crate::world::*;

async fn events(world: &World) -> Vec<v1::Event> {
    let request = v1::ListEventsRequest { from: 1, follow: false };
    let mut stream = world.admin().list_events(request).await.expect("listed").into_inner();
    let mut events = Vec::new();
    while let Some(event) = stream.message().await.expect("read") {
        events.push(event);
    }
    events
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_preserves_the_event_log_and_the_ca() {
    let world = World::new().await;
    world.add_shop().await;
    world.person("user:dana", &["developers"], "").await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let before = events(&world).await;
    let ca = std::fs::read(&world.running.ca_file).expect("the CA");
    let world = world.restart(None).await;
    assert_eq!(events(&world).await, before, "a restart makes no events");
    assert_eq!(std::fs::read(&world.running.ca_file).expect("the CA"), ca);
    // The edge finds back with its old certificate, and the numbers go on.
    let applied = world.run(policies("permit(principal, action, resource);")).await;
    assert_eq!(applied.first_event, before.len() as u64 + 1);
    edge.wait_until(|c| c.epoch.0 >= applied.epoch).await;
    // What is on the disk is a dense chain that folds to the same end.
    let after = events(&world).await;
    let World { dir, running } = world;
    running.shutdown().await;
    let path = dir.path().join("control/raft");
    let store = RaftStore::open(&path, Durability::Synced).expect("opened");
    let kept = store.read_events(EventSeq(1), usize::MAX).expect("read");
    let mut state = ControlState::default();
    for envelope in &kept {
        state.apply(envelope).expect("the chain holds");
    }
    let last = after.last().expect("events");
    assert_eq!((state.last.0, state.last_hash.0.to_vec()), (last.seq, last.hash.clone()));
    let mut forged = kept;
    let text = forged[2].stored_json().replacen(r#""epoch":1"#, r#""epoch":2"#, 1);
    forged[2] = EventEnvelope::from_stored_json(&text).expect("an event");
    let mut state = ControlState::default();
    assert!(forged.iter().try_for_each(|e| state.apply(e)).is_err(), "a forged event is found");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commands_get_distinct_epochs_and_gapless_events() {
    let world = World::new().await;
    let before = events(&world).await.len();
    let mut running = tokio::task::JoinSet::new();
    for n in 0..40 {
        let mut admin = world.admin();
        let principal = v1::Principal {
            id: format!("user:p{n}"),
            display_name: String::new(),
            ..v1::Principal::default()
        };
        let add = v1::AddPrincipal { principal: Some(principal) };
        let command = v1::command::Command::AddPrincipal(add);
        running.spawn(async move { submit(&mut admin, command).await.expect("added") });
    }
    let mut epochs: Vec<u64> = running.join_all().await.iter().map(|r| r.epoch).collect();
    epochs.sort_unstable();
    epochs.dedup();
    assert_eq!(epochs.len(), 40, "each command has its own epoch");
    let seqs: Vec<u64> = events(&world).await.iter().map(|e| e.seq).collect();
    assert_eq!(seqs, (1..=before as u64 + 40).collect::<Vec<_>>(), "dense");
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("made");
    for entry in std::fs::read_dir(from).expect("readable") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else if entry.file_name() != "LOCK" {
            std::fs::copy(entry.path(), to).expect("copied");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_commands_survive_a_power_failure() {
    let world = World::new().await;
    for n in 0..3 {
        let text = format!("// {n}");
        let done = world.run(policies(&text)).await;
        // What the disk has at this moment, without anything that the process still holds in memory.
        let dir = tempfile::tempdir().expect("a directory");
        copy_dir(&world.dir.path().join("control"), &dir.path().join("control"));
        let running = World::start(&dir, 0, None).await.expect("started");
        let after = World { dir, running };
        let status = after.admin().cluster_status(v1::Empty {}).await.expect("status");
        assert_eq!(status.into_inner().last_event, done.last_event);
        let shown = after.admin().show_policies(v1::Empty {}).await.expect("shown").into_inner();
        assert_eq!(shown.files[0].text, text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_fails_if_the_signing_keys_do_not_match_the_log() {
    let world = World::new().await;
    let World { dir, running } = world;
    running.shutdown().await;
    std::fs::remove_file(dir.path().join("control/keys/token.seed")).expect("removed");
    let refused = World::start(&dir, 0, None).await.expect_err("foreign keys");
    assert!(refused.to_string().contains("restore both"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_join_token_stays_expired_when_the_clock_goes_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let ahead_ms = Arc::new(AtomicU64::new(0));
    let start = || {
        let clock = ports().clock;
        let ahead_ms = Arc::clone(&ahead_ms);
        let clock = move || clock().plus(DurationMs(ahead_ms.load(Ordering::Relaxed)));
        let ports = ControlPlanePorts { clock: Arc::new(clock), ..ports() };
        app::start(app::ControlPlaneConfig::loopback(dir.path().join("control"), 0), ports)
    };
    let world = World {
        dir: tempfile::tempdir().expect("unused"),
        running: start().await.expect("started"),
    };
    world.add_shop().await;
    let node = |name| world.node_config(name, v1::NodeKind::Edge);
    let in_time = node("edge-1").await;
    let late = node("edge-2").await;
    let later = node("edge-3").await;
    enroll_or_load(&in_time).await.expect("control: its token is good");
    ahead_ms.store(2 * 3_600_000, Ordering::Relaxed);
    let refused = enroll_or_load(&late).await.expect_err("an hour is over");
    assert!(refused.to_string().contains("has expired"), "{refused}");
    world.run(policies("// two hours later")).await;
    ahead_ms.store(0, Ordering::Relaxed);
    let refused = enroll_or_load(&late).await.expect_err("it stays so");
    assert!(refused.to_string().contains("join token"), "{refused}");
    world.running.shutdown().await;
    let running = start().await.expect("started again");
    let again =
        |config: NodeConfig| NodeConfig { control_plane: running.url("localhost"), ..config };
    let refused = enroll_or_load(&again(later)).await.expect_err("also after a restart");
    assert!(refused.to_string().contains("join token"), "{refused}");
}

/// A policy set can take seconds to compile. Other commands must not wait for it.
#[tokio::test(flavor = "multi_thread")]
async fn policy_compilation_does_not_block_other_commands() {
    let (go, gate) = std::sync::mpsc::channel::<()>();
    let gate = std::sync::Mutex::new(gate);
    let (begins, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let compiles = move |files: &[PolicyFile]| {
        if files.iter().any(|file| file.text == "// slow") {
            begins.send(()).expect("awaited");
            gate.lock().expect("one at a time").recv().expect("told to go on");
        }
        Ok(())
    };
    let dir = tempfile::tempdir().expect("a directory");
    let config = app::ControlPlaneConfig::loopback(dir.path().join("control"), 0);
    let running =
        app::start(config, ControlPlanePorts::with_policy_check(compiles)).await.expect("started");
    let world = World { dir, running };
    let mut admin = world.admin();
    let slow = tokio::spawn(async move { submit(&mut admin, policies("// slow")).await });
    begun.recv().await.expect("it compiles");
    let others = tokio::time::timeout(PATIENCE, world.person("user:dana", &["developers"], ""));
    let mut dana = others.await.expect("they go on");
    // Whoever may not apply them does not have them compiled.
    let refused = submit(&mut dana, policies("// slow")).await.expect_err("no administrator");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    assert!(begun.is_empty() && !slow.is_finished(), "control: it compiles meanwhile");
    go.send(()).expect("it waits");
    slow.await.expect("joined").expect("applied");
}
