//! Tests of key rotation: what the disk of a removed node can do, and how other nodes follow (C6).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio_stream::StreamExt;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Identity};
use writ_control_plane::app::{ControlPlaneConfig, ControlPlanePorts, start};
use writ_control_plane::pki::ca::{CertificateAuthority, CertificateSubject};
use writ_model::Timestamp;
use writ_node::peer::{self, PeerRole};
use writ_proto::v1;
use writ_proto::v1::replication_service_client::ReplicationServiceClient;

use crate::cluster::{Clients, Three};
use crate::world::*;

const MINUTE_MS: u64 = 60_000;

async fn rotate(clients: &Clients, url: &str) -> Result<v1::KeyStatus, tonic::Status> {
    let request = v1::RotateKeysRequest { overlap_ms: Some(MINUTE_MS) };
    clients.cluster(url).rotate_keys(request).await.map(tonic::Response::into_inner)
}

/// Uses the disk of a node that never saw a rotation to connect to node 1 as node 2.
fn impersonate(disk: &Path, url: &str) -> (ReplicationServiceClient<Channel>, v1::ProbeRequest) {
    let read = |file: &str| std::fs::read_to_string(disk.join(file)).expect(file);
    let ca = CertificateAuthority::load(&read("keys/ca.pem"), &read("keys/ca.key"), ports().random);
    let own = ca.expect("the CA").issue_own_certificate(
        &CertificateSubject::ControlPlane(2),
        &[],
        (ports().clock)(),
    );
    let own = own.map(|own| Identity::from_pem(own.certificate_pem, own.key_pem)).expect("issued");
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL");
    let endpoint = peer::configure_tls(
        endpoint,
        read("keys/ca.pem").as_bytes(),
        PeerRole::ControlPlane,
        Some(own),
    );
    let member: serde_json::Value = serde_json::from_str(&read("member.json")).expect("JSON");
    let log = member["log"].as_str().expect("the log's id").to_owned();
    let request = v1::ProbeRequest { call: Some(v1::NodeCall { log, from: 2, to: 1 }) };
    (ReplicationServiceClient::new(endpoint.expect("TLS").connect_lazy()), request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_cannot_act_as_a_member_after_a_rotation() {
    let mut three = Three::new().await;
    let first = three.first_url();
    let clients = three.clients.clone();
    three.others[1].stop().await;
    let refused = rotate(&clients, &first).await.expect_err("a member is down");
    assert!(refused.message().contains("node 3 did not receive them"), "{refused}");
    clients.cluster(&first).remove_node(v1::NodeRequest { id: 3 }).await.expect("removed");
    assert_eq!(clients.status(&first).await.keys.expect("keys").exposed_to_nodes, [3]);
    let disk = three.others[1].dir.path().join("control");
    let (mut connected, request) = impersonate(&disk, &first);
    connected.probe(request.clone()).await.expect("control: the disk works before");
    let mut holder = connected.clone();
    let unfinished = tokio::spawn(async move { holder.install(tokio_stream::pending()).await });
    connected.probe(request.clone()).await.expect("sent after the unfinished request");
    assert!(!unfinished.is_finished());

    // Through a follower, so that the request is interrupted by the activation and repeated.
    let rotated = rotate(&clients, &three.others[0].url()).await.expect("rotated");
    assert!(rotated.exposed_to_nodes.is_empty() && rotated.overlap_ends_micros > 0, "{rotated:?}");
    let ended = tokio::time::timeout(Duration::from_secs(30), unfinished).await;
    let ended = ended.expect("a request from before the rotation is still open");
    ended.expect("the task").expect_err("its connection is closed");
    for mut client in [connected, impersonate(&disk, &first).0] {
        client.probe(request.clone()).await.expect_err("the CA is replaced");
    }
    // A new node receives the rotated keys, although its log starts before the rotation.
    let id = three.join().await;
    clients.wait_for_promotion(&first, id).await;
    three.others[0].stop().await;
    submit(&mut clients.admin(&three.others[2].url()), policies("// after"))
        .await
        .expect("applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_that_was_down_for_three_rotations_renews_its_certificate() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    let url = world.running.url("localhost");
    let mut clients = Clients { ca: world.running.ca_file.clone(), token: world.admin_token() };
    eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        edges.edges.iter().all(|edge| !edge.connected).then_some(())
    })
    .await;
    for _ in 0..3 {
        assert_eq!(rotate(&clients, &url).await.expect("rotated").outdated_nodes, ["edge-1"]);
    }
    let fresh = world.invite_and_redeem("user:admin").await.token;
    clients.cluster(&url).retire_keys(v1::Empty {}).await.expect("retired");
    clients.token = fresh;
    let world = world.restart(None).await;

    let old_ca = identity.ca_pem.clone();
    let mut edge = Edge::start(config, identity);
    let renewed = edge.follower.identity.wait_for(|identity| identity.key_version == 4);
    let ca_pem = renewed.await.expect("it runs").ca_pem.clone();
    assert!(!ca_pem.contains(&old_ca), "the edge still trusts the first CA");
    assert_eq!(ca_pem, std::fs::read_to_string(&world.running.ca_file).expect("the CA"));
    edge.wait_until(|config| config.token_keys.len() == 1).await;
    eventually(|| async {
        clients.status(&url).await.keys.filter(|keys| keys.outdated_nodes.is_empty())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_tokens_work_until_the_overlap_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let ahead = Arc::new(AtomicI64::new(0));
    let real = ports().clock;
    let offset = Arc::clone(&ahead);
    let clock = Arc::new(move || Timestamp(real().0 + offset.load(Ordering::Relaxed)));
    let config = ControlPlaneConfig::loopback(dir.path().join("control"), 0);
    let running = start(config, ControlPlanePorts { clock, ..ports() }).await.expect("started");
    let world = World { dir, running };
    let clients = Clients { ca: world.running.ca_file.clone(), token: world.admin_token() };
    rotate(&clients, &world.running.url("localhost")).await.expect("rotated");
    let mut fresh = world.with_token(&world.invite_and_redeem("user:admin").await.token);
    world.admin().who_am_i(v1::Empty {}).await.expect("control: the old token works");
    let from_start = v1::ListEventsRequest { from: 1, follow: true };
    let mut events = world.admin().list_events(from_start).await.expect("follows").into_inner();

    ahead.store(61_000_000, Ordering::Relaxed);
    let refused = eventually(|| async { world.admin().who_am_i(v1::Empty {}).await.err() }).await;
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    let ended = async {
        loop {
            if let Err(ended) = events.message().await {
                break ended;
            }
        }
    };
    let ended = tokio::time::timeout(Duration::from_secs(30), ended).await;
    assert_eq!(ended.expect("the stream ends with its token").code(), Code::Unauthenticated);
    fresh.who_am_i(v1::Empty {}).await.expect("a token from after the rotation");
}

/// Claims as `edge` to hold `epoch`, with a signature by the first key. Returns once the claim is handled.
async fn claim_epoch(world: &World, edge: &Edge, epoch: u64, log: &v1::ClusterStatusReply) {
    let seed = std::fs::read_to_string(world.dir.path().join("control/keys/config.seed"))
        .expect("the seed");
    let key =
        aws_lc_rs::signature::Ed25519KeyPair::from_seed_unchecked(&hex::decode(seed).expect("hex"))
            .expect("a key");
    let statement = v1::EpochStatement {
        environment: "prod".into(),
        epoch,
        root: vec![0; 32],
        event: log.last_event,
        event_hash: log.last_event_hash.clone(),
        ..Default::default()
    };
    let signed_epoch = Some(writ_node::config_store::sign_epoch_statement(
        &statement,
        &edge.identity.config_key_id,
        &key,
    ));
    let hello = v1::edge_to_control::Message::Hello(v1::EdgeHello {
        epoch,
        signed_epoch,
        ..Default::default()
    });
    let channel =
        edge.follower.identity.borrow().channel(&edge.config.control_plane, PeerRole::ControlPlane);
    let messages = tokio_stream::once(v1::EdgeToControl { message: Some(hello) })
        .chain(tokio_stream::pending());
    let mut client = v1::edge_service_client::EdgeServiceClient::new(channel.expect("a channel"));
    let mut replies = client.subscribe(messages).await.expect("subscribed").into_inner();
    while !matches!(
        replies.message().await.expect("open").expect("a message").message,
        Some(v1::control_to_edge::Message::Snapshot(_))
    ) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_key_signs_no_configuration_even_after_a_restore() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|config| config.databases.len() == 1).await;
    writ_control_plane::backup::declare_restore(&world.dir.path().join("control"))
        .expect("declared");
    let url = world.running.url("localhost");
    let mut clients = Clients { ca: world.running.ca_file.clone(), token: world.admin_token() };
    let log = clients.status(&url).await;
    claim_epoch(&world, &edge, 1_000, &log).await;
    assert!(clients.status(&url).await.epoch > 1_000, "control: the key is current");

    rotate(&clients, &url).await.expect("rotated");
    clients.token = world.invite_and_redeem("user:admin").await.token;
    clients.cluster(&url).retire_keys(v1::Empty {}).await.expect("retired");
    edge.follower.identity.wait_for(|it| it.key_version == 2).await.expect("it runs");
    claim_epoch(&world, &edge, 2_000, &log).await;
    let epoch = clients.status(&url).await.epoch;
    assert!(epoch < 2_000);
    edge.wait_until(|config| config.epoch.0 == epoch).await;
}
