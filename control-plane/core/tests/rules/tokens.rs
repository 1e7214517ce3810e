//! Tests of how service and agent tokens are revoked, and by whom (C6).

use writ_control_core::identity::tokens::TOKENS_PER_ISSUER_MAX;
use writ_control_core::{Command, IssuedToken, Refusal, identity};
use writ_model::DurationMs;
use writ_model::config::PrincipalLookup;

use crate::invitations::id;
use crate::world::*;

fn issue(world: &World, token: &str, to: &str) -> Command {
    let expires_at = world.now.plus(DurationMs(60_000));
    let principal = id(to);
    let audience = "edge/prod".to_owned();
    let token =
        IssuedToken { id: token.to_owned(), principal, audience, expires_at, delegation: None };
    Command::Identity(identity::IdentityCommand::IssueToken { token })
}

fn issue_as(world: &mut World, by: &str, token: &str, to: &str) {
    let command = issue(world, token, to);
    world.ok(person(by), command);
}

fn revoke(token: &str) -> Command {
    Command::Identity(identity::IdentityCommand::RevokeToken { id: token.to_owned() })
}

fn outstanding_tokens(world: &World) -> Vec<&str> {
    world.state.credentials.tokens.outstanding.keys().map(String::as_str).collect()
}

#[test]
fn token_can_be_revoked_by_its_issuer_or_an_administrator() {
    let mut world = World::new();
    for token in ["tok-1", "tok-2", "tok-3"] {
        issue_as(&mut world, "user:dana", token, "agent:copilot");
    }
    assert!(matches!(
        world.refused(person("user:ben"), revoke("tok-1")),
        Refusal::Forbidden { .. }
    ));
    let epoch = world.state.epoch;
    let events = world.ok(person("user:dana"), revoke("tok-1"));
    assert_eq!(kinds(&events), ["token_revoked"]);
    assert_eq!(world.state.epoch.0, epoch.0 + 1, "edges are told");
    let prod = "prod".parse().expect("id");
    let config = world.state.edge_config(Some(&prod));
    assert!(config.is_revoked("tok-1") && !config.is_revoked("tok-2"));
    world.ok(person("user:admin"), revoke("tok-2"));
    assert!(world.ok(person("user:admin"), revoke("tok-2")).is_empty(), "it is over already");
    assert!(matches!(
        world.refused(person("user:admin"), revoke("tok-9")),
        Refusal::NotFound { .. }
    ));
    assert_eq!(outstanding_tokens(&world), ["tok-3"]);
    // What has certainly expired needs no mention.
    world.work_for_hours(5);
    issue_as(&mut world, "user:dana", "tok-4", "agent:copilot");
    world.ok(person("user:dana"), revoke("tok-4"));
    assert!(outstanding_tokens(&world).is_empty());
    let revoked = world.state.credentials.tokens.revoked.keys().map(String::as_str);
    assert_eq!(revoked.collect::<Vec<_>>(), ["tok-4"]);
}

#[test]
fn revoking_all_tokens_of_a_principal_includes_its_agents_tokens() {
    let mut world = World::new();
    issue_as(&mut world, "user:dana", "tok-1", "agent:copilot");
    issue_as(&mut world, "user:admin", "tok-2", "service:batch");
    let end = |who: &str| Command::Identity(identity::IdentityCommand::EndTokens { id: id(who) });
    assert!(matches!(
        world.refused(person("user:ben"), end("user:dana")),
        Refusal::Forbidden { .. }
    ));
    assert_eq!(kinds(&world.ok(person("user:dana"), end("user:dana"))), ["tokens_ended"]);
    assert_eq!(outstanding_tokens(&world), ["tok-2"], "those of who acts for her too");
    world.ok(person("user:admin"), end("service:batch"));
    assert!(outstanding_tokens(&world).is_empty());
}

/// A lost machine also holds the login key, which could be used to log in again.
#[test]
fn revoke_all_by_an_administrator_also_removes_login_keys() {
    let mut world = World::with_two_administrators();
    world.run_approved(person(ADA), BOB, world.invitation("user:dana", 1));
    world.redeem("user:dana", 1).expect("she is new");
    let end = || Command::Identity(identity::IdentityCommand::EndTokens { id: id("user:dana") });
    let keys = |world: &World| world.state.valid_login_keys(&id("user:dana"), world.now).len();
    world.ok(person("user:dana"), end());
    assert_eq!(keys(&world), 1, "by herself: she logs in again");
    world.ok(person("user:admin"), end());
    assert_eq!(keys(&world), 0);
    assert!(!world.state.principals[&id("user:dana")].disabled, "the next invitation lets her in");
}

/// The list is the only way to find a forgotten token.
#[test]
fn outstanding_tokens_are_limited_per_issuer() {
    let mut world = World::new();
    issue_as(&mut world, "user:admin", "tok-of-others", "service:batch");
    for n in 0..TOKENS_PER_ISSUER_MAX {
        issue_as(&mut world, "user:dana", &format!("tok-{n}"), "agent:copilot");
    }
    let further = issue(&world, "tok-further", "agent:copilot");
    let refused = world.refused(person("user:dana"), further.clone());
    assert!(refused.to_string().contains("writ token revoke"), "{refused}");
    assert_eq!(outstanding_tokens(&world).len(), TOKENS_PER_ISSUER_MAX + 1);
    issue_as(&mut world, "user:admin", "tok-others-go-on", "service:batch");
    world.ok(person("user:dana"), revoke("tok-7"));
    world.ok(person("user:dana"), further);

    // Tokens that expire at once must not allow a flood of events.
    world.advance_ms(120_000);
    world.refused(person("user:dana"), issue(&world, "tok-later", "agent:copilot"));
    world.advance_ms(3_600_000);
    issue_as(&mut world, "user:dana", "tok-later", "agent:copilot");
}
