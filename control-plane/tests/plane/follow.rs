//! Tests of how edges enrol, follow the configuration, and acknowledge or reject it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message;
use tokio_stream::wrappers::ReceiverStream;
use writ_model::{DurationMs, Timestamp};
use writ_node::{
    Clock, FollowPorts, FollowerHandle, NodeCommand, NodeConfig, NodeError, NodeIdentity,
    enroll_or_load, start_follower,
};
use writ_proto::chunking::CHUNK_BYTES_MAX;
use writ_proto::v1;
use writ_proto::v1::command::Command;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::v1::edge_to_control::Message as FromEdge;

use crate::world::*;

#[tokio::test(flavor = "multi_thread")]
async fn edge_receives_each_config_change_as_one_epoch() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let first = edge.wait_until(|c| c.databases.len() == 1).await;
    assert_eq!(first.environment.as_ref().map(|e| e.name.as_str()), Some("prod"));
    assert!(first.principals.contains_key(&"user:admin".parse().expect("id")));
    assert!(!first.token_keys.is_empty());
    let applied = world.run(policies("permit(principal, action, resource);")).await;
    assert_eq!(applied.epoch, first.epoch.0 + 1);
    let second = edge.wait_until(|c| c.epoch.0 >= applied.epoch).await;
    assert_eq!(second.policies.len(), 1);
    let classification = v1::DatabaseClassification {
        database: "shop".into(),
        columns: vec![v1::ColumnClassification {
            untrusted: false,
            schema: "public".into(),
            relation: "customers".into(),
            column: "ssn".into(),
            tag: "pii.ssn".into(),
            other_tags: Vec::new(),
            filled_from: Vec::new(),
            position: 0,
            type_category: String::new(),
            harmless_keys: Vec::new(),
            confidence_percent: 99,
            reason: "name and values".into(),
            source: v1::ClassificationSource::Detected.into(),
        }],
    };
    let report =
        v1::ReportClassificationRequest { classification: Some(classification), difference: None };
    let reported = edge.client().report_classification(report).await.expect("reported");
    let third = edge.wait_until(|c| !c.classifications.is_empty()).await;
    assert_eq!(third.epoch.0, reported.into_inner().epoch);
    report_differences(&edge, third.classifications.values().next().expect("shop")).await;
    world.run(Command::RemoveDatabase(v1::RemoveDatabase { name: "shop".into() })).await;
    let fourth = edge.wait_until(|c| c.databases.is_empty()).await;
    assert!(fourth.classifications.is_empty());
    let status = eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        let edge = edges.edges.into_iter().find(|e| e.id == "edge-1")?;
        (edge.epoch_acknowledged == edges.epoch && edge.sessions == 3).then_some(edge)
    })
    .await;
    assert!(status.connected && status.certificate_expires_at_micros > status.last_seen_micros);
}

/// Renames the only `stored` column with a difference, which must be based on what is stored.
async fn report_differences(edge: &Edge, stored: &[writ_model::config::ColumnClassification]) {
    use writ_proto::classification_reports::build;

    let mut renamed = stored.to_vec();
    renamed[0].column.column = "national_id".into();
    let outdated = edge.client().report_classification(build("shop", Some(&[]), &renamed)).await;
    assert_eq!(outdated.expect_err("another base").code(), tonic::Code::FailedPrecondition);

    // A second edge reports the same change.
    let report = build("shop", Some(stored), &renamed);
    let first = edge.client().report_classification(report.clone()).await.expect("reported");
    let second = edge.client().report_classification(report).await.expect("reported");
    assert_eq!(first.into_inner().epoch, second.into_inner().epoch);

    renamed[0].reason = "another sample".into();
    let unchanged = build("shop", Some(&renamed), &renamed);
    assert_eq!(unchanged.classification.as_ref().expect("a report").columns, []);
    edge.client().report_classification(unchanged).await.expect("the rename is stored");
}

