//! Tests of invitations, including those that need a second administrator (C6).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::identity::invitation::{INVITATION_LIFETIME_MAX, LOGIN_KEY_LIFETIME};
use writ_control_core::{ActorName, Command, Event, EventHash, IssuedToken, Refusal, identity};
use writ_model::config::{TokenKey, login_key_fingerprint};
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

/// Returns the command that confirms the key from invitation `number`.
pub(crate) fn confirm_key(who: &str, number: u8) -> Command {
    let fingerprint = login_key_fingerprint(&key(number).ed25519_public);
    identity::IdentityCommand::ConfirmLoginKey {
        id: id(who),
        fingerprint,
        is_single_sign_on: false,
    }
    .into()
}

pub(crate) fn set_groups(who: &str, groups: &[&str]) -> Command {
    let groups = groups.iter().map(|g| g.parse().expect("group")).collect();
    Command::Identity(identity::IdentityCommand::SetGroups { id: id(who), groups })
}

pub(crate) fn issue_token(who: &str, expires_at: Timestamp) -> Command {
    let principal = id(who);
    let id = "tok-1".to_owned();
    let audience = "lake".to_owned();
    Command::Identity(identity::IdentityCommand::IssueToken {
        token: IssuedToken { id, principal, audience, expires_at, delegation: None },
    })
}

impl World {
    pub(crate) fn invitation(&self, who: &str, number: u8) -> Command {
        let expires_at = self.now.plus(DurationMs(60_000));
        identity::IdentityCommand::Invite { hash: hash(number), principal: id(who), expires_at }
            .into()
    }

    pub(crate) fn invite(&mut self, by: &str, who: &str, number: u8) -> Vec<Event> {
        self.ok(person(by), self.invitation(who, number))
    }

    pub(crate) fn redeem(&mut self, who: &str, number: u8) -> Result<Vec<Event>, Refusal> {
        let command = Command::Identity(identity::IdentityCommand::UseInvitation {
            hash: hash(number),
            key: key(number),
        });
        self.try_run(person(who), command)
    }

    /// Redeems an invitation from the bootstrap account, and confirms the key on a control plane machine.
    pub(crate) fn redeem_and_confirm(&mut self, who: &str, number: u8) {
        self.redeem(who, number).expect("the rule is off");
        self.ok(ActorName::System, confirm_key(who, number));
    }

    fn keys(&self, who: &str) -> Vec<TokenKey> {
        let keys = self.state.valid_login_keys(&id(who), self.now);
        keys.into_iter().map(|login| login.key.clone()).collect()
    }

    /// Returns a world in which the rule is off: Ada has logged in, and Bob is only invited.
    pub(crate) fn with_one_administrator() -> Self {
        let mut world = Self::new();
        for (who, number) in [(ADA, 101), (BOB, 102)] {
            let principal = principal(who, &["admins"], None);
            world.ok(
                person("user:admin"),
                identity::IdentityCommand::AddPrincipal { principal }.into(),
            );
            world.invite("user:admin", who, number);
        }
        world.redeem_and_confirm(ADA, 101);
        world
    }

    /// Logs Bob in, which turns the rule on.
    pub(crate) fn with_bob_logged_in(mut self) -> Self {
        self.redeem_and_confirm(BOB, 102);
        self
    }

    pub(crate) fn with_two_administrators() -> Self {
        Self::with_one_administrator().with_bob_logged_in()
    }
}

#[test]
fn invitation_is_single_use_expires_and_is_bound_to_its_user() {
    let mut world = World::new();
    world.invite("user:admin", "user:dana", 1);
    assert!(matches!(world.redeem("user:ben", 1), Err(Refusal::Invitation(_))), "somebody else's");
    assert!(matches!(world.redeem("user:dana", 2), Err(Refusal::Invitation(_))), "made up");
    world.redeem("user:dana", 1).expect("redeemed");
    assert_eq!(world.keys("user:dana"), [key(1)]);
    assert!(matches!(world.redeem("user:dana", 1), Err(Refusal::Invitation(_))), "twice");
    world.invite("user:admin", "user:dana", 3);
    world.advance_ms(60_000);
    assert!(matches!(world.redeem("user:dana", 3), Err(Refusal::Invitation(_))), "too late");
    world.advance_ms(LOGIN_KEY_LIFETIME.0);
    assert_eq!(world.keys("user:dana"), [], "a key ends too");
}

#[test]
fn only_human_administrators_can_invite_and_only_users_can_be_invited() {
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
    let late = world.now.plus(DurationMs(INVITATION_LIFETIME_MAX.0 + 1));
    world.refused(person("user:admin"), invite("user:dana", late));
}

