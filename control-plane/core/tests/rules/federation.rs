//! Tests of single sign-on and workload identity: who a set of claims stands for, and who may change
//! the trusted issuers (C6, C7).

use serde_json::{Value, json};
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::claims::{ClaimConditions, Claims};
use writ_control_core::federation::trust::{
    GroupMapping, ProviderSettings, TokenIssuer, Trust, TrustRemoval, WorkloadRule,
};
use writ_control_core::identity::IdentityCommand;
use writ_control_core::{ActorName, Command, Event, Refusal};
use writ_model::Principal;
use writ_model::config::TokenKey;

use crate::invitations::set_groups;
use crate::world::*;

const ADMIN: &str = "user:admin";
const EVE: &str = "user:eve@example.com";

fn settings(name: &str) -> ProviderSettings {
    ProviderSettings::new(format!("https://{name}.example"), "writ".into())
}

pub(crate) fn provider(name: &str) -> Trust {
    Trust::Provider { name: name.parse().expect("name"), settings: settings(name) }
}

pub(crate) fn mapping(provider_group: &str, group: &str) -> GroupMapping {
    GroupMapping { provider_group: provider_group.into(), group: group.parse().expect("group") }
}

pub(crate) fn mapping_trust(provider_group: &str, group: &str) -> Trust {
    Trust::Mapping {
        provider: "okta".parse().expect("name"),
        mapping: mapping(provider_group, group),
    }
}

pub(crate) fn add(trust: Trust) -> Command {
    FederationCommand::AddTrust { trust: Box::new(trust) }.into()
}

pub(crate) fn remove(removal: TrustRemoval) -> Command {
    FederationCommand::RemoveTrust { removal }.into()
}

/// Returns Eve's login at a provider. `changes` replaces claims, and a null removes one.
pub(crate) fn login(provider: &str, changes: &Value) -> Command {
    let mut claims: Claims = serde_json::from_value(json!({
        "iss": format!("https://{provider}.example"), "sub": "1", "groups": ["Engineering"],
        "email": "Eve@example.com", "email_verified": true,
    }))
    .expect("claims");
    claims.0.extend(changes.as_object().expect("an object").clone());
    claims.0.retain(|_, value| !value.is_null());
    let provider = provider.parse().expect("name");
    FederationCommand::LogInUser { provider, claims, login: Some("login-1".into()) }.into()
}

/// Returns a company whose only administrator has added a provider and two mappings.
fn company() -> World {
    let mut world = World::new();
    for trust in [
        provider("okta"),
        mapping_trust("Engineering", "developers"),
        mapping_trust("Platform", "admins"),
    ] {
        world.ok(person(ADMIN), add(trust));
    }
    world
}

fn user<'a>(world: &'a World, id: &str) -> &'a Principal {
    &world.state.principals[&id.parse().expect("id")]
}

fn refusal(world: &mut World, command: Command) -> String {
    world.refused(ActorName::System, command).to_string()
}

#[test]
fn the_first_login_creates_a_user_with_only_the_mapped_groups() {
    let mut world = company();
    let claimed = json!({ "groups": ["Engineering", "admins", "dba"] });
    let events = world.ok(ActorName::System, login("okta", &claimed));
    assert_eq!(kinds(&events), ["principal_added", "external_account_set", "logged_in"]);
    assert_eq!(user(&world, EVE).groups, groups(&["developers"]));
    assert_eq!(kinds(&world.ok(ActorName::System, login("okta", &claimed))), ["logged_in"]);
    let forged = world.refused(person(ADMIN), login("okta", &claimed));
    assert!(matches!(forged, Refusal::Forbidden { .. }), "only the system reports logins");
}

#[test]
fn issuer_and_subject_identify_a_user_and_the_email_address_does_not() {
    let mut world = company();
    world.ok(person(ADMIN), add(provider("entra")));
    world.ok(ActorName::System, login("okta", &json!({})));
    let renamed =
        world.ok(ActorName::System, login("okta", &json!({ "email": "new@example.com" })));
    assert!(matches!(&renamed[..], [Event::LoggedIn { id, .. }] if id.to_string() == EVE));
    for other in [
        login("okta", &json!({ "sub": "2" })),
        login("entra", &json!({})),
        login(
            "okta",
            &json!({ "sub": "2", "email_verified": null, "preferred_username": "admin" }),
        ),
    ] {
        let message = refusal(&mut world, other);
        assert!(message.contains("already exists and is not linked"), "{message}");
    }
    world.ok(ActorName::System, login("entra", &json!({ "email": "other@example.com" })));
    assert_eq!(user(&world, "user:other@example.com").groups, groups(&[]));
}

