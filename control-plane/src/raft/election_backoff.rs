//! Lets the election timeout grow after failed elections.
//!
//! On overloaded machines, an election can take longer than the timeout, so each new election cancels
//! the previous one. Openraft's timeout is fixed, so this node suspends its election timer instead.
//! It still votes for others in the meantime. A failed pre-vote cancels no election, so it adds no wait.

use std::time::{Duration, Instant};

use openraft::type_config::async_runtime::WatchReceiver;
use writ_node::Backoff;

use super::{PeerTracker, Raft};

/// The longest timeout, as a multiple of the configured one.
const GROWTH_MAX: u32 = 16;

/// The timeouts of consecutive terms that have no leader.
struct ElectionBackoff {
    timeouts: Backoff,
    /// The current term, unless it has a leader.
    leaderless_term: Option<u64>,
    suspended_until: Option<Instant>,
}

impl ElectionBackoff {
    fn new(timeout: Duration) -> Self {
        let timeouts = Backoff::new(2 * timeout, GROWTH_MAX * timeout);
        Self { timeouts, leaderless_term: None, suspended_until: None }
    }

    /// Notes the current term. Returns the time for which this node must not start an election.
    fn observe(&mut self, term: u64, has_leader: bool, now: Instant) -> Duration {
        if has_leader {
            self.timeouts.reset();
            self.leaderless_term = None;
            self.suspended_until = None;
        } else if self.leaderless_term.replace(term).is_some_and(|failed| failed < term) {
            self.suspended_until = Some(now + self.timeouts.next_delay());
        }

        self.suspended_until.map_or(Duration::ZERO, |end| end.saturating_duration_since(now))
    }
}

/// Suspends the election timer after each failed election, for as long as Raft runs.
pub(super) async fn delay_repeated_elections(raft: Raft, peers: PeerTracker) {
    let timeout = Duration::from_millis(raft.config().election_timeout_max);
    let mut backoff = ElectionBackoff::new(timeout);
    let mut metrics = raft.server_metrics();

    loop {
        let vote = metrics.borrow_and_update().vote;
        let pause = backoff.observe(vote.leader_id.term, vote.committed, Instant::now());
        peers.set_backing_off(!pause.is_zero());
        peers.update_election_timer(&raft);

        let wait = if pause.is_zero() { Duration::MAX } else { pause };
        if let Ok(Err(_)) = tokio::time::timeout(wait, metrics.changed()).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(450);

    #[test]
    fn the_timeout_doubles_after_each_failed_election_until_a_leader_is_elected() {
        let now = Instant::now();
        let mut backoff = ElectionBackoff::new(TIMEOUT);

        for start in [10, 20] {
            assert_eq!(backoff.observe(start, true, now), Duration::ZERO);
            assert_eq!(backoff.observe(start + 1, false, now), Duration::ZERO, "none has failed");

            for (term, factor) in (start + 2..).zip([1, 2, 4, 8, 8]) {
                let pause = backoff.observe(term, false, now);
                assert!((factor * TIMEOUT..=2 * factor * TIMEOUT).contains(&pause), "{pause:?}");
                assert_eq!(backoff.observe(term, false, now + pause), Duration::ZERO);
            }
        }
    }
}
