//! Tests of configuration changes that need a second administrator (C7).

use writ_control_core::databases::DatabaseCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::identity::administrators::REMEMBERED;
use writ_control_core::policy::PolicySetCommand;
use writ_control_core::{ActorName, ApprovalStatus, Command, EventHash, NodeKind, Refusal};
use writ_model::config::{ClassificationSource, ColumnClassification, Database, PolicyFile};
use writ_model::{ColumnRef, DurationMs};

use crate::invitations::{id, issue_token, set_groups};
use crate::passwords;
use crate::world::*;

const ADA: &str = "user:ada";
const OTHER: &str = "user:admin";

fn ada() -> ActorName {
    person(ADA)
}

fn policy(text: &str) -> Command {
    PolicySetCommand::ApplyPolicies {
        files: vec![PolicyFile { name: "own.cedar".into(), text: text.into() }],
    }
    .into()
}

fn column(name: &str) -> ColumnRef {
    ColumnRef { schema: "public".into(), relation: "people".into(), column: name.into() }
}

fn classify(name: &str, tag: Option<&str>) -> Command {
    let (database, tag) = ("shop".parse().expect("name"), tag.map(|it| it.parse().expect("tag")));
    DatabaseCommand::OverrideClassification {
        database,
        column: column(name),
        tag,
        reason: String::new(),
        ahead: true,
    }
    .into()
}

fn reset(name: &str) -> Command {
    DatabaseCommand::ResetClassification {
        database: "shop".parse().expect("name"),
        column: column(name),
    }
    .into()
}

fn remove_shop() -> Command {
    DatabaseCommand::RemoveDatabase { name: "shop".parse().expect("name") }.into()
}

fn add(id: &str, groups: &[&str], behind: Option<&str>) -> Command {
    IdentityCommand::AddPrincipal { principal: principal(id, groups, behind) }.into()
}

fn disable(who: &str) -> Command {
    IdentityCommand::DisablePrincipal { id: id(who) }.into()
}

/// Adds a detected `ssn`, a harmless `city`, a manually tagged `code`, and some principals.
fn prepared(mut world: World) -> World {
    let detected = |name: &str, tag: Option<&str>| ColumnClassification {
        column: column(name),
        tag: tag.map(|it| it.parse().expect("tag")),
        confidence_percent: 90,
        reason: String::new(),
        source: ClassificationSource::Detected,
    };
    let columns = vec![
        detected("ssn", Some("pii.national_id")),
        detected("city", None),
        detected("code", None),
    ];
    world.ok(
        node("edge-1"),
        DatabaseCommand::ReportClassification { database: "shop".parse().expect("name"), columns }
            .into(),
    );
    for command in [
        classify("code", Some("secret.key")),
        add("agent:helper", &[], Some("service:batch")),
        add("service:old", &[], None),
        disable("service:old"),
        disable("user:carol"),
    ] {
        world.ok(person(OTHER), command);
    }
    world
}

fn loosenings(world: &World) -> Vec<Command> {
    let soon = world.now.plus(DurationMs(60_000));
    vec![
        policy("// another"),
        set_groups("user:dana", &["dba"]),
        set_groups("user:dana", &["auditors"]),
        set_groups("user:dana", &["pii-readers"]),
        set_groups("service:batch", &["admins"]),
        add("user:eve", &["on-call"], None),
        IdentityCommand::EnablePrincipal { id: id("user:carol") }.into(),
        IdentityCommand::EnablePrincipal { id: id("service:old") }.into(),
        issue_token("service:batch", soon),
        issue_token("agent:helper", soon),
        passwords::set("service:batch", 1, b"keys"),
        classify("ssn", None),
        classify("ssn", Some("pii.email")),
        classify("ssn", Some("trusted.text")),
        classify("later", None),
        classify("later", Some("pii.email")),
        reset("code"),
        remove_shop(),
        DatabaseCommand::SetDatabase { database: database("alias") }.into(),
        DatabaseCommand::SetDatabase {
            database: Database { owner: "me".into(), ..database("shop") },
        }
        .into(),
        world.join_token(
            NodeKind::Edge,
            Some("prod".parse().expect("id")),
            EventHash([9; 32]),
            None,
        ),
        Command::Batch(vec![add("user:eve", &[], None), set_groups("user:eve", &["admins"])]),
    ]
}

