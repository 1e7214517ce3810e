//! Tests of invitations, including those that need a second administrator (C6).

use writ_control_core::identity::invitation::{INVITATION_VALID_MAX, IssuedToken, LOGIN_KEY_VALID};
use writ_control_core::{Command, Event, EventHash, Refusal, approvals, identity, invitation_name};
use writ_model::config::TokenKey;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use crate::world::*;

pub(crate) fn id(text: &str) -> PrincipalId {
    text.parse().expect("id")
}

fn hash(number: u8) -> EventHash {
    EventHash([number; 32])
}

fn key(number: u8) -> TokenKey {
    TokenKey { id: format!("k{number}"), ed25519_public: vec![number; 32] }
}

pub(crate) fn set_groups(who: &str, groups: &[&str]) -> Command {
    let groups = groups.iter().map(|g| g.parse().expect("group")).collect();
    Command::Identity(identity::IdentityCommand::SetGroups { id: id(who), groups })
}

pub(crate) fn issue_token(who: &str, expires_at: Timestamp) -> Command {
    let (id, principal, audience) = ("tok-1".to_owned(), id(who), "lake".to_owned());
    Command::Identity(identity::IdentityCommand::IssueToken {
        token: IssuedToken { id, principal, audience, expires_at, delegation: None },
    })
}

fn vote(approval: &str) -> Command {
    Command::Approvals(approvals::ApprovalCommand::Vote {
        authenticated_at: None,
        id: approval.parse().expect("id"),
        approve: true,
        sessions: None,
        reason: String::new(),
        follow_up: "apr-next".parse().expect("id"),
    })
}

pub(crate) fn confirm(number: u8) -> Command {
    Command::Identity(identity::IdentityCommand::ConfirmInvitation {
        invitation: invitation_name(&hash(number)),
    })
}

impl World {
    pub(crate) fn invite(&mut self, by: &str, who: &str, number: u8) -> Vec<Event> {
        let expires_at = self.now.plus(DurationMs(60_000));
        self.ok(
            person(by),
            Command::Identity(identity::IdentityCommand::Invite {
                hash: hash(number),
                principal: id(who),
                expires_at,
            }),
        )
    }

    pub(crate) fn redeem(&mut self, who: &str, number: u8) -> Result<Vec<Event>, Refusal> {
        let command = Command::Identity(identity::IdentityCommand::UseInvitation {
            hash: hash(number),
            key: key(number),
        });
        self.try_run(person(who), command)
    }

    fn keys(&self, who: &str) -> Vec<TokenKey> {
        let keys = self.state.login_keys(&id(who), self.now);
        keys.into_iter().map(|login| login.key.clone()).collect()
    }

    /// Returns a world with two administrators who have login keys: `user:admin` and `user:ada`.
    pub(crate) fn with_two_administrators() -> Self {
        let mut world = Self::new();
        let ada = principal("user:ada", &["admins"], None);
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::AddPrincipal { principal: ada }),
        );
        for (who, number) in [("user:admin", 101), ("user:ada", 102)] {
            world.invite("user:admin", who, number);
            world.redeem(who, number).expect("the first ones stand for themselves");
        }
        world
    }
}

#[test]
fn an_invitation_works_once_in_time_and_for_whom_it_names() {
    let mut world = World::new();
    world.invite("user:admin", "user:dana", 1);
    assert!(matches!(world.redeem("user:ben", 1), Err(Refusal::Invitation(_))), "somebody else's");
    assert!(matches!(world.redeem("user:dana", 2), Err(Refusal::Invitation(_))), "made up");
    world.redeem("user:dana", 1).expect("redeemed");
    assert_eq!(world.keys("user:dana"), [key(1)]);
    assert!(matches!(world.redeem("user:dana", 1), Err(Refusal::Invitation(_))), "twice");
    world.invite("user:admin", "user:dana", 3);
    world.later(60_000);
    assert!(matches!(world.redeem("user:dana", 3), Err(Refusal::Invitation(_))), "too late");
    world.later(LOGIN_KEY_VALID.0);
    assert_eq!(world.keys("user:dana"), [], "a key ends too");
}

#[test]
fn only_administrators_in_person_invite_and_only_people() {
    let mut world = World::new();
    let expires_at = Timestamp(world.now.0 + 1);
    let invite = |who: &str, expires_at| {
        let principal = id(who);
        Command::Identity(identity::IdentityCommand::Invite {
            hash: hash(1),
            principal,
            expires_at,
        })
    };
    world.refused(person("user:ben"), invite("user:dana", expires_at));
    world.ok(person("user:admin"), set_groups("service:batch", &["admins"]));
    world.refused(person("service:batch"), invite("user:dana", expires_at));
    for who in ["agent:copilot", "service:batch", "user:nobody"] {
        world.refused(person("user:admin"), invite(who, expires_at));
    }
    let late = world.now.plus(DurationMs(INVITATION_VALID_MAX.0 + 1));
    world.refused(person("user:admin"), invite("user:dana", late));
}

