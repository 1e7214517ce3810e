//! Tests of SQL that runs after its approval: a statement that could not wait, and a script (C4).

use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::{
    ApprovalRequest, ApprovalStatus, Command, Refusal, RequestSubject, identity,
};
use writ_model::approval::LATER_RUN_PERIOD;
use writ_model::approval::script::{Script, ScriptProgress, ScriptStatus};
use writ_model::{ApprovalId, BindingDigest, JointDigest};

use crate::world::*;

fn statement() -> ApprovalRequest {
    request("user:dana", &[])
}

fn use_grant_of(id: &ApprovalId, key: &str) -> Command {
    let binding_digest = statement().binding_digest;
    ApprovalCommand::UseGrant { id: id.clone(), key: key.into(), binding_digest }.into()
}

fn approved(request: ApprovalRequest) -> (World, ApprovalId) {
    let mut world = World::new();
    let id = world.request("apr-1", request);
    world.ok(person("user:ben"), vote(&id, true));
    (world, id)
}

/// Sends a statement again, and returns the kinds of the events.
fn repeat(world: &mut World, key: &str, request: ApprovalRequest) -> Vec<String> {
    let id = format!("apr-{key}").parse().expect("an id");
    let request = Box::new(ApprovalRequest { idempotency_key: key.into(), ..request });
    kinds(&world.ok(node("edge-1"), ApprovalCommand::RequestApproval { id, request }.into()))
}

pub(crate) fn start(world: &mut World, id: &ApprovalId, script: ApprovalRequest) {
    world.ok(node("edge-1"), claim(id, "start", script));
    world.ok(node("edge-1"), use_grant_of(id, "start"));
}

fn is_not_covered(world: &mut World, command: Command) -> bool {
    matches!(world.try_run(node("edge-1"), command), Err(Refusal::NotCovered(..)))
}

fn report(id: &ApprovalId, status: ScriptStatus, committed: u32) -> Command {
    ApprovalCommand::ReportScript { id: id.clone(), progress: ScriptProgress { status, committed } }
        .into()
}

fn progress_of(world: &World, id: &ApprovalId) -> ScriptProgress {
    world.state.approvals[id].script_run.as_ref().expect("a run").progress
}

#[test]
fn an_approved_statement_passes_once_however_many_sessions_claim_it() {
    let (mut world, id) = approved(retried(statement()));
    let waiting =
        ApprovalRequest { subject: RequestSubject::HELD_STATEMENT, ..retried(statement()) };
    assert_eq!(repeat(&mut world, "a", retried(statement())), ["approval_joined"]);
    assert_eq!(repeat(&mut world, "b", waiting.clone()), ["approval_joined"]);
    assert!(repeat(&mut world, "b", waiting).is_empty(), "the same call again");

    world.ok(node("edge-1"), use_grant_of(&id, "b"));
    assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Used);
    for key in ["a", "b", "st-1"] {
        world.refused(node("edge-1"), use_grant_of(&id, key));
    }
    assert_eq!(repeat(&mut world, "c", retried(statement())), ["approval_requested"]);
}

#[test]
fn an_approved_statement_covers_only_the_identical_one_in_time() {
    let changes: [fn(&mut ApprovalRequest); 5] = [
        |it| it.principal = "service:batch".parse().expect("id"),
        |it| it.merge_digest = Some(JointDigest([8; 32])),
        |it| it.statement_text.insert_str(0, "SET app.tenant = 2; "),
        |it| it.bind_summary = "$1 = 2".to_owned(),
        |it| it.quorum = 2,
    ];
    for change in changes {
        let mut other = retried(statement());
        change(&mut other);
        assert_eq!(
            repeat(&mut approved(retried(statement())).0, "a", other),
            ["approval_requested"]
        );
    }

    let (mut world, _) = approved(retried(statement()));
    world.advance_ms(LATER_RUN_PERIOD.0 - 1);
    assert_eq!(repeat(&mut world, "a", retried(statement())), ["approval_joined"], "control");
    world.advance_ms(1);
    assert_eq!(repeat(&mut world, "b", retried(statement())), ["approval_requested"]);
}

