//! Tests of service passwords: who may have them, how they are rotated, and what the log stores.

use std::collections::BTreeSet;

use writ_control_core::identity::password::{
    SEALED_KEYS_BYTES_MAX, Salt, SealedKeys, ServicePassword,
};
use writ_control_core::{Command, Refusal, RefusalKind, databases, identity};
use writ_model::password::PASSWORDS_MAX;

use crate::world::*;

pub(crate) fn set_password(id: &str, salt: u8, keys: &[u8]) -> Command {
    let id = id.parse().expect("id");
    let salt = Salt([salt; 16]);
    let keys = SealedKeys(keys.to_vec());
    Command::Identity(identity::IdentityCommand::SetPassword {
        id,
        salt,
        keys,
        environments: BTreeSet::new(),
    })
}

fn set_in_environments(places: &[&str], keys: &[u8]) -> Command {
    let mut command = set_password("service:batch", 1, keys);
    if let Command::Identity(identity::IdentityCommand::SetPassword { environments, .. }) =
        &mut command
    {
        *environments = places.iter().map(|place| place.parse().expect("id")).collect();
    }
    command
}

pub(crate) fn remove(id: &str, number: u32) -> Command {
    Command::Identity(identity::IdentityCommand::RemovePassword {
        id: id.parse().expect("id"),
        number,
    })
}

fn password_numbers(world: &World) -> Vec<u32> {
    let known = world.state.passwords.get(&"service:batch".parse().expect("id"));
    known.map_or_else(Vec::new, |known| known.list.iter().map(|p| p.number).collect())
}

#[test]
fn service_holds_at_most_two_passwords_for_rotation() {
    let mut world = World::new();
    let admin = || person("user:admin");
    let epoch = world.state.epoch;
    let events = world.ok(admin(), set_password("service:batch", 1, b"first"));
    assert_eq!(kinds(&events), ["password_set"]);
    assert_eq!(world.state.epoch.0, epoch.0 + 1, "edges are told");
    world.ok(admin(), set_password("service:batch", 1, b"second"));
    assert_eq!(password_numbers(&world), [1, 2]);
    assert_eq!(password_numbers(&world).len(), PASSWORDS_MAX);
    let full = world.refused(admin(), set_password("service:batch", 1, b"third"));
    assert!(full.to_string().contains("writ identities password remove service:batch"), "{full}");
    world.ok(admin(), remove("service:batch", 1));
    let events = world.ok(admin(), set_password("service:batch", 1, b"third"));
    assert_eq!(password_numbers(&world), [2, 3], "a number is not given twice: {events:?}");
}

#[test]
fn concurrent_passwords_of_a_service_must_share_a_salt() {
    let mut world = World::new();
    let admin = || person("user:admin");
    world.ok(admin(), set_password("service:batch", 1, b"first"));
    let other = world.refused(admin(), set_password("service:batch", 2, b"second"));
    assert!(matches!(other, Refusal::Conflict(_)), "{other}");
    world.ok(admin(), remove("service:batch", 1));
    world.ok(admin(), set_password("service:batch", 2, b"second"));
    assert_eq!(password_numbers(&world), [2]);
}

#[test]
fn only_services_have_passwords_and_only_administrators_set_them() {
    let mut world = World::new();
    for id in ["user:dana", "agent:copilot"] {
        let refusal = world.refused(person("user:admin"), set_password(id, 1, b"keys"));
        assert!(matches!(refusal, Refusal::Invalid(_)), "{refusal}");
    }
    for who in ["user:ben", "user:dana", "service:batch"] {
        for command in [set_password("service:batch", 1, b"keys"), remove("service:batch", 1)] {
            assert_eq!(world.refused(person(who), command).kind(), RefusalKind::Forbidden);
        }
    }
    for command in [
        set_password("service:nobody", 1, b"k"),
        remove("service:nobody", 1),
        remove("service:batch", 1),
    ] {
        assert_eq!(world.refused(person("user:admin"), command).kind(), RefusalKind::NotFound);
    }
    let long = vec![0; SEALED_KEYS_BYTES_MAX + 1];
    world.refused(person("user:admin"), set_password("service:batch", 1, &long));
}

#[test]
fn debug_output_redacts_sealed_keys() {
    let printed = format!("{:?}", set_password("service:batch", 1, &[0xab; 4]));
    assert!(printed.contains("SealedKeys(4 bytes)") && !printed.contains("abab"), "{printed}");
}

#[test]
fn password_applies_only_to_its_environments() {
    let mut world = World::new();
    let admin = || person("user:admin");
    world.ok(admin(), set_in_environments(&[], b"first"));
    let places = |world: &World| -> Vec<Vec<bool>> {
        let known = &world.state.passwords[&"service:batch".parse().expect("id")];
        let is_for = |password: &ServicePassword| {
            ["prod", "dev"]
                .map(|place| password.is_for_environment(&place.parse().expect("id")))
                .to_vec()
        };
        known.list.iter().map(is_for).collect()
    };
    assert_eq!(places(&world), [[true, false]], "there was only one");
    world.ok(
        admin(),
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment("dev"),
        }),
    );
    assert_eq!(places(&world), [[true, false]], "a new one gets nothing");
    let refused = world.refused(admin(), set_in_environments(&[], b"second")).to_string();
    assert!(refused.contains("--environment: dev, prod"), "{refused}");
    let refused = world.refused(admin(), set_in_environments(&["moon"], b"second"));
    assert!(matches!(refused, Refusal::NotFound { .. }), "{refused}");
    world.ok(admin(), set_in_environments(&["dev"], b"second"));
    world.ok(admin(), set_in_environments(&["dev", "prod"], b"third"));
    assert_eq!(places(&world), [[true, false], [false, true], [true, true]]);
    let full = world.refused(admin(), set_in_environments(&["prod"], b"fourth")).to_string();
    assert!(full.contains("2 passwords in prod"), "each environment has room for two: {full}");
}
