//! Tests that the tokens and invitations an administrator issued end when she loses that role (C6).

use writ_control_core::{Command, EventHash, NodeKind, Refusal, identity};

use crate::alone::trusts;
use crate::invitations::{id, issue_token, set_groups};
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
    if let Some(way) = way
        && world.try_run(person(BOB), way()).is_err()
    {
        world.approved(person(BOB), ADA, way());
    }
    world
}

#[test]
fn a_join_token_ends_with_who_gave_it() {
    let prod = || Some("prod".parse().expect("id"));
    let gives = |world: &mut World| {
        let token = world.join_token(NodeKind::Edge, prod(), TOKEN, None);
        world.approved(person("user:ada"), BOB, token);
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
    let gives = |world: &mut World| {
        drop(world.approved(person(ADA), BOB, world.invitation("user:dana", 1)))
    };
    after(gives, None).redeem("user:dana", 1).expect("control");
    for way in &WAYS {
        let refused = after(gives, Some(way)).redeem("user:dana", 1);
        assert!(matches!(refused, Err(Refusal::Invitation(_))), "{refused:?}");
    }
}

#[test]
fn a_change_is_not_made_for_an_author_who_has_left() {
    let change = trusts("ada's own");
    let request = World::with_two_administrators().propose(&person(ADA), &change);
    let gives = |world: &mut World| drop(world.propose(&person(ADA), &change));
    after(gives, None).ok(person(BOB), approve(&request, &change));
    for way in &WAYS {
        let refused = after(gives, Some(way)).refused(person(BOB), approve(&request, &change));
        assert!(refused.to_string().contains(ADA), "{refused}");
    }
}

#[test]
fn a_services_token_ends_when_its_issuer_leaves() {
    let gives = |world: &mut World| {
        drop(world.approved(
            person(ADA),
            BOB,
            issue_token("service:batch", world.now.plus(writ_model::DurationMs(1))),
        ))
    };
    assert_eq!(after(gives, None).state.credentials.tokens.given.len(), 1);
    for way in &WAYS {
        assert!(after(gives, Some(way)).state.credentials.tokens.given.is_empty());
    }
}

#[test]
fn the_passwords_that_somebody_may_know_are_listed() {
    let mut world = World::with_two_administrators();
    world.approved(person(BOB), "user:ada", set("service:batch", 1, b"a"));
    world.approved(person("user:ada"), BOB, set("service:batch", 1, b"b"));
    let listed = |who| world.state.credentials_to_replace(&id(who), world.now);
    assert!(matches!(&listed(ADA)[..], [only] if only.contains("password 2 of service:batch")));
    assert!(listed("user:dana").is_empty());
}
