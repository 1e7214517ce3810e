//! Tests that sessions waiting with the same statement share one request, and that each gets its
//! own single-use grant (C4).

use writ_control_core::{
    ActorName, ApprovalRequest, ApprovalStatus, Command, Event, EventHash,
    JOIN_TIME_LEFT_PERCENT_MIN, NodeKind, Refusal, SESSIONS_JOINED_MAX, TouchedColumn, approvals,
    databases, identity,
};
use writ_model::{ApprovalId, BindingDigest, Epoch, JointDigest};

use crate::world::*;

fn digest(n: u16) -> BindingDigest {
    let [high, low] = n.to_be_bytes();
    let mut bytes = [3; 32];
    bytes[0] = high;
    bytes[1] = low;
    BindingDigest(bytes)
}

/// Returns the request of session `n` of a connection pool.
fn pool_request(n: u16) -> ApprovalRequest {
    let mut request = request("user:dana", &[]);
    request.idempotency_key = format!("st-{n}");
    request.session = format!("s-{n}").parse().expect("id");
    request.client_address = format!("127.0.0.1:{n}");
    request.rows_estimate = Some(u64::from(n));
    request.binding_digest = digest(n);
    request.merge_digest = Some(JointDigest([5; 32]));
    request
}

fn ask_approval(n: u16) -> Command {
    let id = format!("apr-{n}").parse().expect("id");
    Command::Approvals(approvals::ApprovalCommand::RequestApproval {
        id,
        request: Box::new(pool_request(n)),
    })
}

fn use_grant_as(id: &ApprovalId, key: u16, binding: u16) -> Command {
    let key = format!("st-{key}");
    Command::Approvals(approvals::ApprovalCommand::UseGrant {
        id: id.clone(),
        key,
        binding_digest: digest(binding),
    })
}

fn cancel_session(id: &ApprovalId, n: u16) -> Command {
    Command::Approvals(approvals::ApprovalCommand::CancelApproval {
        id: id.clone(),
        key: format!("st-{n}"),
        reason: "Ctrl-C".into(),
    })
}

fn id(text: &str) -> ApprovalId {
    text.parse().expect("id")
}

/// Submits requests from sessions 1 to `n` of `edge-1`, and returns the id of the first request.
fn request_from_pool(world: &mut World, n: u16) -> ApprovalId {
    for session in 1..=n {
        world.ok(node("edge-1"), ask_approval(session));
    }
    id("apr-1")
}

fn statuses(world: &World, id: &ApprovalId) -> Vec<&'static str> {
    world.state.approvals[id].waiters.iter().map(|seat| seat.status.as_str()).collect()
}

#[test]
fn one_approval_gives_each_joined_session_a_single_use_grant() {
    let mut world = World::new();
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(1))), ["approval_requested"]);
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(2))), ["approval_joined"]);
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([9; 32])).expect("enrolled");
    assert_eq!(kinds(&world.ok(node("edge-2"), ask_approval(3))), ["approval_joined"]);
    assert!(world.ok(node("edge-2"), ask_approval(3)).is_empty(), "asking twice makes one seat");
    assert_eq!(world.state.approvals.size(), 1);
    let id = id("apr-1");
    let events = world.ok(person("user:ben"), vote_for(&id, true, Some(3)));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
    for (edge, n) in [("edge-1", 2), ("edge-2", 3)] {
        assert_eq!(kinds(&world.ok(node(edge), use_grant_as(&id, n, n))), ["approval_used"]);
        assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Granted);
        let twice = world.refused(node(edge), use_grant_as(&id, n, n));
        assert!(matches!(twice, Refusal::ApprovalState { status: "used", .. }), "{twice}");
    }
    world.ok(node("edge-1"), use_grant_as(&id, 1, 1));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Used);
}

