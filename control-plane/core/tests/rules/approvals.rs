//! Tests of approval requests, votes and grants (C4).

mod access;
mod administrator_rule;
mod config_changes;
mod deployments;
mod one_administrator;
mod provisioning;
mod slack;
mod steps;
mod templates;
mod tickets;

use writ_control_core::approvals::{
    ENDED_APPROVALS_KEPT_MAX, PENDING_PER_EDGE_MAX, PENDING_PER_USER_MAX,
};
use writ_control_core::{
    ActorName, ApprovalRequest, ApprovalStatus, Command, EventHash, NodeKind, Refusal,
    TouchedColumn, approvals, databases, identity,
};
use writ_model::{ApprovalId, BindingDigest};

use crate::world::*;

#[test]
fn approved_request_yields_a_single_use_grant() {
    let mut world = World::new();
    let epoch = world.state.epoch;
    let id = world.request("apr-1", request("user:dana", &[]));
    assert!(matches!(
        world.refused(node("edge-1"), use_grant(&id)),
        Refusal::ApprovalState { status: "pending", .. }
    ));
    let events = world.ok(person("user:ben"), vote(&id, true));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
    assert_eq!(kinds(&world.ok(node("edge-1"), use_grant(&id))), ["approval_used"]);
    assert!(matches!(
        world.refused(node("edge-1"), use_grant(&id)),
        Refusal::ApprovalState { status: "used", .. }
    ));
    assert_eq!(world.state.epoch, epoch, "approvals make no epoch");
}

#[test]
fn requester_chain_agents_and_non_approvers_cannot_vote() {
    let mut world = World::new();
    let admin = || person("user:admin");
    for id in ["user:dana", "service:batch"] {
        let set = Command::Identity(identity::IdentityCommand::SetGroups {
            id: id.parse().expect("id"),
            groups: groups(&["dba"]),
        });
        world.ok(admin(), set);
    }
    let own = world.request("apr-1", request("user:dana", &[]));
    let mut other = request("agent:copilot", &["user:dana"]);
    other.idempotency_key = "st-2".into();
    let agents = world.request("apr-2", other);
    let mut claimed = request("service:batch", &["user:carol"]);
    claimed.idempotency_key = "st-3".into();
    let claimed = world.request("apr-3", claimed);
    for (actor, id) in [
        (person("user:dana"), &own),         // the requester
        (person("agent:copilot"), &own),     // acts for the requester
        (person("user:dana"), &agents),      // the person behind the agent
        (person("agent:copilot"), &agents),  // the agent itself
        (person("agent:copilot"), &claimed), // an agent without a stake
        (person("user:carol"), &claimed),    // named by the edge as behind it
        (ActorName::System, &own),
        (node("edge-1"), &own),
    ] {
        let refusal = world.refused(actor.clone(), vote(id, true));
        assert!(matches!(refusal, Refusal::NotAnApprover(..)), "{actor}: {refusal}");
    }
    // Groups count, not ranks: an administrator is no approver.
    assert!(matches!(
        world.refused(admin(), vote(&own, true)),
        Refusal::Forbidden { required, .. } if required == "dba"
    ));
    world.ok(person("user:ben"), vote(&own, true));
}

#[test]
fn quorum_requires_distinct_voters() {
    let mut world = World::new();
    let mut two = request("user:dana", &[]);
    two.quorum = 2;
    let id = world.request("apr-1", two);
    assert_eq!(kinds(&world.ok(person("user:ben"), vote(&id, true))), ["approval_voted"]);
    assert!(matches!(
        world.refused(person("user:ben"), vote(&id, true)),
        Refusal::NotAnApprover(..)
    ));
    let events = world.ok(person("user:carol"), vote(&id, true));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
}

#[test]
fn one_denying_vote_denies_the_request() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    let events = world.ok(person("user:ben"), vote(&id, false));
    assert_eq!(kinds(&events), ["approval_voted", "approval_denied"]);
    assert_eq!(world.state.approvals[&id].ended_reason, "denied by user:ben: seen");
    assert!(matches!(
        world.refused(person("user:carol"), vote(&id, true)),
        Refusal::ApprovalState { status: "denied", .. }
    ));
}