#[test]
fn a_pending_request_is_not_made_twice_and_gives_no_grant() {
    for request in [retried(statement()), script(statement())] {
        let mut world = World::new();
        let id = world.request("apr-1", request.clone());
        assert!(repeat(&mut world, "a", request.clone()).is_empty());
        assert!(is_not_covered(&mut world, claim(&id, "b", request)));
    }
}

#[test]
fn a_script_starts_once_even_from_two_edges() {
    let (mut world, id) = approved(script(statement()));
    world
        .enroll(
            "edge-2",
            writ_control_core::NodeKind::Edge,
            Some("prod"),
            writ_control_core::EventHash([77; 32]),
        )
        .expect("enrolled");
    world.ok(node("edge-2"), claim(&id, "other", script(statement())));
    assert!(
        is_not_covered(&mut world, use_grant_of(&id, "st-1")),
        "the request itself has no grant"
    );

    start(&mut world, &id, script(statement()));
    world.refused(node("edge-2"), use_grant_of(&id, "other"));
    assert!(is_not_covered(&mut world, claim(&id, "again", script(statement()))));
    world.refused(node("edge-2"), claim(&id, "st-2", statement()));
    world.refused(node("edge-2"), report(&id, ScriptStatus::Succeeded, 2));
}

#[test]
fn a_script_needs_the_same_requester_sql_objects_and_terms_and_a_valid_approver() {
    let (mut world, id) = approved(script(statement()));
    let terms = *script(statement()).script().expect("a script");
    let with_terms =
        |terms| ApprovalRequest { subject: RequestSubject::Script(terms), ..statement() };

    for other in [
        script(request("service:batch", &[])),
        script(ApprovalRequest { statement_text: "DELETE FROM customers".into(), ..statement() }),
        script(ApprovalRequest { quorum: 2, ..statement() }),
        with_terms(Script { definitions: BindingDigest([2; 32]), ..terms }),
        with_terms(Script { is_transaction: true, ..terms }),
        statement(),
    ] {
        assert!(is_not_covered(&mut world, claim(&id, "start", other)));
    }

    let leave = identity::IdentityCommand::SetGroups {
        id: "user:ben".parse().expect("id"),
        groups: [].into(),
    };
    world.ok(person("user:admin"), Command::Identity(leave));
    assert!(is_not_covered(&mut world, claim(&id, "start", script(statement()))));
}

#[test]
fn a_script_covers_the_statements_of_its_session_until_it_ends() {
    let ends: [fn(&mut World, &ApprovalId); 2] = [
        |world, id| drop(world.ok(node("edge-1"), report(id, ScriptStatus::Failed, 1))),
        |world, id| {
            let revoke =
                ApprovalCommand::RevokeApproval { id: id.clone(), reason: "not today".into() };
            world.refused(person("service:batch"), revoke.clone().into());
            world.ok(person("user:dana"), revoke.into());
        },
    ];

    for end in ends {
        let (mut world, id) = approved(script(statement()));
        start(&mut world, &id, script(statement()));
        world.advance_ms(LATER_RUN_PERIOD.0);
        world.ok(node("edge-1"), claim(&id, "st-2", statement()));
        world.ok(node("edge-1"), use_grant_of(&id, "st-2"));

        let elsewhere = ApprovalRequest { session: "s-2".parse().expect("id"), ..statement() };
        assert!(is_not_covered(&mut world, claim(&id, "st-3", elsewhere)));
        assert!(is_not_covered(
            &mut world,
            claim(&id, "st-3", ApprovalRequest { quorum: 2, ..statement() })
        ));

        end(&mut world, &id);
        assert!(is_not_covered(&mut world, claim(&id, "st-3", statement())));
    }
}

#[test]
fn a_script_whose_edge_restarts_keeps_its_progress_and_has_an_unknown_outcome() {
    for (reported, after) in [
        (ScriptStatus::Running, ScriptStatus::Unknown),
        (ScriptStatus::Failed, ScriptStatus::Failed),
    ] {
        let (mut world, id) = approved(script(statement()));
        start(&mut world, &id, script(statement()));
        world.ok(node("edge-1"), report(&id, reported, 1));

        world.ok(
            node("edge-1"),
            ApprovalCommand::FinishApproval { id: None, key: String::new() }.into(),
        );
        assert_eq!(progress_of(&world, &id), ScriptProgress { status: after, committed: 1 });
        world.refused(node("edge-1"), report(&id, ScriptStatus::Succeeded, 2));
    }
}
