//! Tests of the use, the renewal and the expiry of login keys (C6).

use writ_control_core::identity::IdentityCommand;
use writ_control_core::{Command, EventHash, Refusal};

use super::DAY_MS;
use crate::world::*;

fn log_in(proof: u8) -> Command {
    IdentityCommand::UseLoginKey { invitation: EventHash([1; 32]), proof: EventHash([proof; 32]) }
        .into()
}

fn world_with_key() -> World {
    let mut world = World::new();
    world.invite("user:admin", "user:dana", 1);
    world.redeem("user:dana", 1).expect("redeemed");
    world
}

#[test]
fn a_proof_works_once_however_many_follow_it() {
    let mut world = world_with_key();
    world.refused(person("user:ben"), log_in(0));
    let accepted =
        (0..100).filter(|proof| world.try_run(person("user:dana"), log_in(*proof)).is_ok());
    assert_eq!(accepted.count(), 32);
    assert!(matches!(world.refused(person("user:dana"), log_in(0)), Refusal::NotPermitted(..)));

    world.advance_ms(122_000);
    world.ok(person("user:dana"), log_in(100));
}

#[test]
fn an_expiry_is_announced_and_a_login_postpones_it() {
    let mut world = world_with_key();
    world.advance_ms(75 * DAY_MS);
    assert!(world.state.expiring_logins(world.now).is_empty());
    world.advance_ms(2 * DAY_MS);
    assert_eq!(world.state.expiring_logins(world.now).len(), 1);

    let mut idle = world.clone();
    world.ok(person("user:dana"), log_in(1));
    assert!(world.state.expiring_logins(world.now).is_empty());

    world.advance_ms(89 * DAY_MS);
    world.ok(person("user:dana"), log_in(2));
    idle.advance_ms(13 * DAY_MS);
    idle.refused(person("user:dana"), log_in(2));
}
