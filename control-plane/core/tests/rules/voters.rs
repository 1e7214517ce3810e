//! Tests of which votes count (C4). A vote does not count if the voter could be the requester or
//! has lost the right to approve.

use writ_control_core::identity::holders::ASSUMED_SESSION_LIFETIME;
use writ_control_core::{Command, Refusal, identity};

use crate::invitations::{confirm_key, id, issue_token, set_groups};
use crate::passwords::{remove, set_password};
use crate::world::*;

/// Submits a request from the service, and has `who` approve it.
fn try_approve(world: &mut World, who: &str) -> Result<(), Refusal> {
    let number = world.log.len();
    let mut asked = request("service:batch", &[]);
    asked.idempotency_key = format!("st-{number}");
    let id = world.request(&format!("apr-{number}"), asked);
    world.try_run(person(who), vote(&id, true)).map(drop)
}

fn world_with_admin_approver() -> World {
    let mut world = World::new();
    world.ok(person("user:admin"), set_groups("user:admin", &["admins", "dba"]));
    try_approve(&mut world, "user:admin").expect("control: she gave it nothing");
    world
}

#[test]
fn issuer_of_a_service_token_cannot_approve_the_services_requests() {
    let mut world = world_with_admin_approver();
    world.ok(person("user:admin"), issue_token("service:batch", world.now));
    assert!(matches!(try_approve(&mut world, "user:admin"), Err(Refusal::NotAnApprover(..))));
    try_approve(&mut world, "user:ben").expect("control: another approver");
    // The token is over; a session that it opened may not be.
    world.advance_ms(ASSUMED_SESSION_LIFETIME.0 - 1);
    assert!(matches!(try_approve(&mut world, "user:admin"), Err(Refusal::NotAnApprover(..))));
    world.advance_ms(1);
    try_approve(&mut world, "user:admin").expect("not for ever");
}

#[test]
fn setter_of_a_service_password_cannot_approve_the_services_requests() {
    let mut world = world_with_admin_approver();
    world.ok(person("user:admin"), set_password("service:batch", 1, b"sealed"));
    world.advance_ms(2 * ASSUMED_SESSION_LIFETIME.0);
    assert!(matches!(try_approve(&mut world, "user:admin"), Err(Refusal::NotAnApprover(..))));
    world.ok(person("user:admin"), remove("service:batch", 1));
    assert!(matches!(try_approve(&mut world, "user:admin"), Err(Refusal::NotAnApprover(..))));
    world.advance_ms(ASSUMED_SESSION_LIFETIME.0);
    try_approve(&mut world, "user:admin").expect("not for ever");
}

#[test]
fn issuer_of_a_service_token_cannot_approve_requests_of_the_services_agent() {
    let mut world = world_with_admin_approver();
    let agent = principal("agent:of-batch", &[], Some("service:batch"));
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal: agent }),
    );
    world.ok(person("user:admin"), issue_token("service:batch", world.now));
    let asked = world.request("apr-agent", request("agent:of-batch", &[]));
    let refused = world.refused(person("user:admin"), vote(&asked, true));
    assert!(matches!(refused, Refusal::NotAnApprover(..)), "{refused}");
    assert!(world.state.is_member(&id("user:admin"), &["dba"]), "control");
}

/// The administrator could have logged in as the invited user.
#[test]
fn an_inviter_and_the_users_with_her_unconfirmed_keys_count_as_one_person() {
    for is_held in [true, false] {
        let mut world = World::with_one_administrator();
        world.ok(person(ADA), set_groups(ADA, &["admins", "dba"]));
        world.ok(person(ADA), set_groups("user:ben", &[]));
        let users = [("user:dana", 1), ("user:ben", 2)];
        users.iter().for_each(|(who, number)| drop(world.invite(ADA, who, *number)));
        let mut world = world.with_bob_logged_in();
        for (who, number) in users {
            world.redeem(who, number).expect("a new user");
            if !is_held {
                world.ok(person(BOB), confirm_key(who, number));
            }
            let promotion = set_groups(who, &["admins", "dba"]);
            let shown = world.propose(&person(ADA), &promotion);
            assert_eq!(
                world.state.approvals[&shown]
                    .request
                    .reason
                    .contains("user:ada had the invitation inv-"),
                is_held
            );
            world.run_approved(person(ADA), BOB, promotion);
        }
        for (requester, voters) in [
            ("user:dana", &[ADA][..]),
            (ADA, &["user:dana"]),
            ("user:carol", &["user:dana", "user:ben"]),
        ] {
            let mut world = world.clone();
            let asked = world.request(
                "apr-1",
                writ_control_core::ApprovalRequest { quorum: 2, ..request(requester, &[]) },
            );
            let voted = voters
                .iter()
                .try_for_each(|who| world.try_run(person(who), vote(&asked, true)).map(drop));
            assert_eq!(voted.is_err(), is_held, "{requester}: {voted:?}");
        }
    }
}

