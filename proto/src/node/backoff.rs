//! How long a node waits before it connects again. All lose their connection at the same moment when the control plane ends, and must not come
//! back at the same one.

use std::time::Duration;

use sha2::{Digest, Sha256};

/// The first wait; doubles up to [`WAIT_MAX`]. Each node waits for a share of its own.
const WAIT_MIN: Duration = Duration::from_millis(200);
/// The longest wait.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The waits of one node.
#[derive(Debug)]
pub struct Backoff {
    name: String,
    wait: Duration,
    attempt: u64,
}

impl Backoff {
    /// For the node of this name.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), wait: WAIT_MIN, attempt: 0 }
    }

    /// The connection worked: the next wait is a short one.
    pub fn reset(&mut self) {
        self.wait = WAIT_MIN;
    }

    /// How long to wait now.
    pub fn pause(&mut self) -> Duration {
        let pause = share(self.wait, &self.name, self.attempt);
        self.attempt += 1;
        self.wait = (self.wait * 2).min(WAIT_MAX);
        pause
    }
}

/// The part of `wait` that this node waits for.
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
