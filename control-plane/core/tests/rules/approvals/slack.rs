//! Tests of links to Slack accounts, and of votes in Slack.

use writ_control_core::approvals::{ApprovalCommand, SlackVote};
use writ_control_core::identity::IdentityCommand;
use writ_control_core::notifications::SlackCommand;
use writ_control_core::notifications::slack::SlackAccount;
use writ_control_core::{
    ApprovalRequest, ApprovalStatus, Command, Event, Submission, chain_events,
};
use writ_model::{ApprovalId, PrincipalId};

use crate::world::*;

const BEN: &str = "user:ben";
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn account() -> SlackAccount {
    SlackAccount { workspace: "slack.com/T1".into(), user: "U1".into() }
}

fn link(single_sign_on: bool) -> Command {
    Command::Slack(SlackCommand::LinkSlackAccount {
        account: account(),
        generation: 0,
        single_sign_on,
    })
}

fn click(id: &ApprovalId, approve: bool, account: SlackAccount) -> Command {
    let id = id.clone();
    let follow_up = "apr-next".parse().expect("id");
    ApprovalCommand::VoteInSlack(Box::new(SlackVote {
        account,
        id,
        approve,
        reason: String::new(),
        follow_up,
    }))
    .into()
}

fn allowed_request() -> ApprovalRequest {
    ApprovalRequest { approve_in_slack: true, ..request("user:dana", &[]) }
}

fn linked_world(request: ApprovalRequest) -> (World, ApprovalId) {
    let mut world = World::new();
    world.ok(person(BEN), link(false));
    let id = world.request("apr-1", request);
    (world, id)
}

#[test]
fn a_linked_account_votes_once_and_the_vote_names_it() {
    let (mut world, id) = linked_world(ApprovalRequest { quorum: 2, ..allowed_request() });
    world.refused(person("user:carol"), click(&id, true, account()));
    world.refused(
        person(BEN),
        click(&id, true, SlackAccount { workspace: "evil.example/T1".into(), ..account() }),
    );
    world.ok(person(BEN), click(&id, true, account()));
    world.refused(person(BEN), click(&id, true, account()));
    world.refused(person(BEN), vote(&id, true));
    let votes = &world.state.approvals[&id].votes;
    assert_eq!(votes.iter().map(|it| it.slack.clone()).collect::<Vec<_>>(), [Some(account())]);
}

#[test]
fn a_statement_that_slack_may_not_show_in_full_can_only_be_denied() {
    let with_text = |text: String| ApprovalRequest { statement_text: text, ..allowed_request() };
    for request in [
        request("user:dana", &[]),
        ApprovalRequest { step_up: true, ..allowed_request() },
        ApprovalRequest { bind_summary: "x".repeat(2_000), ..allowed_request() },
        ApprovalRequest {
            bind_summary: format!("2 {}", writ_model::approval::HIDDEN_VALUES_NOTE),
            ..allowed_request()
        },
        with_text(format!("SELECT 1;{}DROP TABLE t", "\n".repeat(40))),
        with_text("SELECT 1 -- \rDROP TABLE t".into()),
        with_text("DELETE FROM t \u{202e}WHERE false".into()),
    ] {
        let (mut world, id) = linked_world(request);
        let refusal = world.refused(person(BEN), click(&id, true, account())).to_string();
        assert!(refusal.contains("cannot be approved in Slack"), "{refusal}");
        world.ok(person(BEN), click(&id, false, account()));
        assert_eq!(world.state.approvals[&id].status, ApprovalStatus::Denied);
    }
}

#[test]
fn an_account_is_linked_to_one_person_only() {
    let (mut world, _) = linked_world(allowed_request());
    for other in ["user:carol", "agent:copilot", "service:batch"] {
        world.refused(person(other), link(false));
    }
    world.ok(person(BEN), Command::Slack(SlackCommand::UnlinkSlackAccount));
    world.refused(person("agent:copilot"), link(false));
    world.ok(person("user:carol"), link(false));
}

#[test]
fn disabling_a_person_ends_the_link_and_the_unused_code_for_good() {
    let (mut world, id) = linked_world(allowed_request());
    let ben: PrincipalId = BEN.parse().expect("id");
    world.ok(person("user:admin"), IdentityCommand::DisablePrincipal { id: ben.clone() }.into());
    world.refused(person(BEN), click(&id, false, account()));
    world.ok(person("user:admin"), IdentityCommand::EnablePrincipal { id: ben }.into());
    world.refused(person(BEN), click(&id, false, account()));
    world.refused(person(BEN), link(false));
    world.ok(person(BEN), vote(&id, true));
}

#[test]
fn a_link_expires_and_only_one_from_single_sign_on_is_renewed_by_a_login() {
    for (single_sign_on, days) in [(true, 7), (false, 30)] {
        let mut world = World::new();
        world.ok(person(BEN), link(single_sign_on));
        let can_vote = |world: &World| world.state.slack_voter(&account(), world.now).is_ok();
        world.advance_ms(days * DAY_MS - 1);
        assert!(can_vote(&world));
        world.advance_ms(1);
        assert!(!can_vote(&world));
        let text = String::new;
        let login = Event::LoggedIn {
            id: BEN.parse().expect("id"),
            via: text(),
            subject: text(),
            login: text(),
            authentication: Default::default(),
        };
        let submission = Submission { actor: person(BEN), at: world.now, command: link(true) };
        for envelope in chain_events(&world.state, &submission, vec![login]).expect("chained") {
            world.state.apply(&envelope).expect("applied");
        }
        assert_eq!(can_vote(&world), single_sign_on);
    }
}

#[test]
fn a_script_approved_in_slack_does_not_cover_a_statement_whose_rule_excludes_slack() {
    let (mut world, change) = linked_world(script(allowed_request()));
    world.ok(person(BEN), click(&change, true, account()));
    let run = |approve_in_slack| {
        claim(&change, "st-2", ApprovalRequest { approve_in_slack, ..script(allowed_request()) })
    };
    world.refused(node("edge-1"), run(false));
    world.ok(node("edge-1"), run(true));
}