#[test]
fn expired_request_cannot_be_approved_or_used() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    world.advance_ms(30_000);
    // Also before the expiry is in the log.
    assert!(matches!(
        world.refused(person("user:ben"), vote(&id, true)),
        Refusal::ApprovalState { status: "expired", .. }
    ));
    assert_eq!(
        kinds(
            &world.ok(ActorName::System, Command::Approvals(approvals::ApprovalCommand::ExpireDue))
        ),
        ["approval_expired"]
    );
    assert!(
        world
            .ok(ActorName::System, Command::Approvals(approvals::ApprovalCommand::ExpireDue))
            .is_empty()
    );
    assert!(matches!(world.refused(node("edge-1"), use_grant(&id)), Refusal::ApprovalState { .. }));
}

#[test]
fn unused_grant_expires() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    world.ok(person("user:ben"), vote(&id, true));
    world.advance_ms(60_000);
    assert!(matches!(
        world.refused(node("edge-1"), use_grant(&id)),
        Refusal::ApprovalState { status: "expired", .. }
    ));
    assert_eq!(
        kinds(
            &world.ok(ActorName::System, Command::Approvals(approvals::ApprovalCommand::ExpireDue))
        ),
        ["approval_expired"]
    );
    assert_eq!(world.state.approvals[&id].ended_reason, "the grant was not used in time");
}

#[test]
fn grant_is_bound_to_its_statement_and_edge() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    world.ok(person("user:ben"), vote(&id, true));
    let other_statement = Command::Approvals(approvals::ApprovalCommand::UseGrant {
        id: id.clone(),
        key: "st-1".into(),
        binding_digest: BindingDigest([4; 32]),
    });
    assert!(matches!(world.refused(node("edge-1"), other_statement), Refusal::NotCovered(..)));
    // Another edge cannot use it, nor can a person.
    world
        .enroll("edge-2", NodeKind::Edge, Some("prod"), writ_control_core::EventHash([9; 32]))
        .expect("enrolled");
    for actor in [node("edge-2"), node("nobody"), person("user:admin")] {
        assert!(matches!(world.refused(actor, use_grant(&id)), Refusal::Forbidden { .. }));
    }
    world.ok(node("edge-1"), use_grant(&id));
}

#[test]
fn approval_requests_are_deduplicated_by_idempotency_key() {
    let mut world = World::new();
    world.request("apr-1", request("user:dana", &[]));
    let again = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: "apr-2".parse().expect("id"),
        request: Box::new(request("user:dana", &[])),
    });
    assert!(world.ok(node("edge-1"), again).is_empty());
    assert_eq!(world.state.approvals.size(), 1);
    let mut changed = request("user:dana", &[]);
    changed.binding_digest = BindingDigest([8; 32]);
    let command = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id: "apr-3".parse().expect("id"),
        request: Box::new(changed),
    });
    assert!(matches!(world.refused(node("edge-1"), command), Refusal::Conflict(_)));
}

#[test]
fn disabling_a_user_cancels_their_own_and_their_agents_requests() {
    let mut world = World::new();
    let waiting = world.request("apr-1", request("agent:copilot", &["user:dana"]));
    let mut second = request("user:dana", &[]);
    second.idempotency_key = "st-2".into();
    let granted = world.request("apr-2", second);
    world.ok(person("user:ben"), vote(&granted, true));
    let disable = Command::Identity(identity::IdentityCommand::DisablePrincipal {
        id: "user:dana".parse().expect("id"),
    });
    let events = world.ok(person("user:admin"), disable);
    assert_eq!(kinds(&events), ["principal_disabled", "approval_cancelled", "approval_cancelled"]);
    for id in [&waiting, &granted] {
        assert_eq!(world.state.approvals[id].status, ApprovalStatus::Cancelled);
    }
}

#[test]
fn approver_can_revoke_a_used_grant() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    world.ok(person("user:ben"), vote(&id, true));
    world.ok(node("edge-1"), use_grant(&id));
    let revoke = || {
        Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
            id: id.clone(),
            reason: "stop".into(),
        })
    };
    assert!(matches!(world.refused(person("user:dana"), revoke()), Refusal::Forbidden { .. }));
    assert_eq!(kinds(&world.ok(person("user:carol"), revoke())), ["approval_revoked"]);
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Revoked);
    assert!(matches!(
        world.refused(person("user:carol"), revoke()),
        Refusal::ApprovalState { status: "revoked", .. }
    ));
}

