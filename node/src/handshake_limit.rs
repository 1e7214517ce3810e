//! Limits on the handshakes in progress on a port.
//!
//! At the limit, the oldest handshake is cancelled. A legitimate client needs only two round trips,
//! so silent clients cannot lock it out.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;

/// The default number of concurrent handshakes per port. It fits in a process limit of 1,024 file
/// descriptors.
pub const HANDSHAKES_MAX: usize = 256;
/// The handshake timeout.
pub const HANDSHAKE_DURATION_MAX: Duration = Duration::from_secs(5);

/// The handshakes in progress on one port, oldest first.
#[derive(Debug)]
pub struct HandshakeLimiter {
    in_progress: VecDeque<Weak<Notify>>,
    capacity: usize,
}

impl Default for HandshakeLimiter {
    fn default() -> Self {
        Self::with_capacity(HANDSHAKES_MAX)
    }
}

impl HandshakeLimiter {
    /// Allows `room` concurrent handshakes, but at least [`HANDSHAKES_MAX`]. For ports that a whole
    /// fleet connects to at once, where legitimate clients must not evict each other.
    #[must_use]
    pub fn with_capacity(room: usize) -> Self {
        Self { in_progress: VecDeque::new(), capacity: room.max(HANDSHAKES_MAX) }
    }

    /// Returns a future that runs a client's `handshake`, and yields `None` if it times out or is
    /// evicted.
    ///
    /// Only `capacity` handshakes may run at once. A further one evicts the oldest, so that stalled
    /// clients cannot keep new ones out.
    pub fn run_handshake<F: Future>(
        &mut self,
        handshake: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        // Notifying this aborts the handshake. The queue has a weak reference to it, which is dead
        // once the handshake has ended.
        let eviction = Arc::new(Notify::new());

        // At the limit, first forget the handshakes that have ended, which is usually most of them.
        if self.in_progress.len() >= self.capacity {
            self.in_progress.retain(|signal| signal.strong_count() > 0);
        }
        // If all are still running, evict the oldest.
        if self.in_progress.len() >= self.capacity
            && let Some(oldest) = self.in_progress.pop_front()
            && let Some(signal) = oldest.upgrade()
        {
            signal.notify_one();
        }
        self.in_progress.push_back(Arc::downgrade(&eviction));

        async move {
            let output = tokio::select! {
                output = tokio::time::timeout(HANDSHAKE_DURATION_MAX, handshake) => output.ok(),
                () = eviction.notified() => None,
            };
            // The queue has only a weak reference, so this marks the handshake as ended.
            drop(eviction);
            output
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_oldest_stalled_handshake_is_evicted_to_admit_a_new_client() {
        let mut handshakes = HandshakeLimiter::default();
        let silent: Vec<_> = (0..HANDSHAKES_MAX)
            .map(|_| tokio::spawn(handshakes.run_handshake(pending::<()>())))
            .collect();
        for _ in 0..3 {
            assert_eq!(handshakes.run_handshake(ready(7)).await, Some(7), "an honest one");
        }
        let mut silent = silent.into_iter();
        let gave_way = silent.next().expect("one").await.expect("no panic");
        assert_eq!(gave_way, None, "the oldest; its place was enough for all three");
        let rest: Vec<_> = silent.collect();
        assert!(rest.iter().all(|task| !task.is_finished()), "there is room for these");
        rest.iter().for_each(tokio::task::JoinHandle::abort);
    }

    #[tokio::test]
    async fn finished_handshakes_do_not_count_against_the_limit() {
        let mut handshakes = HandshakeLimiter::default();
        let first = tokio::spawn(handshakes.run_handshake(pending::<()>()));
        for _ in 0..3 * HANDSHAKES_MAX {
            assert_eq!(handshakes.run_handshake(ready(())).await, Some(()));
        }
        assert!(!first.is_finished());
        first.abort();
    }
}
