//! Tests of requests that need several groups in sequence.

use writ_control_core::Command;
use writ_control_core::{ApprovalRequest, ApprovalStatus, identity};
use writ_model::{ApprovalId, ApprovalStep};

use crate::world::*;

/// Returns a request that needs an administrator and then a DBA.
fn two_step_request() -> (World, ApprovalId) {
    let mut world = World::new();
    let earlier_steps =
        vec![ApprovalStep { approvers: groups(&["admins"]).into_iter().collect(), quorum: 1 }];
    let id = world.request("apr-1", ApprovalRequest { earlier_steps, ..request("user:dana", &[]) });
    (world, id)
}

#[test]
fn groups_approve_in_order() {
    let (mut world, id) = two_step_request();
    world.refused(person("user:ben"), vote(&id, true));
    assert_eq!(
        kinds(&world.ok(person("user:admin"), vote(&id, true))),
        ["approval_voted", "approval_advanced"]
    );
    world.refused(node("edge-1"), use_grant(&id));
    assert_eq!(
        kinds(&world.ok(person("user:ben"), vote(&id, true))),
        ["approval_voted", "approval_granted"]
    );
    world.ok(node("edge-1"), use_grant(&id));
}

#[test]
fn a_member_of_both_groups_counts_for_one_step() {
    let (mut world, id) = two_step_request();
    let both = identity::IdentityCommand::SetGroups {
        id: "user:admin".parse().expect("id"),
        groups: groups(&["admins", "dba"]),
    };
    world.ok(person("user:admin"), Command::Identity(both));
    world.ok(person("user:admin"), vote(&id, true));
    world.refused(person("user:admin"), vote(&id, true));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Pending);
}
