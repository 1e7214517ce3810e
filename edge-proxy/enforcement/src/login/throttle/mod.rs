//! Rate limits for failed logins.
//!
//! An attacker can lock out a user name only on the attacker's own network. Failures under other
//! names or from other networks can delay a login, but never refuse a right credential.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use ahash::RandomState;
use writ_model::{DurationMs, Timestamp};

/// The period over which failures are counted, starting at the first failure.
pub const FAILURE_WINDOW: DurationMs = DurationMs::from_seconds(60);
/// The limit on wrong passwords for one user name from one network. Once it is reached, that name
/// is refused from that network until the window ends.
pub const FAILURES_PER_USER_AND_NETWORK_MAX: u32 = 5;
/// The limit on failures from one network under any name. Once it is reached, names that have not
/// recently logged in from that network wait before their password is checked.
pub const FAILURES_PER_NETWORK_MAX: u32 = 50;
/// The limit on wrong passwords for one user name from all networks. Once it is reached, logins are
/// delayed, except from networks where the name recently logged in.
pub const FAILURES_PER_USER_MAX: u32 = 100;
/// The delay applied once [`FAILURES_PER_USER_MAX`] is reached.
pub const THROTTLE_DELAY: DurationMs = DurationMs::from_seconds(1);
/// How long a successful login from a network is remembered.
pub const KNOWN_NETWORK_TTL: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum number of failure counters. A new counter evicts the oldest. Successful logins have
/// a separate limit of the same size.
pub const COUNTERS_MAX: usize = 65_536;

/// The length of the IPv6 prefix that is treated as one network. Providers assign a customer at
/// least a /64.
const IPV6_NETWORK_BITS: u32 = 64;

/// The kind of credential that was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginFailureKind {
    /// A wrong password. Passwords can be guessed.
    Password,
    /// A token without a valid signature. Tokens cannot be guessed, so this counts only against the
    /// network and not against the user name.
    Token,
}

/// The rate limiter's decision on a login attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginVerdict {
    /// Process the attempt now.
    Go,
    /// Process the attempt after this delay.
    Wait(DurationMs),
    /// Refuse the attempt. The client may retry after this delay.
    Refuse(DurationMs),
    /// For this long, the network has too many failures. They may be another client's, so a right credential is still accepted.
    RefuseIfWrong(DurationMs),
}

/// Returns the network that `address` is counted under: the whole IPv4 address, or the first 64
/// bits of an IPv6 address.
#[must_use]
pub fn network_prefix(address: IpAddr) -> u128 {
    match address.to_canonical() {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address) & (u128::MAX << IPV6_NETWORK_BITS),
    }
}

/// A counter and the time at which it started.
#[derive(Debug, Clone, Copy)]
struct TimedCount {
    since: Timestamp,
    count: u32,
}

/// Counters that expire after a fixed period, oldest first.
#[derive(Debug)]
struct ExpiringCounts {
    lifetime: DurationMs,
    /// Indexed by a keyed hash, so that an attacker cannot choose names that collide.
    counts: HashMap<u64, TimedCount>,
    /// The keys of `counts`, the oldest first.
    order: VecDeque<u64>,
}

impl ExpiringCounts {
    fn new(lifetime: DurationMs) -> Self {
        Self { lifetime, counts: HashMap::new(), order: VecDeque::new() }
    }

    /// Returns the count for `key` and the time until it expires.
    fn get(&self, key: u64, now: Timestamp) -> Option<(u32, DurationMs)> {
        let TimedCount { since, count } = self.counts.get(&key)?;
        let left = since.plus(self.lifetime).since(now);
        (left.0 > 0).then_some((*count, left))
    }

    fn add(&mut self, key: u64, now: Timestamp) {
        self.remove_expired(now);
        if let Some(count) = self.counts.get_mut(&key) {
            count.count = count.count.saturating_add(1);
            return;
        }
        if self.counts.len() >= COUNTERS_MAX {
            self.evict_oldest();
        }
        self.counts.insert(key, TimedCount { since: now, count: 1 });
        self.order.push_back(key);
    }

