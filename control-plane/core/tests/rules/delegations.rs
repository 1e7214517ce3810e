//! Tests of delegations, and of the confirmation of an agent's statement by its person.

use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::identity::delegations::IssuedDelegation;
use writ_control_core::{ApprovalRequest, ApprovalStatus, Command, IssuedToken, RequestDelegation};
use writ_model::{ApprovalId, Delegation, DelegationAmounts, DurationMs, Timestamp};

use crate::invitations::id;
use crate::world::*;

const HOUR: u64 = 3_600_000;

fn delegate(world: &World, from: &str, to: &str, purpose: &str, valid_ms: u64) -> Command {
    let expires_at = world.now.plus(DurationMs(valid_ms));
    let terms = Delegation {
        id: "dlg-1".parse().expect("an id"),
        person: id(from),
        purpose: purpose.to_owned(),
        budget: DelegationAmounts::DEFAULT_BUDGET,
        expires_at,
        deployment: None,
        job: None,
        is_mcp_only: false,
    };
    let delegation =
        Some(Box::new(IssuedDelegation { terms, login: None, labels: Default::default() }));
    let principal = id(to);
    let audience = "edge/prod".to_owned();
    let token = IssuedToken { id: "dlg-1".to_owned(), principal, audience, expires_at, delegation };
    Command::Identity(IdentityCommand::IssueToken { token })
}

/// Returns a request by the agent of Ben, who is a DBA and not the agent's sponsor.
fn pending_agent_request(change: impl FnOnce(&mut ApprovalRequest)) -> (World, ApprovalId) {
    let mut world = World::new();
    world.ok(person("user:ben"), delegate(&world, "user:ben", "agent:copilot", "clean up", HOUR));
    let delegation =
        RequestDelegation { id: "dlg-1".parse().expect("an id"), purpose: "clean up".into() };
    let mut request = request("agent:copilot", &["user:ben"]);
    request.confirm = true;
    request.delegation = Some(delegation);
    change(&mut request);
    let id = world.request("apr-1", request);
    (world, id)
}

fn confirm(id: &ApprovalId, authenticated_at: Option<Timestamp>) -> Command {
    Command::Approvals(ApprovalCommand::Confirm { id: id.clone(), authenticated_at })
}

fn approve(id: &ApprovalId) -> Command {
    Command::Approvals(ApprovalCommand::Vote {
        id: id.clone(),
        approve: true,
        sessions: None,
        reason: String::new(),
        follow_up: "apr-2".parse().expect("an id"),
        authenticated_at: None,
    })
}

#[test]
fn only_a_user_delegates_and_only_in_their_own_name() {
    let mut world = World::new();
    for (actor, (from, to), purpose, valid_ms) in [
        ("user:admin", ("user:ben", "agent:copilot"), "x", HOUR),
        ("agent:copilot", ("user:dana", "agent:copilot"), "x", HOUR),
        ("service:batch", ("service:batch", "agent:copilot"), "x", HOUR),
        ("user:ben", ("user:ben", "user:admin"), "x", HOUR),
        ("user:ben", ("user:ben", "agent:copilot"), " ", HOUR),
        ("user:ben", ("user:ben", "agent:copilot"), "x", 25 * HOUR),
    ] {
        world.refused(person(actor), delegate(&world, from, to, purpose, valid_ms));
    }
    world.ok(person("user:ben"), delegate(&world, "user:ben", "agent:copilot", "x", HOUR));
}

#[test]
fn delegator_must_confirm_before_voting_starts_and_cannot_vote() {
    let (mut world, id) = pending_agent_request(|_| {});
    world.refused(person("user:carol"), approve(&id));
    for other in ["agent:copilot", "user:dana", "user:carol", "user:admin"] {
        world.refused(person(other), confirm(&id, None));
    }
    world.ok(person("user:ben"), confirm(&id, None));
    world.refused(person("user:ben"), approve(&id));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Pending);
    world.ok(person("user:carol"), approve(&id));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Granted);
}

#[test]
fn step_up_makes_a_saved_login_insufficient_to_confirm() {
    let (mut world, id) = pending_agent_request(|it| {
        it.step_up = true;
        it.quorum = 0;
        it.approvers = Vec::new();
    });
    world.refused(person("user:ben"), confirm(&id, None));
    world.refused(person("user:ben"), confirm(&id, Some(Timestamp(0))));
    world.ok(person("user:ben"), confirm(&id, Some(world.now)));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Granted);
}

#[test]
fn a_request_of_a_stopped_delegation_cannot_be_confirmed() {
    let (mut world, id) = pending_agent_request(|_| {});
    world.clone().ok(person("user:ben"), confirm(&id, None));
    world.ok(
        person("user:ben"),
        Command::Identity(IdentityCommand::RevokeToken { id: "dlg-1".into() }),
    );
    world.refused(person("user:ben"), confirm(&id, None));
}
