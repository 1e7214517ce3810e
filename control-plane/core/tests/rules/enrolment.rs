//! Tests of how a node's name is bound to its key (C6).

use writ_control_core::{
    Command, Event, EventHash, JoinToken, NodeKind, Refusal, approvals, databases, fleet,
};
use writ_model::Timestamp;

use crate::world::*;

const OTHER: EventHash = EventHash([1; 32]);

fn prod() -> Option<writ_model::EnvironmentName> {
    Some("prod".parse().expect("id"))
}

fn node_key(world: &World, name: &str) -> EventHash {
    world.state.nodes[&name.parse().expect("id")].key
}

#[test]
fn ordinary_join_token_cannot_take_an_enrolled_edges_name() {
    let mut world = World::new();
    let issue = world.join_token(NodeKind::Edge, prod(), OTHER, None);
    world.ok(person("user:admin"), issue);
    let enroll = |name: &str| enroll_command(name, NodeKind::Edge, prod(), OTHER);
    let taken = world.refused(node("edge-1"), enroll("edge-1"));
    assert!(taken.to_string().contains("--replace edge-1"), "{taken}");
    // A letter that looks the same is no way round it.
    let alike = world.refused(node("edge-1"), enroll("\u{435}dge-1"));
    assert!(matches!(alike, Refusal::Invalid(_) | Refusal::Conflict(_)), "{alike}");
    world.ok(node("edge-2"), enroll("edge-2"));
    assert_eq!(node_key(&world, "edge-1"), key_of(HASH), "nothing happened to it");
}

#[test]
fn replacement_token_enrols_a_new_key_only_for_the_named_node() {
    let mut world = World::new();
    let events = world.replace_edge("edge-1", OTHER);
    assert_eq!(kinds(&events), ["join_token_used", "node_enrolled"]);
    assert_eq!(node_key(&world, "edge-1"), key_of(OTHER));
    let gaps =
        world.log.iter().filter(|it| matches!(it.event, Event::NodeEnrolled { gap: Some(_), .. }));
    assert_eq!(gaps.count(), 1, "only the replacement may have lost records");
    let issued = world.log.iter().rev().find_map(|e| match &e.event {
        Event::JoinTokenIssued { replaces, .. } => Some(replaces.clone()),
        _ => None,
    });
    assert_eq!(issued, Some(Some("edge-1".parse().expect("id"))), "the log says what it was for");
    // Such a token is for that one node.
    let issue = world.join_token(NodeKind::Edge, prod(), HASH, Some("edge-1"));
    world.ok(person("user:admin"), issue);
    let enroll = enroll_command("edge-2", NodeKind::Edge, prod(), HASH);
    assert!(matches!(world.refused(node("edge-2"), enroll), Refusal::JoinToken(_)));
}

#[test]
fn node_can_re_enrol_with_its_existing_key() {
    let mut world = World::new();
    let issue = world.join_token(NodeKind::Edge, prod(), OTHER, None);
    world.ok(person("user:admin"), issue);
    let mut enroll = enroll_command("edge-1", NodeKind::Edge, prod(), OTHER);
    if let Command::Fleet(fleet::FleetCommand::Enroll { key, .. }) = &mut enroll {
        *key = key_of(HASH);
    }
    world.ok(node("edge-1"), enroll);
}

#[test]
fn enrolled_edges_name_cannot_be_taken_by_a_lake_and_is_freed_by_removal() {
    let mut world = World::new();
    // The token may be from the time when a lake had this name.
    let token = JoinToken {
        kind: NodeKind::Lake,
        environment: None,
        expires_at: Timestamp(i64::MAX),
        replaces: Some("edge-1".parse().expect("id")),
        issued_by: person("user:admin"),
    };
    world.state.join_tokens.insert_mut(OTHER, token);
    let enroll = enroll_command("edge-1", NodeKind::Lake, None, OTHER);
    assert!(matches!(world.refused(node("edge-1"), enroll), Refusal::Conflict(_)));
    // Once it was removed, its name is free.
    world.ok(
        person("user:admin"),
        Command::Fleet(fleet::FleetCommand::RemoveNode {
            completed_drain: None,
            name: "edge-1".parse().expect("id"),
        }),
    );
    assert!(world.state.edge_config(None).nodes.is_empty());
    world.enroll("edge-1", NodeKind::Edge, Some("prod"), EventHash([2; 32])).expect("a new one");
}

