//! Tests of account reviews: who may sign for whom, and that the signed list must be current. Also
//! tests how refused commands are logged.

use writ_control_core::identity::review::{ACCOUNTS_PER_REVIEW_MAX, ReviewedAccount};
use writ_control_core::{ApprovalStatus, Command, Event, Refusal, identity};

use crate::invitations::id;
use crate::world::*;

/// Returns the review entry for the current state of an account.
fn account(world: &World, who: &str, keep: bool) -> ReviewedAccount {
    let known = &world.state.principals[&id(who)];
    ReviewedAccount {
        id: id(who),
        groups: known.groups.clone(),
        on_behalf_of: known.on_behalf_of.clone(),
        keep,
        note: String::new(),
    }
}

fn review(accounts: impl IntoIterator<Item = ReviewedAccount>) -> Command {
    let accounts = accounts.into_iter().collect();
    Command::Identity(identity::IdentityCommand::Review { accounts })
}

#[test]
fn access_review_is_logged_and_disables_rejected_accounts() {
    let mut world = World::new();
    let asked = world.request("apr-1", request("agent:copilot", &["user:dana"]));
    let stays = account(&world, "user:ben", true);
    let gone = ["user:dana", "agent:copilot"].map(|who| account(&world, who, false));
    let events = world.ok(person("user:admin"), review([stays.clone()].into_iter().chain(gone)));
    // Both have a part in the request, and it ends once.
    let expected =
        ["access_reviewed", "principal_disabled", "approval_cancelled", "principal_disabled"];
    assert_eq!(kinds(&events), expected);
    let Some(Event::AccessReviewed { accounts }) = events.first() else { panic!("{events:?}") };
    assert_eq!((accounts.len(), &accounts[0]), (3, &stays));
    let disabled = |who: &str| world.state.principals[&id(who)].disabled;
    assert!(disabled("user:dana") && disabled("agent:copilot") && !disabled("user:ben"));
    let status = world.state.approvals[&asked].waiters.count_with_status(ApprovalStatus::Cancelled);
    assert_eq!(status, 1);
}

#[test]
fn access_review_requires_a_human_administrator_and_forbids_self_review() {
    let mut world = World::new();
    let admins = |who: &str| {
        let groups = groups(&["admins"]);
        Command::Identity(identity::IdentityCommand::SetGroups { id: id(who), groups })
    };
    for who in ["user:dana", "agent:copilot"] {
        world.ok(person("user:admin"), admins(who));
    }
    for (by, who) in [
        ("user:dana", "user:dana"),
        ("user:dana", "agent:copilot"),  // acts for her
        ("agent:copilot", "user:dana"),  // the person behind it
        ("agent:copilot", "user:carol"), // no person
        ("user:ben", "user:carol"),      // no administrator
    ] {
        let command = review([account(&world, who, true)]);
        let refusal = world.refused(person(by), command);
        assert!(matches!(refusal, Refusal::Forbidden { .. }), "{by} for {who}: {refusal}");
    }
    let control = review([account(&world, "user:carol", true)]);
    world.ok(person("user:admin"), control);
}

#[test]
fn stale_empty_duplicate_or_oversized_review_is_refused() {
    let mut world = World::new();
    let admin = || person("user:admin");
    let shown = account(&world, "user:ben", true);
    let gone = account(&world, "user:carol", true);
    let groups = groups(&["developers"]);
    let set = identity::IdentityCommand::SetGroups { id: id("user:ben"), groups };
    world.ok(admin(), Command::Identity(set));
    let disable = identity::IdentityCommand::DisablePrincipal { id: id("user:carol") };
    world.ok(admin(), Command::Identity(disable));
    for old in [shown, gone] {
        assert!(matches!(world.refused(admin(), review([old])), Refusal::Conflict(_)));
    }
    let now = account(&world, "user:ben", true);
    let many = vec![now.clone(); ACCOUNTS_PER_REVIEW_MAX + 1];
    for wrong in [review([]), review([now.clone(), now.clone()]), review(many)] {
        assert!(matches!(world.refused(admin(), wrong), Refusal::Invalid(_)));
    }
    world.ok(admin(), review([now]));
}

#[test]
fn refused_command_is_logged_without_changing_the_configuration() {
    let mut world = World::new();
    let before = world.state.clone();
    let note = identity::IdentityCommand::NoteRefused {
        command: "set groups".to_owned(),
        reason: "no".to_owned(),
        unnamed: 0,
    };
    let events = world.ok(person("user:dana"), Command::Identity(note));
    assert_eq!(kinds(&events), ["command_refused"]);
    assert_eq!(world.state.epoch, before.epoch);
    assert_eq!(world.state.principals, before.principals);
}
