//! Tests of actions that need two administrators, and of attempts by one of them to become the only
//! administrator temporarily (C6).

use writ_control_core::databases::login_methods::LOGINS_WAIT_MAX;
use writ_control_core::identity::administrators::REMEMBERED;
use writ_control_core::identity::invitation::LOGIN_KEY_VALID;
use writ_control_core::{ActorName, Command, Refusal, databases, identity};
use writ_model::DurationMs;
use writ_model::config::Environment;
use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions, OauthIssuer};

use crate::invitations::{confirm, id, set_groups};
use crate::world::*;

/// A named action that Ada takes against the other administrator.
type Way = (&'static str, fn(&mut World));

const WAYS: [Way; 4] = [
    ("takes the groups away", |world| {
        world.ok(ada(), set_groups("user:admin", &[]));
    }),
    ("disables", |world| {
        world.ok(
            ada(),
            Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:admin") }),
        );
    }),
    ("ends the tokens", |world| {
        world.ok(ada(), identity::IdentityCommand::EndTokens { id: id("user:admin") }.into());
    }),
    ("takes the groups away and asks to give them back", |world| {
        world.ok(ada(), set_groups("user:admin", &[]));
        world.propose(&ada(), &set_groups("user:admin", &["admins"]));
    }),
];

fn ada() -> ActorName {
    person("user:ada")
}

fn certificates(pem: &str) -> Option<CertificateLogin> {
    Some(CertificateLogin { ca_pem: pem.to_owned(), names: CertificateNames::Uri })
}

fn with(logins: LoginOptions) -> Command {
    Command::Databases(databases::DatabaseCommand::SetEnvironment {
        environment: Environment { logins, ..environment("prod") },
    })
}

pub(crate) fn trusts(pem: &str) -> Command {
    with(LoginOptions { certificates: certificates(pem), oauth: None })
}

fn logins(world: &World) -> &LoginOptions {
    &world.state.environments[&"prod".parse().expect("id")].logins
}

/// Returns the name of the pending change.
pub(crate) fn change(world: &World) -> String {
    let (environment, waiting) = world.state.logins_waiting.iter().next().expect("one waits");
    waiting.name(environment)
}

pub(crate) fn stand_for(change: &str) -> Command {
    Command::Databases(databases::DatabaseCommand::ConfirmLogins { change: change.to_owned() })
}

#[test]
fn nobody_becomes_the_only_administrator_by_what_she_does_to_the_other() {
    for (way, act) in WAYS {
        let mut world = World::with_two_administrators();
        act(&mut world);
        for (who, number) in [("user:ben", 1), ("user:admin", 2)] {
            if way == "disables" && who == "user:admin" {
                continue; // nobody invites whom they have disabled
            }
            world.invite("user:ada", who, number);
            let refused = world.redeem(who, number);
            assert!(matches!(refused, Err(Refusal::Unconfirmed { .. })), "{way}: {who}");
            world.refused(ada(), confirm(number));
        }
        world.ok(ada(), trusts("ada's own"));
        assert_eq!(logins(&world).certificates, None, "{way}");
        // A day later she is: whoever is really gone holds nobody up for longer.

        world.later(REMEMBERED.0);
        world.invite("user:ada", "user:ben", 3);
        world.redeem("user:ben", 3).unwrap_or_else(|refusal| panic!("{way}: {refusal}"));
    }
}

#[test]
fn the_first_administrator_counts_before_having_a_key() {
    let mut world = World::new();
    let new = principal("user:ada", &["admins"], None);
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal: new }),
    );
    world.invite("user:admin", "user:ada", 1);
    world.redeem("user:ada", 1).expect("the second one is let in by the first");
    world.invite("user:ada", "user:ben", 2);
    assert!(matches!(world.redeem("user:ben", 2), Err(Refusal::Unconfirmed { .. })));
    world.ok(person("user:admin"), confirm(2));
    world.redeem("user:ben", 2).expect("two stand for it");
}

#[test]
fn nobody_is_let_in_as_somebody_who_is_there_by_one_administrator() {
    let mut world = World::with_two_administrators();
    world.invite("user:ada", "user:dana", 1);
    world.redeem("user:dana", 1).expect("control: nobody was dana before");
    world.invite("user:ada", "user:dana", 2);
    assert!(matches!(world.redeem("user:dana", 2), Err(Refusal::Unconfirmed { .. })));
    // Neither by first sending her away.
    world.ok(
        ada(),
        Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id("user:dana") }),
    );
    world.ok(
        ada(),
        Command::Identity(identity::IdentityCommand::EnablePrincipal { id: id("user:dana") }),
    );
    world.invite("user:ada", "user:dana", 3);
    assert!(matches!(world.redeem("user:dana", 3), Err(Refusal::Unconfirmed { .. })));
    world.ok(person("user:admin"), confirm(3));
    world.redeem("user:dana", 3).expect("two stand for it");
    // Now she stands for her next machine herself, and nobody else's.
    world.invite("user:ada", "user:dana", 4);
    world.invite("user:ada", "user:ben", 5);
    world.refused(person("user:dana"), confirm(5));
    world.ok(person("user:dana"), confirm(4));
    world.redeem("user:dana", 4).expect("she said so");
}

