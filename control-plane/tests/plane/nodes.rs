//! Tests that a node's name is bound to its key, and that a node can reconnect after a long
//! absence.

use rcgen::{CertificateParams, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tonic::Code;
use writ_control_core::NodeKind;
use writ_control_plane::pki::ca::{
    CertificateAuthority, CertificateSubject, EDGE_CERTIFICATE_LIFETIME, SigningRequest,
};
use writ_model::{DurationMs, Timestamp};
use writ_node::peer::{PeerRole, build_verifier};
use writ_node::{Clock, LastContact, NodeCommand, NodeIdentity, NodeRemoval, enroll_or_load};
use writ_proto::v1;
use writ_proto::v1::command::Command;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

use crate::world::*;

const DAY: DurationMs = DurationMs::from_seconds(24 * 3_600);

fn signing_request(key: &KeyPair) -> String {
    let request = CertificateParams::default().serialize_request(key).expect("a request");
    request.pem().expect("pem")
}

fn renew(key: &KeyPair, name: &str) -> v1::RenewRequest {
    v1::RenewRequest { csr_pem: signing_request(key), name: name.to_owned() }
}

/// Replaces the node's certificate with the one that it would hold after being disconnected for
/// `away`.
fn age_certificate(world: &World, name: &str, identity: &mut NodeIdentity, away: DurationMs) {
    reissue_certificate(world, name, identity, (ports().clock)().minus(away));
}

/// Replaces the node's certificate with one that was issued at `then`.
fn reissue_certificate(world: &World, name: &str, identity: &mut NodeIdentity, then: Timestamp) {
    let keys = world.dir.path().join("control/keys");
    let read = |file: &str| std::fs::read_to_string(keys.join(file)).expect(file);
    let ca = CertificateAuthority::load(&read("ca.pem"), &read("ca.key"), ports().random);
    let key = KeyPair::from_pem(&identity.key_pem).expect("a key");
    let signing = SigningRequest::from_pem(&signing_request(&key)).expect("signed");
    let subject = CertificateSubject::Node(NodeKind::Edge, name.parse().expect("id"));
    let signed =
        ca.expect("the CA").issue_certificate(&signing, &subject, &["localhost".to_owned()], then);
    identity.certificate_pem = signed.expect("signed");
    identity.expires_at = then.plus(EDGE_CERTIFICATE_LIFETIME);
}

fn expire_certificate(world: &World, name: &str, identity: &mut NodeIdentity) {
    age_certificate(world, name, identity, DurationMs(EDGE_CERTIFICATE_LIFETIME.0 + DAY.0));
}

/// The lake requires a valid certificate, as do clients that verify the server.
#[tokio::test(flavor = "multi_thread")]
async fn node_certificate_is_still_accepted_after_19_days_offline() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, mut identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    let serves = |identity: &NodeIdentity| {
        let channel = identity.channel(&config.control_plane, PeerRole::ControlPlane);
        let mut client = EdgeServiceClient::new(channel.expect("a channel"));
        let key = KeyPair::from_pem(&identity.key_pem).expect("a key");
        async move { client.renew(renew(&key, "")).await }
    };
    age_certificate(&world, "edge-1", &mut identity, DurationMs(19 * DAY.0));
    serves(&identity).await.expect("it is good, and renewed on the next day");
    expire_certificate(&world, "edge-1", &mut identity);
    serves(&identity).await.expect_err("control: this one has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_renews_an_expired_certificate_with_the_same_key() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, mut identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    expire_certificate(&world, "edge-1", &mut identity);
    let key = identity.key_pem.clone();
    let mut edge = Edge::start(config, identity);
    let fresh = edge.follower.identity.wait_for(|i| i.expires_at > (ports().clock)());
    let fresh = tokio::time::timeout(PATIENCE, fresh).await.expect("in time").expect("renewed");
    assert_eq!(fresh.key_pem, key, "its name is bound to that");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_renews_a_certificate_from_a_clock_that_was_ahead() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, mut identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    reissue_certificate(&world, "edge-1", &mut identity, (ports().clock)().plus(DAY));

    let wrong_expiry = identity.expires_at;
    let mut edge = Edge::start(config, identity);
    let fresh = edge.follower.identity.wait_for(|it| it.expires_at < wrong_expiry);
    tokio::time::timeout(PATIENCE, fresh).await.expect("in time").expect("renewed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_postpone_the_renewal_of_a_certificate() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, mut identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    // The follower renews before it connects, so a confirmed contact follows its decision.
    let is_renewed = async |identity: &NodeIdentity| {
        let started = (ports().clock)();
        let mut edge = Edge::start(config.clone(), identity.clone());
        let contact = edge.follower.last_contact.wait_for(|heard| heard.at > started);
        tokio::time::timeout(PATIENCE, contact).await.expect("in time").expect("connected");
        edge.follower.identity.borrow().expires_at > identity.expires_at
    };
    age_certificate(&world, "edge-1", &mut identity, DurationMs(19 * DAY.0));
    assert!(!is_renewed(&identity).await, "control: more than a third of its lifetime is left");
    age_certificate(&world, "edge-1", &mut identity, DurationMs(21 * DAY.0));
    assert!(is_renewed(&identity).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_certificate_only_the_enrolled_key_renews() {
    let world = World::new().await;
    world.add_shop().await;
    let edge = world.edge("edge-1").await;
    let own = KeyPair::from_pem(&edge.identity.key_pem).expect("a key");
    let mut anonymous = EdgeServiceClient::new(world.channel());
    anonymous.renew(renew(&own, "edge-1")).await.expect("renewed");
    let other = KeyPair::generate().expect("a key");
    for request in [renew(&other, "edge-1"), renew(&own, "edge-2")] {
        let refused = anonymous.renew(request).await.expect_err("not its key");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    let refused = anonymous.renew(renew(&own, "edge-1")).await.expect_err("removed");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_re_enrols_with_a_new_join_token_and_ignores_a_used_or_invalid_one() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { mut config, identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    assert_eq!(enroll_or_load(&config).await.expect("kept"), identity, "it was used already");
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    config.join_token = Some("hunter2".into());
    assert_eq!(enroll_or_load(&config).await.expect("kept"), identity);
    config.join_token = Some(world.join_token(v1::NodeKind::Edge, "prod").await);
    let fresh = enroll_or_load(&config).await.expect("enrolled");
    assert_ne!(fresh.certificate_pem, identity.certificate_pem);
    let mut edge = Edge::start(config, fresh);
    edge.wait_until(|c| c.databases.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn taking_an_enrolled_nodes_name_requires_a_replacement_token() {
    let world = World::new().await;
    world.add_shop().await;
    let edge = world.edge("edge-1").await;
    let mut other = world.node_config("edge-1", v1::NodeKind::Edge).await;
    other.data_dir = world.dir.path().join("other");
    let refused = enroll_or_load(&other).await.expect_err("a name that is taken");
    assert!(refused.to_string().contains("--replace edge-1"), "{refused}");
    let key = KeyPair::from_pem(&edge.identity.key_pem).expect("a key");
    edge.client().renew(renew(&key, "edge-1")).await.expect("the living one goes on");
    other.join_token = Some(world.join_token_for(v1::NodeKind::Edge, "prod", "edge-1").await);
    let identity = enroll_or_load(&other).await.expect("it takes the place");
    let refused = edge.client().renew(renew(&key, "edge-1")).await.expect_err("replaced");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let mut replacement = Edge::start(other, identity);
    replacement.wait_until(|c| c.databases.len() == 1).await;
}

/// A copy of a node's files gives no lasting access. The name stays bound to the key, and a join
/// token can replace that key.
#[tokio::test(flavor = "multi_thread")]
async fn valid_certificate_cannot_be_renewed_for_a_different_key() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let own = KeyPair::from_pem(&edge.identity.key_pem).expect("a key");
    let other = KeyPair::generate().expect("a key");
    for name in ["edge-1", ""] {
        let refused = edge.client().renew(renew(&other, name)).await.expect_err("another key");
        assert!(refused.message().contains("--replace edge-1"), "{refused}");
    }
    edge.client().renew(renew(&own, "edge-1")).await.expect("control: its own");
    edge.wait_until(|c| c.databases.len() == 1).await;
    assert!(edge.follower.removed.borrow().is_none());
}

fn usage_report(counts: &[(&str, i64, u64)]) -> v1::UsageReport {
    let count = |(process, ahead, bits): &(&str, i64, u64)| v1::UsageCount {
        process: (*process).to_owned(),
        principal: "user:dana".into(),
        minute: (ports().clock)().seconds() / 60 + ahead,
        bits: *bits,
        ..Default::default()
    };
    v1::UsageReport { counts: counts.iter().map(count).collect() }
}

/// Returns the counts in the next usage report that the edge receives.
async fn next_usage_counts(edge: &mut Edge) -> Vec<(String, u64)> {
    let next = async {
        loop {
            let command = edge.follower.commands.recv().await.expect("followed");
            if let NodeCommand::Usage(report) = command {
                return report
                    .counts
                    .into_iter()
                    .map(|count| (count.process, count.bits))
                    .collect();
            }
        }
    };
    tokio::time::timeout(PATIENCE, next).await.expect("in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn lake_cannot_make_edge_calls_and_an_edge_reports_only_its_own_usage() {
    let world = World::new().await;
    world.add_shop().await;
    let lake = world.node_config("lake-1", v1::NodeKind::Lake).await;
    let identity = enroll_or_load(&lake).await.expect("enrolled");
    let mut lake = Edge::start(lake, identity);
    lake.wait_until(|c| c.epoch.0 > 0).await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    // A lake knows of no databases, sessions or approvals, whatever it says.
    lake.follower
        .replies
        .send_usage(usage_report(&[("lake-1/s-1", 0, 900), ("edge-1/s-9", 0, 900)]));
    let mut client = lake.client();
    let classification = v1::DatabaseClassification { database: "shop".into(), columns: vec![] };
    let report =
        v1::ReportClassificationRequest { classification: Some(classification), difference: None };
    let cancel = v1::CancelApprovalRequest { id: "apr-1".into(), ..Default::default() };
    let watch = v1::WatchApprovalRequest { id: "apr-1".into(), ..Default::default() };
    let grant = v1::UseGrantRequest { id: "apr-1".into(), ..Default::default() };
    for refused in [
        client.report_classification(report).await.map(drop),
        client.request_approval(v1::ApprovalRequest::default()).await.map(drop),
        client.watch_approval(watch).await.map(drop),
        client.use_grant(grant).await.map(drop),
        client.cancel_approval(cancel).await.map(drop),
    ] {
        let refused = refused.expect_err("it is a lake");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
        assert!(refused.message().contains("is a lake"), "{refused}");
    }
    // An edge says what it counted, and not what others did, or what is to come.
    let counts = [("edge-1/s-1", 0, 5), ("edge-2/s-1", 0, 900), ("edge-1/s-1", 4, 1 << 63)];
    edge.follower.replies.send_usage(usage_report(&counts));
    assert_eq!(next_usage_counts(&mut edge).await, [("edge-1/s-1".to_owned(), 5)]);
}

/// Waits for the node's removal notice.
async fn wait_for_removal(edge: &mut Edge) -> NodeRemoval {
    let removed = edge.follower.removed.wait_for(Option::is_some);
    let removed = tokio::time::timeout(PATIENCE, removed).await.expect("in time").expect("told");
    removed.expect("removed")
}

fn holds_configuration(edge: &Edge) -> bool {
    edge.config.data_dir.join("last-known-good.pb").exists()
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_drops_its_config_until_it_re_enrols_with_a_new_token() {
    let world = World::new().await;
    world.add_shop().await;
    let mut other = world.edge("edge-2").await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    other.wait_until(|c| c.databases.len() == 1).await;
    eventually(|| async {
        (holds_configuration(&edge) && holds_configuration(&other)).then_some(())
    })
    .await;
    let removed = world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    assert_eq!(
        wait_for_removal(&mut edge).await,
        NodeRemoval { event: removed.last_event, replaced: false }
    );
    assert!(!holds_configuration(&edge));
    // A restart serves nobody either, and does not ask for that.
    let Edge { mut config, identity, follower, .. } = edge;
    drop(follower);
    let World { dir, running } = world;
    let port = running.address.port();
    running.shutdown().await;
    let edge = Edge::start(config.clone(), identity);
    assert!(edge.follower.removed.borrow().is_some(), "before it hears anything");
    assert_eq!(edge.follower.config.borrow().epoch.0, 0);
    // Control: one that was not removed goes on without its control plane.
    let Edge { config: others, identity, follower, .. } = other;
    drop(follower);
    let other = Edge::start(others, identity);
    assert!(other.follower.removed.borrow().is_none());
    assert_eq!(other.follower.config.borrow().databases.len(), 1);
    drop(edge);
    let running = World::start(&dir, port, None).await.expect("started again");
    let world = World { dir, running };
    config.join_token = Some(world.join_token(v1::NodeKind::Edge, "prod").await);
    let identity = enroll_or_load(&config).await.expect("enrolled");
    let mut edge = Edge::start(config, identity);
    edge.wait_until(|c| c.databases.len() == 1).await;
    assert!(edge.follower.removed.borrow().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_replaced_while_offline_learns_of_it_on_reconnect() {
    let world = World::new().await;
    world.add_shop().await;
    let Edge { config, mut identity, follower, .. } = world.edge("edge-1").await;
    drop(follower);
    let mut other = world.node_config("edge-1", v1::NodeKind::Edge).await;
    other.data_dir = world.dir.path().join("other");
    other.join_token = Some(world.join_token_for(v1::NodeKind::Edge, "prod", "edge-1").await);
    let new = enroll_or_load(&other).await.expect("it takes the place");
    let mut edge = Edge::start(config.clone(), identity.clone());
    assert!(wait_for_removal(&mut edge).await.replaced);
    // One whose certificate has expired meanwhile hears it when it asks for another.
    drop(edge);
    std::fs::remove_file(config.data_dir.join("removed.pb")).expect("kept");
    expire_certificate(&world, "edge-1", &mut identity);
    let mut edge = Edge::start(config, identity);
    assert!(wait_for_removal(&mut edge).await.replaced);
    let mut replacement = Edge::start(other, new);
    replacement.wait_until(|c| c.databases.len() == 1).await;
    assert!(replacement.follower.removed.borrow().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_ignores_a_removal_that_predates_its_enrolment() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    wait_for_removal(&mut edge).await;
    let Edge { config, mut identity, follower, .. } = edge;
    drop(follower);
    // As if it had been let in again by an event that this control plane does not have (yet).
    let let_in = std::mem::replace(&mut identity.event, u64::MAX);
    let edge = Edge::start(config.clone(), identity.clone());
    assert_eq!(*edge.follower.removed.borrow(), None);
    assert!(!config.data_dir.join("removed.pb").exists(), "forgotten");
    drop(edge);
    identity.event = let_in;
    wait_for_removal(&mut Edge::start(config, identity)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lake_learns_of_edge_enrolment_and_removal_without_a_new_epoch() {
    let world = World::new().await;
    world.add_shop().await;
    let config = world.node_config("lake-1", v1::NodeKind::Lake).await;
    let identity = enroll_or_load(&config).await.expect("enrolled");
    let mut lake = Edge::start(config, identity);
    let before = lake.wait_until(|c| c.nodes.len() == 1).await;
    let edge = world.edge("edge-1").await;
    let with = lake.wait_until(|c| c.nodes.len() == 2).await;
    assert!(with.nodes.values().all(|node| node.key != [0; 32]), "with its key");
    drop(edge);
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    let after = lake.wait_until(|c| c.nodes.len() == 1).await;
    assert_eq!(
        (with.epoch, after.epoch),
        (before.epoch, before.epoch),
        "no decision depends on it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn record_divergence_reported_by_an_edge_is_logged_as_an_event() {
    let world = World::new().await;
    world.add_shop().await;
    let edge = world.edge("edge-1").await;
    *edge.diverged.lock() = "record 7 is not the same".into();
    let status = eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        edges.edges.into_iter().find(|edge| !edge.diverged.is_empty())
    })
    .await;
    assert_eq!(status.diverged, "record 7 is not the same");
    let from_start = v1::ListEventsRequest { from: 1, follow: false };
    let mut events = world.admin().list_events(from_start).await.expect("listed").into_inner();
    let mut found = Vec::new();
    while let Some(event) = events.message().await.expect("read") {
        if event.kind == "records_diverged" {
            found.push((event.actor, event.payload_json.contains("record 7 is not the same")));
        }
    }
    assert_eq!(found, [("node:edge-1".to_owned(), true)]);
}

/// Returns true if the node's server certificate is valid for `localhost` at time `at`.
fn is_certificate_valid(identity: &NodeIdentity, at: Timestamp) -> bool {
    let certificate = CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes());
    let verifier = build_verifier(identity.ca_pem.as_bytes(), PeerRole::Edge).expect("a CA");
    let host = ServerName::try_from("localhost").expect("a name");
    let at = u64::try_from(at.seconds()).expect("after 1970");
    let at = UnixTime::since_unix_epoch(std::time::Duration::from_secs(at));
    verifier.verify_server_cert(&certificate.expect("pem"), &[], &host, &[], at).is_ok()
}

/// The environment's staleness rule for a two-day-old configuration is enforced per statement at
/// the edge, and is not tested here.
#[tokio::test(flavor = "multi_thread")]
async fn edge_survives_a_two_day_control_plane_outage_and_reconnects() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let before = edge.wait_until(|c| c.databases.len() == 1).await;
    let kept = edge.config.data_dir.join("last-contact.pb");
    eventually(|| async { kept.exists().then_some(()) }).await;
    let World { dir, running } = world;
    let port = running.address.port();
    running.shutdown().await;

    let two_days = DurationMs(2 * DAY.0);
    let clock = ports().clock;
    let later: Clock = std::sync::Arc::new(move || clock().plus(two_days));
    let Edge { config, follower, .. } = edge;
    drop(follower);
    // It starts anew without anybody to ask.
    let identity = enroll_or_load(&config).await.expect("on its disk");
    assert!(
        is_certificate_valid(&identity, later())
            && !is_certificate_valid(&identity, later().plus(EDGE_CERTIFICATE_LIFETIME))
    );
    let mut edge = Edge::start_at(config, identity, later.clone());
    assert_eq!(*edge.follower.config.borrow().clone(), *before, "it goes on with what it had");
    let heard = edge.follower.last_contact.borrow().effective_time(later());
    let silent = later().since(heard);
    assert!(silent.0.abs_diff(two_days.0) < 60_000, "{silent:?}: that is what its rule goes by");

    let running = World::start(&dir, port, None).await.expect("it is back");
    let world = World { dir, running };
    world.run(policies("permit(principal, action, resource);")).await;
    edge.wait_until(|c| c.policies.len() == 1).await;
    let is_young =
        |heard: &LastContact| later().since(heard.effective_time(later())) < DurationMs(60_000);
    let heard = edge.follower.last_contact.wait_for(is_young);
    tokio::time::timeout(PATIENCE, heard).await.expect("in time").expect("heard again");
}