#[test]
fn session_cannot_use_another_sessions_grant() {
    let mut world = World::new();
    world.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([9; 32])).expect("enrolled");
    let id = request_from_pool(&mut world, 2);
    world.ok(person("user:ben"), vote_for(&id, true, Some(2)));
    // A session that did not join, by its own key or by none; one that did, from another edge.
    for (edge, key, binding) in [("edge-1", 7, 7), ("edge-2", 1, 1)] {
        let refusal = world.refused(node(edge), use_grant_as(&id, key, binding));
        assert!(matches!(refusal, Refusal::Forbidden { .. }), "{refusal}");
    }
    let nameless = Command::Approvals(approvals::ApprovalCommand::UseGrant {
        id: id.clone(),
        key: String::new(),
        binding_digest: digest(1),
    });
    assert!(matches!(world.refused(node("edge-1"), nameless), Refusal::Forbidden { .. }));
    // Another session's seat does not cover what this session would run.
    let refusal = world.refused(node("edge-1"), use_grant_as(&id, 1, 2));
    assert!(matches!(refusal, Refusal::NotCovered(..)), "{refusal}");
    world.ok(node("edge-1"), use_grant_as(&id, 1, 1));
    world.ok(node("edge-1"), use_grant_as(&id, 2, 2));
}

#[test]
fn session_joins_a_pending_request_only_if_it_is_identical() {
    let mut world = World::new();
    world.ok(node("edge-1"), ask_approval(1));
    let admin = || person("user:admin");
    world.ok(
        admin(),
        Command::Databases(databases::DatabaseCommand::SetDatabase { database: database("crm") }),
    );
    let changes: [fn(&mut ApprovalRequest); 14] = [
        |_| (), // the control
        |r| r.principal = "service:batch".parse().expect("id"),
        |r| r.on_behalf_of = vec!["user:carol".parse().expect("id")],
        |r| r.database = "crm".parse().expect("id"),
        |r| r.merge_digest = Some(JointDigest([6; 32])), // role, search_path, bytes or binds
        |r| r.merge_digest = None,
        |r| r.statement_text = "DELETE FROM orders ".into(),
        |r| r.bind_summary = "$1 = 2".into(),
        |r| {
            r.columns.push(TouchedColumn {
                schema: "public".into(),
                relation: "orders".into(),
                column: "id".into(),
                tag: String::new(),
                written: false,
            });
        },
        |r| r.kinds.clear(),
        |r| r.approvers = vec!["admins".parse().expect("group")],
        |r| r.quorum = 2,
        |r| r.reason = "other".into(),
        |r| r.rules.clear(),
    ];
    for (n, change) in (100_u16..).zip(changes) {
        let mut other = pool_request(n);
        change(&mut other);
        let same = other == pool_request(n);
        let id = format!("apr-{n}").parse().expect("id");
        let asked = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id,
            request: Box::new(other),
        });
        let joined = kinds(&world.ok(node("edge-1"), asked)) == ["approval_joined"];
        assert_eq!(joined, same, "change {n}");
    }
}

/// E5: an unrelated new table starts a new epoch. That must neither invalidate a request nor make
/// it a different request.
#[test]
fn request_from_a_different_epoch_still_joins() {
    let mut world = World::new();
    let id = request_from_pool(&mut world, 1);
    let mut later = pool_request(2);
    later.epoch = Epoch(6);
    for _ in 0..2 {
        let request = Box::new(later.clone());
        world.ok(
            node("edge-1"),
            Command::Approvals(approvals::ApprovalCommand::RequestApproval {
                id: "apr-2".parse().expect("id"),
                request,
            }),
        );
    }
    assert_eq!(statuses(&world, &id), ["pending", "pending"]);
    world.ok(person("user:ben"), vote_for(&id, true, Some(2)));
    world.ok(node("edge-1"), use_grant_as(&id, 2, 2));
}

