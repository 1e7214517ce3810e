//! Exponential backoff with jitter for reconnecting to the control plane.
//!
//! When the control plane stops, all nodes disconnect at once. They must not all reconnect at once.

use std::time::Duration;

use sha2::{Digest, Sha256};

/// The initial upper bound of the delay. It doubles up to [`WAIT_MAX`], and each node waits a
/// different fraction of it.
const WAIT_MIN: Duration = Duration::from_millis(200);
/// The maximum delay.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The backoff state of one node.
#[derive(Debug)]
pub struct Backoff {
    name: String,
    wait: Duration,
    attempt: u64,
}

impl Backoff {
    /// Creates the backoff for a node. Its `name` seeds the jitter.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), wait: WAIT_MIN, attempt: 0 }
    }

    /// Resets the delay after a successful connection.
    pub fn reset(&mut self) {
        self.wait = WAIT_MIN;
    }

    /// Returns the delay before the next attempt.
    pub fn pause(&mut self) -> Duration {
        let pause = share(self.wait, &self.name, self.attempt);
        self.attempt += 1;
        self.wait = (self.wait * 2).min(WAIT_MAX);
        pause
    }
}

/// Returns a pseudorandom fraction of `wait`, derived from the node's name and the attempt.
fn share(wait: Duration, name: &str, attempt: u64) -> Duration {
    let hash = Sha256::new().chain_update(name).chain_update(attempt.to_be_bytes()).finalize();
    let part = hash.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    wait.mul_f64(f64::from(part) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_come_back_one_after_the_other() {
        let wait = Duration::from_millis(1_000);
        for attempt in 0..3 {
            let mut tenths = [0; 10];
            for node in 0..10_000 {
                let share = share(wait, &format!("edge-{node}"), attempt);
                let tenth = usize::try_from(share.as_millis() / 100).expect("small").min(9);
                tenths[tenth] += 1;
            }
            assert!(tenths.iter().all(|nodes| (800..1_200).contains(nodes)), "{tenths:?}");
        }
        assert_ne!(share(wait, "edge-1", 0), share(wait, "edge-1", 1), "nobody is always last");
    }
}
