//! Tests of temporary access and break-glass.

use writ_control_core::approvals::{ApprovalCommand, PermittedAccess};
use writ_control_core::{ApprovalStatus, Command, identity};
use writ_model::approval::access::RequestedAccess;
use writ_model::{ApprovalId, DurationMs, HoldTerms, PrincipalId};

use crate::world::*;

const LENGTH: DurationMs = DurationMs(600_000);

fn dana() -> PrincipalId {
    "user:dana".parse().expect("id")
}

fn request_access(world: &World, group: &str, emergency: bool) -> (ApprovalId, Command) {
    let id: ApprovalId = "apr-1".parse().expect("id");
    let request = Box::new(PermittedAccess {
        access: RequestedAccess {
            group: group.parse().expect("group"),
            duration: LENGTH,
            emergency,
        },
        reason: "incident".into(),
        rule: "site.request".parse().expect("rule"),
        terms: HoldTerms {
            approvers: groups(&["dba"]).into_iter().collect(),
            quorum: 1,
            expires: DurationMs(30_000),
            ..HoldTerms::default()
        },
        basis: world.state.policy_and_groups_digest(&dana()),
    });
    (id.clone(), Command::Approvals(ApprovalCommand::RequestAccess { id, request }))
}

fn world_with_request(group: &str, emergency: bool) -> (World, ApprovalId) {
    let mut world = World::new();
    let (id, command) = request_access(&world, group, emergency);
    world.refused(person("agent:copilot"), command.clone());
    world.refused(node("edge-1"), command.clone());
    world.ok(person("user:dana"), command);
    (world, id)
}

fn has_access(world: &World) -> bool {
    let actor =
        world.state.resolve_actor_chain(&dana()).expect("an actor").with_groups_at(world.now);
    actor.principal.groups.len() == 2
}

#[test]
fn temporary_access_needs_another_persons_approval_and_expires() {
    let (mut world, id) = world_with_request("pii-readers", false);
    for involved in ["user:dana", "agent:copilot"] {
        world.refused(person(involved), vote(&id, true));
    }
    assert!(!has_access(&world));
    world.ok(person("user:ben"), vote(&id, true));
    world.advance_ms(LENGTH.0 - 1);
    assert!(has_access(&world));
    world.advance_ms(1);
    assert!(!has_access(&world));
}

#[test]
fn a_request_is_not_granted_after_the_requesters_groups_change() {
    let (mut world, id) = world_with_request("pii-readers", false);
    let change = identity::IdentityCommand::SetGroups { id: dana(), groups: groups(&["analysts"]) };
    world.ok(person("user:admin"), Command::Identity(change));
    world.refused(person("user:ben"), vote(&id, true));
}

#[test]
fn temporary_membership_does_not_make_an_approver() {
    let (mut world, id) = world_with_request("dba", false);
    world.ok(person("user:ben"), vote(&id, true));
    assert!(has_access(&world));
    let other = world.request("apr-2", request("user:carol", &[]));
    world.refused(person("user:dana"), vote(&other, true));
    world.ok(person("user:ben"), vote(&other, true));
}

#[test]
fn only_a_review_closes_emergency_access() {
    let (mut world, id) = world_with_request("pii-readers", true);
    assert!(has_access(&world));
    let revoke = ApprovalCommand::RevokeApproval { id: id.clone(), reason: "done".into() };
    world.ok(person("user:dana"), Command::Approvals(revoke));
    assert!(!has_access(&world));
    world.advance_ms(400 * 24 * 3_600_000);
    assert!(world.state.approvals[&id].awaits_review());
    world.refused(person("user:dana"), vote(&id, true));
    assert!(
        !kinds(&world.ok(person("user:ben"), vote(&id, true)))
            .contains(&"access_granted".to_owned())
    );
    assert!(!world.state.approvals[&id].awaits_review() && !has_access(&world));
}

#[test]
fn rejecting_emergency_access_ends_it() {
    let (mut world, id) = world_with_request("pii-readers", true);
    world.ok(person("user:ben"), vote(&id, false));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Denied);
    assert!(!has_access(&world));
}