#[test]
fn incomplete_or_unwanted_claims_are_refused() {
    let mut world = company();
    let required_claims = ClaimConditions([("hd".into(), "example.com".into())].into());
    let settings = ProviderSettings { required_claims, ..settings("okta") };
    world.ok(person(ADMIN), add(Trust::Provider { name: "okta".parse().expect("name"), settings }));
    let unverified = json!({ "hd": "example.com", "email_verified": false, "preferred_username": "a@example.com" });
    for (claims, reason) in [
        (json!({ "hd": "example.com.evil" }), "`hd` claim"),
        (json!({ "hd": "example.com", "groups": null }), "no `groups` claim"),
        (json!({ "hd": "example.com", "sub": "" }), "`sub` claim"),
        (json!({ "hd": "example.com", "iss": "https://evil.example" }), "not issued by okta"),
        (unverified, "not verified"),
    ] {
        let message = refusal(&mut world, login("okta", &claims));
        assert!(message.contains(reason), "{message}");
    }
    world.ok(ActorName::System, login("okta", &json!({ "hd": "example.com" })));
    let disable = IdentityCommand::DisablePrincipal { id: EVE.parse().expect("id") };
    world.ok(person(ADMIN), disable.into());
    let message = refusal(&mut world, login("okta", &json!({ "hd": "example.com" })));
    assert!(message.contains("disabled"), "{message}");
}

#[test]
fn mapped_groups_follow_the_provider_and_assigned_groups_stay() {
    let mut world = company();
    world.ok(ActorName::System, login("okta", &json!({})));
    let id = EVE.parse().expect("id");
    let assign = IdentityCommand::SetGroups { id, groups: groups(&["developers", "support"]) };
    world.ok(person(ADMIN), assign.into());
    world.ok(ActorName::System, login("okta", &json!({ "groups": [] })));
    assert_eq!(user(&world, EVE).groups, groups(&["support"]));
    world.ok(ActorName::System, login("okta", &json!({ "groups": ["Engineering", "Platform"] })));
    let okta = || "okta".parse().expect("name");
    let unmap = TrustRemoval::Mapping { provider: okta(), mapping: mapping("Platform", "admins") };
    world.ok(person(ADMIN), remove(unmap));
    assert_eq!(user(&world, EVE).groups, groups(&["developers", "support"]));
    assert_eq!(user(&world, EVE).token_generation, 0);
    world.ok(person(ADMIN), remove(TrustRemoval::Provider { name: okta() }));
    assert_eq!(user(&world, EVE).groups, groups(&["support"]));
    assert_eq!(user(&world, EVE).token_generation, 1);
}

#[test]
fn an_addition_needs_a_second_administrator_once_there_is_one() {
    let mut world = company();
    world.ok(ActorName::System, login("okta", &json!({ "groups": ["Platform"] })));
    let kim = log_in_employee(&mut world, "kim", "Platform");
    let robot = principal("service:robot", &["admins"], None);
    world.run_approved(
        person(&kim),
        EVE,
        IdentityCommand::AddPrincipal { principal: robot }.into(),
    );
    let user = "user:ben".parse().expect("id");
    let link = Trust::Link { provider: "okta".parse().expect("name"), subject: "7".into(), user };
    for trust in
        [provider("entra"), mapping_trust("Interns", "dba"), workload(&[("sub", "job")]), link]
    {
        let change = add(trust);
        let vote = approve(&world.propose(&person(&kim), &change), &change);
        for who in [kim.as_str(), ADMIN, "service:robot", "user:dana"] {
            world.refused(person(who), vote.clone());
        }
        assert!(kinds(&world.ok(person(EVE), vote.clone())).contains(&"trust_added".into()));
        world.refused(person(EVE), vote);
    }
    let linked = world.ok(ActorName::System, login("okta", &json!({ "sub": "7" })));
    assert!(matches!(linked.last(), Some(Event::LoggedIn { id, .. }) if id.name() == "ben"));
}

/// Logs in `NAME@example.com` with one group at the provider. Returns the user's ID.
fn log_in_employee(world: &mut World, name: &str, provider_group: &str) -> String {
    let email = format!("{name}@example.com");
    let claims = json!({ "sub": name, "email": email, "groups": [provider_group] });
    world.ok(ActorName::System, login("okta", &claims));
    format!("user:{email}")
}

/// Has `approver` approve a new request of `requester`.
fn try_approve(world: &mut World, approver: &str, requester: &str) -> Result<(), String> {
    let number = world.log.len();
    let mut asked = request(requester, &[]);
    asked.idempotency_key = format!("st-{number}");
    let id = world.request(&format!("apr-{number}"), asked);
    world.try_run(person(approver), vote(&id, true)).map(drop).map_err(|no| no.to_string())
}

#[test]
fn an_ordinary_user_does_not_count_as_a_second_administrator() {
    let mut world = company();
    let user = log_in_employee(&mut world, "kim", "Engineering");
    assert_eq!(kinds(&world.ok(person(ADMIN), add(provider("entra")))), ["trust_added"]);
    // The only administrator needs nobody to confirm an assignment.
    world.ok(person(ADMIN), set_groups(&user, &["dba"]));
    try_approve(&mut world, &user, "user:dana").expect("confirmed");
}

