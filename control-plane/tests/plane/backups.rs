//! Tests of backup and restore. After a restore on a new machine, connected nodes notice only a
//! pause.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use writ_audit::{ControlEvent, Record, RecordBody};
use writ_control_core::{EventHash, RecordedEvent};
use writ_control_plane::backup::{
    BackupError, BackupWriter, LakeEndpoint, RecoveryKey, RestoreSummary, SealError, restore,
    store_recovery_public_key,
};
use writ_control_plane::sign_backup_proof;
use writ_model::{Epoch, EventSeq};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::lake::{OWN, address, bind_and_enroll, serve, wait_for_event};
use crate::world::*;

fn control_dir(world: &World) -> PathBuf {
    world.dir.path().join("control")
}

/// Makes a backup as `writ cluster backup` does. Returns the number of its last event and the new
/// recovery key, if any.
async fn back_up(world: &World, file: &Path) -> (u64, Option<RecoveryKey>) {
    let client = |proof: &str| world.with_token(proof);
    back_up_at(&control_dir(world), client, file).await
}

/// Like `back_up`, for the control plane in `data_dir`.
pub(crate) async fn back_up_at(
    data_dir: &Path,
    client: impl Fn(&str) -> Admin,
    file: &Path,
) -> (u64, Option<RecoveryKey>) {
    let mut backup =
        BackupWriter::begin(file, data_dir, false, &writ_node::KeyFiles::PLAIN).expect("begun");
    let proof = sign_backup_proof(data_dir, (ports().clock)(), &writ_node::KeyFiles::PLAIN)
        .expect("the keys are there");
    let mut log = client(&proof).backup(v1::Empty {}).await.expect("sent").into_inner();
    let mut last = 0;
    while let Some(v1::StoredEvents { events, end }) = log.message().await.expect("sent") {
        backup.append_events(events).expect("written");
        last = end;
    }
    let key = backup.finish(EventSeq(last)).expect("whole");
    if let Some(key) = &key {
        store_recovery_public_key(data_dir, key).expect("kept");
    }
    (last, key)
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("a directory");
    entries.map(|e| e.expect("an entry").file_name().to_string_lossy().into_owned()).collect()
}

