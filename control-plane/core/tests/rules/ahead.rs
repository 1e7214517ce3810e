//! Tests of changes that are approved in advance (C4).

use writ_control_core::approvals::pre_approval::{AHEAD_EXPIRES, AHEAD_USABLE};
use writ_control_core::{ApprovalRequest, ApprovalStatus, Command, Refusal, approvals, identity};
use writ_model::pre_approval::{DigestList, PreApproval};
use writ_model::{ApprovalId, BindingDigest, DurationMs};

use crate::world::*;

fn change() -> ApprovalRequest {
    let ahead = PreApproval {
        statements: DigestList(vec![[1; 32], [2; 32]]),
        footing: DigestList::default(),
    };
    ApprovalRequest { ahead: Some(Box::new(ahead)), ..request("user:dana", &[]) }
}

/// Returns the request of a statement that is about to run.
fn statement(key: &str) -> ApprovalRequest {
    ApprovalRequest { idempotency_key: key.into(), ..request("user:dana", &[]) }
}

fn run(change: &ApprovalId, place: u32, request: ApprovalRequest) -> Command {
    Command::Approvals(approvals::ApprovalCommand::RunOfChange {
        change: change.clone(),
        place,
        places_after: 0,
        request: Box::new(request),
    })
}

fn use_of(id: &ApprovalId, key: &str, binding_digest: BindingDigest) -> Command {
    Command::Approvals(approvals::ApprovalCommand::UseGrant {
        id: id.clone(),
        key: key.into(),
        binding_digest,
        end_is_told: true,
    })
}

fn approved() -> (World, ApprovalId) {
    let mut world = World::new();
    let id = world.request("apr-1", change());
    world.ok(person("user:ben"), vote(&id, true));
    (world, id)
}

#[test]
fn each_statement_of_an_approved_change_runs_once() {
    let (mut world, id) = approved();
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Granted);
    assert_eq!(world.state.log.level, 1, "older versions would take it for one statement");
    for (place, key) in [(0, "st-10"), (1, "st-11")] {
        let one = statement(key);
        let digest = one.binding_digest;
        let joined = world.ok(node("edge-1"), run(&id, place, one.clone()));
        assert_eq!(kinds(&joined), ["approval_joined"]);
        assert!(world.ok(node("edge-1"), run(&id, place, one)).is_empty(), "asked twice");
        assert_eq!(kinds(&world.ok(node("edge-1"), use_of(&id, key, digest))), ["approval_used"]);
        let again = run(&id, place, statement("st-20"));
        assert!(matches!(world.refused(node("edge-1"), again), Refusal::NotCovered(..)));
    }
    let beyond = run(&id, 2, statement("st-21"));
    assert!(matches!(world.refused(node("edge-1"), beyond), Refusal::NotCovered(..)));
}

#[test]
fn a_change_is_for_who_asked_and_as_its_rules_say() {
    let (mut world, id) = approved();
    let other = |change: fn(&mut ApprovalRequest)| {
        let mut other = statement("st-10");
        change(&mut other);
        run(&id, 0, other)
    };
    for command in [
        other(|request| request.principal = "service:batch".parse().expect("id")),
        other(|request| request.quorum = 2),
        other(|request| request.approvers = vec!["admins".parse().expect("group")]),
    ] {
        assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
    }
    // Who approved it has left the group since.
    let leave = Command::Identity(identity::IdentityCommand::SetGroups {
        id: "user:ben".parse().expect("id"),
        groups: [].into(),
    });
    world.ok(person("user:admin"), leave);
    let command = run(&id, 0, statement("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn a_change_waits_a_day_and_may_run_for_hours() {
    let mut world = World::new();
    let id = world.request("apr-1", change());
    let early = run(&id, 0, statement("st-10"));
    assert!(matches!(world.refused(node("edge-1"), early), Refusal::NotCovered(..)));
    // Asked for again, it is the same request.
    let again = ApprovalRequest { idempotency_key: "st-2".into(), ..change() };
    let again = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: "apr-2".parse().expect("id"),
        request: Box::new(again),
    });
    assert!(world.ok(node("edge-1"), again).is_empty());
    world.later(AHEAD_EXPIRES.0 - 1);
    world.ok(person("user:ben"), vote(&id, true));
    world.later(AHEAD_USABLE.0 - 1);
    world.ok(node("edge-1"), run(&id, 0, statement("st-10")));
    world.later(DurationMs(1).0);
    let late = run(&id, 1, statement("st-11"));
    assert!(matches!(world.refused(node("edge-1"), late), Refusal::NotCovered(..)));
}

#[test]
fn who_asked_for_a_change_takes_it_back() {
    let (mut world, id) = approved();
    let revoke = || {
        Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
            id: id.clone(),
            reason: "not today".into(),
        })
    };
    assert!(matches!(world.refused(person("service:batch"), revoke()), Refusal::Forbidden { .. }));
    world.ok(person("user:dana"), revoke());
    let command = run(&id, 0, statement("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn a_yes_that_comes_at_once_is_for_that_run() {
    let (mut world, id) = approved();
    // The session that asked still waits, and runs it: nothing is left to run.
    world.ok(node("edge-1"), use_grant(&id));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Used);
    let command = run(&id, 0, statement("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn one_yes_is_for_one_run_whoever_begins_it() {
    let (mut world, id) = approved();
    world.ok(node("edge-1"), run(&id, 0, statement("st-10")));
    // The session that asked still waits, and is too late.
    assert!(matches!(world.refused(node("edge-1"), use_grant(&id)), Refusal::NotCovered(..)));
}
