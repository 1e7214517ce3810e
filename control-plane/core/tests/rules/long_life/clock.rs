//! Tests of a clock that was wrong (ADR 35).

use writ_control_core::cluster::{ClusterCommand, STEP_BACK_TOLERANCE};
use writ_model::DurationMs;
use writ_model::config::PrincipalLookup;

use super::{DAY_MS, HOUR_MS, revoke};
use crate::invitations::{id, issue_token};
use crate::world::*;

#[test]
fn a_step_back_ends_the_short_lived_grants() {
    let mut world = World::new();
    world.advance_ms(8 * HOUR_MS);
    world.request("apr-1", request("user:dana", &[]));
    world.invite("user:admin", "user:ben", 1);
    world.delegate("user:dana", "dlg-1", HOUR_MS);
    world.refused(person("user:admin"), ClusterCommand::SetClockBack { from: world.now }.into());
    assert!(world.clone().set_clock_back_ms(STEP_BACK_TOLERANCE.0).is_empty(), "control");

    let events = world.set_clock_back_ms(8 * HOUR_MS);
    let expected =
        ["clock_set_back", "approval_cancelled", "token_revoked", "invitation_withdrawn"];
    assert_eq!(kinds(&events), expected);
    assert_eq!(world.state.log.clock.at, world.now);
    assert_eq!(world.state.edge_config(None).clock_set_backs.len(), 1);
}

#[test]
fn a_jump_forward_forgets_no_valid_token() {
    let mut world = World::new();
    world.delegate("user:dana", "dlg-1", DAY_MS);
    world.ok(person("user:dana"), revoke("dlg-1"));
    world
        .ok(person("user:admin"), issue_token("service:batch", world.now.plus(DurationMs(DAY_MS))));

    let mut control = world.clone();
    control.work_for_hours(29);
    world.advance_ms(365 * DAY_MS);

    for world in [&mut world, &mut control] {
        world.delegate("user:dana", "dlg-2", HOUR_MS);
        world.ok(person("user:dana"), revoke("dlg-2"));
    }
    assert!(world.state.is_revoked("dlg-1") && !control.state.is_revoked("dlg-1"));

    world.set_clock_back_ms(365 * DAY_MS);
    assert_eq!(kinds(&world.ok(person("user:admin"), revoke("tok-1"))), ["token_revoked"]);
    control.refused(person("user:admin"), revoke("tok-1"));
}

#[test]
fn login_keys_keep_their_lifetime_and_nobody_is_locked_out() {
    for error_ms in [8 * HOUR_MS, 365 * DAY_MS] {
        let mut world = World::new();
        let join = |world: &mut World, user, number| {
            world.invite("user:admin", user, number);
            world.redeem(user, number).expect("redeemed");
        };
        join(&mut world, "user:ben", 1);
        world.advance_ms(error_ms);
        join(&mut world, "user:dana", 2);
        world.set_clock_back_ms(error_ms);

        for user in ["user:ben", "user:dana"] {
            let keys_after = |days: u64| {
                let at = world.now.plus(DurationMs(days * DAY_MS));
                world.state.valid_login_keys(&id(user), at).len()
            };
            assert_eq!((keys_after(89), keys_after(90)), (1, 0), "{user} after {error_ms} ms");
        }
    }
}

#[test]
fn a_clock_that_is_behind_for_a_moment_ends_no_login_key() {
    let mut world = World::new();
    world.invite("user:admin", "user:ben", 1);
    world.redeem("user:ben", 1).expect("redeemed");

    // The first return to the right time must not count as a jump that explains the second step.
    for number in [2, 3] {
        world.set_clock_back_ms(100 * DAY_MS);
        world.advance_ms(100 * DAY_MS);
        world.invite("user:admin", "user:dana", number);
        world.redeem("user:dana", number).expect("redeemed");
    }

    let keys = |user| world.state.valid_login_keys(&id(user), world.now).len();
    assert_eq!((keys("user:ben"), keys("user:dana")), (1, 2));
}

#[test]
fn an_error_is_corrected_whatever_the_number_of_its_jumps_and_steps() {
    for (jumps, steps) in [(&[20, 30][..], &[50][..]), (&[50], &[20, 30]), (&[10, 40], &[45, 5])] {
        let mut world = World::new();
        world.invite("user:admin", "user:ben", 1);
        world.redeem("user:ben", 1).expect("redeemed");

        for days in jumps {
            world.advance_ms(days * DAY_MS);
            world.log_anything();
        }
        world.invite("user:admin", "user:dana", 2);
        world.redeem("user:dana", 2).expect("redeemed");
        for days in steps {
            world.set_clock_back_ms(days * DAY_MS);
        }

        for user in ["user:ben", "user:dana"] {
            let keys_after = |days: u64| {
                let at = world.now.plus(DurationMs(days * DAY_MS));
                world.state.valid_login_keys(&id(user), at).len()
            };
            assert_eq!((keys_after(89), keys_after(90)), (1, 0), "{user}: {jumps:?}, {steps:?}");
        }
    }
}