#[test]
fn sessions_beyond_the_voted_count_move_to_a_follow_up_request() {
    let mut world = World::new();
    let first = request_from_pool(&mut world, 1);
    // One was shown; a storm comes before the vote.
    for n in 2..=300 {
        world.ok(node("edge-1"), ask_approval(n));
    }
    let unsaid = world.refused(person("user:ben"), vote(&first, true));
    assert!(matches!(unsaid, Refusal::HowMany { waiting: 300, .. }), "{unsaid}");
    let none = world.refused(person("user:ben"), vote_for(&first, true, Some(0)));
    assert!(matches!(none, Refusal::Invalid(_)), "{none}");
    let events = world.ok(person("user:ben"), vote_for(&first, true, Some(1)));
    let names = ["approval_requested", "approval_moved", "approval_voted", "approval_granted"];
    assert_eq!(kinds(&events), names);
    let next = id("apr-1-next");
    assert_eq!(statuses(&world, &first), ["granted"]);
    assert_eq!(statuses(&world, &next), ["pending"; 299]);
    let parent = &world.state.approvals[&first];
    let rest = &world.state.approvals[&next];
    assert_eq!((parent.follow_up.as_ref(), rest.votes.len()), (Some(&next), 0));
    assert_eq!(
        rest.expires_at,
        world.now.plus(pool_request(1).expires),
        "they wait no longer for it"
    );
    assert_eq!(rest.request.session, pool_request(2).session);
    // Those that were not seen cannot use what was approved.
    let refusal = world.refused(node("edge-1"), use_grant_as(&first, 2, 2));
    assert!(matches!(refusal, Refusal::Forbidden { .. }), "{refusal}");
    let refusal = world.refused(node("edge-1"), use_grant_as(&next, 2, 2));
    assert!(matches!(refusal, Refusal::ApprovalState { status: "pending", .. }), "{refusal}");
    world.ok(node("edge-1"), use_grant_as(&first, 1, 1));
    // More may join the rest, and all of it goes on with one more vote.
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(301))), ["approval_joined"]);
    world.ok(person("user:ben"), vote_for(&next, true, Some(300)));
    for n in 2..=301 {
        world.ok(node("edge-1"), use_grant_as(&next, n, n));
    }
}

#[test]
fn session_cannot_join_a_request_that_has_a_vote() {
    let mut world = World::new();
    let two = |n| {
        let mut request = pool_request(n);
        request.quorum = 2;
        let id = format!("apr-{n}").parse().expect("id");
        Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id,
            request: Box::new(request),
        })
    };
    for n in 1..=4 {
        world.ok(node("edge-1"), two(n));
    }
    let first = id("apr-1");
    let rest = id("apr-1-next");
    let events = world.ok(person("user:ben"), vote_for(&first, true, Some(3)));
    assert_eq!(kinds(&events), ["approval_requested", "approval_moved", "approval_voted"]);
    // Between the two votes: it joins those that nobody voted for.
    world.ok(node("edge-1"), two(5));
    assert_eq!(statuses(&world, &rest), ["pending", "pending"]);
    // The second voter saw them before the first voted; only the three are left to be approved.
    let events = world.ok(person("user:carol"), vote_for(&first, true, Some(4)));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
    let Event::ApprovalVoted { vote, .. } = &events[0] else { panic!("{events:?}") };
    assert_eq!(vote.sessions, Some(3), "the log says how many it was for");
    assert_eq!(statuses(&world, &first), ["granted"; 3]);
    assert_eq!(statuses(&world, &rest), ["pending"; 2]);
}

#[test]
fn session_arriving_after_the_decision_creates_a_new_request() {
    let mut world = World::new();
    let first = request_from_pool(&mut world, 2);
    world.ok(person("user:ben"), vote_for(&first, true, Some(2)));
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(3))), ["approval_requested"]);
    let late = world.refused(node("edge-1"), use_grant_as(&first, 3, 3));
    assert!(matches!(late, Refusal::Forbidden { .. }), "{late}");
    world.ok(person("user:ben"), vote(&id("apr-3"), false));
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(4))), ["approval_requested"]);
}

#[test]
fn denial_and_expiry_apply_to_all_joined_sessions() {
    let mut world = World::new();
    let denied = request_from_pool(&mut world, 3);
    world.ok(person("user:ben"), vote(&denied, false));
    assert_eq!(statuses(&world, &denied), ["denied"; 3]);
    world.ok(node("edge-1"), ask_approval(4));
    world.ok(node("edge-1"), ask_approval(5));
    world.advance_ms(30_000);
    world.ok(ActorName::System, Command::Approvals(approvals::ApprovalCommand::ExpireDue));
    assert_eq!(statuses(&world, &id("apr-4")), ["expired"; 2]);
    for (request, n) in [("apr-1", 2), ("apr-4", 5)] {
        let refusal = world.refused(node("edge-1"), use_grant_as(&id(request), n, n));
        assert!(matches!(refusal, Refusal::ApprovalState { .. }), "{refusal}");
    }
}

