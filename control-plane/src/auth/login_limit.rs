//! Limits the login calls of each client, because anybody can make them, and some cause a request to an identity provider.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tonic::Status;

use crate::operations::{Credential, Operation};

/// The calls of one method that a client can make at once. An office behind one address counts as one client.
const BURST: u32 = 100;
/// The most counters. When they are used up, those that are closest to full are forgotten.
const COUNTERS_MAX: usize = 65_536;

/// A token bucket for each network and method, kept as the time at which it is full again.
#[derive(Debug, Default)]
pub(crate) struct LoginCallLimit(Mutex<HashMap<(IpAddr, &'static str), Instant>>);

impl LoginCallLimit {
    /// Counts a login call from `client`, and fails if the client's network has made too many.
    ///
    /// Each network has a token bucket for each method. A bucket holds `BURST` calls and regains
    /// one in each `interval`. It is stored as `full_at`, the time at which it is full again.
    pub(crate) fn check_rate_limit(
        &self,
        operation: &Operation,
        client: IpAddr,
        now: Instant,
    ) -> Result<(), Status> {
        // Login calls are those that need no credential or carry it in the message. Other calls are
        // not limited.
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

        // When there are too many buckets, forget the half that is closest to full.
        let mut buckets = self.0.lock();
        if buckets.len() >= COUNTERS_MAX {
            let mut times: Vec<_> = buckets.values().copied().collect();
            let (_, &mut median, _) = times.select_nth_unstable(COUNTERS_MAX / 2);
            buckets.retain(|_, full_at| *full_at > median);
        }

        // Each call postpones `full_at` by one interval. The bucket is empty once that time is
        // `BURST` intervals away.
        let full_at = buckets.entry((network, operation.method)).or_insert(now);
        if *full_at >= now + interval * BURST {
            return Err(Status::resource_exhausted(format!(
                "too many login requests from {client}; try again in a few seconds"
            )));
        }
        *full_at = now.max(*full_at) + interval;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_rate_limit_is_per_method_and_network_and_refills() {
        let limit = LoginCallLimit::default();
        let start = Instant::now();
        let admits = |method: &str, client: &str, seconds| {
            let operation = crate::operations::find(&format!("/writ.v1.AdminService/{method}"))
                .expect("listed");
            limit
                .check_rate_limit(
                    operation,
                    client.parse().expect("address"),
                    start + Duration::from_secs(seconds),
                )
                .is_ok()
        };
        assert!((0..BURST).all(|_| admits("StartLogin", "2001:db8::1", 0)));
        assert!(!admits("StartLogin", "2001:db8::2", 0));
        assert!(admits("RefreshLogin", "2001:db8::1", 0) && admits("StartLogin", "2001:db9::1", 0));
        assert!(admits("StartLogin", "2001:db8::1", 1));
    }
}
