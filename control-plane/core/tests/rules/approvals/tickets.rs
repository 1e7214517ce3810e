//! Tests of `@ticket`.

use writ_control_core::ApprovalRequest;
use writ_control_core::approvals::ApprovalCommand;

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
    let id = "apr-1".parse().expect("id");
    let request = Box::new(claimed("DELETE FROM t -- CHG7"));
    let refusal =
        world.refused(node("edge-1"), ApprovalCommand::RequestApproval { id, request }.into());
    assert!(
        refusal.to_string().contains("a ticket reference that matches CHG[0-9]+ is required"),
        "{refusal}"
    );
    let id = world.request("apr-1", claimed("/* CHG7 */ DELETE FROM t"));
    assert_eq!(world.state.approvals[&id].request.ticket.as_deref(), Some("CHG7"));
    world.request("apr-2", claimed("/* CHG7 */ DELETE FROM t"));
    assert_eq!(world.state.approvals.size(), 1, "a repeated request is recognized");
}

#[test]
fn a_statement_of_an_approved_script_uses_the_ticket_of_the_script() {
    let mut world = World::new();
    let file = script(request_with("CHG[0-9]+", "-- CHG7\nDELETE FROM t;"));
    let id = world.request("apr-1", file.clone());
    world.ok(person("user:ben"), vote(&id, true));
    crate::later_runs::start(&mut world, &id, file);

    let run = |pattern| claim(&id, "st-2", request_with(pattern, "/* INC1 */ DELETE FROM t"));
    world.refused(node("edge-1"), run("INC[0-9]+"));
    world.ok(node("edge-1"), run("CHG[0-9]+"));
}
