//! The two-administrator rule is a stored setting (C7).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::{ActorName, Command, Refusal};

use crate::invitations::set_groups;
use crate::world::*;

fn set_rule(enabled: bool) -> Command {
    ClusterCommand::SetAdministratorRule { enabled }.into()
}

fn is_rule_on(world: &World) -> bool {
    world.state.needs_two_administrators()
}

fn log_in(world: &mut World, who: &str, number: u8) {
    world.invite("user:admin", who, number);
    world.redeem_and_confirm(who, number);
}

#[test]
fn the_bootstrap_account_counts_as_no_person_while_the_rule_is_on() {
    let mut world = World::with_two_administrators();
    let request = world.propose(&person(ADA), &set_rule(false));
    let refused = world.refused(person("user:admin"), approve(&request, &set_rule(false)));
    assert!(refused.to_string().contains("bootstrap account"), "{refused}");

    let request = world.propose(&person("user:admin"), &set_rule(false));
    world.ok(person(ADA), approve(&request, &set_rule(false)));
    assert!(is_rule_on(&world), "Ada may be behind the author");
}

#[test]
fn the_rule_turns_on_with_a_second_person_and_off_only_with_an_approval() {
    let mut world = World::new();
    for who in ["user:ben", "user:carol", "service:batch"] {
        world.ok(person("user:admin"), set_groups(who, &["admins"]));
    }
    log_in(&mut world, "user:admin", 1);
    log_in(&mut world, "user:ben", 2);
    assert!(!is_rule_on(&world), "only one person has logged in");
    world.refused(person("user:ben"), set_rule(true));
    log_in(&mut world, "user:carol", 3);
    assert!(is_rule_on(&world));

    for who in ["user:dana", "service:batch"] {
        assert!(matches!(world.refused(person(who), set_rule(false)), Refusal::Forbidden { .. }));
    }
    world.run_approved(person("user:ben"), "user:carol", set_rule(false));
    world.invite("user:carol", "user:carol", 4);
    world.redeem("user:carol", 4).expect("the rule is off");
    assert!(!is_rule_on(&world), "a known administrator's login changes nothing");
    world.ok(person("user:ben"), set_rule(true));
    assert!(is_rule_on(&world));
}

#[test]
fn recovery_turns_off_the_step_up_requirement() {
    let mut world = super::provisioning::with_scim(World::with_one_administrator());
    world.ok(person(ADA), super::config_changes::set_gate_options(&[], true));
    let mut world = world.with_bob_logged_in();
    let request = world.propose(&person(ADA), &set_rule(false));
    world.refused(person(BOB), approve(&request, &set_rule(false)));
    world.ok(ActorName::System, set_rule(false));
    world.ok(person(ADA), set_rule(true));
    world.run_approved(person(ADA), BOB, set_rule(false));
}