/// The removed node's records are stored under its name, and a new node would continue that chain.
#[test]
fn removed_nodes_name_is_reusable_only_in_the_same_environment() {
    let mut world = World::new();
    world.ok(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment("test"),
        }),
    );
    world.enroll("edge-7", NodeKind::Edge, Some("prod"), OTHER).expect("enrolled");
    let remove = Command::Fleet(fleet::FleetCommand::RemoveNode {
        completed_drain: None,
        name: "edge-7".parse().expect("id"),
    });
    world.ok(person("user:admin"), remove);
    let hash = EventHash([2; 32]);
    let refused =
        world.enroll("edge-7", NodeKind::Edge, Some("test"), hash).expect_err("another machine");
    assert!(matches!(refused, Refusal::Conflict(_)), "{refused}");
    world
        .enroll("edge-7", NodeKind::Edge, Some("prod"), EventHash([3; 32]))
        .expect("control: in its place");
}

#[test]
fn reserved_and_lookalike_node_names_are_refused() {
    let mut world = World::new();
    for (name, number) in [("control-plane:1", 4), ("lake:x", 5), ("Edge-1", 6)] {
        let refused = world.enroll(name, NodeKind::Edge, Some("prod"), EventHash([number; 32]));
        assert!(refused.is_err(), "{name}");
    }
    world.enroll("edge-11", NodeKind::Edge, Some("prod"), EventHash([7; 32])).expect("control");
}

#[test]
fn lake_config_tracks_enrolled_edges_without_a_new_epoch() {
    let mut world = World::new();
    let epoch = world.state.epoch;
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), OTHER).expect("enrolled");
    let nodes = world.state.edge_config(None).nodes;
    assert_eq!(nodes.len(), 2);
    assert_eq!(nodes[&"edge-2".parse().expect("id")].key, key_of(OTHER).0);
    assert!(world.state.edge_config(prod().as_ref()).nodes.is_empty(), "edges know no edges");
    world.ok(
        person("user:admin"),
        Command::Fleet(fleet::FleetCommand::RemoveNode {
            completed_drain: None,
            name: "edge-2".parse().expect("id"),
        }),
    );
    assert_eq!(world.state.edge_config(None).nodes.len(), 1);
    assert_eq!(world.state.epoch, epoch, "no decision depends on it");
}

#[test]
fn edge_config_lists_the_enrolled_lakes() {
    let mut world = World::new();
    world.enroll("lake-1", NodeKind::Lake, None, OTHER).expect("enrolled");
    let known = |world: &World| world.state.edge_config(prod().as_ref()).nodes;
    let lake = known(&world).into_values().next().expect("the lake");
    assert_eq!(lake.key, key_of(OTHER).0);
    world.ok(
        person("user:admin"),
        Command::Fleet(fleet::FleetCommand::RemoveNode {
            completed_drain: None,
            name: "lake-1".parse().expect("id"),
        }),
    );
    assert!(known(&world).is_empty());
}

#[test]
fn divergence_report_is_logged_once_per_enrolment() {
    let mut world = World::new();
    let report = || {
        Command::Fleet(fleet::FleetCommand::ReportDivergence {
            reason: "record 7 is another one".into(),
        })
    };
    assert!(matches!(world.refused(person("user:admin"), report()), Refusal::Forbidden { .. }));
    assert_eq!(kinds(&world.ok(node("edge-1"), report())), ["records_diverged"]);
    assert!(world.ok(node("edge-1"), report()).is_empty());
    world.replace_edge("edge-1", OTHER);
    assert_eq!(world.ok(node("edge-1"), report()).len(), 1, "it is another one now");
}

