//! The two-administrator rule is a stored setting (C7).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::identity::invitation::LOGIN_KEY_LIFETIME;
use writ_control_core::{ActorName, Command, Refusal};

use crate::invitations::{id, set_groups};
use crate::world::*;

fn set_rule(enabled: bool) -> Command {
    ClusterCommand::SetAdministratorRule { enabled }.into()
}

fn is_rule_on(world: &World) -> bool {
    world.state.needs_two_administrators(world.now)
}

fn log_in(world: &mut World, who: &str, number: u8) {
    world.invite("user:admin", who, number);
    world.redeem(who, number).expect("the rule is off");
}

/// Returns a log without the setting, whose administrators are Ada and the bootstrap account.
fn legacy_cluster() -> World {
    let mut world = World::new();
    world.ok(
        person("user:admin"),
        IdentityCommand::AddPrincipal { principal: principal(ADA, &["admins"], None) }.into(),
    );
    log_in(&mut world, "user:admin", 101);
    log_in(&mut world, ADA, 102);
    world
}

#[test]
fn the_bootstrap_account_approves_only_until_a_person_replaces_it() {
    let mut world = legacy_cluster();
    world.ok(ActorName::System, ClusterCommand::StoreAdministratorRule.into());
    for change in [set_groups("user:ben", &["admins"]), world.invitation("user:ben", 1)] {
        world.run_approved(person(ADA), "user:admin", change);
    }
    world.redeem("user:ben", 1).expect("approved");
    for mut world in [world, World::with_two_administrators()] {
        let request = world.propose(&person(ADA), &set_rule(false));
        let refused = world.refused(person("user:admin"), approve(&request, &set_rule(false)));
        assert!(refused.to_string().contains("bootstrap account"), "{refused}");
        let request = world.propose(&person("user:admin"), &set_rule(false));
        world.ok(person(ADA), approve(&request, &set_rule(false)));
        assert!(is_rule_on(&world), "Ada may be behind the author");
    }
}

#[test]
fn the_rule_turns_on_with_a_second_person_and_off_only_with_an_approval() {
    let mut world = World::new();
    world.ok(ActorName::System, ClusterCommand::StoreAdministratorRule.into());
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
    log_in(&mut world, "user:carol", 4);
    assert!(!is_rule_on(&world), "a known administrator's login changes nothing");
    world.ok(person("user:ben"), set_rule(true));
    assert!(is_rule_on(&world));
}

#[test]
fn an_upgraded_cluster_keeps_the_rule_whatever_happens_to_an_administrator() {
    let disable = IdentityCommand::DisablePrincipal { id: id("user:admin") }.into();
    for attack in [Some(disable), None] {
        // The control is a log that still counts its administrators.
        for is_stored in [true, false] {
            let mut world = legacy_cluster();
            let finalize = is_stored.then(|| ClusterCommand::FinalizeUpgrade.into());
            for command in finalize.into_iter().chain(attack.clone()) {
                world.ok(person("user:ada"), command);
            }
            world.advance_ms(2 * LOGIN_KEY_LIFETIME.0);
            let change = world.try_run(person("user:ada"), set_groups("user:dana", &["dba"]));
            assert_eq!(matches!(change, Err(Refusal::NeedsApproval(_))), is_stored, "{attack:?}");
            world.ok(ActorName::System, set_rule(false));
            world.ok(person("user:ada"), set_groups("user:dana", &["admins"]));
        }
    }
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