#[test]
fn whoever_stands_for_themselves_was_let_in_by_two() {
    let mut world = World::with_two_administrators();
    world.invite("user:ada", "user:dana", 1);
    world.redeem("user:dana", 1).expect("redeemed");
    let refused = world.refused(person("user:dana"), confirm(1));
    assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused}");
}

#[test]
fn a_session_by_one_administrators_word_ends_where_it_would_decide() {
    let mut world = World::with_two_administrators();
    let generation = |world: &World, who| world.state.principals[&id(who)].token_generation;
    // An approver who never logged in, made nobody for a moment.
    world.ok(ada(), set_groups("user:ben", &[]));
    world.invite("user:ada", "user:ben", 1);
    world.redeem("user:ben", 1).expect("redeemed");
    let events = world.approved(ada(), "user:admin", set_groups("user:ben", &["dba"]));
    assert_eq!(kinds(&events), ["approval_used", "principal_groups_set", "tokens_ended"]);
    assert_eq!(generation(&world, "user:ben"), 1);
    assert!(world.state.login_stands(&id("user:ben"), world.now).is_err());
    // Control: who was let in by two goes on.
    world.invite("user:ada", "user:dana", 2);
    world.ok(person("user:admin"), confirm(2));
    world.redeem("user:dana", 2).expect("redeemed");
    world.approved(ada(), "user:admin", set_groups("user:dana", &["dba"]));
    assert_eq!(generation(&world, "user:dana"), 0);
}

#[test]
fn how_an_environment_opens_takes_two_administrators_once_there_are_two() {
    let mut world = World::new();
    world.ok(person("user:admin"), trusts("first"));
    assert_eq!(logins(&world).certificates, certificates("first"), "control: there is only one");
    let mut world = World::with_two_administrators();
    let epoch = world.state.epoch;
    assert_eq!(kinds(&world.ok(ada(), trusts("own"))), ["logins_proposed"]);
    assert_eq!(
        (logins(&world), world.state.epoch),
        (&LoginOptions::default(), epoch),
        "edges know none"
    );
    assert_eq!(world.ok(ada(), trusts("own")), [], "again is nothing new");
    let name = change(&world);
    for who in ["user:ada", "user:ben", "service:batch"] {
        let refused = world.refused(person(who), stand_for(&name));
        assert!(matches!(refused, Refusal::Forbidden { .. }), "{who}: {refused}");
    }
    // Whoever has looked at one change does not stand for another.
    world.ok(ada(), trusts("another"));
    let other = change(&world);
    let refused = world.refused(person("user:admin"), stand_for(&name));
    assert!(matches!(refused, Refusal::NotFound { .. }), "{refused}");
    let events = world.ok(person("user:admin"), stand_for(&other));
    assert_eq!(kinds(&events), ["environment_set"]);
    assert_eq!(logins(&world).certificates, certificates("another"));
    world.refused(person("user:admin"), stand_for(&other));
}

#[test]
fn ways_in_are_closed_by_one_and_other_rules_do_not_wait() {
    let mut world = World::with_two_administrators();
    world.ok(ada(), trusts("ours"));
    let name = change(&world);
    world.ok(person("user:admin"), stand_for(&name));
    // An issuer is sent people's logins: one more way.
    let url = "https://id.example".to_owned();
    let oauth = Some(OauthIssuer { url, scope: "openid".to_owned() });
    let both = LoginOptions { certificates: certificates("theirs"), oauth };
    let mut changed = Environment { logins: both, ..environment("prod") };
    changed.staleness_max = DurationMs(5);
    let set = |environment: &Environment| {
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment.clone(),
        })
    };
    let events = world.ok(ada(), set(&changed));
    assert_eq!(kinds(&events), ["environment_set", "logins_proposed"]);
    let now = &world.state.environments[&"prod".parse().expect("id")];
    assert_eq!(now.staleness_max, DurationMs(5));
    assert_eq!(now.logins, LoginOptions { certificates: certificates("ours"), oauth: None });
    let name = change(&world);
    let events = world.ok(ada(), with(LoginOptions::default()));
    assert_eq!(kinds(&events), ["environment_set"]);
    assert_eq!(logins(&world), &LoginOptions::default(), "at once");
    world.refused(person("user:admin"), stand_for(&name));
    // What nobody stands for is forgotten.
    world.ok(ada(), trusts("late"));
    let name = change(&world);
    world.later(LOGINS_WAIT_MAX.0);
    world.refused(person("user:admin"), stand_for(&name));
}

#[test]
fn a_program_that_administers_opens_no_environment() {
    let mut world = World::with_two_administrators();
    world.approved(ada(), "user:admin", set_groups("service:batch", &["admins"]));
    let refused = world.refused(person("service:batch"), trusts("ada's own"));
    assert!(matches!(refused, Refusal::Forbidden { .. }), "{refused}");
    world.ok(person("service:batch"), with(LoginOptions::default()));
}

