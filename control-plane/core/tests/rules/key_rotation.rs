//! Tests of the steps of a key rotation (C6).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::fleet::FleetCommand;
use writ_control_core::key_rotation::{KeyCommand, OVERLAP_MIN};
use writ_control_core::{ActorName, Command, EventHash, NodeKind, Refusal};
use writ_model::DurationMs;
use writ_model::config::TokenKey;

use crate::invitations::issue_token;
use crate::world::{World, person};

const ADMIN: &str = "user:admin";

fn stage(id: &str) -> Command {
    let token_key = TokenKey { id: id.into(), ed25519_public: vec![2; 32] };
    let step = KeyCommand::Stage { token_key, ca: EventHash([2; 32]), overlap: OVERLAP_MIN };
    ClusterCommand::Keys(step).into()
}

fn activate(id: &str) -> Command {
    let step = KeyCommand::Activate { token_key_id: id.into(), overlap: OVERLAP_MIN };
    ClusterCommand::Keys(step).into()
}

fn retire() -> Command {
    ClusterCommand::Keys(KeyCommand::Retire).into()
}

fn trusted_key_ids(world: &World) -> Vec<&str> {
    world.state.token_keys.iter().map(|key| key.id.as_str()).collect()
}

#[test]
fn the_previous_key_is_trusted_until_the_overlap_ends() {
    let mut world = World::new();
    assert!(matches!(world.refused(person("user:ben"), stage("t2")), Refusal::Forbidden { .. }));
    for command in [stage("abandoned"), stage("t2"), activate("t2")] {
        world.ok(person(ADMIN), command);
    }
    assert_eq!(trusted_key_ids(&world), ["t1", "t2"]);
    for early in [ActorName::System, person("user:ben")] {
        assert!(matches!(world.refused(early, retire()), Refusal::Forbidden { .. }));
    }
    world.ok(person(ADMIN), stage("t3"));
    world.advance_ms(OVERLAP_MIN.0);
    world.ok(ActorName::System, retire());
    assert_eq!(trusted_key_ids(&world), ["t2", "t3"]);
    assert!(world.ok(person(ADMIN), retire()).is_empty());
}

#[test]
fn a_second_rotation_does_not_extend_the_overlap_of_the_first() {
    let mut world = World::new();
    for id in ["t2", "t3", "t4"] {
        world.ok(person(ADMIN), stage(id));
        world.ok(person(ADMIN), activate(id));
        world.advance_ms(OVERLAP_MIN.0 / 4);
    }

    // Each generation is trusted until its own end, and no longer.
    for trusted in [&["t2", "t3", "t4"][..], &["t3", "t4"], &["t4"]] {
        assert!(matches!(world.refused(ActorName::System, retire()), Refusal::Forbidden { .. }));
        world.advance_ms(OVERLAP_MIN.0 / 4);
        assert_eq!(world.state.log.keys.next_retirement(), Some(world.now));
        world.ok(ActorName::System, retire());
        assert_eq!(trusted_key_ids(&world), trusted);
    }
    assert_eq!(world.state.log.keys.next_retirement(), None);
}

#[test]
fn keys_that_a_removed_node_may_hold_are_never_activated() {
    let mut world = World::new();
    let hash = EventHash([7; 32]);
    let expires_at = world.now.plus(DurationMs(60_000));
    world.ok(ActorName::System, ClusterCommand::InviteNode { hash, expires_at }.into());
    world.ok(person(ADMIN), stage("t2"));
    world.ok(person(ADMIN), ClusterCommand::RemoveNode { id: 2 }.into());
    assert!(matches!(world.refused(person(ADMIN), activate("t2")), Refusal::Conflict(_)));
    assert_eq!(world.state.log.keys.exposed_to, [2].into());
    assert!(world.state.log.nodes.invitations.contains_key(&hash));

    for command in [stage("t3"), activate("t3"), retire()] {
        world.ok(person(ADMIN), command);
    }
    assert_eq!(trusted_key_ids(&world), ["t3"]);
    assert!(world.state.log.keys.exposed_to.is_empty());
    let join = ClusterCommand::JoinNode { hash, address: "thief:1".into(), highest_node_id: 2 };
    assert!(matches!(world.refused(ActorName::System, join.into()), Refusal::JoinToken(_)));
}

#[test]
fn an_early_end_or_a_restore_ends_the_overlap_and_voids_join_tokens() {
    let restore = Command::Fleet(FleetCommand::GoOnFromCopy);
    let ends = [
        (0, person(ADMIN), retire(), true),
        (0, ActorName::System, restore, true),
        (OVERLAP_MIN.0, ActorName::System, retire(), false),
    ];
    for (after_ms, actor, end, voids) in ends {
        let mut world = World::new();
        world.ok(person(ADMIN), stage("t2"));
        world.ok(person(ADMIN), activate("t2"));
        world.advance_ms(after_ms);
        let join_token = world.join_token(NodeKind::Lake, None, EventHash([8; 32]), None);
        world.ok(person(ADMIN), join_token);
        world.ok(actor, end);
        assert_eq!(
            (trusted_key_ids(&world), world.state.join_tokens.is_empty()),
            (vec!["t2"], voids)
        );
    }
}

#[test]
fn the_default_overlap_outlasts_every_issued_token() {
    let mut world = World::new();
    let login = DurationMs(3_600_000);
    let day = DurationMs(86_400_000);
    assert_eq!(world.state.min_overlap_covering_tokens(world.now, login), login);
    world.ok(person(ADMIN), issue_token("service:batch", world.now.plus(day)));
    assert_eq!(world.state.min_overlap_covering_tokens(world.now, login), day);
}
