//! The two-administrator rule is a stored setting (C7).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::identity::invitation::LOGIN_KEY_VALID;
use writ_control_core::{ActorName, Command, Refusal};

use crate::invitations::{id, set_groups};
use crate::world::*;

fn set(enabled: bool) -> Command {
    ClusterCommand::SetAdministratorRule { enabled }.into()
}

fn is_on(world: &World) -> bool {
    world.state.needs_two_administrators(world.now)
}

fn log_in(world: &mut World, who: &str, number: u8) {
    world.invite("user:admin", who, number);
    world.redeem(who, number).expect("the rule is off");
}

/// Returns a log without the setting, whose administrators are Ada and the bootstrap account.
fn earlier_cluster() -> World {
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
    let mut world = earlier_cluster();
    world.ok(ActorName::System, ClusterCommand::StoreAdministratorRule.into());
    for change in [set_groups("user:ben", &["admins"]), world.invitation("user:ben", 1)] {
        world.approved(person(ADA), "user:admin", change);
    }
    world.redeem("user:ben", 1).expect("approved");
    for mut world in [world, World::with_two_administrators()] {
        let request = world.propose(&person(ADA), &set(false));
        let refused = world.refused(person("user:admin"), approve(&request, &set(false)));
        assert!(refused.to_string().contains("bootstrap account"), "{refused}");
        let request = world.propose(&person("user:admin"), &set(false));
        world.ok(person(ADA), approve(&request, &set(false)));
        assert!(is_on(&world), "Ada may be behind the author");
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
    assert!(!is_on(&world), "only one person has logged in");
    world.refused(person("user:ben"), set(true));
    log_in(&mut world, "user:carol", 3);
    assert!(is_on(&world));

    for who in ["user:dana", "service:batch"] {
        assert!(matches!(world.refused(person(who), set(false)), Refusal::Forbidden { .. }));
    }
    world.approved(person("user:ben"), "user:carol", set(false));
    log_in(&mut world, "user:carol", 4);
    assert!(!is_on(&world), "a known administrator's login changes nothing");
    world.ok(person("user:ben"), set(true));
    assert!(is_on(&world));
}

#[test]
fn an_upgraded_cluster_keeps_the_rule_whatever_happens_to_an_administrator() {
    let disable = IdentityCommand::DisablePrincipal { id: id("user:admin") }.into();
    for attack in [Some(disable), None] {
        // The control is a log that still counts its administrators.
        for is_stored in [true, false] {
            let mut world = earlier_cluster();
            let finalize = is_stored.then(|| ClusterCommand::FinalizeUpgrade.into());
            for command in finalize.into_iter().chain(attack.clone()) {
                world.ok(person("user:ada"), command);
            }
            world.later(2 * LOGIN_KEY_VALID.0);
            let change = world.try_run(person("user:ada"), set_groups("user:dana", &["dba"]));
            assert_eq!(matches!(change, Err(Refusal::NeedsApproval(_))), is_stored, "{attack:?}");
            world.ok(ActorName::System, set(false));
            world.ok(person("user:ada"), set_groups("user:dana", &["admins"]));
        }
    }
}

#[test]
fn a_recovery_ends_step_up() {
    let mut world = super::provisioning::with_scim(World::with_one_administrator());
    world.ok(person(ADA), super::config_changes::options(&[], true));
    let mut world = world.and_bob();
    let request = world.propose(&person(ADA), &set(false));
    world.refused(person(BOB), approve(&request, &set(false)));
    world.ok(ActorName::System, set(false));
    world.ok(person(ADA), set(true));
    world.approved(person(ADA), BOB, set(false));
}
