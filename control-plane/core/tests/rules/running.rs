//! Tests that a running statement can always be revoked, and that finished approvals are not
//! retained for that purpose (C4).

use writ_control_core::approvals::ENDED_APPROVALS_KEPT_MAX;
use writ_control_core::{Command, EventHash, NodeKind, Refusal, approvals, fleet};
use writ_model::{ApprovalId, BindingDigest, DurationMs};

use crate::world::*;

/// Approves and starts statement `n` at `edge`.
fn start_statement(world: &mut World, edge: &str, n: usize) -> ApprovalId {
    let id: ApprovalId = format!("apr-{n}").parse().expect("id");
    let mut asked = request("user:dana", &[]);
    asked.idempotency_key = format!("st-{n}");
    let ask = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: id.clone(),
        request: Box::new(asked),
    });
    world.ok(node(edge), ask);
    world.ok(person("user:ben"), vote(&id, true));
    let key = format!("st-{n}");
    let binding_digest = BindingDigest([3; 32]);
    world.ok(
        node(edge),
        Command::Approvals(approvals::ApprovalCommand::UseGrant {
            id: id.clone(),
            key,
            binding_digest,
        }),
    );
    id
}

fn finish_statement(id: &ApprovalId, n: usize) -> Command {
    Command::Approvals(approvals::ApprovalCommand::FinishApproval {
        id: Some(id.clone()),
        key: format!("st-{n}"),
    })
}

fn revoke(id: &ApprovalId) -> Command {
    Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
        id: id.clone(),
        reason: "stop".into(),
    })
}

/// Runs enough statements to evict all earlier ended approvals from the state. If `revoked` is
/// true, each is also revoked.
fn evict_ended_approvals(world: &mut World, first: usize, revoked: bool) {
    for n in first..=first + ENDED_APPROVALS_KEPT_MAX + 1 {
        world.advance_ms(1);
        let id = start_statement(world, "edge-1", n);
        assert_eq!(
            kinds(&world.ok(node("edge-1"), finish_statement(&id, n))),
            ["approval_finished"]
        );
        if revoked {
            world.ok(person("user:ben"), revoke(&id));
        }
    }
}

#[test]
fn slow_running_approval_is_never_evicted_and_stays_revocable() {
    let mut world = World::new();
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([8; 32])).expect("enrolled");
    let runs = start_statement(&mut world, "edge-1", 0);
    let revoked = start_statement(&mut world, "edge-1", 1);
    world.ok(person("user:ben"), revoke(&revoked));
    let finished = start_statement(&mut world, "edge-1", 2);
    world.ok(node("edge-1"), finish_statement(&finished, 2));
    let at_another = start_statement(&mut world, "edge-2", 4);
    evict_ended_approvals(&mut world, 10, false);
    assert!(!world.state.approvals.contains_key(&finished), "control: it is over");
    evict_ended_approvals(&mut world, 2_000, true);
    assert!(world.state.approvals.contains_key(&revoked), "its edge may not have heard of it yet");
    assert_eq!(kinds(&world.ok(person("user:carol"), revoke(&runs))), ["approval_revoked"]);
    // A process that begins anew runs nothing yet.
    let began = || {
        Command::Approvals(approvals::ApprovalCommand::FinishApproval {
            id: None,
            key: String::new(),
        })
    };
    let over = world.ok(node("edge-1"), began());
    assert_eq!(kinds(&over), ["approval_finished", "approval_finished"]);
    assert!(world.ok(node("edge-1"), began()).is_empty());
    let running = |world: &World, id| world.state.approvals[id].running_sessions().count();
    assert_eq!((running(&world, &runs), running(&world, &at_another)), (0, 1));
    evict_ended_approvals(&mut world, 4_000, true);
    assert!(!world.state.approvals.contains_key(&runs));
    assert!(world.state.approvals.contains_key(&at_another));
}

#[test]
fn slow_running_approval_is_evictable_once_its_edge_is_removed_or_expired() {
    for is_removed in [true, false] {
        let mut world = World::new();
        world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([8; 32])).expect("enrolled");
        let runs = start_statement(&mut world, "edge-2", 0);
        match is_removed {
            true => {
                let name = "edge-2".parse().expect("id");
                world.ok(
                    person("user:admin"),
                    Command::Fleet(fleet::FleetCommand::RemoveNode { completed_drain: None, name }),
                );
            }
            // It never came for another certificate.
            false => {
                world.advance_ms(CERTIFICATE_ENDS.since(world.now).0);
                let certificate_expires_at = CERTIFICATE_ENDS.plus(DurationMs(86_400_000));
                let renew = Command::Fleet(fleet::FleetCommand::RenewNode {
                    certificate_expires_at,
                    key: key_of(HASH),
                });
                world.ok(node("edge-1"), renew);
            }
        }
        evict_ended_approvals(&mut world, 10, false);
        assert!(!world.state.approvals.contains_key(&runs), "removed: {is_removed}");
    }
}

#[test]
fn only_the_executing_edge_can_report_a_statement_as_finished() {
    let mut world = World::new();
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([8; 32])).expect("enrolled");
    let id = start_statement(&mut world, "edge-1", 0);
    for actor in [node("edge-2"), person("user:admin")] {
        assert!(matches!(
            world.refused(actor, finish_statement(&id, 0)),
            Refusal::Forbidden { .. }
        ));
    }
    let all = Command::Approvals(approvals::ApprovalCommand::FinishApproval {
        id: None,
        key: String::new(),
    });
    assert!(world.ok(node("edge-2"), all.clone()).is_empty());
    assert!(matches!(world.refused(person("user:admin"), all), Refusal::Forbidden { .. }));
    assert_eq!(world.state.approvals[&id].running_sessions().count(), 1);
}
