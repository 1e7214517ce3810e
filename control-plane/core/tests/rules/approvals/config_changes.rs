//! Tests of configuration changes that need a second administrator (C7).

use writ_control_core::approvals::APPROVAL_TIMEOUT_MAX;
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::policy::PolicySetCommand;
use writ_control_core::{ActorName, ApprovalStatus, Command, EventHash, NodeKind, Refusal};
use writ_model::config::{ClassificationSource, ColumnClassification, Database, PolicyFile};
use writ_model::{ColumnRef, DurationMs};

use crate::invitations::{id, issue_token, set_groups};
use crate::passwords;
use crate::world::*;

fn ada() -> ActorName {
    person(ADA)
}

pub(super) fn policy(text: &str) -> Command {
    PolicySetCommand::ApplyPolicies {
        files: vec![PolicyFile { name: "own.cedar".into(), text: text.into() }],
    }
    .into()
}

fn column(name: &str) -> ColumnRef {
    ColumnRef { schema: "public".into(), relation: "people".into(), column: name.into() }
}

pub(super) fn classify(name: &str, tag: Option<&str>) -> Command {
    let database = "shop".parse().expect("name");
    let tag = tag.map(|it| it.parse().expect("tag"));
    DatabaseCommand::OverrideClassification {
        database,
        column: column(name),
        tag,
        reason: String::new(),
        allow_unknown: true,
        allow_unknown_tag: false,
    }
    .into()
}

pub(super) fn reset(name: &str) -> Command {
    DatabaseCommand::ResetClassification {
        database: "shop".parse().expect("name"),
        column: column(name),
    }
    .into()
}

fn remove_shop() -> Command {
    DatabaseCommand::RemoveDatabase { name: "shop".parse().expect("name") }.into()
}

pub(super) fn add(id: &str, groups: &[&str], behind: Option<&str>) -> Command {
    IdentityCommand::AddPrincipal { principal: principal(id, groups, behind) }.into()
}

pub(super) fn disable(who: &str) -> Command {
    IdentityCommand::DisablePrincipal { id: id(who) }.into()
}