#[test]
fn cancel_removes_one_session_and_the_last_cancel_ends_the_request() {
    let mut world = World::new();
    let id = request_from_pool(&mut world, 3);
    assert_eq!(kinds(&world.ok(node("edge-1"), cancel_session(&id, 1))), ["approval_left"]);
    assert!(world.ok(node("edge-1"), cancel_session(&id, 1)).is_empty());
    assert_eq!(statuses(&world, &id), ["cancelled", "pending", "pending"]);
    world.ok(person("user:ben"), vote_for(&id, true, Some(2)));
    assert_eq!(statuses(&world, &id), ["cancelled", "granted", "granted"]);
    let gone = world.refused(node("edge-1"), use_grant_as(&id, 1, 1));
    assert!(matches!(gone, Refusal::ApprovalState { status: "cancelled", .. }), "{gone}");
    world.ok(node("edge-1"), use_grant_as(&id, 2, 2));
    assert_eq!(kinds(&world.ok(node("edge-1"), cancel_session(&id, 3))), ["approval_left"]);
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Used);

    world.ok(node("edge-1"), ask_approval(11));
    world.ok(node("edge-1"), ask_approval(12));
    let last = "apr-11".parse().expect("id");
    world.ok(node("edge-1"), cancel_session(&last, 11));
    assert_eq!(kinds(&world.ok(node("edge-1"), cancel_session(&last, 12))), ["approval_cancelled"]);
    assert_eq!(world.state.approvals[&last].status, ApprovalStatus::Cancelled);
}

#[test]
fn partly_used_grant_can_be_revoked_after_it_expires() {
    let mut world = World::new();
    let id = request_from_pool(&mut world, 2);
    world.ok(person("user:ben"), vote_for(&id, true, Some(2)));
    world.ok(node("edge-1"), use_grant_as(&id, 1, 1));
    world.advance_ms(60_000);
    world.ok(ActorName::System, Command::Approvals(approvals::ApprovalCommand::ExpireDue));
    assert_eq!(statuses(&world, &id), ["used", "expired"]);
    let late = world.refused(node("edge-1"), use_grant_as(&id, 2, 2));
    assert!(matches!(late, Refusal::ApprovalState { status: "expired", .. }), "{late}");
    let revoke = Command::Approvals(approvals::ApprovalCommand::RevokeApproval {
        id: id.clone(),
        reason: "stop".into(),
    });
    world.ok(person("user:carol"), revoke);
    assert_eq!(statuses(&world, &id), ["revoked", "expired"]);
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Revoked);
}

#[test]
fn joining_is_limited_by_session_count_and_remaining_time() {
    let mut world = World::new();
    let max = u16::try_from(SESSIONS_JOINED_MAX).expect("a small number");
    let id = request_from_pool(&mut world, max);
    assert_eq!(world.state.approvals[&id].waiters.joined_count(), SESSIONS_JOINED_MAX);
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(max + 1))), ["approval_requested"]);
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(max + 2))), ["approval_joined"]);
    world.advance_ms(pool_request(1).expires.0 * (100 - JOIN_TIME_LEFT_PERCENT_MIN) / 100);
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(max + 3))), ["approval_joined"]);
    world.advance_ms(1);
    assert_eq!(kinds(&world.ok(node("edge-1"), ask_approval(max + 4))), ["approval_requested"]);
}

#[test]
fn disabling_the_requester_cancels_all_joined_sessions() {
    let mut world = World::new();
    let id = request_from_pool(&mut world, 3);
    let disable = Command::Identity(identity::IdentityCommand::DisablePrincipal {
        id: "user:dana".parse().expect("id"),
    });
    let events = world.ok(person("user:admin"), disable);
    assert_eq!(kinds(&events), ["principal_disabled", "approval_cancelled"]);
    assert_eq!(statuses(&world, &id), ["cancelled"; 3]);
}
