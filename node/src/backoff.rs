//! Exponential backoff with jitter, for every loop that retries.
//!
//! When a server stops, all of its clients fail at once. They must not all retry at once.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// The delays between the attempts of one retry loop. Each delay is a random time between half of
/// the current limit and the limit. The limit doubles after each attempt.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial_limit: Duration,
    max_limit: Duration,
    limit: Duration,
}

impl Backoff {
    /// The backoff of a node that reconnects to the control plane.
    pub const CONTROL_PLANE: Self = Self::new(Duration::from_millis(200), Duration::from_secs(4));

    /// Creates a backoff whose limit starts at `first` and grows up to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { initial_limit: first, max_limit: longest, limit: first }
    }

    /// Returns to the first limit. Call this after an attempt that made progress.
    pub fn reset(&mut self) {
        self.limit = self.initial_limit;
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let fraction = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
        let delay = self.limit.mul_f64((1.0 + fraction) / 2.0);
        self.limit = self.limit.saturating_mul(2).min(self.max_limit);
        delay
    }

    /// Sleeps until the next attempt.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn retry_jitter_is_uniformly_distributed() {
        let mut tenths = [0; 10];
        for _ in 0..10_000 {
            let jitter = Backoff::new(2 * SECOND, 2 * SECOND).next_delay() - SECOND;
            tenths[usize::try_from(jitter.as_millis() / 100).expect("small").min(9)] += 1;
        }
        assert!(tenths.iter().all(|nodes| (800..1_200).contains(nodes)), "{tenths:?}");
    }

    #[test]
    fn the_delay_doubles_up_to_its_limit_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        for _ in 0..2 {
            for limit in [1, 2, 4, 5, 5].map(|seconds| seconds * SECOND) {
                let delay = backoff.next_delay();
                assert!(
                    (limit / 2..=limit).contains(&delay),
                    "{delay:?} with a limit of {limit:?}"
                );
            }
            backoff.reset();
        }
    }
}
