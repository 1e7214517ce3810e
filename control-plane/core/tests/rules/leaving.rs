//! Tests that the tokens and invitations an administrator issued end when she loses that role (C6).

use writ_control_core::{Command, EventHash, NodeKind, Refusal, identity};

use crate::alone::trust_ca;
use crate::invitations::{id, issue_token, set_groups};
use crate::passwords::set_password;
use crate::world::*;

const TOKEN: EventHash = EventHash([9; 32]);

/// The ways in which Ada can lose the administrator role.
const WAYS: [fn() -> Command; 2] = [
    || Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:ada") }),
    || set_groups("user:ada", &["developers"]),
];

/// Returns a world after running `gives` and then the command `way`, if any.
fn world_after(gives: impl Fn(&mut World), way: Option<&fn() -> Command>) -> World {
    let mut world = World::with_two_administrators();
    gives(&mut world);
    if let Some(way) = way
        && world.try_run(person(BOB), way()).is_err()
    {
        world.run_approved(person(BOB), ADA, way());
    }
    world
}

#[test]
fn join_token_is_void_once_its_issuer_is_no_longer_an_administrator() {
    let prod = || Some("prod".parse().expect("id"));
    let gives = |world: &mut World| {
        let token = world.join_token(NodeKind::Edge, prod(), TOKEN, None);
        world.run_approved(person("user:ada"), BOB, token);
    };
    let enroll = || enroll_command("edge-2", NodeKind::Edge, prod(), TOKEN);
    world_after(gives, None).ok(node("edge-2"), enroll());
    for way in &WAYS {
        let refused = world_after(gives, Some(way)).refused(node("edge-2"), enroll());
        assert!(matches!(refused, Refusal::JoinToken(_)), "{refused}");
    }
}

#[test]
fn invitation_is_void_once_its_issuer_is_no_longer_an_administrator() {
    let gives = |world: &mut World| {
        drop(world.run_approved(person(ADA), BOB, world.invitation("user:dana", 1)))
    };
    world_after(gives, None).redeem("user:dana", 1).expect("control");
    for way in &WAYS {
        let refused = world_after(gives, Some(way)).redeem("user:dana", 1);
        assert!(matches!(refused, Err(Refusal::Invitation(_))), "{refused:?}");
    }
}

#[test]
fn change_cannot_be_approved_once_its_author_is_no_longer_an_administrator() {
    let change = trust_ca("ada's own");
    let request = World::with_two_administrators().propose(&person(ADA), &change);
    let gives = |world: &mut World| drop(world.propose(&person(ADA), &change));
    world_after(gives, None).ok(person(BOB), approve(&request, &change));
    for way in &WAYS {
        let refused =
            world_after(gives, Some(way)).refused(person(BOB), approve(&request, &change));
        assert!(refused.to_string().contains(ADA), "{refused}");
    }
}

#[test]
fn service_token_is_revoked_once_its_issuer_is_no_longer_an_administrator() {
    let gives = |world: &mut World| {
        drop(world.run_approved(
            person(ADA),
            BOB,
            issue_token("service:batch", world.now.plus(writ_model::DurationMs(1))),
        ))
    };
    assert_eq!(world_after(gives, None).state.credentials.tokens.outstanding.size(), 1);
    for way in &WAYS {
        assert!(world_after(gives, Some(way)).state.credentials.tokens.outstanding.is_empty());
    }
}

#[test]
fn service_passwords_that_a_user_set_are_listed_for_rotation() {
    let mut world = World::with_two_administrators();
    world.run_approved(person(BOB), "user:ada", set_password("service:batch", 1, b"a"));
    world.run_approved(person("user:ada"), BOB, set_password("service:batch", 1, b"b"));
    let listed = |who| world.state.credentials_to_replace(&id(who), world.now);
    assert!(matches!(&listed(ADA)[..], [only] if only.contains("password 2 of service:batch")));
    assert!(listed("user:dana").is_empty());
}
