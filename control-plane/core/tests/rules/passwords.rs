//! Tests of service passwords: who may have them, how they are rotated, and what the log stores.

use std::collections::BTreeSet;

use writ_control_core::identity::password::{
    SEALED_KEYS_BYTES_MAX, Salt, SealedKeys, ServicePassword,
};
use writ_control_core::{Command, Refusal, RefusalKind, databases, identity};
use writ_model::password::PASSWORDS_MAX;

use crate::world::*;

pub(crate) fn set(id: &str, salt: u8, keys: &[u8]) -> Command {
    let id = id.parse().expect("id");
    let (salt, keys) = (Salt([salt; 16]), SealedKeys(keys.to_vec()));
    Command::Identity(identity::IdentityCommand::SetPassword {
        id,
        salt,
        keys,
        environments: BTreeSet::new(),
    })
}

fn set_for(places: &[&str], keys: &[u8]) -> Command {
    let mut command = set("service:batch", 1, keys);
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

fn numbers(world: &World) -> Vec<u32> {
    let known = world.state.passwords.get(&"service:batch".parse().expect("id"));
    known.map_or_else(Vec::new, |known| known.list.iter().map(|p| p.number).collect())
}

#[test]
fn a_password_is_replaced_without_a_moment_without() {
    let (mut world, admin) = (World::new(), || person("user:admin"));
    let epoch = world.state.epoch;
    let events = world.ok(admin(), set("service:batch", 1, b"first"));
    assert_eq!(kinds(&events), ["password_set"]);
    assert_eq!(world.state.epoch.0, epoch.0 + 1, "edges are told");
    world.ok(admin(), set("service:batch", 1, b"second"));
    assert_eq!(numbers(&world), [1, 2]);
    assert_eq!(numbers(&world).len(), PASSWORDS_MAX);
    let full = world.refused(admin(), set("service:batch", 1, b"third"));
    assert!(full.to_string().contains("writ identities password remove service:batch"), "{full}");
    world.ok(admin(), remove("service:batch", 1));
    let events = world.ok(admin(), set("service:batch", 1, b"third"));
    assert_eq!(numbers(&world), [2, 3], "a number is not given twice: {events:?}");
}

#[test]
fn two_passwords_have_one_salt() {
    let (mut world, admin) = (World::new(), || person("user:admin"));
    world.ok(admin(), set("service:batch", 1, b"first"));
    let other = world.refused(admin(), set("service:batch", 2, b"second"));
    assert!(matches!(other, Refusal::Conflict(_)), "{other}");
    world.ok(admin(), remove("service:batch", 1));
    world.ok(admin(), set("service:batch", 2, b"second"));
    assert_eq!(numbers(&world), [2]);
}

#[test]
fn only_services_have_passwords_and_only_administrators_set_them() {
    let mut world = World::new();
    for id in ["user:dana", "agent:copilot"] {
        let refusal = world.refused(person("user:admin"), set(id, 1, b"keys"));
        assert!(matches!(refusal, Refusal::Invalid(_)), "{refusal}");
    }
    for who in ["user:ben", "user:dana", "service:batch"] {
        for command in [set("service:batch", 1, b"keys"), remove("service:batch", 1)] {
            assert_eq!(world.refused(person(who), command).kind(), RefusalKind::Forbidden);
        }
    }
    for command in
        [set("service:nobody", 1, b"k"), remove("service:nobody", 1), remove("service:batch", 1)]
    {
        assert_eq!(world.refused(person("user:admin"), command).kind(), RefusalKind::NotFound);
    }
    let long = vec![0; SEALED_KEYS_BYTES_MAX + 1];
    world.refused(person("user:admin"), set("service:batch", 1, &long));
}

#[test]
fn what_is_sealed_is_not_printed() {
    let printed = format!("{:?}", set("service:batch", 1, &[0xab; 4]));
    assert!(printed.contains("SealedKeys(4 bytes)") && !printed.contains("abab"), "{printed}");
}

#[test]
fn a_password_is_for_the_environments_that_it_was_set_for() {
    let (mut world, admin) = (World::new(), || person("user:admin"));
    world.ok(admin(), set_for(&[], b"first"));
    let places = |world: &World| -> Vec<Vec<bool>> {
        let known = &world.state.passwords[&"service:batch".parse().expect("id")];
        let is_for = |password: &ServicePassword| {
            ["prod", "dev"].map(|place| password.is_for(&place.parse().expect("id"))).to_vec()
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
    let refused = world.refused(admin(), set_for(&[], b"second")).to_string();
    assert!(refused.contains("--environment: dev, prod"), "{refused}");
    let refused = world.refused(admin(), set_for(&["moon"], b"second"));
    assert!(matches!(refused, Refusal::NotFound { .. }), "{refused}");
    world.ok(admin(), set_for(&["dev"], b"second"));
    world.ok(admin(), set_for(&["dev", "prod"], b"third"));
    assert_eq!(places(&world), [[true, false], [false, true], [true, true]]);
    let full = world.refused(admin(), set_for(&["prod"], b"fourth")).to_string();
    assert!(full.contains("2 passwords in prod"), "each environment has room for two: {full}");
}

#[test]
fn passwords_from_before_they_had_environments_are_for_all() {
    let old = r#"{"number":1,"set_at":2,"keys":"09"}"#;
    let old: ServicePassword = serde_json::from_str(old).expect("read");
    assert!(old.is_for(&"anywhere".parse().expect("id")));
}