/// Adds a detected `ssn`, a harmless `city`, a manually tagged `code`, and some principals.
pub(super) fn populated_world() -> World {
    let mut world = World::with_one_administrator();
    let detected = |name: &str, tag: Option<&str>| ColumnClassification {
        column: column(name),
        tag: tag.map(|it| it.parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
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
        world.ok(person(BOB), command);
    }
    world
}

pub(super) fn loosening_commands(world: &World) -> Vec<Command> {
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
        passwords::set_password("service:batch", 1, b"keys"),
        classify("ssn", None),
        classify("ssn", Some("pii.email")),
        classify("ssn", Some("trusted.text")),
        classify("later", None),
        classify("later", Some("pii.email")),
        reset("code"),
        classify("city", Some("pii.address")),
        set_groups("user:ben", &["developers"]),
        set_groups("user:dana", &["developers", "auditors-prod"]),
        add("agent:named", &[], Some(ADA)),
        world.invitation("user:dana", 1),
        world.join_token(NodeKind::Lake, None, EventHash([9; 32]), None),
        set_protection("new", true),
        set_gate_options(&["support"], false),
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
fn every_loosening_change_needs_a_second_administrator_once_there_are_two() {
    let alone = populated_world();
    let two = populated_world().with_bob_logged_in();
    for command in loosening_commands(&two) {
        assert!(
            !alone.clone().ok(person(BOB), command.clone()).is_empty(),
            "the control: {command:?}"
        );
        let mut world = two.clone();
        let request = world.propose(&ada(), &command);
        for voter in [ADA, "user:ben", "service:batch"] {
            world.refused(person(voter), vote(&request, true));
        }
        assert_eq!(world.propose(&ada(), &command), request, "a repetition makes no new request");
        assert_eq!(world.state.epoch, two.state.epoch, "nothing has changed yet");
        world.run_approved(ada(), BOB, command);
        assert_eq!(world.log.last().expect("the change").actor, ada());
        assert_eq!(world.state.approvals[&request].status, ApprovalStatus::Used);
    }
}

#[test]
fn tightening_and_ordinary_changes_take_effect_at_once() {
    let world = populated_world().with_bob_logged_in();
    for command in [
        classify("ssn", Some("untrusted.text")),
        disable("user:ben"),
        set_groups("user:ben", &["dba", "developers"]),
        set_groups("user:dana", &[]),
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
    granted.ok(person(BOB), vote(&request, true));
    let needs_approval = |mut world: World, actor, command| {
        matches!(world.try_run(actor, command), Err(Refusal::NeedsApproval(_)))
    };
    assert!(!needs_approval(granted.clone(), ada(), token.clone()), "the control");
    assert!(needs_approval(granted.clone(), person(BOB), token.clone()));
    let longer =
        issue_token("service:batch", granted.now.plus(DurationMs(2 * APPROVAL_TIMEOUT_MAX.0)));
    assert!(needs_approval(granted.clone(), ada(), longer));
    for (actor, before) in [(ada(), token.clone()), (ada(), disable(BOB))] {
        let mut world = granted.clone();
        world.ok(actor, before);
        assert!(needs_approval(world, ada(), token.clone()));
    }
    granted.advance_ms(APPROVAL_TIMEOUT_MAX.0);
    assert!(needs_approval(granted, ada(), token), "it has expired");
}

#[test]
fn applying_a_policy_cancels_other_pending_policy_requests() {
    let mut world = World::with_two_administrators();
    let outdated = world.propose(&ada(), &policy("// one"));
    world.propose(&ada(), &policy("// one, edited"));
    world.run_approved(person(BOB), ADA, policy("// two"));
    assert_eq!(world.state.approvals[&outdated].status, ApprovalStatus::Cancelled);
    world.propose(&ada(), &policy("// one"));
}

#[test]
fn change_by_a_service_or_agent_needs_two_human_administrators() {
    for (program, behind) in [("service:ci", None), ("agent:ci", Some(ADA))] {
        let mut world = World::with_two_administrators();
        world.run_approved(ada(), BOB, add(program, &["admins"], behind));
        let request = world.propose(&person(program), &policy("// new"));
        for voter in [BOB, ADA] {
            assert!(world.state.policies.is_empty());
            world.ok(person(voter), approve(&request, &policy("// new")));
        }
        assert_eq!(world.state.policies.len(), 1);
    }
}

#[test]
fn unmasking_by_a_dba_needs_approval_only_under_the_two_admin_rule() {
    populated_world().ok(person("user:ben"), classify("ssn", None));
    populated_world().with_bob_logged_in().run_approved(
        person("user:ben"),
        ADA,
        classify("ssn", None),
    );
}

#[test]
fn a_carriage_return_cannot_hide_a_rule_in_a_comment() {
    World::with_one_administrator()
        .ok(person(BOB), policy("// a note\r\npermit (principal, action, resource);\r\n"));
    World::with_one_administrator()
        .refused(person(BOB), policy("// a note\rpermit (principal, action, resource);"));
}

fn set_protection(name: &str, protected: bool) -> Command {
    let environment = writ_model::config::Environment { protected, ..environment(name) };
    DatabaseCommand::SetEnvironment { environment }.into()
}

#[test]
fn an_environment_is_protected_until_two_administrators_say_otherwise() {
    let mut world = World::with_one_administrator();
    let is_protected = |world: &World| {
        let mut all = world.state.environments.values();
        all.find(|it| it.name.as_str() == "prod-eu").expect("created").protected
    };
    world.ok(ada(), set_protection("prod-eu", true));
    assert!(is_protected(&world));
    let mut world = world.with_bob_logged_in();
    world.run_approved(ada(), BOB, set_protection("prod-eu", false));
    assert!(!is_protected(&world));
    world.ok(ada(), set_protection("prod-eu", true));
    assert!(is_protected(&world), "tightening needs no approval");
}

pub(super) fn set_gate_options(open: &[&str], step_up: bool) -> Command {
    writ_control_core::cluster::ClusterCommand::SetRuleOptions {
        open_groups: Some(groups(open)),
        step_up: Some(step_up),
    }
    .into()
}

#[test]
fn a_group_is_guarded_in_both_directions_until_it_is_declared_open() {
    let mut world = World::with_two_administrators();
    let changes = [set_groups("user:ben", &["dba", "support"]), set_groups("user:ben", &["dba"])];
    changes.iter().for_each(|it| drop(world.run_approved(ada(), BOB, it.clone())));
    world.run_approved(ada(), BOB, set_gate_options(&["support"], false));
    changes.into_iter().for_each(|it| drop(world.ok(ada(), it)));
    world.propose(&ada(), &set_groups("user:dana", &[]));
    assert!(matches!(
        world.refused(ada(), set_gate_options(&["admins"], false)),
        Refusal::Invalid(_)
    ));
}

#[test]
fn a_change_is_not_approved_after_one_of_its_objects_has_changed() {
    let world = World::with_two_administrators();
    let batch = Command::Batch(vec![add("user:eve", &[], None), set_groups("user:dana", &["dba"])]);
    for change in [batch, world.invitation("user:dana", 1)] {
        let mut world = world.clone();
        let request = world.propose(&ada(), &change);
        world.ok(ada(), set_groups("service:batch", &[]));
        world.clone().ok(person(BOB), approve(&request, &change));
        world.refused(person(BOB), approve(&request, &set_groups("user:dana", &["admins"])));
        world.ok(ada(), set_groups("user:dana", &["analysts"]));
        let refused = world.refused(person(BOB), approve(&request, &change));
        assert!(refused.to_string().contains("its objects have changed"), "{refused}");
    }
}

#[test]
fn a_request_has_the_old_and_new_values_and_its_actions_do_not() {
    let database = Database { username: "owner\n- port: 1".into(), ..database("shop") };
    let refused = World::with_two_administrators()
        .refused(ada(), DatabaseCommand::SetDatabase { database }.into());
    let Refusal::NeedsApproval(needed) = refused else { panic!("{refused}") };
    assert_eq!(needed.change.actions, ["change the database prod/shop"]);
    let values: Vec<_> = needed.values.iter().map(|it| [&it.setting, &it.old, &it.new]).collect();
    assert_eq!(values, [["username", "app", r#""owner\n- port: 1""#]]);
}

#[test]
fn a_request_shows_a_step_that_undoes_an_earlier_one() {
    let batch =
        Command::Batch(vec![add("user:eve", &["interns"], None), set_groups("user:eve", &["dba"])]);
    let Refusal::NeedsApproval(needed) = World::with_two_administrators().refused(ada(), batch)
    else {
        panic!("another reason")
    };
    assert_eq!(needed.change.actions[1], "add user:eve to dba and remove user:eve from interns");
    let last = needed.values.last().expect("values");
    assert_eq!([&last.object, &last.old, &last.new], ["user:eve, step 2", "interns", "dba"]);
}

#[test]
fn a_new_principal_needs_approval_where_a_certificate_could_log_it_in() {
    let mut world = World::with_two_administrators();
    world.ok(ada(), add("service:one", &[], None));
    world.run_approved(ada(), BOB, crate::alone::trust_ca("a client CA"));
    world.propose(&ada(), &add("service:two", &[], None));
}
