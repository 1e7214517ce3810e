//! Tests of a control plane restored from an older copy, whose edges hold a newer configuration
//! (E5).

use std::time::Duration;

use writ_control_plane::backup::declare_restore;
use writ_model::Timestamp;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::lasting::copy_dir;
use crate::world::*;

#[tokio::test(flavor = "multi_thread")]
async fn declared_restore_adopts_the_edges_revocations_and_passes_its_epoch() {
    let world = World::new().await;
    world.add_shop().await;
    world.add("user:dana", &["developers"], "").await;
    world.add("user:eve", &["developers"], "").await;
    let mut edge = world.edge("edge-1").await;
    let old = tempfile::tempdir().expect("a directory");
    copy_dir(&world.dir.path().join("control"), &old.path().join("control"));
    for n in 0..5 {
        world.run(policies(&format!("// {n}"))).await;
    }
    world.add("user:late", &["developers"], "").await;
    let eve = v1::DisablePrincipal { id: "user:eve".into() };
    world.run(Command::DisablePrincipal(eve)).await;
    let last = world.run(policies("// the last one")).await.epoch;
    edge.wait_until(|config| config.epoch.0 == last).await;
    let port = world.running.address.port();
    world.running.shutdown().await;
    let running = World::start(&old, port, None).await.expect("restored");
    let world = World { dir: old, running };
    let disable = v1::DisablePrincipal { id: "user:dana".into() };
    world.run(Command::DisablePrincipal(disable)).await;
    eventually(|| async {
        let status = world.admin().cluster_status(v1::Empty {}).await.expect("answered");
        status.get_ref().diverged.contains("declare-restore").then_some(())
    })
    .await;
    let in_force = world.admin().show_policies(v1::Empty {}).await.expect("shown");
    assert_eq!((in_force.get_ref().files.len(), edge.follower.config.borrow().epoch.0), (0, last));
    declare_restore(&world.dir.path().join("control")).expect("declared");
    let dana = "user:dana".parse().expect("an id");
    let config = edge.wait_until(|config| config.principals[&dana].disabled).await;
    assert!(config.epoch.0 > last, "{} and not {last}", config.epoch);
    // Without the lake nobody gets more rights than the edge knows of, and what is missing is listed.
    let eve = "user:eve".parse().expect("an id");
    assert!(config.principals[&eve].disabled, "control: not in the copy");
    assert_eq!(config.policies[0].text, "// the last one");
    let status = eventually(|| async {
        let status = world.admin().cluster_status(v1::Empty {}).await.expect("answered");
        Some(status.into_inner()).filter(|status| !status.diverged.is_empty())
    })
    .await;
    assert!(status.diverged.ends_with("add it again: user:late"), "{}", status.diverged);
    let status = eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        let edge = edges.edges.into_iter().find(|e| e.id == "edge-1")?;
        (edge.epoch_acknowledged == edges.epoch).then_some(edge)
    })
    .await;
    assert_eq!((status.epoch_rejected, status.reject_reason.as_str()), (0, ""));
}

/// Commands submitted before an edge reconnects can advance the epoch past the one that the edge
/// holds.
#[tokio::test(flavor = "multi_thread")]
async fn late_edge_restores_lost_revocations_even_after_its_epoch_was_passed() {
    let world = World::new().await;
    world.add_shop().await;
    world.add("user:eve", &["developers"], "").await;
    let mut edge = world.edge("edge-1").await;
    let old = tempfile::tempdir().expect("a directory");
    copy_dir(&world.dir.path().join("control"), &old.path().join("control"));
    let eve = v1::DisablePrincipal { id: "user:eve".into() };
    let last = world.run(Command::DisablePrincipal(eve)).await.epoch;
    edge.wait_until(|config| config.epoch.0 == last).await;
    let port = world.running.address.port();
    world.running.shutdown().await;
    let Edge { config, identity, follower, .. } = edge;
    drop(follower);
    let running = World::start(&old, port, None).await.expect("restored");
    let world = World { dir: old, running };
    declare_restore(&world.dir.path().join("control")).expect("declared");
    let mut now = 0;
    while now <= last {
        now = world.run(policies(&format!("// {now}"))).await.epoch;
    }
    let mut edge = Edge::start(config, identity);
    let config = edge.wait_until(|config| config.epoch.0 > now).await;
    let eve = "user:eve".parse().expect("an id");
    assert!(config.principals[&eve].disabled, "control: not in the copy");
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_does_not_refresh_its_last_contact_while_it_rejects_the_config() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|config| config.databases.len() == 1).await;
    *edge.reject.lock() = Some("it cannot be applied".into());
    let refused = world.run(policies("permit(principal, action, resource);")).await.epoch;
    eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        edges.edges.into_iter().find(|edge| edge.epoch_rejected == refused)
    })
    .await;
    let heard = &mut edge.follower.last_contact;
    let silent_since: Timestamp = heard.borrow_and_update().at;
    // Longer than the control plane is ever silent.
    let next = tokio::time::timeout(Duration::from_secs(6), heard.changed()).await;
    assert!(next.is_err(), "heard since {silent_since:?}, and not obeyed");
    // It is asked again, and not only at the next change.
    *edge.reject.lock() = None;
    let heard = edge.follower.last_contact.wait_for(|heard| heard.at > silent_since);
    tokio::time::timeout(PATIENCE, heard).await.expect("in time").expect("heard again");
}
