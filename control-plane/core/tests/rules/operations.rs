//! Tests of operator commands: ending sessions and draining edges.

use writ_control_core::fleet::DRAIN_DURATION_MAX;
use writ_control_core::{
    Command, Event, EventHash, NodeKind, Refusal, SessionToEnd, databases, fleet,
};
use writ_model::DurationMs;

use crate::world::*;

fn kill(reason: &str) -> Command {
    let target = SessionToEnd {
        session: "s-1".parse().expect("id"),
        edge: "edge-1".parse().expect("id"),
        principal: "user:dana".parse().expect("id"),
        database: "shop".parse().expect("id"),
    };
    Command::Fleet(fleet::FleetCommand::KillSession { target, reason: reason.into() })
}

#[test]
fn only_administrators_and_database_owners_can_kill_sessions() {
    let mut world = World::new();
    let epoch = world.state.epoch;
    let events = world.ok(person("user:admin"), kill("runs for hours"));
    assert_eq!(kinds(&events), ["session_killed"]);
    let Some(Event::SessionKilled { session, reason, .. }) = events.first() else {
        panic!("{events:?}")
    };
    assert_eq!((session.as_str(), reason.as_str()), ("s-1", "runs for hours"));
    assert_eq!(world.state.epoch, epoch, "nobody's configuration changes");
    for actor in [person("user:ben"), person("user:dana"), node("edge-1")] {
        let refused = world.refused(actor, kill("mine now"));
        assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused:?}");
    }
    let mut owned = database("shop");
    owned.owner = "dba".into();
    world.ok(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetDatabase { database: owned }),
    );
    world.ok(person("user:ben"), kill("it is our database"));
    let refused = world.refused(person("user:dana"), kill("mine now"));
    assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused:?}");
}

#[test]
fn killing_a_session_requires_a_reason() {
    let mut world = World::new();
    for reason in ["", " \n"] {
        assert!(matches!(world.refused(person("user:admin"), kill(reason)), Refusal::Invalid(_)));
    }
    let long = "x".repeat(10_000);
    assert!(matches!(world.refused(person("user:admin"), kill(&long)), Refusal::Invalid(_)));
}

fn drain(name: &str, deadline_ms: u64) -> Command {
    let deadline = DurationMs(deadline_ms);
    Command::Fleet(fleet::FleetCommand::DrainEdge {
        name: name.parse().expect("id"),
        deadline,
        reason: "new kernel".into(),
    })
}

#[test]
fn a_report_from_an_earlier_drain_does_not_prevent_the_gap() {
    let mut world = World::new();
    let name: writ_model::EdgeId = "edge-1".parse().expect("id");
    let drain_again = |world: &mut World| {
        world.ok(person("user:admin"), drain("edge-1", 1_000));
        world.state.nodes.get(&name).and_then(|node| Some(node.drain.as_ref()?.event))
    };
    let earlier = drain_again(&mut world);
    world.ok(
        person("user:admin"),
        Command::Fleet(fleet::FleetCommand::ResumeEdge { name: name.clone() }),
    );
    let current = drain_again(&mut world);

    let records_gap = |completed_drain| {
        let remove = fleet::FleetCommand::RemoveNode { name: name.clone(), completed_drain };
        let events = world.clone().ok(person("user:admin"), Command::Fleet(remove));
        matches!(events[..], [writ_control_core::Event::NodeRemoved { gap: Some(_), .. }])
    };
    assert_eq!([None, earlier, current].map(records_gap), [true, true, false]);
}

#[test]
fn an_edge_is_drained_until_it_is_resumed() {
    let mut world = World::new();
    let epoch = world.state.epoch;
    let edge = "edge-1".parse().expect("id");
    let resume =
        || Command::Fleet(fleet::FleetCommand::ResumeEdge { name: "edge-1".parse().expect("id") });
    assert!(world.ok(person("user:admin"), resume()).is_empty(), "it is not drained");
    for command in [drain("edge-1", 1_000), resume()] {
        let refused = world.refused(person("user:ben"), command);
        assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused:?}");
    }
    world.ok(person("user:admin"), drain("edge-1", 1_000));
    let first_drain = world.state.nodes[&edge].drain.clone().expect("drained");
    assert_eq!(first_drain.started_by, person("user:admin"));
    assert_eq!(
        (first_drain.reason.as_str(), first_drain.deadline),
        ("new kernel", world.now.plus(DurationMs(1_000)))
    );
    world.advance_ms(500);
    world.ok(person("user:admin"), drain("edge-1", 1_000));
    let again = world.state.nodes[&edge].drain.clone().expect("drained");
    assert_eq!(again.deadline, first_drain.deadline.plus(DurationMs(500)), "another deadline");
    world.replace_edge("edge-1", EventHash([9; 32]));
    assert_eq!(world.state.nodes[&edge].drain, Some(again), "a lost disk changes nothing");
    world.ok(person("user:admin"), resume());
    assert_eq!(world.state.nodes[&edge].drain, None);
    assert_eq!(world.state.epoch, epoch, "nobody's configuration changes");
}

#[test]
fn drain_requires_an_enrolled_edge_and_a_bounded_deadline() {
    let mut world = World::new();
    let lake = EventHash([8; 32]);
    world.enroll("lake-1", NodeKind::Lake, None, lake).expect("enrolled");
    for name in ["lake-1", "edge-9"] {
        let refused = world.refused(person("user:admin"), drain(name, 1_000));
        assert!(matches!(refused, Refusal::NotFound { .. }), "{refused:?}");
    }
    let refused = world.refused(person("user:admin"), drain("edge-1", DRAIN_DURATION_MAX.0 + 1));
    assert!(matches!(refused, Refusal::Invalid(_)), "{refused:?}");
    world.ok(person("user:admin"), drain("edge-1", DRAIN_DURATION_MAX.0));
}
