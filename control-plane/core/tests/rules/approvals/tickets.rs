//! Tests of `@ticket`.

use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::{ApprovalRequest, Command};
use writ_model::pre_approval::{DigestList, PreApproval};

use crate::world::*;

fn request_with(pattern: &str, sql: &str) -> ApprovalRequest {
    ApprovalRequest {
        ticket_patterns: vec![pattern.into()],
        statement_text: sql.into(),
        ..request("user:dana", &[])
    }
}

#[test]
fn the_control_plane_finds_the_reference_itself_and_refuses_a_request_without_one() {
    let mut world = World::new();
    let claimed =
        |sql| ApprovalRequest { ticket: Some("CHG1".into()), ..request_with("CHG[0-9]+", sql) };
    let (id, request) = ("apr-1".parse().expect("id"), Box::new(claimed("DELETE FROM t -- CHG7")));
    let refusal =
        world.refused(node("edge-1"), ApprovalCommand::RequestApproval { id, request }.into());
    assert!(
        refusal.to_string().contains("a ticket reference that matches CHG[0-9]+ is required"),
        "{refusal}"
    );
    let id = world.request("apr-1", claimed("/* CHG7 */ DELETE FROM t"));
    assert_eq!(world.state.approvals[&id].request.ticket.as_deref(), Some("CHG7"));
    world.request("apr-2", claimed("/* CHG7 */ DELETE FROM t"));
    assert_eq!(world.state.approvals.len(), 1, "a repeated request is recognized");
}

#[test]
fn a_statement_of_an_approved_change_uses_the_ticket_of_the_change() {
    let mut world = World::new();
    let ahead =
        PreApproval { statements: DigestList(vec![[1; 32]]), dependencies: DigestList::default() };
    let file = request_with("CHG[0-9]+", "-- CHG7\nDELETE FROM t;");
    let change =
        world.request("apr-1", ApprovalRequest { pre_approval: Some(Box::new(ahead)), ..file });
    world.ok(person("user:ben"), vote(&change, true));
    let run = |pattern| -> Command {
        let request = Box::new(ApprovalRequest {
            idempotency_key: "st-2".into(),
            ..request_with(pattern, "/* INC1 */ DELETE FROM t")
        });
        ApprovalCommand::RunOfChange {
            change: change.clone(),
            position: 0,
            following_count: 0,
            request,
        }
        .into()
    };
    world.refused(node("edge-1"), run("INC[0-9]+"));
    world.ok(node("edge-1"), run("CHG[0-9]+"));
}