#[test]
fn one_administrator_loosens_nothing_once_there_are_two() {
    let (alone, two) = (prepared(World::new()), prepared(World::with_two_administrators()));
    for command in loosenings(&two) {
        assert!(
            !alone.clone().ok(person(OTHER), command.clone()).is_empty(),
            "the control: {command:?}"
        );
        let mut world = two.clone();
        let request = world.propose(&ada(), &command);
        for voter in [ADA, "user:ben", "service:batch"] {
            world.refused(person(voter), vote(&request, true));
        }
        assert_eq!(world.propose(&ada(), &command), request, "a repetition makes no new request");
        world.ok(person(OTHER), vote(&request, true));
        assert_eq!(world.state.epoch, two.state.epoch, "nothing has changed yet");
        assert!(world.ok(ada(), command).len() > 1);
        assert_eq!(world.state.approvals[&request].status, ApprovalStatus::Used);
    }
}

#[test]
fn tightening_and_ordinary_changes_take_effect_at_once() {
    let world = prepared(World::with_two_administrators());
    for command in [
        classify("city", Some("pii.address")),
        classify("ssn", Some("untrusted.text")),
        disable("user:ben"),
        set_groups("user:ben", &["developers"]),
        add("user:eve", &["developers", "analysts"], None),
        IdentityCommand::EndTokens { id: id("user:ben") }.into(),
    ] {
        assert!(!world.clone().ok(ada(), command).is_empty());
    }
    World::with_two_administrators().ok(ada(), remove_shop());
}

#[test]
fn an_approval_covers_one_run_of_one_change_by_its_author() {
    let mut granted = World::with_two_administrators();
    let token = issue_token("service:batch", granted.now.plus(DurationMs(60_000)));
    let request = granted.propose(&ada(), &token);
    granted.ok(person(OTHER), vote(&request, true));
    let needs_approval = |mut world: World, actor, command| {
        matches!(world.try_run(actor, command), Err(Refusal::NeedsApproval(_)))
    };
    assert!(!needs_approval(granted.clone(), ada(), token.clone()), "the control");
    assert!(needs_approval(granted.clone(), person(OTHER), token.clone()));
    let longer = issue_token("service:batch", granted.now.plus(DurationMs(2 * REMEMBERED.0)));
    assert!(needs_approval(granted.clone(), ada(), longer));
    for (actor, before) in [(ada(), token.clone()), (ada(), disable(OTHER))] {
        let mut world = granted.clone();
        world.ok(actor, before);
        assert!(needs_approval(world, ada(), token.clone()));
    }
    granted.later(REMEMBERED.0);
    assert!(needs_approval(granted, ada(), token), "it has expired");
}

#[test]
fn a_new_policy_cancels_the_requests_for_others() {
    let mut world = World::with_two_administrators();
    let outdated = world.propose(&ada(), &policy("// one"));
    world.ok(person(OTHER), vote(&outdated, true));
    world.propose(&ada(), &policy("// one, edited"));
    world.approved(person(OTHER), ADA, policy("// two"));
    assert_eq!(world.state.approvals[&outdated].status, ApprovalStatus::Cancelled);
    world.propose(&ada(), &policy("// one"));
}