#[test]
fn whoever_was_disabled_needs_a_new_invitation() {
    let mut world = World::new();
    world.invite("user:admin", "user:dana", 1);
    world.redeem("user:dana", 1).expect("redeemed");
    world.invite("user:admin", "user:dana", 2);
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:dana") }),
    );
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::EnablePrincipal { id: id("user:dana") }),
    );
    assert_eq!(world.keys("user:dana"), []);
    assert!(matches!(world.redeem("user:dana", 2), Err(Refusal::Invitation(_))));
}

#[test]
fn an_approver_takes_two_administrators_once_there_are_two() {
    let mut world = World::new();
    world.invite("user:admin", "user:ben", 1);
    world.redeem("user:ben", 1).expect("control: there is only one administrator");
    let mut world = World::with_two_administrators();
    world.invite("user:ada", "user:dana", 2);
    world.redeem("user:dana", 2).expect("control: a developer decides nothing for others");
    world.invite("user:ada", "user:ben", 3);
    assert!(matches!(world.redeem("user:ben", 3), Err(Refusal::Unconfirmed { .. })));
    world.refused(person("user:ada"), confirm(3));
    world.refused(person("user:ben"), confirm(3));
    world.ok(person("user:admin"), confirm(3));
    world.redeem("user:ben", 3).expect("two stand for it");
    assert_eq!(world.ok(person("user:admin"), confirm(3)), [], "again is nothing new");
}

/// Tries each way in which one administrator could act as two approvers.
#[test]
fn one_administrator_meets_no_quorum_of_two_by_making_people() {
    let mut world = World::with_two_administrators();
    let ada = || person("user:ada");
    let mut two = request("user:dana", &[]);
    two.quorum = 2;
    world.request("apr-1", two);
    // People who decide nothing when they get in, and are made approvers then.
    for (who, number) in [("user:f1", 1), ("user:f2", 2)] {
        world.ok(
            ada(),
            Command::Identity(identity::IdentityCommand::AddPrincipal {
                principal: principal(who, &[], None),
            }),
        );
        world.invite("user:ada", who, number);
        world.redeem(who, number).expect("redeemed");
        world.approved(ada(), "user:admin", set_groups(who, &["dba", "admins"]));
        let refused = world.refused(person(who), vote("apr-1"));
        assert!(matches!(refused, Refusal::Unconfirmed { .. }), "{refused}");
    }
    assert!(world.state.login_stands(&id("user:f1"), world.now).is_err(), "no new session either");
    // They stand for nobody, and nobody whom they invite is let in by ada's word alone.
    world.refused(person("user:f1"), confirm(2));
    let expires_at = world.now.plus(DurationMs(1));
    let invite = Command::Identity(identity::IdentityCommand::Invite {
        hash: hash(9),
        principal: id("user:ben"),
        expires_at,
    });
    world.refused(person("user:f1"), invite);
    // An approver taken out of the group, let in on ada's machine, and put back.
    world.ok(ada(), set_groups("user:carol", &[]));
    world.invite("user:ada", "user:carol", 3);
    world.redeem("user:carol", 3).expect("redeemed");
    world.approved(ada(), "user:admin", set_groups("user:carol", &["dba"]));
    world.refused(person("user:carol"), vote("apr-1"));
    // Programs.
    let service = principal("service:approver", &["dba"], None);
    world.approved(
        ada(),
        "user:admin",
        identity::IdentityCommand::AddPrincipal { principal: service }.into(),
    );
    world.refused(person("service:approver"), vote("apr-1"));
    // Control: the other administrator stands for one of them, and ben is who he always was.
    world.ok(person("user:admin"), confirm(1));
    world.ok(person("user:f1"), vote("apr-1"));
    let granted = world.ok(person("user:ben"), vote("apr-1"));
    assert!(granted.iter().any(|e| matches!(e, Event::ApprovalGranted { .. })), "{granted:?}");
}

#[test]
fn an_agent_has_no_group_that_its_person_lacks() {
    let mut world = World::new();
    let decides = |world: &World| world.state.is_member(&id("agent:copilot"), &["dba"]);
    assert!(
        world.state.principals[&id("agent:copilot")].groups.iter().any(|g| g.as_str() == "dba")
    );
    assert!(!decides(&world));
    world.ok(person("user:admin"), set_groups("user:dana", &["dba"]));
    assert!(decides(&world), "control: both are in it");
}

#[test]
fn tokens_of_programs_are_for_who_answers_for_them() {
    let mut world = World::new();
    let sub = principal("agent:sub", &[], Some("agent:copilot"));
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal: sub }),
    );
    let issue = |who: &str| issue_token(who, Timestamp(9));
    for (by, whose, may) in [
        ("user:dana", "agent:copilot", true),
        ("user:admin", "agent:copilot", false),
        ("user:ben", "agent:copilot", false),
        ("agent:copilot", "agent:copilot", false),
        // Whoever puts an agent in front of another's acts for that person no more than before.
        ("user:admin", "agent:sub", false),
        ("user:dana", "agent:sub", true),
        ("user:admin", "service:batch", true),
        ("user:dana", "service:batch", false),
        ("service:batch", "service:batch", false),
        ("user:admin", "user:dana", false),
        ("user:dana", "user:dana", false),
    ] {
        let got = world.try_run(person(by), issue(whose));
        assert_eq!(got.is_ok(), may, "{by} for {whose}: {got:?}");
    }
}
