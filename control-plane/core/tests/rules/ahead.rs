//! Tests of changes that are approved in advance (C4).

use writ_control_core::approvals::pre_approval::{AHEAD_USABLE, PRE_APPROVAL_TIMEOUT};
use writ_control_core::{ApprovalRequest, ApprovalStatus, Command, Refusal, approvals, identity};
use writ_model::pre_approval::{DigestList, PreApproval};
use writ_model::{ApprovalId, BindingDigest, DurationMs};

use crate::world::*;

fn change_request() -> ApprovalRequest {
    let ahead = PreApproval {
        statements: DigestList(vec![[1; 32], [2; 32]]),
        dependencies: DigestList::default(),
    };
    ApprovalRequest { pre_approval: Some(Box::new(ahead)), ..request("user:dana", &[]) }
}

/// Returns the request of a statement that is about to run.
fn statement_request(key: &str) -> ApprovalRequest {
    ApprovalRequest { idempotency_key: key.into(), ..request("user:dana", &[]) }
}

fn run_statement(change: &ApprovalId, position: u32, request: ApprovalRequest) -> Command {
    Command::Approvals(approvals::ApprovalCommand::RunOfChange {
        change: change.clone(),
        position,
        following_count: 0,
        request: Box::new(request),
    })
}

fn use_grant_with(id: &ApprovalId, key: &str, binding_digest: BindingDigest) -> Command {
    Command::Approvals(approvals::ApprovalCommand::UseGrant {
        id: id.clone(),
        key: key.into(),
        binding_digest,
        reports_finish: true,
    })
}

fn approved_change() -> (World, ApprovalId) {
    let mut world = World::new();
    let id = world.request("apr-1", change_request());
    world.ok(person("user:ben"), vote(&id, true));
    (world, id)
}

#[test]
fn each_statement_of_an_approved_change_runs_once() {
    let (mut world, id) = approved_change();
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Granted);
    assert_eq!(world.state.log.level, 1, "older versions would take it for one statement");
    for (place, key) in [(0, "st-10"), (1, "st-11")] {
        let one = statement_request(key);
        let digest = one.binding_digest;
        let joined = world.ok(node("edge-1"), run_statement(&id, place, one.clone()));
        assert_eq!(kinds(&joined), ["approval_joined"]);
        assert!(world.ok(node("edge-1"), run_statement(&id, place, one)).is_empty(), "asked twice");
        assert_eq!(
            kinds(&world.ok(node("edge-1"), use_grant_with(&id, key, digest))),
            ["approval_used"]
        );
        let again = run_statement(&id, place, statement_request("st-20"));
        assert!(matches!(world.refused(node("edge-1"), again), Refusal::NotCovered(..)));
    }
    let beyond = run_statement(&id, 2, statement_request("st-21"));
    assert!(matches!(world.refused(node("edge-1"), beyond), Refusal::NotCovered(..)));
}

#[test]
fn pre_approval_requires_the_same_requester_and_terms_and_a_valid_approver() {
    let (mut world, id) = approved_change();
    let other = |change: fn(&mut ApprovalRequest)| {
        let mut other = statement_request("st-10");
        change(&mut other);
        run_statement(&id, 0, other)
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
    let command = run_statement(&id, 0, statement_request("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn pre_approved_change_runs_only_between_its_grant_and_its_expiry() {
    let mut world = World::new();
    let id = world.request("apr-1", change_request());
    let early = run_statement(&id, 0, statement_request("st-10"));
    assert!(matches!(world.refused(node("edge-1"), early), Refusal::NotCovered(..)));
    // Asked for again, it is the same request.
    let again = ApprovalRequest { idempotency_key: "st-2".into(), ..change_request() };
    let again = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: "apr-2".parse().expect("id"),
        request: Box::new(again),
    });
    assert!(world.ok(node("edge-1"), again).is_empty());
    world.advance_ms(PRE_APPROVAL_TIMEOUT.0 - 1);
    world.ok(person("user:ben"), vote(&id, true));
    world.advance_ms(AHEAD_USABLE.0 - 1);
    world.ok(node("edge-1"), run_statement(&id, 0, statement_request("st-10")));
    world.advance_ms(DurationMs(1).0);
    let late = run_statement(&id, 1, statement_request("st-11"));
    assert!(matches!(world.refused(node("edge-1"), late), Refusal::NotCovered(..)));
}

#[test]
fn requester_can_revoke_a_pre_approved_change() {
    let (mut world, id) = approved_change();
    let revoke = || {
        Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
            id: id.clone(),
            reason: "not today".into(),
        })
    };
    assert!(matches!(world.refused(person("service:batch"), revoke()), Refusal::Forbidden { .. }));
    world.ok(person("user:dana"), revoke());
    let command = run_statement(&id, 0, statement_request("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn pre_approval_used_by_the_waiting_session_cannot_run_again() {
    let (mut world, id) = approved_change();
    // The session that asked still waits, and runs it: nothing is left to run.
    world.ok(node("edge-1"), use_grant(&id));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Used);
    let command = run_statement(&id, 0, statement_request("st-10"));
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::NotCovered(..)));
}

#[test]
fn waiting_session_cannot_use_a_pre_approval_that_another_session_started() {
    let (mut world, id) = approved_change();
    world.ok(node("edge-1"), run_statement(&id, 0, statement_request("st-10")));
    // The session that asked still waits, and is too late.
    assert!(matches!(world.refused(node("edge-1"), use_grant(&id)), Refusal::NotCovered(..)));
}