#[test]
fn replacement_token_requires_an_existing_node_of_the_same_kind() {
    let mut world = World::new();
    world.enroll("lake-1", NodeKind::Lake, None, OTHER).expect("enrolled");
    let mut refused = |kind, environment, name| {
        let issue = world.join_token(kind, environment, OTHER, Some(name));
        world.refused(person("user:admin"), issue)
    };
    let unknown = refused(NodeKind::Edge, prod(), "edge-9");
    assert!(matches!(unknown, Refusal::NotFound { .. }), "{unknown}");
    let other_kind = refused(NodeKind::Edge, prod(), "lake-1").to_string();
    assert!(other_kind.contains("`writ join-token lake --replace lake-1`"), "{other_kind}");
    let other_kind = refused(NodeKind::Lake, None, "edge-1").to_string();
    assert!(
        other_kind.contains("`writ join-token edge --environment prod --replace edge-1`"),
        "{other_kind}"
    );
    let issue = world.join_token(NodeKind::Lake, None, OTHER, Some("lake-1"));
    world.ok(person("user:admin"), issue);
}

#[test]
fn departure_records_the_event_that_replaced_or_removed_a_node_key() {
    let mut world = World::new();
    let name = "edge-1".parse().expect("id");
    let gone = |world: &World, key| {
        world
            .state
            .find_node_departure(&name, &key_of(key))
            .map(|(event, gone)| (event, gone.replaced))
    };
    let remove = || {
        Command::Fleet(fleet::FleetCommand::RemoveNode {
            completed_drain: None,
            name: name.clone(),
        })
    };
    assert_eq!(
        (gone(&world, HASH), gone(&world, OTHER)),
        (None, None),
        "one has it, one never had"
    );
    world.replace_edge("edge-1", OTHER);
    assert_eq!((gone(&world, HASH), gone(&world, OTHER)), (Some((world.state.last, true)), None));
    world.ok(person("user:admin"), remove());
    assert_eq!(gone(&world, OTHER), Some((world.state.last, false)));
    assert!(gone(&world, HASH).is_some(), "both are out");
    world.enroll("edge-1", NodeKind::Edge, Some("prod"), HASH).expect("enrolled");
    assert_eq!(gone(&world, HASH), None, "it was let in again");
    assert!(gone(&world, OTHER).is_some());
}

#[test]
fn renewal_with_a_different_key_is_refused() {
    let mut world = World::new();
    let renew = |key| {
        Command::Fleet(fleet::FleetCommand::RenewNode {
            certificate_expires_at: Timestamp(10),
            key,
        })
    };
    let refused = world.refused(node("edge-1"), renew(key_of(OTHER)));
    assert!(refused.to_string().contains("--replace edge-1"), "{refused}");
    world.ok(node("edge-1"), renew(key_of(HASH)));
    assert_eq!(node_key(&world, "edge-1"), key_of(HASH));
}

#[test]
fn lake_cannot_submit_edge_only_commands() {
    let mut world = World::new();
    world.enroll("lake-1", NodeKind::Lake, None, OTHER).expect("enrolled");
    let report = Command::Databases(databases::DatabaseCommand::ReportClassification {
        database: "shop".parse().expect("id"),
        columns: Vec::new(),
    });
    let approval = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: "apr-1".parse().expect("id"),
        request: Box::new(request("user:dana", &[])),
    });
    let diverged =
        Command::Fleet(fleet::FleetCommand::ReportDivergence { reason: "record 7".into() });
    for command in [report, approval, diverged] {
        let refused = world.refused(node("lake-1"), command);
        assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused}");
    }
}
