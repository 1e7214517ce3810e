//! Tests of the grant of a deployment.

use writ_control_core::approvals::{ApprovalCommand, DeploymentCommand, PermittedDeployment};
use writ_control_core::{ActorName, Command, Event, Refusal};
use writ_model::approval::deployment::{DeploymentReport, RequestedDeployment};
use writ_model::{ColumnRef, DurationMs, HoldTerms};

use crate::world::*;

fn command(id: &str, command: DeploymentCommand) -> Command {
    ApprovalCommand::Deployment { id: id.parse().expect("id"), command }.into()
}

fn request_deployment(world: &World, id: &str, requester: &str) -> Command {
    let approvers = groups(&["admins"]).into_iter().collect();
    let statement = request(requester, &[]);
    let permitted = PermittedDeployment {
        environment: statement.environment,
        database: statement.database,
        deployment: RequestedDeployment { duration: DurationMs(60_000), ..Default::default() },
        reason: "release".into(),
        rules: statement.rules,
        terms: HoldTerms {
            approvers,
            quorum: 1,
            expires: DurationMs(30_000),
            ..HoldTerms::default()
        },
        run_key: "own".into(),
        basis: world.state.policy_and_groups_digest(&statement.principal),
    };
    command(id, DeploymentCommand::Request(Box::new(permitted)))
}

fn start(id: &str, key: &str) -> Command {
    command(id, DeploymentCommand::Start { run_key: key.into(), login: None })
}

#[test]
fn deployment_token_is_issued_once_and_only_to_the_requesting_run() {
    let mut world = World::new();
    let dana = || person("user:dana");
    world.refused(person("agent:copilot"), request_deployment(&world, "apr-1", "agent:copilot"));
    for id in ["apr-1", "apr-2"] {
        world.ok(dana(), request_deployment(&world, id, "user:dana"));
        assert_eq!(world.ok(dana(), start(id, "own")), [], "it is not approved yet");
        world.ok(person("user:admin"), vote(&id.parse().expect("id"), true));
    }
    world.refused(dana(), start("apr-1", "another"));
    world.refused(person("user:admin"), start("apr-1", "own"));
    let started = ["approval_used", "deployment_started", "token_issued"];
    assert_eq!(kinds(&world.ok(dana(), start("apr-1", "own"))), started);
    assert_eq!(world.ok(dana(), start("apr-2", "own")), [], "the database is taken");

    let end = || command("apr-1", DeploymentCommand::End { run_key: None, reason: "lost".into() });
    world.refused(dana(), end());
    world.refused(dana(), command("apr-1", DeploymentCommand::Report(Box::default())));
    assert_eq!(kinds(&world.ok(ActorName::System, end())), ["deployment_ended", "token_revoked"]);
    assert_eq!(world.ok(dana(), start("apr-1", "own")), [], "the grant is spent");
    assert_eq!(kinds(&world.ok(dana(), start("apr-2", "own"))), started);
}

#[test]
fn an_edge_masks_the_copies_of_a_deployment_while_two_administrators_are_needed() {
    let mut world = World::with_two_administrators();
    assert!(world.state.needs_two_administrators(), "control");
    world.ok(person("user:dana"), request_deployment(&world, "apr-1", "user:dana"));
    world.ok(person(ADA), vote(&"apr-1".parse().expect("id"), true));
    world.ok(person("user:dana"), start("apr-1", "own"));

    let masked = world.ok(node("edge-1"), report_copy("pii.salary"));
    assert_eq!(kinds(&masked), ["classification_overridden", "deployment_reported"]);

    let retagged = world.ok(node("edge-1"), report_copy("pii.email"));
    assert_eq!(retagged, [], "another tag could have a weaker mask");
}

#[test]
fn an_edge_cannot_declare_a_view_safe() {
    let mut world = World::with_two_administrators();
    world.ok(person("user:dana"), request_deployment(&world, "apr-1", "user:dana"));
    world.ok(person(ADA), vote(&"apr-1".parse().expect("id"), true));
    world.ok(person("user:dana"), start("apr-1", "own"));

    let declared = world.ok(node("edge-1"), report_copy("safe_view.00"));
    assert_eq!(kinds(&declared), ["deployment_reported"]);

    let masked = world.ok(node("edge-1"), report_copy("pii.salary"));
    assert_eq!(kinds(&masked), ["classification_overridden"], "control");
}

#[test]
fn every_copy_is_masked_however_large_the_report_is() {
    let mut world = World::with_two_administrators();
    world.ok(person("user:dana"), request_deployment(&world, "apr-1", "user:dana"));
    world.ok(person(ADA), vote(&"apr-1".parse().expect("id"), true));
    world.ok(person("user:dana"), start("apr-1", "own"));

    let mut report = DeploymentReport::default();
    for number in 0..2_201 {
        let name = format!("{number:063}");
        let column = ColumnRef { schema: name.clone(), relation: name.clone(), column: name };
        report.copies.insert((column, "pii.salary".parse().expect("a tag")));
        report.schema.insert(format!("{number:02000}"));
    }
    let whole = command("apr-1", DeploymentCommand::Report(Box::new(report.clone())));
    assert!(matches!(world.refused(node("edge-1"), whole), Refusal::Invalid(_)), "control");

    let mut masked = 0;
    for part in report.split() {
        let part = command("apr-1", DeploymentCommand::Report(Box::new(part)));
        for event in world.ok(node("edge-1"), part) {
            if let Event::DeploymentReported { report, .. } = event {
                assert!(report.truncated);
                assert!(serde_json::to_vec(&report).expect("JSON").len() < 128 * 1024);
            } else {
                assert!(matches!(event, Event::ClassificationOverridden { .. }), "{event:?}");
                masked += 1;
            }
        }
    }
    assert_eq!(masked, 2_201);
}

fn report_copy(tag: &str) -> Command {
    let column =
        ColumnRef { schema: "public".into(), relation: "payroll".into(), column: "copy".into() };
    let copies = [(column, tag.parse().expect("a tag"))].into();
    let report = DeploymentReport { copies, ..DeploymentReport::default() };
    command("apr-1", DeploymentCommand::Report(Box::new(report)))
}