#[test]
fn disabling_a_user_voids_their_login_keys_and_invitations() {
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
fn agent_is_a_group_member_only_if_its_sponsor_is() {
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
fn only_sponsors_issue_agent_tokens_and_only_admins_issue_service_tokens() {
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

#[test]
fn an_invitation_from_before_the_rule_admits_only_a_new_user_with_open_groups() {
    let mut world = World::with_one_administrator();
    for (who, number) in [(BOB, 1), ("user:ben", 2), ("user:dana", 3), ("user:dana", 4)] {
        world.invite(ADA, who, number);
    }
    let mut world = world.with_bob_logged_in();
    world.redeem("user:dana", 3).expect("a new developer");
    // Bob is last, because he cannot approve Ada's requests once she may have a key of his.
    for (who, number) in [("user:ben", 2), ("user:dana", 4), (BOB, 1)] {
        assert!(matches!(world.redeem(who, number), Err(Refusal::Invitation(_))), "{who}");
        world.run_approved(person(ADA), BOB, world.invitation(who, number + 10));
        world.redeem(who, number + 10).expect("the control: an approved invitation");
    }
}

#[test]
fn login_key_of_small_order_is_refused() {
    let mut world = World::new();
    world.invite("user:admin", "user:dana", 1);
    // The neutral element, with each sign of x.
    for last_byte in [0, 0x80] {
        let ed25519_public = [&[1][..], &[0; 30], &[last_byte]].concat();
        let key = TokenKey { id: "weak".to_owned(), ed25519_public };
        let command = identity::IdentityCommand::UseInvitation { hash: hash(1), key }.into();
        assert!(matches!(world.refused(person("user:dana"), command), Refusal::Invalid(_)));
    }
    world.redeem("user:dana", 1).expect("control: another key is accepted");
}

fn is_unconfirmed(world: &World, who: &str) -> bool {
    world.state.has_unconfirmed_key(&id(who), world.now)
}

#[test]
fn the_rule_waits_until_a_control_plane_machine_has_confirmed_the_second_key() {
    for inviter in [ADA, "user:admin"] {
        let mut world = World::with_one_administrator();
        world.invite(inviter, BOB, 1);
        world.redeem(BOB, 1).expect("redeemed");
        for who in [ADA, BOB, "user:admin"] {
            let refused = world.refused(person(who), confirm_key(BOB, 1));
            assert!(refused.to_string().contains("--local"), "{who}: {refused}");
        }
        world.refused(ActorName::System, confirm_key(BOB, 2));
        world.refused(person(ADA), ClusterCommand::SetAdministratorRule { enabled: true }.into());
        assert!(!world.state.needs_two_administrators());

        let events = world.ok(ActorName::System, confirm_key(BOB, 1));
        assert_eq!(kinds(&events), ["login_key_confirmed", "two_administrator_rule_set"]);
    }
}

#[test]
fn another_administrator_confirms_a_key_and_a_renewal_keeps_that() {
    let mut world = World::with_two_administrators();
    world.run_approved(person(ADA), BOB, world.invitation("user:dana", 1));
    world.redeem("user:dana", 1).expect("redeemed");
    assert!(is_unconfirmed(&world, "user:dana"), "an approval confirms nothing");

    for actor in [person(ADA), ActorName::System] {
        let refused = world.refused(actor, confirm_key("user:dana", 1));
        assert!(refused.to_string().ends_with(BOB), "{refused}");
    }
    for who in ["user:dana", "user:ben", "user:admin"] {
        world.refused(person(who), confirm_key("user:dana", 1));
    }
    world.ok(person(BOB), confirm_key("user:dana", 1));

    world.advance_ms(LOGIN_KEY_LIFETIME.0 - 1);
    let renewal = identity::IdentityCommand::UseLoginKey { invitation: hash(1), proof: hash(2) };
    world.ok(person("user:dana"), renewal.into());
    assert!(!is_unconfirmed(&world, "user:dana"));
}

#[test]
fn a_key_from_a_held_account_is_held_too() {
    let mut world = World::with_one_administrator();
    world.invite(ADA, ADA, 1);
    world.redeem(ADA, 1).expect("redeemed");
    assert!(!is_unconfirmed(&world, ADA), "control: nobody holds Ada's account");

    // Ada has Bob's first key, and uses it to invite Bob.
    for (inviter, number) in [(ADA, 2), (BOB, 3)] {
        world.invite(inviter, BOB, number);
        world.redeem(BOB, number).expect("redeemed");
    }
    world.ok(ActorName::System, confirm_key(BOB, 2));
    assert!(is_unconfirmed(&world, BOB) && !world.state.needs_two_administrators());
}
