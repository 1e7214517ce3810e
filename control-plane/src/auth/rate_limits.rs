//! Limits the calls of each principal, and the login calls of each network.
//!
//! The event log is never shortened, and each change makes work for every edge. Anybody can make a login call, and some
//! cause a request to an identity provider.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tonic::Status;
use writ_control_core::GROUP_ADMINS;
use writ_model::PrincipalId;
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::auth::secret_guesses::{OfferedSecret, SecretGuesses};
use crate::leader::LeaderHandle;
use crate::leader::refusal_log::truncate_reason;
use crate::operations::{Credential, Operation, RateLimit};

/// The login calls of one method that a client can make at once. An office behind one address counts as one client.
const LOGIN_BURST: u32 = 100;
/// The factor by which an administrator's limits are higher.
const ADMINISTRATOR_FACTOR: u32 = 10;
/// The statements of one principal that edges can hold at once, and the time after which they can hold one more.
const HOLD_BURST: u32 = 1_000;
const HOLD_INTERVAL: Duration = Duration::from_secs(1);
/// The most buckets of one kind. When they are used up, those that are closest to full are forgotten.
const BUCKETS_MAX: usize = 65_536;

/// A token bucket for each client and method, kept as the time at which it is full again.
#[derive(Debug)]
struct TokenBuckets<C>(Mutex<HashMap<(C, &'static str), Instant>>);

impl<C> Default for TokenBuckets<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: Eq + Hash> TokenBuckets<C> {
    /// Counts a call, unless its bucket is empty. A bucket holds `burst` calls, and regains one in each `interval`.
    fn try_take(
        &self,
        key: (C, &'static str),
        burst: u32,
        interval: Duration,
        now: Instant,
    ) -> bool {
        let mut buckets = self.0.lock();
        if buckets.len() >= BUCKETS_MAX {
            let mut times: Vec<_> = buckets.values().copied().collect();
            let (_, &mut median, _) = times.select_nth_unstable(BUCKETS_MAX / 2);
            buckets.retain(|_, full_at| *full_at > median);
        }

        // Each call postpones `full_at` by one interval. The bucket is empty once that time is `burst` intervals away.
        let full_at = buckets.entry(key).or_insert(now);
        if *full_at >= now + interval * burst {
            return false;
        }
        *full_at = now.max(*full_at) + interval;
        true
    }
}

/// The calls that this node has counted.
#[derive(Debug, Default)]
pub(crate) struct CallLimits {
    networks: TokenBuckets<IpAddr>,
    /// By the principal, and the person for whom it acts. One user of a shared agent cannot use up another's limit.
    principals: TokenBuckets<(PrincipalId, Option<PrincipalId>)>,
    secret_guesses: SecretGuesses,
}

impl CallLimits {
    /// Counts a call of this `kind`, and fails if `caller` has made too many.
    pub(crate) fn count_call(
        &self,
        leader: &LeaderHandle,
        caller: &Caller,
        kind: &'static str,
        rate: RateLimit,
    ) -> Result<(), Status> {
        let id = caller.id();
        let is_administrator = leader.state().is_member(id, &[GROUP_ADMINS]);
        let acts_for = caller.delegation().map(|it| &it.person);
        self.check_principal_rate(kind, rate, id, acts_for, is_administrator, Instant::now())
    }

    /// Counts a submitted command, and fails if `caller` has submitted too many.
    ///
    /// The thief of a token must not be able to block its revocation. A command that revokes all of the caller's own tokens
    /// is therefore not counted. It can succeed only once for each login, and logins have their own limits.
    pub(crate) fn count_command(
        &self,
        leader: &LeaderHandle,
        caller: &Caller,
        wire: &v1::Command,
    ) -> Result<(), Status> {
        let revokes_own_tokens = matches!(
            &wire.command,
            Some(v1::command::Command::RevokeAllTokens(it)) if it.principal == caller.id().to_string()
        );
        if revokes_own_tokens {
            return Ok(());
        }
        self.count_call(leader, caller, "Submit", RateLimit::Commands)
    }

    /// Counts the values that a request gives for secrets. Fails, and records that, if `caller` has tried too many.
    pub(crate) async fn count_secret_guesses(
        &self,
        leader: &LeaderHandle,
        caller: &Caller,
        secrets: &[OfferedSecret],
    ) -> Result<(), Status> {
        for secret in secrets {
            let counted = self.secret_guesses.count(caller.id(), secret, Instant::now());
            if let Err(reason) = counted {
                let command = "set secret".to_owned();
                leader.record_refusal(caller.id(), command, truncate_reason(&reason)).await;
                return Err(Status::resource_exhausted(reason));
            }
        }
        Ok(())
    }

    /// Counts a login call from `client`, and fails if the client's network has made too many.
    pub(crate) fn check_login_rate(
        &self,
        operation: &Operation,
        client: IpAddr,
        now: Instant,
    ) -> Result<(), Status> {
        // Login calls are those that need no credential or carry it in the message.
        let interval = match (operation.service, operation.credential) {
            ("AdminService", Credential::Public) => Duration::from_millis(500),
            ("AdminService", Credential::InMessage) => Duration::from_millis(50),
            _ => return Ok(()),
        };

        let network = match client.to_canonical() {
            // One IPv6 client can use many addresses, so a whole /64 network shares one bucket.
            IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        };
        if self.networks.try_take((network, operation.method), LOGIN_BURST, interval, now) {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "too many login requests from {client}; try again in a few seconds"
        )))
    }

    /// Counts a call of `principal`, and fails if it has made too many of this `kind`.
    fn check_principal_rate(
        &self,
        kind: &'static str,
        rate: RateLimit,
        principal: &PrincipalId,
        acts_for: Option<&PrincipalId>,
        is_administrator: bool,
        now: Instant,
    ) -> Result<(), Status> {
        let factor = if is_administrator { ADMINISTRATOR_FACTOR } else { 1 };
        let (burst, interval) = rate.burst_and_interval();
        if self.principals.try_take(
            ((principal.clone(), acts_for.cloned()), kind),
            burst * factor,
            interval / factor,
            now,
        ) {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "{principal} has made too many requests of this kind; try again in a few seconds"
        )))
    }

    /// Counts a statement that an edge holds for `principal`, and fails if there have been too many.
    pub(crate) fn check_hold_rate(
        &self,
        principal: &PrincipalId,
        acts_for: Option<&PrincipalId>,
        now: Instant,
    ) -> Result<(), Status> {
        let key = ((principal.clone(), acts_for.cloned()), "RequestApproval");
        if self.principals.try_take(key, HOLD_BURST, HOLD_INTERVAL, now) {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "{principal} has sent too many statements that need an approval; try again in a few seconds"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_rate_limit_is_per_method_and_network_and_refills() {
        let limit = CallLimits::default();
        let start = Instant::now();
        let admits = |method: &str, client: &str, seconds| {
            let operation = crate::operations::find(&format!("/writ.v1.AdminService/{method}"))
                .expect("listed");
            limit
                .check_login_rate(
                    operation,
                    client.parse().expect("address"),
                    start + Duration::from_secs(seconds),
                )
                .is_ok()
        };
        assert!((0..LOGIN_BURST).all(|_| admits("StartLogin", "2001:db8::1", 0)));
        assert!(!admits("StartLogin", "2001:db8::2", 0));
        assert!(admits("RefreshLogin", "2001:db8::1", 0) && admits("StartLogin", "2001:db9::1", 0));
        assert!(admits("StartLogin", "2001:db8::1", 1));
    }

    #[test]
    fn each_principal_has_its_own_limit_and_an_administrator_a_higher_one() {
        let limits = CallLimits::default();
        let start = Instant::now();
        let admitted = |method: &str, principal: &str, is_administrator, seconds| {
            let operation = crate::operations::find(&format!("/writ.v1.AdminService/{method}"))
                .expect("listed");
            let principal = principal.parse().expect("an ID");
            let now = start + Duration::from_secs(seconds);
            let Operation { method, rate, .. } = *operation;
            let call = || {
                limits
                    .check_principal_rate(method, rate, &principal, None, is_administrator, now)
                    .ok()
            };
            std::iter::from_fn(call).count()
        };

        assert_eq!(admitted("StartDelegation", "user:anna", false, 0), 200);
        assert_eq!(admitted("StartDelegation", "user:anna", false, 10), 5);
        assert_eq!(admitted("WhoAmI", "user:anna", false, 10), 2_000);
        assert_eq!(admitted("StartDelegation", "user:ada", true, 10), 2_000);
    }

    #[test]
    fn held_statements_are_limited_for_each_principal() {
        let limits = CallLimits::default();
        let start = Instant::now();
        let admitted = |principal: &str, seconds| {
            let principal = principal.parse().expect("an ID");
            let now = start + Duration::from_secs(seconds);
            std::iter::from_fn(|| limits.check_hold_rate(&principal, None, now).ok()).count()
        };

        assert_eq!(admitted("service:batch", 0), 1_000);
        assert_eq!(admitted("service:batch", 10), 10);
        assert_eq!(admitted("user:anna", 10), 1_000);
    }
}