/// An environment may have any number of columns. A configuration too large to deliver would leave
/// outdated permissions in force.
#[tokio::test(flavor = "multi_thread")]
async fn slow_alone_config_larger_than_one_message_reaches_the_edge() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let column = |n: usize| v1::ColumnClassification {
        untrusted: false,
        schema: "s".repeat(63),
        relation: format!("t{:062}", n / 1_590),
        column: format!("c{:062}", n % 1_590),
        other_tags: Vec::new(),
        filled_from: Vec::new(),
        position: 0,
        type_category: String::new(),
        harmless_keys: Vec::new(),
        confidence_percent: 99,
        reason: "a name".into(),
        source: v1::ClassificationSource::Detected.into(),
        tag: String::new(),
    };
    let count = CHUNK_BYTES_MAX / 190;
    let columns = (0..count).map(column).collect();
    let classification = v1::DatabaseClassification { database: "shop".into(), columns };
    let report =
        v1::ReportClassificationRequest { classification: Some(classification), difference: None };
    let mut client = edge.client().max_encoding_message_size(usize::MAX);
    client.report_classification(report).await.expect("reported");
    let config = edge.wait_until(|c| !c.classifications.is_empty()).await;
    assert_eq!(config.classifications.values().map(Vec::len).sum::<usize>(), count);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_config_is_reported_and_the_next_one_is_applied() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let before = edge.wait_until(|c| c.databases.len() == 1).await;
    *edge.reject.lock() = Some("rule 3 names an unknown tag".into());
    let applied = world.run(policies("permit(principal, action, resource);")).await;
    let status = eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        edges.edges.into_iter().find(|e| e.epoch_rejected == applied.epoch)
    })
    .await;
    assert_eq!(status.reject_reason, "rule 3 names an unknown tag");
    assert_eq!(status.epoch_acknowledged, before.epoch.0);
    assert_eq!(edge.follower.config.borrow().epoch, before.epoch, "the old one stays in force");
    *edge.reject.lock() = None;
    let healed = world.run(policies("forbid(principal, action, resource);")).await;
    let config = edge.wait_until(|c| c.epoch.0 >= healed.epoch).await;
    assert_eq!(config.policies[0].text, "forbid(principal, action, resource);");
}

