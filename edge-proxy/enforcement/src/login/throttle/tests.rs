//! Tests which clients are locked out by failed logins and, above all, which are not.

use proptest::prelude::*;

use super::*;

const HERE: &str = "203.0.113.7";
const THERE: &str = "198.51.100.1";

struct World {
    attempts: LoginThrottle,
    now: Timestamp,
}

impl World {
    fn new() -> Self {
        Self { attempts: LoginThrottle::new([1, 2, 3, 4]), now: Timestamp(1_000_000_000) }
    }

    fn verdict(&self, name: &str, address: &str) -> LoginVerdict {
        self.attempts.decide_login_attempt(name, address.parse().expect("an address"), self.now)
    }

    fn fail(&mut self, times: u32, name: &str, address: &str) {
        for _ in 0..times {
            let address = address.parse().expect("an address");
            self.attempts.record_failure(LoginFailureKind::Password, name, address, self.now);
        }
    }

    fn succeed(&mut self, name: &str, address: &str) {
        self.attempts.record_success(name, address.parse().expect("an address"), self.now);
    }

    fn advance_clock(&mut self, by: DurationMs) {
        self.now = self.now.plus(by);
    }
}

#[test]
fn repeated_failures_block_a_name_from_that_address_until_the_window_ends() {
    let mut world = World::new();
    world.fail(FAILURES_PER_USER_AND_NETWORK_MAX - 1, "service:batch", HERE);
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Go, "control");
    world.fail(1, "service:batch", HERE);
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Refuse(FAILURE_WINDOW));
    assert_eq!(world.verdict("service:batch", THERE), LoginVerdict::Go, "from elsewhere");
    assert_eq!(world.verdict("service:other", HERE), LoginVerdict::Go, "another name");
    world.advance_clock(DurationMs(FAILURE_WINDOW.0 - 1));
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Refuse(DurationMs(1)));
    world.advance_clock(DurationMs(1));
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Go);
}

#[test]
fn earlier_login_from_a_network_prevents_lockout_by_others() {
    let mut world = World::new();
    world.succeed("service:batch", HERE);
    world.succeed("service:batch", THERE);
    // Under other names from the same network, and under the same name from everywhere else.
    for n in 0..FAILURES_PER_NETWORK_MAX {
        world.fail(1, &format!("service:guess{n}"), HERE);
    }
    for n in 0..=FAILURES_PER_USER_MAX {
        world.fail(1, "service:batch", &format!("192.0.2.{n}"));
    }
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Go);
    assert_eq!(world.verdict("service:batch", THERE), LoginVerdict::Go);
    // Controls: clients without an earlier login are limited.
    assert_eq!(world.verdict("service:another", HERE), LoginVerdict::RefuseIfWrong(FAILURE_WINDOW));
    assert_eq!(world.verdict("service:batch", "192.0.2.200"), LoginVerdict::Wait(THROTTLE_DELAY));
    assert_eq!(world.verdict("service:another", THERE), LoginVerdict::Go);
    // It is remembered for a day.
    world.advance_clock(KNOWN_NETWORK_TTL);
    for n in 0..FAILURES_PER_NETWORK_MAX {
        world.fail(1, &format!("service:guess{n}"), HERE);
    }
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::RefuseIfWrong(FAILURE_WINDOW));
}

#[test]
fn invalid_tokens_count_against_the_network_not_the_name() {
    let mut world = World::new();
    let address: IpAddr = HERE.parse().expect("an address");
    world.succeed("ada", HERE);
    for _ in 0..FAILURES_PER_NETWORK_MAX {
        assert_eq!(world.verdict("dana", HERE), LoginVerdict::Go);
        world.attempts.record_failure(LoginFailureKind::Token, "dana", address, world.now);
    }
    assert_eq!(
        world.verdict("dana", HERE),
        LoginVerdict::RefuseIfWrong(FAILURE_WINDOW),
        "the network's own limit"
    );
    assert_eq!(world.verdict("ada", HERE), LoginVerdict::Go);
    assert_eq!(world.verdict("dana", THERE), LoginVerdict::Go);
}

#[test]
fn successful_login_resets_the_names_failure_count() {
    let mut world = World::new();
    for _ in 0..10 {
        world.fail(FAILURES_PER_USER_AND_NETWORK_MAX - 1, "service:batch", HERE);
        world.succeed("service:batch", HERE);
    }
    assert_eq!(world.verdict("service:batch", HERE), LoginVerdict::Go);
}

#[test]
fn failures_from_one_network_share_a_counter() {
    let mut world = World::new();
    for n in 0..FAILURES_PER_USER_AND_NETWORK_MAX {
        world.fail(1, "service:batch", &format!("2001:db8:1:2::{n:x}"));
    }
    assert_eq!(
        world.verdict("service:batch", "2001:db8:1:2:ffff::1"),
        LoginVerdict::Refuse(FAILURE_WINDOW)
    );
    assert_eq!(world.verdict("service:batch", "2001:db8:1:3::1"), LoginVerdict::Go, "control");
    world.fail(FAILURES_PER_USER_AND_NETWORK_MAX, "service:batch", HERE);
    let mapped = format!("::ffff:{HERE}");
    assert_eq!(
        world.verdict("service:batch", &mapped),
        LoginVerdict::Refuse(FAILURE_WINDOW),
        "the same"
    );
}

#[test]
fn failure_counters_are_bounded_and_expire() {
    let mut world = World::new();
    world.fail(FAILURES_PER_USER_AND_NETWORK_MAX, "service:first", HERE);
    for n in 0..u32::try_from(COUNTERS_MAX).expect("small") {
        world.fail(1, &format!("service:x{n}"), &std::net::Ipv4Addr::from(n).to_string());
    }
    assert_eq!(world.attempts.len(), COUNTERS_MAX);
    assert_eq!(world.verdict("service:first", HERE), LoginVerdict::Go, "the oldest were forgotten");
    world.advance_clock(FAILURE_WINDOW);
    world.fail(1, "service:last", HERE);
    assert_eq!(world.attempts.len(), 3, "what has ended is forgotten: a name, a network, both");
}

proptest! {
    /// Checks against the full history that no client is refused without a recent failure, and that
    /// no client exceeds the limit.
    #[test]
    fn attempts_stay_within_the_limit_and_are_refused_only_after_a_failure(
        tries in prop::collection::vec((0..3_u8, 0..3_u8, 0..20_000_u64), 1..200)
    ) {
        let mut world = World::new();
        let mut failures: Vec<(u8, u8, Timestamp)> = Vec::new();
        for (name, address, pause) in tries {
            world.advance_clock(DurationMs(pause));
            let who = format!("service:{name}");
            let from = format!("192.0.2.{address}");
            let lately = failures.iter().filter(|(n, a, at)| {
                (*n, *a) == (name, address) && world.now.since(*at) < FAILURE_WINDOW
            });
            let lately = lately.count();
            match world.verdict(&who, &from) {
                LoginVerdict::Refuse(_) | LoginVerdict::RefuseIfWrong(_) => prop_assert!(lately > 0, "refused for nothing"),
                _ => {
                    // A window starts at its first failure, so any period of that length can
                    // overlap two windows.
                    prop_assert!(lately < 2 * FAILURES_PER_USER_AND_NETWORK_MAX as usize);
                    world.fail(1, &who, &from);
                    failures.push((name, address, world.now));
                }
            }
        }
    }
}