/// A requester must not escape revocation by flooding the list with other requests.
#[test]
fn running_approval_stays_revocable_after_a_flood_of_cancelled_requests() {
    let mut world = World::new();
    let mut first = request("user:dana", &[]);
    first.idempotency_key = "st-0".into();
    let early = world.request("apr-0", first);
    let cancel = |id: &ApprovalId, key: &str| {
        Command::Approvals(approvals::ApprovalCommand::CancelApproval {
            id: id.clone(),
            key: key.to_owned(),
            reason: "Ctrl-C".into(),
        })
    };
    world.ok(node("edge-1"), cancel(&early, "st-0"));
    let runs = world.request("apr-1", request("user:dana", &[]));
    world.ok(person("user:ben"), vote(&runs, true));
    world.ok(node("edge-1"), use_grant(&runs));
    for n in 2..ENDED_APPROVALS_KEPT_MAX + 3 {
        world.advance_ms(1);
        let mut another = request("user:dana", &[]);
        another.idempotency_key = format!("st-{n}");
        let id = world.request(&format!("apr-{n}"), another);
        world.ok(node("edge-1"), cancel(&id, &format!("st-{n}")));
    }
    assert!(!world.state.approvals.contains_key(&early), "control: others are forgotten");
    let revoke = Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
        id: runs,
        reason: "stop".into(),
    });
    assert_eq!(kinds(&world.ok(person("user:carol"), revoke)), ["approval_revoked"]);
}

#[test]
fn only_the_requesting_edge_can_cancel_a_request() {
    let mut world = World::new();
    let id = world.request("apr-1", request("user:dana", &[]));
    let cancel = || {
        Command::Approvals(approvals::ApprovalCommand::CancelApproval {
            id: id.clone(),
            key: "st-1".into(),
            reason: "Ctrl-C".into(),
        })
    };
    assert!(matches!(world.refused(person("user:ben"), cancel()), Refusal::Forbidden { .. }));
    assert_eq!(kinds(&world.ok(node("edge-1"), cancel())), ["approval_cancelled"]);
    assert!(world.ok(node("edge-1"), cancel()).is_empty());
    assert!(matches!(
        world.refused(person("user:ben"), vote(&id, true)),
        Refusal::ApprovalState { status: "cancelled", .. }
    ));
}

#[test]
fn pending_requests_are_limited_per_user_including_their_agents() {
    let mut world = World::new();
    let ask = |n: usize, principal: &str, behind: &[&str]| {
        let mut asked = request(principal, behind);
        asked.idempotency_key = format!("st-{n}");
        let id = format!("apr-{n}").parse().expect("id");
        Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id,
            request: Box::new(asked),
        })
    };
    for n in 0..PENDING_PER_USER_MAX {
        // A person's own and those of an agent of theirs are counted together.
        let command = match n % 2 {
            0 => ask(n, "user:dana", &[]),
            _ => ask(n, "agent:copilot", &["user:dana"]),
        };
        world.ok(node("edge-1"), command);
    }
    for command in [ask(900, "user:dana", &[]), ask(901, "agent:copilot", &["user:dana"])] {
        let refusal = world.refused(node("edge-1"), command).to_string();
        assert!(
            refusal.contains("user:dana and their agents have 100 pending requests"),
            "{refusal}"
        );
    }
    // Control: others still ask, and a decision makes room.
    world.ok(node("edge-1"), ask(902, "user:carol", &[]));
    world.ok(person("user:ben"), vote(&"apr-0".parse().expect("id"), false));
    world.ok(node("edge-1"), ask(903, "user:dana", &[]));
}

#[test]
fn per_user_pending_limit_is_separate_for_each_environment() {
    let mut world = World::new();
    world.ok(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment("dev"),
        }),
    );
    let mut crm = database("crm");
    crm.environment = "dev".parse().expect("id");
    world.ok(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetDatabase { database: crm }),
    );
    world.enroll("dev-1", NodeKind::Edge, Some("dev"), EventHash([8; 32])).expect("enrolled");
    for n in 0..PENDING_PER_USER_MAX {
        let mut asked = request("user:dana", &[]);
        asked.idempotency_key = format!("st-{n}");
        asked.environment = "dev".parse().expect("id");
        asked.database = "crm".parse().expect("id");
        let id = format!("apr-{n}").parse().expect("id");
        world.ok(
            node("dev-1"),
            Command::Approvals(approvals::ApprovalCommand::RequestApproval {
                id,
                request: Box::new(asked),
            }),
        );
    }
    world.request("apr-here", request("user:dana", &[]));
}

