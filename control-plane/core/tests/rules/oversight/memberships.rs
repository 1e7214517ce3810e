//! Tests of access reviews: which memberships they list, who decides, and what a removal needs.

use writ_control_core::identity::IdentityCommand;
use writ_control_core::reviews::{Membership, ReviewCommand, ReviewSettings};
use writ_control_core::{ActorName, Command, Refusal};
use writ_model::DurationMs;

use crate::invitations::id;
use crate::world::*;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const START: Command = Command::Review(ReviewCommand::Start);

/// Returns a decision. With `is_unrestricted`, the control plane has found that no rule restricts the group's members.
fn decision(world: &World, who: &str, group: &str, keep: bool, is_unrestricted: bool) -> Command {
    Command::Review(ReviewCommand::Decide {
        membership: Membership { id: id(who), group: group.parse().expect("group") },
        keep,
        note: String::new(),
        usage: None,
        unrestricted_in: is_unrestricted.then(|| world.state.policy_and_groups_digest(&id(who))),
    })
}

fn set_groups(who: &str, names: &[&str]) -> Command {
    IdentityCommand::SetGroups { id: id(who), groups: groups(names) }.into()
}

fn set_reviewer(group: &str, reviewer: &str) -> Command {
    let reviewers = [[group, reviewer].map(|it| it.parse().expect("group")).into()].into();
    let settings = ReviewSettings { reviewers, ..ReviewSettings::default() };
    Command::Review(ReviewCommand::SetSettings { settings })
}

/// Returns the items of a group as `MEMBER REVIEW STATUS`.
fn items(world: &World, group: &str) -> Vec<String> {
    let own = world.state.log.reviews.items().filter(|it| it.1.as_str() == group);
    let mut items: Vec<_> = own
        .map(|(id, _, it)| {
            format!("{id} {} {}", it.review, world.state.review_status(id, it).as_str())
        })
        .collect();
    items.sort();
    items
}

#[test]
fn a_review_lists_the_memberships_of_enabled_principals() {
    let mut world = World::with_one_administrator();
    world.ok(person(ADA), IdentityCommand::DisablePrincipal { id: id("user:carol") }.into());
    assert!(matches!(world.refused(person("user:ben"), START), Refusal::Forbidden { .. }));
    world.ok(person(ADA), START);
    assert_eq!(items(&world, "dba"), ["agent:copilot 1 waiting", "user:ben 1 waiting"]);
    assert!(
        items(&world, "developers").contains(&"user:dana 1 waiting".to_owned()),
        "an open group"
    );
}

#[test]
fn the_system_starts_a_review_only_when_one_is_due_and_open_items_keep_their_date() {
    let mut world = World::with_one_administrator();
    world.ok(person(ADA), START);
    let due_at = world.now.plus(DurationMs(14 * DAY_MS));
    world.ok(person(ADA), decision(&world, "user:ben", "dba", true, false));
    world.advance_ms(90 * DAY_MS - 1);
    assert_eq!(world.ok(ActorName::System, START), []);
    world.advance_ms(1);
    world.ok(ActorName::System, START);
    assert_eq!(
        items(&world, "dba"),
        ["agent:copilot 1 waiting", "user:ben 2 waiting", "user:carol 1 waiting"]
    );
    assert!(
        world.state.log.reviews.items().all(|(.., it)| (it.review == 1) == (it.due_at == due_at))
    );
}

#[test]
fn nobody_reviews_their_own_membership_or_that_of_their_agent() {
    let mut world = World::with_one_administrator();
    world.ok(person("user:admin"), set_groups("user:dana", &["auditors"]));
    world.ok(person("user:admin"), set_groups("service:batch", &["auditors"]));
    assert!(matches!(
        world.refused(person(ADA), set_reviewer("dba", "developers")),
        Refusal::Invalid(_)
    ));
    world.ok(person(ADA), set_reviewer("dba", "auditors"));
    world.ok(person(ADA), START);
    for (reviewer, (who, group)) in [
        (ADA, (ADA, "admins")),
        ("user:dana", ("agent:copilot", "dba")),
        ("service:batch", ("user:ben", "dba")),
    ] {
        let refusal = world.refused(person(reviewer), decision(&world, who, group, true, false));
        assert!(matches!(refusal, Refusal::NotPermitted(..)), "{reviewer}: {refusal}");
    }
    let refusal = world.refused(person("user:dana"), decision(&world, ADA, "admins", true, false));
    assert!(matches!(refusal, Refusal::Forbidden { .. }), "{refusal}");
    world.ok(person("user:dana"), decision(&world, "user:ben", "dba", true, false));
    world.ok(person(ADA), decision(&world, "agent:copilot", "dba", true, false));
    let again = world.refused(person(ADA), decision(&world, "user:ben", "dba", false, true));
    assert!(matches!(again, Refusal::Conflict(_)), "{again}");
}

#[test]
fn a_removal_needs_a_second_administrator_unless_it_only_reduces_access() {
    let mut world = World::with_two_administrators();
    world.ok(person(ADA), START);
    let events = world.ok(person(ADA), decision(&world, "user:ben", "dba", false, true));
    assert_eq!(kinds(&events), ["membership_reviewed", "principal_groups_set"]);
    assert!(world.state.principals[&id("user:ben")].groups.is_empty());

    let outdated = decision(&world, "user:carol", "dba", false, true);
    world.ok(person(ADA), set_groups("user:carol", &["dba", "developers"]));
    assert!(matches!(world.refused(person(ADA), outdated), Refusal::NeedsApproval(_)));
    world.run_approved(person(ADA), BOB, decision(&world, "user:carol", "dba", false, false));
    assert_eq!(
        items(&world, "dba"),
        ["agent:copilot 1 waiting", "user:ben 1 removed", "user:carol 1 removed"]
    );
    assert!(matches!(
        world.refused(person(ADA), set_reviewer("admins", "dba")),
        Refusal::NeedsApproval(_)
    ));
}

#[test]
fn a_reviewer_cannot_remove_an_administrator_alone_or_with_that_members_approval() {
    let mut world = World::with_one_administrator();
    world.ok(person("user:admin"), set_groups("user:dana", &["auditors"]));
    world.ok(person(ADA), set_reviewer("admins", "auditors"));
    let mut world = world.with_bob_logged_in();
    world.ok(person(ADA), START);
    let removal = decision(&world, BOB, "admins", false, true);
    let request = world.propose(&person("user:dana"), &removal);
    let refusal = world.refused(person(BOB), approve(&request, &removal));
    assert!(refusal.to_string().contains("their own access"), "{refusal}");
    world.ok(person(ADA), approve(&request, &removal));
    assert!(items(&world, "admins").contains(&"user:bob 1 removed".to_owned()));
}

#[test]
fn an_item_closes_when_the_membership_ends_and_pauses_while_the_member_is_disabled() {
    let mut world = World::with_one_administrator();
    world.ok(person(ADA), START);
    world.ok(person(ADA), set_groups("user:ben", &[]));
    world.ok(person(ADA), IdentityCommand::DisablePrincipal { id: id("user:carol") }.into());
    assert_eq!(items(&world, "dba")[1..], ["user:ben 1 ended", "user:carol 1 disabled"]);
    world.ok(person(ADA), IdentityCommand::EnablePrincipal { id: id("user:carol") }.into());
    assert_eq!(items(&world, "dba")[2], "user:carol 1 waiting");
}