#[test]
fn a_service_or_an_agent_does_not_count_as_one_of_the_two() {
    for (program, behind) in [("service:ci", None), ("agent:ci", Some(ADA))] {
        let mut world = World::with_two_administrators();
        world.approved(ada(), OTHER, add(program, &["admins"], behind));
        let request = world.propose(&person(program), &policy("// new"));
        world.ok(person(OTHER), vote(&request, true));
        assert_eq!(world.propose(&person(program), &policy("// new")), request);
        world.ok(ada(), vote(&request, true));
        world.ok(person(program), policy("// new"));
    }
}

#[test]
fn a_group_becomes_privileged_through_the_policy() {
    let mut world = World::with_two_administrators();
    world.ok(ada(), add("user:sam", &["support"], None));
    world.approved(
        ada(),
        OTHER,
        policy(
            r#"permit (principal in Group::"support", action == Action::"Unmasked", resource);"#,
        ),
    );
    world.propose(&ada(), &set_groups("user:dana", &["support"]));
    world.invite(ADA, "user:sam", 1);
    assert!(
        matches!(world.redeem("user:sam", 1), Err(Refusal::Unconfirmed { .. })),
        "or Ada could log in as Sam"
    );
}

#[test]
fn a_dba_needs_an_administrator_only_if_there_are_two() {
    prepared(World::new()).ok(person("user:ben"), classify("ssn", None));
    prepared(World::with_two_administrators()).approved(
        person("user:ben"),
        ADA,
        classify("ssn", None),
    );
}

#[test]
fn an_approval_names_the_members_of_a_group_that_it_privileges() {
    let mut world = World::with_two_administrators();
    world.ok(ada(), add("user:sam", &["support"], None));
    let unmask = policy(
        r#"permit (principal in Group::"support", action == Action::"Unmasked", resource);"#,
    );
    let request = world.propose(&ada(), &unmask);
    let change = world.state.approvals[&request].request.config.as_ref().expect("a change");
    assert_eq!(
        change.actions,
        ["change the policy", "make the group support privileged (user:sam)"]
    );
    world.ok(person(OTHER), vote(&request, true));
    world.clone().ok(ada(), unmask.clone());
    world.ok(ada(), set_groups("user:dana", &["support"]));
    assert_ne!(world.propose(&ada(), &unmask), request);
}

#[test]
fn leaving_a_group_that_a_rule_restricts_needs_approval() {
    let mut world = World::with_two_administrators();
    world.approved(
        ada(),
        OTHER,
        policy(r#"forbid (principal in Group::"interns", action == Action::"Write", resource);"#),
    );
    world.ok(ada(), set_groups("user:dana", &["developers", "interns"]));
    world.propose(&ada(), &set_groups("user:dana", &["developers"]));
    world.ok(ada(), set_groups("user:dana", &["interns"]));
}

#[test]
fn a_carriage_return_cannot_hide_a_rule_in_a_comment() {
    World::new()
        .ok(person(OTHER), policy("// a note\r\npermit (principal, action, resource);\r\n"));
    World::new().refused(person(OTHER), policy("// a note\rpermit (principal, action, resource);"));
}

fn set_protection(name: &str, protected: Option<bool>) -> Command {
    let environment = writ_model::config::Environment { protected, ..environment(name) };
    DatabaseCommand::SetEnvironment { environment }.into()
}

#[test]
fn an_environment_is_protected_until_two_administrators_say_otherwise() {
    let mut world = World::new();
    world.ok(person(OTHER), add(ADA, &["admins"], None));
    let is_protected = |world: &World| {
        let mut all = world.state.environments.values();
        all.find(|it| it.name.as_str() == "prod-eu").expect("created").is_protected()
    };
    world.ok(ada(), set_protection("prod-eu", None));
    assert!(is_protected(&world));
    assert_eq!(world.state.log.level, 12, "an older version would not protect it");
    world.approved(ada(), OTHER, set_protection("prod-eu", Some(false)));
    assert!(!is_protected(&world));
    world.ok(ada(), set_protection("prod-eu", Some(true)));
    assert!(is_protected(&world), "tightening needs no approval");
}