#[test]
fn the_bootstrap_account_and_an_administrator_count_as_one_inviter() {
    let mut world = World::new();
    world.ok(
        person("user:admin"),
        identity::IdentityCommand::AddPrincipal { principal: principal(ADA, &["admins"], None) }
            .into(),
    );
    world.invite(ADA, "user:dana", 1);
    world.redeem("user:dana", 1).expect("a new user");
    let asked = world.request("apr-1", request("user:dana", &[]));
    world.clone().ok(person("user:ben"), vote(&asked, true));

    world.invite("user:admin", "user:ben", 2);
    world.redeem("user:ben", 2).expect("a new key");
    world.refused(person("user:ben"), vote(&asked, true));
}

#[test]
fn an_inviter_holds_what_the_invited_account_issues_until_its_key_is_confirmed() {
    const DANA: &str = "user:dana";
    let mut world = World::with_one_administrator();
    world.ok(person(ADA), set_groups(ADA, &["admins", "dba"]));
    world.ok(person(ADA), set_groups(DANA, &["admins"]));
    world.invite(ADA, DANA, 1);
    world.redeem(DANA, 1).expect("a new user");
    world.ok(person(DANA), set_password("service:batch", 1, b"sealed"));
    let mut world = world.with_bob_logged_in();

    let mut control = world.clone();
    control.ok(person(BOB), confirm_key(DANA, 1));
    try_approve(&mut control, ADA).expect("control: only Dana has the key");

    world.ok(person(DANA), identity::IdentityCommand::EndTokens { id: id(DANA) }.into());
    world.advance_ms(5 * ASSUMED_SESSION_LIFETIME.0);
    assert!(matches!(try_approve(&mut world, ADA), Err(Refusal::NotAnApprover(..))));
}

/// A named change that invalidates a vote, even if the voter's rights are restored afterwards.
type Way = (&'static str, fn(&mut World));

const WAYS: [Way; 3] = [
    ("disabled", |world| {
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:ben") }),
        );
    }),
    ("disabled and enabled again", |world| {
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:ben") }),
        );
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::EnablePrincipal { id: id("user:ben") }),
        );
    }),
    ("out of the group", |world| {
        world.ok(person("user:admin"), set_groups("user:ben", &[]));
    }),
];

#[test]
fn vote_stops_counting_when_the_voter_loses_eligibility() {
    for (way, end) in WAYS {
        let mut world = World::new();
        let eve = principal("user:eve", &["dba"], None);
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::AddPrincipal { principal: eve }),
        );
        let mut two = request("user:dana", &[]);
        two.quorum = 2;
        let asked = world.request("apr-1", two);
        world.ok(person("user:ben"), vote(&asked, true));
        end(&mut world);
        let events = world.ok(person("user:carol"), vote(&asked, true));
        assert_eq!(kinds(&events), ["approval_voted"], "{way}");
        let events = world.ok(person("user:eve"), vote(&asked, true));
        assert_eq!(kinds(&events), ["approval_voted", "approval_granted"], "{way}");
        world.ok(node("edge-1"), use_grant(&asked));
    }
}

#[test]
fn grant_is_unusable_after_its_approver_loses_eligibility() {
    for (way, end) in WAYS {
        let mut world = World::new();
        let asked = world.request("apr-1", request("user:dana", &[]));
        world.ok(person("user:ben"), vote(&asked, true));
        end(&mut world);
        let refused = world.refused(node("edge-1"), use_grant(&asked));
        assert!(matches!(refused, Refusal::NotCovered(..)), "{way}: {refused}");
    }
}

#[test]
fn re_enabled_approver_can_vote_again() {
    let mut world = World::new();
    let mut two = request("user:dana", &[]);
    two.quorum = 2;
    let asked = world.request("apr-1", two);
    world.ok(person("user:ben"), vote(&asked, true));
    WAYS[1].1(&mut world);
    world.ok(person("user:ben"), vote(&asked, true));
    world.refused(person("user:ben"), vote(&asked, true));
    let events = world.ok(person("user:carol"), vote(&asked, true));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
}