#[tokio::test(flavor = "multi_thread")]
async fn disabling_a_user_tells_edges_to_end_their_sessions() {
    let world = World::new().await;
    world.add_shop().await;
    world.person("user:dana", &["developers"], "").await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let disable = v1::DisablePrincipal { id: "user:dana".into() };
    world.run(Command::DisablePrincipal(disable)).await;
    let dana = "user:dana".parse().expect("id");
    let next_command = async {
        loop {
            let command = edge.follower.commands.recv().await;
            // Whether it is drained is said first, and what was approved ahead.
            if !matches!(command, Some(NodeCommand::Drain(_) | NodeCommand::Templates(_))) {
                return command;
            }
        }
    };
    let command = tokio::time::timeout(PATIENCE, next_command).await.expect("in time");
    assert_eq!(command, Some(NodeCommand::EndSessions(dana)));
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_is_sent_only_to_edges_with_affected_sessions() {
    use v1::control_to_edge::Message as Told;
    use v1::edge_to_control::Message as Said;
    let world = World::new().await;
    world.add_shop().await;
    let mut edges = Vec::new();
    for (name, who) in [("edge-1", "user:dana"), ("edge-2", "user:ada")] {
        world.person(who, &["developers"], "").await;
        let config = world.node_config(name, v1::NodeKind::Edge).await;
        let identity = writ_node::enroll_or_load(&config).await.expect("enrolled");
        let channel =
            identity.channel(&config.control_plane, writ_node::peer::PeerRole::ControlPlane);
        let credential_digests = vec![writ_proto::session_credentials::fnv1a_hash(who)];
        let outgoing = [
            Said::Heartbeat(v1::EdgeHeartbeat {
                credential_digests,
                ..v1::EdgeHeartbeat::default()
            }),
            Said::Hello(v1::EdgeHello::default()),
        ];
        let outgoing =
            tokio_stream::iter(outgoing.map(|it| v1::EdgeToControl { message: Some(it) }));
        let outgoing = tokio_stream::StreamExt::chain(outgoing, tokio_stream::pending());
        let mut edge = v1::edge_service_client::EdgeServiceClient::new(channel.expect("a channel"));
        let mut incoming = edge.subscribe(outgoing).await.expect("subscribed").into_inner();
        // Then its heartbeat was heard.
        while !matches!(
            incoming.message().await.expect("told").expect("more").message,
            Some(Told::Snapshot(_))
        ) {}
        edges.push((who, incoming));
    }
    for (who, _) in &edges {
        world.run(Command::DisablePrincipal(v1::DisablePrincipal { id: (*who).into() })).await;
    }
    for (who, mut incoming) in edges {
        let first = async {
            loop {
                if let Some(Told::Revocation(first)) =
                    incoming.message().await.expect("told").expect("more").message
                {
                    return first;
                }
            }
        };
        let first = tokio::time::timeout(PATIENCE, first).await.expect("in time");
        assert_eq!(first.credential, who, "its own, and none of the other's");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_receives_a_keepalive_at_least_every_five_seconds() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.epoch.0 > 0).await;
    let heard = &mut edge.follower.last_contact;
    let first = tokio::time::timeout(PATIENCE, heard.wait_for(|heard| heard.at.0 > 0)).await;
    first.expect("in time").expect("alive");
    for _ in 0..2 {
        let before = *heard.borrow_and_update();
        let next = heard.wait_for(|heard| heard.at > before.at);
        let next = *tokio::time::timeout(PATIENCE, next).await.expect("in time").expect("alive");
        assert!(next.at.since(before.at).0 <= 5_000, "at least every five seconds");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lake_config_has_identities_but_no_databases() {
    let world = World::new().await;
    world.add_shop().await;
    let config = world.node_config("lake-1", v1::NodeKind::Lake).await;
    let identity = enroll_or_load(&config).await.expect("enrolled");
    let ports = writ_node::FollowPorts {
        clock: ports().clock,
        apply: std::sync::Arc::new(|_| Ok(())),
        heartbeat: std::sync::Arc::new(v1::EdgeHeartbeat::default),
    };
    let mut followed = writ_node::start_follower(config, identity, ports).expect("following");
    let wait = followed.config.wait_for(|c| c.epoch.0 > 0);
    let config = tokio::time::timeout(PATIENCE, wait).await.expect("in time").expect("one").clone();
    assert!(!config.principals.is_empty() && !config.token_keys.is_empty());
    assert!(config.databases.is_empty() && config.environment.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn used_or_unknown_join_token_is_refused() {
    let world = World::new().await;
    world.add_shop().await;
    let first = world.node_config("edge-1", v1::NodeKind::Edge).await;
    enroll_or_load(&first).await.expect("enrolled");
    let mut second = world.node_config("edge-2", v1::NodeKind::Edge).await;
    second.join_token.clone_from(&first.join_token);
    let refused = enroll_or_load(&second).await;
    assert!(matches!(refused, Err(NodeError::Refused(_))), "{refused:?}");
    second.join_token = Some("hunter2".into());
    let refused = enroll_or_load(&second).await;
    assert!(matches!(refused, Err(NodeError::Refused(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_can_renew_its_certificate_until_it_is_removed() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.epoch.0 > 0).await;
    let key = rcgen::KeyPair::from_pem(&edge.identity.key_pem).expect("its key");
    let csr = rcgen::CertificateParams::default().serialize_request(&key).expect("a request");
    let renew = || v1::RenewRequest { csr_pem: csr.pem().expect("pem"), name: String::new() };
    let renewed = edge.client().renew(renew()).await.expect("renewed").into_inner();
    edge.identity.certificate_pem = renewed.certificate_pem;
    edge.client().renew(renew()).await.expect("the new certificate works");
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "edge-1".into() })).await;
    let refused = edge.client().renew(renew()).await.expect_err("shut out");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
}

/// An edge that counts the configurations that it receives.
struct Counted {
    follower: FollowerHandle,
    applied: Arc<AtomicUsize>,
}

impl Counted {
    fn start(config: NodeConfig, identity: NodeIdentity, clock: Clock) -> Self {
        let applied = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&applied);
        let apply = move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        let heartbeat = Arc::new(v1::EdgeHeartbeat::default);
        let ports = FollowPorts { clock, apply: Arc::new(apply), heartbeat };
        Self { follower: start_follower(config, identity, ports).expect("following"), applied }
    }

    /// Waits until the edge has heard from the control plane `times` times, and returns the number
    /// of configurations applied.
    async fn configs_after_contacts(&mut self, times: usize) -> usize {
        let heard = &mut self.follower.last_contact;
        let notice = async {
            for _ in 0..times {
                heard.changed().await.expect("followed");
            }
        };
        tokio::time::timeout(PATIENCE, notice).await.expect("in time");
        self.applied.load(Ordering::Relaxed)
    }
}

fn clock_ahead(by: DurationMs) -> Clock {
    let clock = ports().clock;
    Arc::new(move || clock().plus(by))
}

const MONTH: DurationMs = DurationMs::from_seconds(29 * 24 * 3_600);

/// An edge that reconnected after each failed write would download the full configuration each time.
#[tokio::test(flavor = "multi_thread")]
async fn edge_stays_connected_when_its_disk_writes_fail() {
    let world = World::new().await;
    world.add_shop().await;
    for (name, clock) in [
        ("edge-1", ports().clock),
        // Its new certificate is due, and cannot be saved.
        ("edge-2", clock_ahead(MONTH)),
    ] {
        let config = world.node_config(name, v1::NodeKind::Edge).await;
        let identity = enroll_or_load(&config).await.expect("enrolled");
        let certificate = identity.certificate_pem.clone();
        let saved_config = config.data_dir.join("last-known-good.pb");

        // Every write through a dangling link fails, even for root.
        let unmounted = config.data_dir.with_extension("unmounted");
        let mounted = config.data_dir.with_extension("mounted");
        std::fs::rename(&config.data_dir, &unmounted).expect("moved");
        std::os::unix::fs::symlink(&mounted, &config.data_dir).expect("linked");

        let mut edge = Counted::start(config, identity, clock);
        assert_eq!(edge.configs_after_contacts(4).await, 1, "{name}");
        assert!(edge.follower.config.borrow().epoch.0 > 0, "in force all the same");
        assert!(!saved_config.exists(), "control: {name} could not save its configuration");
        assert_eq!(edge.follower.identity.borrow().certificate_pem, certificate, "{name}");

        std::fs::rename(&unmounted, &mounted).expect("moved");
        eventually(|| async { saved_config.is_file().then_some(()) }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_keeps_its_last_contact_time_across_a_restart() {
    let world = World::new().await;
    world.add_shop().await;
    let config = world.node_config("edge-1", v1::NodeKind::Edge).await;
    let identity = enroll_or_load(&config).await.expect("enrolled");
    // Nothing changes for 16 hours, and then the control plane is away.
    let hours = DurationMs::from_seconds(16 * 3_600);
    let first = Counted::start(config.clone(), identity.clone(), clock_ahead(hours));
    let before = eventually(|| async {
        let heard = first.follower.last_contact.borrow().at;
        let kept = config.data_dir.join("last-contact.pb").exists();
        (heard > Timestamp(0) && kept).then_some(heard)
    })
    .await;
    drop(first);
    world.running.shutdown().await;
    let heard = |config: &NodeConfig| {
        let again = Counted::start(config.clone(), identity.clone(), clock_ahead(hours));
        again.follower.last_contact.borrow().at
    };
    assert!(before.since(heard(&config)) < DurationMs(60_000));
    std::fs::remove_file(config.data_dir.join("last-contact.pb")).expect("kept");
    assert!(
        before.since(heard(&config)) >= DurationMs(hours.0 - 60_000),
        "control: the signature's age"
    );
}

/// Subscribes as a node that holds `held`, and returns the first configuration message.
async fn first_config_message(edge: &Edge, held: Option<v1::SignedEpoch>) -> ToEdge {
    let (send, outgoing) = tokio::sync::mpsc::channel(1);
    let hello = v1::EdgeHello { signed_epoch: held, ..v1::EdgeHello::default() };
    let message = Some(FromEdge::Hello(hello));
    send.send(v1::EdgeToControl { message }).await.expect("open");
    let incoming = edge.client().subscribe(ReceiverStream::new(outgoing)).await;
    let mut incoming = incoming.expect("subscribed").into_inner();
    loop {
        let next = tokio::time::timeout(PATIENCE, incoming.message()).await.expect("in time");
        if let sent @ (ToEdge::Snapshot(_) | ToEdge::Delta(_)) =
            next.expect("no error").expect("more").message.expect("a message")
        {
            return sent;
        }
    }
}

/// After a control plane restart, all nodes reconnect at once, and most already hold the current
/// configuration.
#[tokio::test(flavor = "multi_thread")]
async fn reconnecting_edge_receives_only_a_delta() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let newest = edge.wait_until(|c| c.databases.len() == 1).await.epoch;
    let kept = edge.config.data_dir.join("last-known-good.pb");
    let held = eventually(|| async {
        let kept = v1::Snapshot::decode(std::fs::read(&kept).ok()?.as_slice()).ok()?;
        let signed = kept.signed?;
        let statement = v1::EpochStatement::decode(signed.statement.as_slice()).ok()?;
        (statement.epoch == newest.0).then_some(signed)
    })
    .await;
    let delta = async |edge: &Edge| match first_config_message(edge, Some(held.clone())).await {
        ToEdge::Delta(delta) => (delta.upserts.len(), delta.removes.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!(delta(&edge).await, (0, 0));
    assert!(matches!(first_config_message(&edge, None).await, ToEdge::Snapshot(_)), "control");
    // Also where the control plane is another process, which never sent it anything.
    let world = world.restart(None).await;
    assert_eq!(delta(&edge).await, (0, 0));
    world.add("user:dana", &[], "").await;
    edge.wait_until(|c| c.principals.len() == 2).await;
    assert_eq!(delta(&edge).await, (1, 0), "the one who is new");
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnecting_edge_does_not_reapply_an_unchanged_config() {
    let world = World::new().await;
    world.add_shop().await;
    let config = world.node_config("edge-1", v1::NodeKind::Edge).await;
    let identity = enroll_or_load(&config).await.expect("enrolled");
    let mut edge = Counted::start(config, identity, ports().clock);
    assert_eq!(edge.configs_after_contacts(2).await, 1);
    let world = world.restart(None).await;
    assert_eq!(edge.configs_after_contacts(3).await, 1, "it was made effective once");
    let status = eventually(|| async {
        let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner();
        edges.edges.into_iter().find(|e| e.epoch_acknowledged > 0)
    })
    .await;
    assert_eq!(status.epoch_acknowledged, edge.follower.config.borrow().epoch.0);
}

/// C6: a lake's certificate stays valid for weeks after the lake is removed.
#[tokio::test(flavor = "multi_thread")]
async fn edges_learn_of_lake_enrolment_and_removal() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let lake = world.node_config("lake-1", v1::NodeKind::Lake).await;
    enroll_or_load(&lake).await.expect("enrolled");
    let with = edge.wait_until(|c| c.nodes.len() == 1).await;
    world.run(Command::RemoveEdge(v1::RemoveEdge { id: "lake-1".into() })).await;
    let without = edge.wait_until(|c| c.nodes.is_empty()).await;
    assert_eq!(without.epoch, with.epoch, "no new epoch");
}