/// A backup directory may be world-writable.
#[tokio::test(flavor = "multi_thread")]
async fn backup_refuses_to_write_through_a_symlink() {
    let world = World::new().await;
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("a.backup");
    let theirs = dir.path().join("theirs");
    std::os::unix::fs::symlink(&theirs, &file).expect("linked");
    let refused =
        BackupWriter::begin(&file, &control_dir(&world), false, &writ_node::KeyFiles::PLAIN)
            .expect_err("it is there");
    assert!(matches!(refused, BackupError::Exists(_)), "{refused}");
    assert!(!theirs.exists() && file_names(dir.path()) == ["a.backup"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_taken_under_load_restores_to_a_working_control_plane() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut admin = world.admin();
    let stopped = Arc::clone(&stop);
    let (epoch_sender, mut epochs) = tokio::sync::watch::channel(0);
    let busy = tokio::spawn(async move {
        for n in 0.. {
            let done = submit(&mut admin, policies(&format!("// {n}"))).await.expect("applied");
            epoch_sender.send_replace(done.epoch);
            if stopped.load(Ordering::Relaxed) {
                return done.epoch;
            }
        }
        0
    });
    epochs.changed().await.expect("it runs");
    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("first.backup");
    let (last, key) = back_up(&world, &file).await;
    let key = key.expect("a new key");
    // The next one opens with the same key, and has what came since. The first write to finish may be in this backup.
    epochs.mark_unchanged();
    for _ in 0..2 {
        epochs.changed().await.expect("it runs");
    }
    let next = kept.path().join("next.backup");
    let (later, none) = back_up(&world, &next).await;
    assert!(later > last && none.is_none(), "{later} after {last}");
    epochs.changed().await.expect("it runs");
    stop.store(true, Ordering::Relaxed);
    let epoch = busy.await.expect("joined");
    edge.wait_until(|c| c.epoch.0 == epoch).await;

    let token = std::fs::read(&world.running.admin_token_file).expect("a token");
    let ca = std::fs::read(&world.running.ca_file).expect("the CA");
    let port = world.running.address.port();
    let World { dir, running } = world;
    running.shutdown().await;
    std::fs::remove_dir_all(dir.path().join("control")).expect("gone");
    let restored =
        restore(&next, &key, &dir.path().join("control"), None, &ports()).await.expect("restored");
    assert_eq!(restored.last, EventSeq(later));
    let running = World::start(&dir, port, None).await.expect("it starts");
    std::fs::write(&running.admin_token_file, token).expect("written");
    let world = World { dir, running };
    assert_eq!(std::fs::read(&world.running.ca_file).expect("the CA"), ca);
    // The edge is not touched: it hears what is decided now, which goes on behind all that it ever had.
    eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        let edge = edges.edges.first().expect("the edge");
        (edge.epoch_acknowledged > 0 && edge.epoch_acknowledged == edges.epoch).then_some(())
    })
    .await;
    let done = world.run(policies("permit(principal, action, resource);")).await;
    assert!(done.first_event > later, "{done:?}");
    let config = edge.wait_until(|c| c.policies.iter().any(|p| p.text.starts_with("permit"))).await;
    assert!(config.epoch.0 > epoch, "{} after {epoch}", config.epoch);
    // As it does after its next start, and from its next backup.
    let world = world.restart(None).await;
    let again = kept.path().join("again.backup");
    let (last, none) = back_up(&world, &again).await;
    assert!(last >= done.last_event && none.is_none(), "the recovery key came with the backup");
    let elsewhere = kept.path().join("elsewhere");
    let RestoreSummary { last: there, .. } =
        restore(&again, &key, &elsewhere, None, &ports()).await.expect("restored");
    assert_eq!(there.0, last);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_backup_or_restore_leaves_no_partial_files() {
    let world = World::new().await;
    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("a.backup");
    let key = back_up(&world, &file).await.1.expect("a new key");
    assert_eq!(file_names(kept.path()), ["a.backup"], "nothing beside it");
    let again =
        BackupWriter::begin(&file, &control_dir(&world), false, &writ_node::KeyFiles::PLAIN)
            .expect_err("it is there");
    assert!(matches!(again, BackupError::Exists(_)), "{again}");
    let other = kept.path().join("other.backup");
    let unfinished =
        BackupWriter::begin(&other, &control_dir(&world), true, &writ_node::KeyFiles::PLAIN)
            .expect("begun");
    assert!(unfinished.finish(EventSeq(7)).is_err(), "events are missing");
    assert_eq!(file_names(kept.path()), ["a.backup"]);

    let refused =
        restore(&file, &key, &control_dir(&world), None, &ports()).await.expect_err("in use");
    assert!(matches!(refused, BackupError::NotEmpty(_)), "{refused}");
    let dir = kept.path().join("new");
    let whole = std::fs::read(&file).expect("read");
    let cut = kept.path().join("cut.backup");
    for bytes in [whole.len() - 1, whole.len() / 2] {
        std::fs::write(&cut, &whole[..bytes]).expect("written");
        let refused = restore(&cut, &key, &dir, None, &ports()).await.expect_err("cut");
        let is_cut = matches!(refused, BackupError::Backup { source: SealError::CutOff, .. });
        assert!(is_cut, "{refused}");
        assert!(!dir.exists() || file_names(&dir).is_empty(), "nothing is left");
    }
    // One that was killed: nothing starts there, and the next restore clears it away.
    std::fs::create_dir_all(dir.join("keys")).expect("made");
    std::fs::write(dir.join("keys/half"), "").expect("written");
    std::fs::write(dir.join("restoring"), "").expect("written");
    let config = writ_control_plane::app::ControlPlaneConfig::loopback(dir.clone(), 0);
    let refused = writ_control_plane::app::start(config, ports()).await.expect_err("half");
    assert!(refused.to_string().contains("did not finish"), "{refused}");
    restore(&file, &key, &dir, None, &ports()).await.expect("control: it is good");
    assert!(!dir.join("keys/half").exists() && !dir.join("restoring").exists());
    assert!(dir.join("last-backup").exists(), "`writ doctor` must know that there is a backup");
    let twice = restore(&file, &key, &dir, None, &ports()).await.expect_err("it is there now");
    assert!(matches!(twice, BackupError::NotEmpty(_)), "{twice}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_a_backup_with_another_clusters_keys() {
    let world = World::new().await;
    let other = World::new().await;
    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("mixed.backup");
    // The keys of one, and the log of the other.
    let mut backup =
        BackupWriter::begin(&file, &control_dir(&world), false, &writ_node::KeyFiles::PLAIN)
            .expect("begun");
    let proof =
        sign_backup_proof(&control_dir(&other), (ports().clock)(), &writ_node::KeyFiles::PLAIN)
            .expect("a proof");
    let mut log = other.with_token(&proof).backup(v1::Empty {}).await.expect("sent").into_inner();
    let sent = log.message().await.expect("sent").expect("events");
    backup.append_events(sent.events).expect("written");
    let key = backup.finish(EventSeq(sent.end)).expect("whole").expect("a new key");
    let dir = kept.path().join("new");
    let refused = restore(&file, &key, &dir, None, &ports()).await.expect_err("foreign keys");
    assert!(matches!(refused, BackupError::ForeignKeys(_)), "{refused}");
    assert!(file_names(&dir).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_requires_a_dedicated_proof_of_key_access() {
    let world = World::new().await;
    let refused = world.admin().backup(v1::Empty {}).await.expect_err("an administrator");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    let admin = "user:admin".parse().expect("an id");
    let proof = writ_control_plane::sign_user_invitation_proof(
        &control_dir(&world),
        &admin,
        (ports().clock)(),
        &writ_node::KeyFiles::PLAIN,
    );
    let proof = proof.expect("the keys are there");
    world.with_token(&proof).backup(v1::Empty {}).await.expect_err("a proof for something else");
    let proof =
        sign_backup_proof(&control_dir(&world), (ports().clock)(), &writ_node::KeyFiles::PLAIN)
            .expect("the keys are there");
    let invite = v1::InviteRequest { principal: "service:backup".into(), valid_ms: 0 };
    world.with_token(&proof).invite(invite).await.expect_err("and this one for nothing else");
}

/// Returns a forged event that follows `last` in the lake's copy of the log and adds an
/// administrator.
fn forge_event(last: &Record, epoch: u64) -> Record {
    let RecordBody::ControlEvent(event) = &last.body else { panic!("{last:?}") };
    let payload = r#"{"type":"principal_added","principal":{"id":"user:eve","display_name":"Eve","groups":["admins"],"on_behalf_of":null,"disabled":false}}"#;
    let seq = last.seq + 1;
    let at = last.at;
    let body = format!(
        r#"{{"seq":{seq},"at":{},"actor":{{"by":"system"}},"epoch":{},"event":{payload}}}"#,
        at.0,
        epoch + 1
    );
    let hash = EventHash::digest(&[&event.hash[..], body.as_bytes()].concat());
    let recorded =
        RecordedEvent { seq: EventSeq(seq), at, actor: "system", payload_json: payload, hash };
    let stored = recorded.rebuild_stored_json(Epoch(epoch), EventHash(event.hash));
    assert!(stored.is_some(), "control: it follows");
    let event = ControlEvent {
        event_seq: seq,
        kind: "principal_added".into(),
        actor: "system".into(),
        payload: payload.into(),
        hash: hash.0,
    };
    Record { source: last.source.clone(), seq, at, body: RecordBody::ControlEvent(event) }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_recovers_events_after_the_backup_from_the_lake() {
    let world = World::new().await;
    let (listener, identity) = bind_and_enroll(&world).await;
    let lake = crate::lake::Lake::default();
    let address = address(&listener);
    serve(&lake, listener, &identity);
    let world = world.restart(Some(address.clone())).await;
    world.add("user:dana", &["developers"], "").await;
    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("old.backup");
    let (old, key) = back_up(&world, &file).await;
    let key = key.expect("a new key");
    let disable = v1::DisablePrincipal { id: "user:dana".into() };
    world.run(Command::DisablePrincipal(disable)).await;
    let v1::SubmitReply { last_event: last, epoch, .. } = world.run(policies("// late")).await;
    let is_signed = |lake: &crate::lake::Lake| {
        lake.0.lock().heads.get(OWN).is_some_and(|head| head.event >= last)
    };
    eventually(|| async { is_signed(&lake).then_some(()) }).await;
    let token = std::fs::read(&world.running.admin_token_file).expect("a token");
    let port = world.running.address.port();
    let World { dir, running } = world;
    running.shutdown().await;
    let data = dir.path().join("control");
    std::fs::remove_dir_all(&data).expect("gone");

    let there = |address: &str| LakeEndpoint { address: address.into(), node_id: 1 };
    let lost = restore(&file, &key, &data, Some(&there("127.0.0.1:1")), &ports())
        .await
        .expect_err("no lake");
    assert!(matches!(lost, BackupError::Lake { .. }) && file_names(&data).is_empty(), "{lost}");
    let alone =
        restore(&file, &key, &kept.path().join("alone"), None, &ports()).await.expect("restored");
    assert_eq!((alone.last.0, alone.recovered_events), (old, 0), "control");
    let eve = forge_event(lake.0.lock().records.last().expect("records"), epoch);
    lake.0.lock().add(eve);
    let doubtful = kept.path().join("doubtful");
    let restored = restore(&file, &key, &doubtful, Some(&there(&address)), &ports()).await;
    let unproven = restored.expect("restored").unproven.expect("hers");
    assert_eq!((unproven.first, unproven.last), (last + 1, last + 1));
    lake.0.lock().remove_last();
    let restored = restore(&file, &key, &data, Some(&there(&address)), &ports()).await;
    let restored = restored.expect("restored");
    assert_eq!((restored.last.0, restored.recovered_events), (last, last - old));

    let running = World::start(&dir, port, Some(address)).await.expect("it starts");
    std::fs::write(&running.admin_token_file, token).expect("written");
    let world = World { dir, running };
    let known = world.admin().list_identities(v1::Empty {}).await.expect("listed").into_inner();
    let disabled = |p: &v1::Principal| (p.id.clone(), p.disabled);
    let people: Vec<_> = known.principals.iter().map(disabled).collect();
    assert_eq!(people, [("user:admin".to_owned(), false), ("user:dana".to_owned(), true)]);
    // The log is the one that the lake knows: it goes on in the same stream.
    let next = world.run(policies("// next")).await.last_event;
    wait_for_event(&lake, OWN, next).await;
    let status = world.admin().cluster_status(v1::Empty {}).await.expect("answered").into_inner();
    assert_eq!((status.diverged.as_str(), next), ("", last + 1));
}

/// The lake also holds the log that an earlier restore abandoned. Deleting a file from the lake
/// must not bring that log back.
#[tokio::test(flavor = "multi_thread")]
async fn restore_fails_rather_than_recover_an_abandoned_log_from_the_lake() {
    const SECOND: &str = "control-plane:1#2";
    let world = World::new().await;
    let (listener, identity) = bind_and_enroll(&world).await;
    let lake = crate::lake::Lake::default();
    let address = address(&listener);
    serve(&lake, listener, &identity);
    let world = world.restart(Some(address.clone())).await;
    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("old.backup");
    let key = back_up(&world, &file).await.1.expect("a new key");
    let is_signed = async |source: &str, last: u64| {
        let head = || lake.0.lock().heads.get(source).map(|head| head.event);
        eventually(|| async { (head() >= Some(last)).then_some(()) }).await;
    };
    let abandoned = world.run(policies("// abandoned")).await.last_event;
    is_signed(OWN, abandoned).await;
    let token = std::fs::read(&world.running.admin_token_file).expect("a token");
    let port = world.running.address.port();
    let World { dir, running } = world;
    running.shutdown().await;
    let data = dir.path().join("control");
    std::fs::remove_dir_all(&data).expect("gone");
    restore(&file, &key, &data, None, &ports()).await.expect("restored");
    let running = World::start(&dir, port, Some(address.clone())).await.expect("it starts");
    std::fs::write(&running.admin_token_file, token).expect("written");
    let world = World { dir, running };
    // Nothing else happens after this.
    eventually(|| async {
        let status = world.admin().cluster_status(v1::Empty {}).await.expect("answered");
        (!status.into_inner().diverged.is_empty()).then_some(())
    })
    .await;
    let current = world.run(policies("// current")).await.last_event;
    is_signed(SECOND, current).await;
    world.running.shutdown().await;

    let lake_there = LakeEndpoint { address, node_id: 1 };
    let again = async |name: &str| {
        restore(&file, &key, &kept.path().join(name), Some(&lake_there), &ports()).await
    };
    let restored = again("control").await.expect("restored");
    assert_eq!((restored.last.0, restored.unproven), (current, None));
    lake.0.lock().heads.remove(SECOND).expect("it was there");
    let refused = again("robbed").await.expect_err("only the abandoned one is proven");
    assert!(refused.to_string().contains(SECOND), "{refused}");
}
