//! Tests that the tokens and invitations an administrator issued end when she loses that role (C6).

use writ_control_core::{Command, EventHash, NodeKind, Refusal, identity};

use crate::alone::{change, stand_for, trusts};
use crate::invitations::{id, set_groups};
use crate::passwords::set;
use crate::world::*;

const TOKEN: EventHash = EventHash([9; 32]);

/// The ways in which Ada can lose the administrator role.
const WAYS: [fn() -> Command; 2] = [
    || Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:ada") }),
    || set_groups("user:ada", &["developers"]),
];

/// Returns a world after running `gives` and then the command `way`, if any.
fn after(gives: impl Fn(&mut World), way: Option<&fn() -> Command>) -> World {
    let mut world = World::with_two_administrators();
    gives(&mut world);
    if let Some(way) = way {
        world.ok(person("user:admin"), way());
    }
    world
}

#[test]
fn a_join_token_ends_with_who_gave_it() {
    let prod = || Some("prod".parse().expect("id"));
    let gives = |world: &mut World| {
        let token = world.join_token(NodeKind::Edge, prod(), TOKEN, None);
        world.approved(person("user:ada"), "user:admin", token);
    };
    let enroll = || enroll_command("edge-2", NodeKind::Edge, prod(), TOKEN);
    after(gives, None).ok(node("edge-2"), enroll());
    for way in &WAYS {
        let refused = after(gives, Some(way)).refused(node("edge-2"), enroll());
        assert!(matches!(refused, Refusal::JoinToken(_)), "{refused}");
    }
}

#[test]
fn an_invitation_ends_with_who_gave_it() {
    let gives = |world: &mut World| drop(world.invite("user:ada", "user:dana", 1));
    after(gives, None).redeem("user:dana", 1).expect("control");
    for way in &WAYS {
        let refused = after(gives, Some(way)).redeem("user:dana", 1);
        assert!(matches!(refused, Err(Refusal::Invitation(_))), "{refused:?}");
    }
}

#[test]
fn a_way_to_log_in_is_not_opened_for_who_has_left() {
    let gives = |world: &mut World| drop(world.ok(person("user:ada"), trusts("ada's own")));
    let confirm = |world: &World| stand_for(&change(world));
    let mut world = after(gives, None);
    world.ok(person("user:admin"), confirm(&world));
    for way in &WAYS {
        let mut world = after(gives, Some(way));
        let refused = world.refused(person("user:admin"), confirm(&world));
        assert!(matches!(refused, Refusal::Conflict(_)), "{refused}");
    }
}

#[test]
fn the_passwords_that_somebody_may_know_are_listed() {
    let mut world = World::with_two_administrators();
    world.approved(person("user:admin"), "user:ada", set("service:batch", 1, b"a"));
    world.approved(person("user:ada"), "user:admin", set("service:batch", 1, b"b"));
    let batch = id("service:batch");
    assert_eq!(world.state.passwords_set_by(&id("user:ada")), [(&batch, 2)]);
    assert_eq!(world.state.passwords_set_by(&id("user:dana")), []);
}
