//! Tests that each event reaches the lake exactly once, despite lake failures.

use std::path::Path;

use tokio::net::TcpListener;
use writ_audit::RecordBody;
use writ_control_plane::pki::ca::CertificateSubject;
use writ_control_plane::raft::{Durability, RaftStore};
use writ_node::peer::PeerRole;
use writ_proto::v1;
use writ_proto::v1::ingest_service_client::IngestServiceClient;

use crate::lake::*;
use crate::world::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_lake_gets_every_event_once() {
    let world = World::new().await;
    let (listener, identity) = bind_and_enroll(&world).await;
    let lake = Lake::default();
    // The lake is not there yet: the control plane goes on and tries again.
    let world = world.restart(Some(address(&listener))).await;
    world.run(policies("permit(principal, action, resource);")).await;
    serve(&lake, listener, &identity);
    let mut last = 0;
    for n in 0..10 {
        last = world.run(policies(&format!("// {n}"))).await.last_event;
        wait_for_event(&lake, OWN, last).await;
    }
    let held = lake.0.lock();
    assert_eq!(held.chain(OWN).seq, last);
    let (source, peer) = held.sources.first().expect("resumed");
    assert_eq!(
        (source.as_str(), peer),
        ("control-plane:1", &Some(CertificateSubject::ControlPlane(1)))
    );
    assert!(held.sources.len() > 2, "the streams were cut, and shipping went on");
    let record = held.records.last().expect("records");
    let RecordBody::ControlEvent(event) = &record.body else { panic!("{:?}", record.body) };
    assert_eq!((event.event_seq, event.kind.as_str()), (last, "policies_applied"));
    assert_eq!(event.actor, "user:admin");
}

/// The shipping position is saved so that a restart need not reread the log. The position that the
/// lake reports still takes precedence.
#[tokio::test(flavor = "multi_thread")]
async fn all_events_are_shipped_again_to_an_empty_lake() {
    let world = World::new().await;
    let (listener, identity) = bind_and_enroll(&world).await;
    let first = Lake::default();
    let place = address(&listener);
    serve(&first, listener, &identity);
    let world = world.restart(Some(place)).await;
    let last = world.run(policies("// kept")).await.last_event;
    eventually(|| async {
        let status = world.admin().cluster_status(v1::Empty {}).await.expect("answered");
        (status.into_inner().last_event_in_lake >= last).then_some(())
    })
    .await;
    let World { dir, running } = world;
    let port = running.address.port();
    running.shutdown().await;
    let store =
        RaftStore::open(&dir.path().join("control/raft"), Durability::Synced).expect("opened");
    let kept =
        String::from_utf8(store.shipping_position().expect("read").expect("kept")).expect("a text");
    assert!(kept.starts_with(&format!(r#"["control-plane:1",{last},"#)), "{kept}");
    drop(store);
    let empty = Lake::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let place = address(&listener);
    serve(&empty, listener, &identity);
    let running = World::start(&dir, port, Some(place)).await.expect("started again");
    wait_for_event(&empty, OWN, last).await;
    assert_eq!(empty.0.lock().records.first().expect("records").seq, 1);
    drop(running);
}

/// All node certificates come from one CA, and nodes on one machine share their host names.
#[tokio::test(flavor = "multi_thread")]
async fn edge_certificate_cannot_impersonate_a_lake_or_the_control_plane() {
    let world = World::new().await;
    world.add_shop().await;
    let edge = world.edge("edge-1").await;
    let impostor = world.edge("edge-2").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let url = format!("https://{}", address(&listener));
    serve(&Lake::default(), listener, &impostor.identity);
    let ask = async |role| {
        let channel = edge.identity.channel(&url, role).expect("a channel");
        let resume = v1::ResumeRequest { source: "edge-1".to_owned() };
        IngestServiceClient::new(channel).resume(resume).await
    };
    for role in [PeerRole::Lake, PeerRole::ControlPlane] {
        let refused = ask(role).await.expect_err("an edge");
        assert!(format!("{refused:?}").contains("a different service is listening"), "{refused:?}");
    }
    ask(PeerRole::Edge).await.expect("it is reached as what it is");
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("readable") {
        let entry = entry.expect("an entry");
        let there = to.join(entry.file_name());
        match entry.file_type().expect("a type").is_dir() {
            true => copy_dir(&entry.path(), &there),
            false => drop(std::fs::copy(entry.path(), there).expect("copied")),
        }
    }
}

/// When an older copy replaces the log, the lake records the replacement and all later events. The
/// same holds when the newer log is put back.
#[tokio::test(flavor = "multi_thread")]
async fn replaced_log_ships_to_a_separate_stream_and_reports_divergence() {
    const SECOND: &str = "control-plane:1#2";
    let world = World::new().await;
    let (listener, identity) = bind_and_enroll(&world).await;
    let lake = Lake::default();
    let address = address(&listener);
    serve(&lake, listener, &identity);
    // Keeps a copy of the log as `keep`, and goes on with another one.
    let replace = async |world: World, keep: &str, with: Option<&str>| {
        let World { dir, running } = world;
        let port = running.address.port();
        running.shutdown().await;
        let data = dir.path().join("control");
        copy_dir(&data, &dir.path().join(keep));
        if let Some(other) = with {
            std::fs::remove_dir_all(&data).expect("removed");
            copy_dir(&dir.path().join(other), &data);
        }
        let running = World::start(&dir, port, Some(address.clone())).await.expect("started");
        World { dir, running }
    };
    let status = async |world: &World| {
        let status = world.admin().cluster_status(v1::Empty {}).await;
        status.expect("answered").into_inner()
    };
    let world = replace(world, "old", None).await;
    let last = world.run(policies("// late")).await.last_event;
    wait_for_event(&lake, OWN, last).await;
    assert_eq!(status(&world).await.diverged, "", "the control");

    let world = replace(world, "late", Some("old")).await;
    let acted = world.run(policies("// unseen")).await.last_event;
    wait_for_event(&lake, SECOND, acted).await;
    eventually(|| async { has_divergence_event(&lake, SECOND).then_some(()) }).await;
    let report = status(&world).await;
    assert!(
        report.diverged.contains("another copy") && report.lake_problem.is_empty(),
        "{report:?}"
    );

    let world = replace(world, "old again", Some("late")).await;
    eventually(|| async { has_divergence_event(&lake, OWN).then_some(()) }).await;
    assert!(status(&world).await.diverged.contains(SECOND));
    assert_eq!(lake.0.lock().chain(OWN).seq, last + 1, "that, and nothing else");
}

/// Returns true if the stream has exactly one `records_diverged` event.
fn has_divergence_event(lake: &Lake, source: &str) -> bool {
    lake.0.lock().kinds(source).iter().filter(|kind| *kind == "records_diverged").count() == 1
}