    fn clear(&mut self, key: u64) {
        if let Some(count) = self.counts.get_mut(&key) {
            count.count = 0;
        }
    }

    /// Removes expired counters. Each is visited once, so the amortized cost is constant.
    fn remove_expired(&mut self, now: Timestamp) {
        while let Some(oldest) = self.order.front() {
            if self.get(*oldest, now).is_some() {
                return;
            }
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(oldest) = self.order.pop_front() {
            self.counts.remove(&oldest);
        }
    }
}

/// Tracks the failed logins of one edge.
#[derive(Debug)]
pub struct LoginThrottle {
    hasher: RandomState,
    failures: ExpiringCounts,
    successes: ExpiringCounts,
}

impl LoginThrottle {
    /// Creates an empty tracker. `seed` must come from a secure source of randomness.
    #[must_use]
    pub fn new(seed: [u64; 4]) -> Self {
        let [a, b, c, d] = seed;
        Self {
            hasher: RandomState::with_seeds(a, b, c, d),
            failures: ExpiringCounts::new(FAILURE_WINDOW),
            successes: ExpiringCounts::new(KNOWN_NETWORK_TTL),
        }
    }

    fn counter_keys(&self, name: &str, address: IpAddr) -> [u64; 3] {
        let network = network_prefix(address);
        let of_name = self.hasher.hash_one((name, Some(network)));
        let of_network = self.hasher.hash_one(network);
        let everywhere = self.hasher.hash_one((name, None::<u128>));
        [of_name, of_network, everywhere]
    }

    /// Decides whether to process a login as `name` from `address`. The name does not have to
    /// exist.
    #[must_use]
    pub fn decide_login_attempt(
        &self,
        name: &str,
        address: IpAddr,
        now: Timestamp,
    ) -> LoginVerdict {
        let [name_and_network_key, network_key, name_key] = self.counter_keys(name, address);
        // This returns the time for which a counter stays at its limit, if it has reached it.
        let remaining_block = |key, failures_max| {
            let (failures, time_left) = self.failures.get(key, now)?;
            (failures >= failures_max).then_some(time_left)
        };

        // Only failures under this name and from this network can refuse a login outright.
        if let Some(time_left) =
            remaining_block(name_and_network_key, FAILURES_PER_USER_AND_NETWORK_MAX)
        {
            return LoginVerdict::Refuse(time_left);
        }

        // A recent successful login exempts the name from the wider limits below.
        let has_logged_in_from_here = self.successes.get(name_and_network_key, now).is_some();
        if has_logged_in_from_here {
            return LoginVerdict::Go;
        }

        // These failures may be someone else's, so a right credential is still accepted.
        if let Some(time_left) = remaining_block(network_key, FAILURES_PER_NETWORK_MAX) {
            return LoginVerdict::RefuseIfWrong(time_left);
        }
        if remaining_block(name_key, FAILURES_PER_USER_MAX).is_some() {
            return LoginVerdict::Wait(THROTTLE_DELAY);
        }
        LoginVerdict::Go
    }

    /// Records a failed login.
    pub fn record_failure(
        &mut self,
        what: LoginFailureKind,
        name: &str,
        address: IpAddr,
        now: Timestamp,
    ) {
        let [of_name, of_network, everywhere] = self.counter_keys(name, address);
        self.failures.add(of_network, now);
        if what == LoginFailureKind::Password {
            self.failures.add(of_name, now);
            self.failures.add(everywhere, now);
        }
    }

    /// Records a successful login.
    pub fn record_success(&mut self, name: &str, address: IpAddr, now: Timestamp) {
        let [of_name, ..] = self.counter_keys(name, address);
        self.failures.clear(of_name);
        self.successes.add(of_name, now);
    }

    /// Returns the number of counters in memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.failures.counts.len() + self.successes.counts.len()
    }

    /// Returns true if no failed or successful login is being tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests;