#[test]
fn an_invited_user_and_their_namesake_at_a_provider_count_as_one_person() {
    let mut world = company();
    let ben = log_in_employee(&mut world, "ben", "Engineering");
    let kim = log_in_employee(&mut world, "kim", "Platform");
    let message = try_approve(&mut world, "user:ben", &ben).expect_err("the same name");
    assert!(message.contains("may be the same person"), "{message}");
    try_approve(&mut world, "user:carol", &ben).expect("control: another name");

    let lee = log_in_employee(&mut world, "lee", "Platform");
    world.run_approved(person(&kim), &lee, set_groups("user:carol", &["admins"]));
    let namesake = log_in_employee(&mut world, "carol", "Platform");
    let request = world.propose(&person("user:carol"), &add(provider("entra")));
    assert!(matches!(
        world.refused(person(&namesake), vote(&request, true)),
        Refusal::NotAnApprover(..)
    ));
    world.ok(person(&kim), vote(&request, true));
}

#[test]
fn an_authentication_time_in_the_future_is_ignored() {
    let auth_time = |at: i64| {
        let claims = json!({ "iat": 1_000, "auth_time": at });
        serde_json::from_value::<Claims>(claims).expect("claims").authentication_facts().auth_time
    };
    assert_eq!([auth_time(900), auth_time(1_030), auth_time(9_000)], [900, 1_030, 0]);
}

#[test]
fn only_one_provider_account_can_claim_the_bootstrap_administrator() {
    let mut world = World::empty();
    let token_key = TokenKey { id: "t1".into(), ed25519_public: vec![1; 32] };
    let id = "user:eve_lee@example.com";
    let admin = principal(id, &["admins"], None);
    let name = "okta".parse().expect("name");
    let settings = Box::new(settings("okta"));
    let first = FederationCommand::BootstrapProvider { name, settings, admin: admin.id.clone() };
    world.ok(ActorName::System, Command::Bootstrap { cluster: "c".into(), admin, token_key });
    world.ok(ActorName::System, first.clone().into());
    let alike = login("okta", &json!({ "sub": "3", "email": "eve+lee@example.com" }));
    assert!(refusal(&mut world, alike).contains("already exists"));
    world.ok(ActorName::System, login("okta", &json!({ "email": "Eve_Lee@example.com" })));
    assert_eq!(user(&world, id).groups, groups(&["admins"]));
    let second = login("okta", &json!({ "sub": "2", "email": "eve_lee@example.com" }));
    assert!(refusal(&mut world, second).contains("already exists"));
    assert!(refusal(&mut world, first.into()).contains("already in use"));
}

pub(crate) fn workload(claims: &[(&str, &str)]) -> Trust {
    let rule = WorkloadRule {
        issuer: TokenIssuer { url: "https://ci.example".into(), ca_pem: None },
        audience: "writ".into(),
        claims: ClaimConditions(claims.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect()),
        service: "service:batch".parse().expect("id"),
    };
    Trust::Workload { name: "ci".parse().expect("name"), rule }
}

#[test]
fn a_workload_must_match_issuer_audience_and_every_claim() {
    let mut world = World::new();
    for wide in [
        &[][..],
        &[("aud", "writ")],
        &[("sub", "*")],
        &[("sub", "repo:*")],
        &[("sub", "repo:acme*")],
    ] {
        assert!(matches!(world.refused(person(ADMIN), add(workload(wide))), Refusal::Invalid(_)));
    }
    world.ok(person(ADMIN), add(workload(&[("sub", "repo:acme/*"), ("protected", "true")])));
    let valid = json!({
        "iss": "https://ci.example", "aud": ["writ"], "sub": "repo:acme/shop", "protected": true,
    });
    let matches = |claims: Value| {
        world
            .state
            .credentials
            .federation
            .match_workload_rule(&serde_json::from_value(claims).expect("claims"))
            .is_ok()
    };
    assert!(matches(valid.clone()));
    for (claim, value) in [
        ("iss", json!("https://evil.example")),
        ("aud", json!("another")),
        ("sub", json!("repo:acme-evil/shop")),
        ("protected", Value::Null),
    ] {
        let mut claims = valid.clone();
        claims[claim] = value;
        assert!(!matches(claims), "{claim}");
    }
}

#[test]
fn an_issuer_needs_tls_unless_it_is_on_this_machine() {
    let is_valid = |url: &str| TokenIssuer { url: url.into(), ca_pem: None }.validate().is_ok();
    assert!(is_valid("https://id.example/realms/a") && is_valid("http://127.0.0.1:7406"));
    for url in
        ["", "https://", "http://id.example", "http://localhost.evil", "http://localhost:1@evil"]
    {
        assert!(!is_valid(url), "{url}");
    }
    assert!(
        ProviderSettings::new("https://accounts.google.com".into(), "id".into())
            .validate()
            .is_err()
    );
}

#[test]
fn the_author_of_a_workload_rule_cannot_approve_its_statements() {
    let mut world = World::with_two_administrators();
    for (who, other) in [(ADA, BOB), (BOB, ADA)] {
        world.run_approved(person(who), other, set_groups(who, &["admins", "dba"]));
    }
    world.run_approved(person(ADA), BOB, add(workload(&[("sub", "job")])));
    try_approve(&mut world, BOB, "service:batch").expect("the control: he only approved the rule");
    world.ok(person(ADA), remove(TrustRemoval::Workload { name: "ci".parse().expect("name") }));
    try_approve(&mut world, ADA, "service:batch").expect_err("its session may be open");
}