#[test]
fn what_is_remembered_comes_from_the_log_alone() {
    let mut world = World::with_two_administrators();
    world.ok(ada(), set_groups("user:admin", &[]));
    let mut replayed = writ_control_core::ControlState::default();
    for envelope in &world.log {
        replayed.apply(envelope).expect("applied");
    }
    assert_eq!(replayed, world.state);
    assert!(replayed.remembered.administrators.contains_key(&id("user:admin")));
}

/// Advances the clock until the existing login keys expire, and gives the two administrators new
/// keys just before that.
fn renewed(world: &mut World) {
    world.later(LOGIN_KEY_VALID.0 - 1);
    for (who, number) in [("user:admin", 201), ("user:ada", 202)] {
        world.invite("user:ada", who, number);
        world.ok(person("user:admin"), confirm(number));
        world.redeem(who, number).expect("two stand for it");
    }
    world.later(1);
}

#[test]
fn a_doubt_does_not_end_with_the_key_that_it_is_about() {
    let mut world = World::with_two_administrators();
    let eve = principal("user:eve", &[], None);
    world.ok(ada(), Command::Identity(identity::IdentityCommand::AddPrincipal { principal: eve }));
    world.invite("user:ada", "user:eve", 1);
    world.redeem("user:eve", 1).expect("nobody was eve before");
    renewed(&mut world);
    assert!(world.state.login_keys(&id("user:eve"), world.now).is_empty(), "her key has ended");
    // A session that it opened may not have, and ends where it would decide.
    let events = world.approved(ada(), "user:admin", set_groups("user:eve", &["admins", "dba"]));
    assert_eq!(kinds(&events), ["approval_used", "principal_groups_set", "tokens_ended"]);
    let asked = world.request("apr-1", request("user:dana", &[]));
    let refused = world.refused(person("user:eve"), vote(&asked, true));
    assert!(matches!(refused, Refusal::Unconfirmed { .. }), "{refused}");
    world.invite("user:ada", "user:ben", 2);
    world.refused(person("user:eve"), confirm(2));
    // Another machine, for which two stand, ends it.
    world.invite("user:ada", "user:eve", 3);
    world.ok(person("user:admin"), confirm(3));
    world.redeem("user:eve", 3).expect("two stand for it");
    world.ok(person("user:eve"), vote(&asked, true));
}

#[test]
fn nobody_becomes_somebody_whose_key_has_ended() {
    let mut world = World::with_two_administrators();
    world.invite("user:ada", "user:dana", 1);
    world.redeem("user:dana", 1).expect("nobody was dana before");
    renewed(&mut world);
    for (number, way) in [(2, "ended"), (3, "ended, disabled and enabled")] {
        if number == 3 {
            world.ok(
                ada(),
                Command::Identity(identity::IdentityCommand::DisablePrincipal {
                    id: id("user:dana"),
                }),
            );
            world.ok(
                ada(),
                Command::Identity(identity::IdentityCommand::EnablePrincipal {
                    id: id("user:dana"),
                }),
            );
            world.later(2 * REMEMBERED.0);
        }
        world.invite("user:ada", "user:dana", number);
        let refused = world.redeem("user:dana", number);
        assert!(matches!(refused, Err(Refusal::Unconfirmed { .. })), "{way}");
    }
}

#[test]
fn an_administrator_whose_key_has_ended_counts_for_a_day() {
    let mut world = World::with_two_administrators();
    world.later(LOGIN_KEY_VALID.0 - 1);
    world.invite("user:admin", "user:ada", 1);
    world.ok(ada(), confirm(1));
    world.redeem("user:ada", 1).expect("she says so on a machine that logs her in");
    world.later(REMEMBERED.0);
    world.invite("user:ada", "user:ben", 2);
    assert!(matches!(world.redeem("user:ben", 2), Err(Refusal::Unconfirmed { .. })));
    world.later(1);
    world.invite("user:ada", "user:ben", 3);
    world.redeem("user:ben", 3).expect("no other user can log in or approve");
}

#[test]
fn an_invitation_from_when_she_was_alone_opens_nothing_once_she_is_not() {
    let mut world = World::new();
    let bob = principal("user:bob", &["admins"], None);
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal: bob }),
    );
    for (who, number) in [("user:bob", 1), ("user:bob", 2), ("user:dana", 3), ("user:ben", 4)] {
        world.invite("user:admin", who, number);
    }
    world.redeem("user:bob", 1).expect("she was alone");
    for (who, number) in [("user:bob", 2), ("user:ben", 4)] {
        let refused = world.redeem(who, number);
        assert!(matches!(refused, Err(Refusal::Unconfirmed { .. })), "{who}: {refused:?}");
    }
    // A user without privileges can log in, but does not become a second administrator that way.
    world.redeem("user:dana", 3).expect("takes one");
    let events =
        world.approved(person("user:admin"), "user:bob", set_groups("user:dana", &["admins"]));
    assert_eq!(kinds(&events), ["approval_used", "principal_groups_set", "tokens_ended"]);
    world.ok(person("user:bob"), confirm(4));
    world.redeem("user:ben", 4).expect("two stand for it");
}
