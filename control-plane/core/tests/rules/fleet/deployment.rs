//! Tests of batches, of equal database names in two environments, and of workload enrollment.

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::fleet::FleetCommand;
use writ_control_core::fleet::workloads::{VerifiedWorkload, WorkloadRole};
use writ_control_core::{ActorName, Command, EventHash, NodeKind, Refusal, SessionToEnd};
use writ_model::ColumnRef;
use writ_model::config::{ClassificationSource, ColumnClassification, Database};

use crate::world::*;

fn id<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("an id")
}

fn admin() -> ActorName {
    person("user:admin")
}

fn add_production() -> Command {
    DatabaseCommand::SetEnvironment { environment: environment("production") }.into()
}

/// Returns the command that adds `shop` to production, owned by Dana's group.
fn add_production_shop() -> Command {
    let database =
        Database { environment: id("production"), owner: "developers".into(), ..database("shop") };
    DatabaseCommand::SetDatabase { database }.into()
}

fn remove(reference: &str) -> Command {
    DatabaseCommand::RemoveDatabase { name: id(reference) }.into()
}

#[test]
fn a_batch_takes_effect_in_one_epoch_or_not_at_all() {
    let mut world = World::new();
    let batch = || vec![add_production(), add_production_shop()];
    world.refused(admin(), Command::Batch([batch(), vec![remove("unknown")]].concat()));
    assert!(matches!(
        world.refused(person("user:dana"), Command::Batch(batch())),
        Refusal::Forbidden { .. }
    ));
    let epoch = world.state.epoch.0;
    assert_eq!(
        kinds(&world.ok(admin(), Command::Batch(batch()))),
        ["environment_set", "database_set"]
    );
    assert_eq!(world.state.epoch.0, epoch + 1);
    assert!(world.ok(admin(), Command::Batch(batch())).is_empty());
}

#[test]
fn databases_with_one_name_have_their_own_owners_and_classifications() {
    let mut world = World::new();
    world.ok(admin(), add_production());
    world.ok(admin(), add_production_shop());
    world
        .enroll("edge-2", NodeKind::Edge, Some("production"), EventHash::digest(b"2"))
        .expect("enrolled");

    let column = ColumnRef { schema: "public".into(), relation: "t".into(), column: "c".into() };
    let source = ClassificationSource::Detected;
    let columns = vec![ColumnClassification {
        column,
        tag: None,
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: String::new(),
        source,
    }];
    world.ok(
        node("edge-2"),
        DatabaseCommand::ReportClassification { database: id("shop"), columns }.into(),
    );
    let classified = |world: &World| {
        ["prod", "production"].map(|name| {
            world.state.edge_config(Some(&id(name))).classifications.contains_key(&id("shop"))
        })
    };
    assert_eq!(classified(&world), [false, true]);

    let kill = |edge: &str| {
        let target = SessionToEnd {
            session: id("s-1"),
            edge: id(edge),
            principal: id("user:ben"),
            database: id("shop"),
        };
        FleetCommand::KillSession { target, reason: "stuck".into() }.into()
    };
    world.ok(person("user:dana"), kill("edge-2"));
    assert!(matches!(
        world.refused(person("user:dana"), kill("edge-1")),
        Refusal::Forbidden { .. }
    ));

    assert!(
        world
            .refused(admin(), remove("shop"))
            .to_string()
            .ends_with("use production/shop or prod/shop")
    );
    world.ok(admin(), remove("prod/shop"));
    assert!(
        world.ok(admin(), add_production_shop()).is_empty(),
        "the other database keeps its key"
    );
    world.ok(admin(), DatabaseCommand::SetDatabase { database: database("shop") }.into());
    assert_eq!((world.state.databases.size(), classified(&world)), (2, [false, true]));
    world.refused(
        admin(),
        DatabaseCommand::SetDatabase { database: database("production/shop") }.into(),
    );
}

fn admit(
    role: WorkloadRole,
    name: &str,
    hash: EventHash,
    issued_at: i64,
    members: &[u64],
) -> Command {
    let issuer = "https://k".into();
    let subject = "s".into();
    let workload = VerifiedWorkload { role, name: id(name), issuer, subject, issued_at };
    FleetCommand::AdmitWorkload { hash, workload, members: members.iter().copied().collect() }
        .into()
}

#[test]
fn a_workload_enrolls_only_under_its_own_name_and_role() {
    let mut world = World::new();
    let admit =
        |hash, issued_at| admit(WorkloadRole::Edge(id("qa")), "pod-0", hash, issued_at, &[1]);
    let enroll =
        |name, environment, hash| enroll_command(name, NodeKind::Edge, Some(id(environment)), hash);
    let [first, retry, second] = [b"1", b"2", b"3"].map(|seed| EventHash::digest(seed));
    world.refused(admin(), admit(first, 10));
    assert_eq!(
        kinds(&world.ok(ActorName::System, admit(first, 10))),
        ["environment_set", "join_token_issued", "workload_admitted"]
    );
    // A JWT can be exchanged again until it has enrolled a node. Only the last join token works.
    world.ok(ActorName::System, admit(retry, 10));
    world.refused(node("pod-0"), enroll("pod-0", "qa", first));
    world.refused(node("pod-1"), enroll("pod-1", "qa", retry));
    world.refused(node("pod-0"), enroll("pod-0", "prod", retry));
    world.ok(node("pod-0"), enroll("pod-0", "qa", retry));
    world.refused(ActorName::System, admit(second, 10));
    // The pod returns without its disk, and so with another key.
    world.ok(ActorName::System, admit(second, 11));
    world.ok(node("pod-0"), enroll("pod-0", "qa", second));
    assert_eq!(world.state.nodes[&id("pod-0")].key, key_of(second));
}

#[test]
fn pod_cannot_join_the_control_plane_again_while_it_is_a_member() {
    let mut world = World::new();
    let [first, second] = [b"1", b"2"].map(|seed| EventHash::digest(seed));
    let role = || WorkloadRole::ControlPlane { first: Some(id("pod-0")) };
    world.refused(ActorName::System, admit(role(), "pod-0", first, 10, &[1]));
    world.ok(ActorName::System, admit(role(), "pod-1", first, 10, &[1]));
    let join =
        ClusterCommand::JoinNode { hash: first, address: "pod-1:7400".into(), highest_node_id: 1 };
    world.ok(ActorName::System, Command::Cluster(join));
    world.refused(ActorName::System, admit(role(), "pod-1", second, 11, &[1, 2]));
    world.refused(ActorName::System, admit(role(), "pod-1", second, 10, &[1]));
    world.ok(ActorName::System, admit(role(), "pod-1", second, 11, &[1]));
}