#[test]
fn pending_requests_are_limited_per_edge() {
    let mut world = World::new();
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([8; 32])).expect("enrolled");
    let who = |n: usize| format!("user:p{}", n / PENDING_PER_USER_MAX);
    for n in (0..=PENDING_PER_EDGE_MAX).step_by(PENDING_PER_USER_MAX) {
        let principal = principal(&who(n), &[], None);
        world.ok(
            person("user:admin"),
            Command::Identity(identity::IdentityCommand::AddPrincipal { principal }),
        );
    }
    let mut ask = |edge: &str, n: usize| {
        let mut asked = request(&who(n), &[]);
        asked.idempotency_key = format!("st-{n}");
        let id = format!("apr-{n}").parse().expect("id");
        world.try_run(
            node(edge),
            Command::Approvals(approvals::ApprovalCommand::RequestApproval {
                id,
                request: Box::new(asked),
            }),
        )
    };
    for n in 0..PENDING_PER_EDGE_MAX {
        ask("edge-1", n).expect("there is room");
    }
    let full = ask("edge-1", PENDING_PER_EDGE_MAX);
    assert!(full.expect_err("full").to_string().contains("the limit per edge"));
    ask("edge-2", PENDING_PER_EDGE_MAX).expect("another edge");
}

#[test]
fn request_with_invalid_terms_or_unknown_requester_or_database_is_refused() {
    let mut world = World::new();
    let mut try_with = |change: fn(&mut writ_control_core::ApprovalRequest)| {
        let mut changed = request("user:dana", &[]);
        change(&mut changed);
        let id = "apr-1".parse().expect("id");
        let command = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id,
            request: Box::new(changed),
        });
        world.refused(node("edge-1"), command)
    };
    assert!(matches!(try_with(|r| r.quorum = 0), Refusal::Invalid(_)));
    assert!(matches!(try_with(|r| r.approvers.clear()), Refusal::Invalid(_)));
    assert!(matches!(try_with(|r| r.expires.0 = 0), Refusal::Invalid(_)));
    assert!(matches!(try_with(|r| r.statement_text = "x".repeat(65_537)), Refusal::Invalid(_)));
    assert!(matches!(try_with(|r| r.bind_summary = "x".repeat(65_537)), Refusal::Invalid(_)));
    let unknown = try_with(|r| r.principal = "user:eve".parse().expect("id"));
    assert!(matches!(unknown, Refusal::Actor(_)));
    let gone = try_with(|r| r.database = "crm".parse().expect("id"));
    assert!(matches!(gone, Refusal::NotFound { kind: "database", .. }));
    let elsewhere = try_with(|r| r.environment = "staging".parse().expect("id"));
    assert!(matches!(elsewhere, Refusal::Forbidden { .. }));
}

#[test]
fn request_with_any_oversized_text_field_is_refused() {
    let mut world = World::new();
    let huge = || "9".repeat(5 * 1024 * 1024);
    let column = || TouchedColumn {
        schema: "public".into(),
        relation: "orders".into(),
        column: huge(),
        tag: String::new(),
        written: false,
    };
    let fill: [fn(&mut ApprovalRequest, String); 8] = [
        |r, text| r.client_address = text,
        |r, text| r.application_name = text,
        |r, text| r.database_owner = text,
        |r, text| r.statement_text = text,
        |r, text| r.bind_summary = text,
        |r, text| r.idempotency_key = text,
        |r, text| r.reason = text,
        |r, text| r.kinds = vec![text],
    ];
    let mut filled: Vec<_> = fill
        .iter()
        .map(|fill| {
            let mut asked = request("user:dana", &[]);
            fill(&mut asked, huge());
            asked
        })
        .collect();
    filled.push(ApprovalRequest { columns: vec![column()], ..request("user:dana", &[]) });
    for asked in filled {
        let id = "apr-1".parse().expect("id");
        let command = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id,
            request: Box::new(asked),
        });
        let refused = world.refused(node("edge-1"), command);
        assert!(matches!(refused, Refusal::Invalid(_)), "{refused}");
    }
    // What a client may call itself in its start-up message is no reason to refuse its statement.
    let application_name = "a".repeat(9_900);
    world.request("apr-1", ApprovalRequest { application_name, ..request("user:dana", &[]) });
}
