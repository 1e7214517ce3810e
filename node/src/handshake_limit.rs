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
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The handshakes in progress on one port, oldest first.
#[derive(Debug)]
pub struct HandshakeLimiter {
    under_way: VecDeque<Weak<Notify>>,
    room: usize,
}

impl Default for HandshakeLimiter {
    fn default() -> Self {
        Self::with_room(HANDSHAKES_MAX)
    }
}

impl HandshakeLimiter {
    /// Allows `room` concurrent handshakes, but at least [`HANDSHAKES_MAX`]. For ports that a whole
    /// fleet connects to at once, where legitimate clients must not evict each other.
    #[must_use]
    pub fn with_room(room: usize) -> Self {
        Self { under_way: VecDeque::new(), room: room.max(HANDSHAKES_MAX) }
    }

    /// Runs a client's handshake. Returns `None` if it timed out or was evicted.
    pub fn begin<F: Future>(
        &mut self,
        handshake: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        let give_way = Arc::new(Notify::new());
        if self.under_way.len() >= self.room {
            // Most have ended by now.
            self.under_way.retain(|known| known.strong_count() > 0);
        }
        if self.under_way.len() >= self.room
            && let Some(oldest) = self.under_way.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.notify_one();
        }
        self.under_way.push_back(Arc::downgrade(&give_way));
        async move {
            let done = tokio::select! {
                done = tokio::time::timeout(HANDSHAKE_MAX, handshake) => done.ok(),
                () = give_way.notified() => None,
            };
            drop(give_way);
            done
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn who_says_nothing_keeps_nobody_out() {
        let mut handshakes = HandshakeLimiter::default();
        let silent: Vec<_> =
            (0..HANDSHAKES_MAX).map(|_| tokio::spawn(handshakes.begin(pending::<()>()))).collect();
        for _ in 0..3 {
            assert_eq!(handshakes.begin(ready(7)).await, Some(7), "an honest one");
        }
        let mut silent = silent.into_iter();
        let gave_way = silent.next().expect("one").await.expect("no panic");
        assert_eq!(gave_way, None, "the oldest; its place was enough for all three");
        let rest: Vec<_> = silent.collect();
        assert!(rest.iter().all(|task| !task.is_finished()), "there is room for these");
        rest.iter().for_each(tokio::task::JoinHandle::abort);
    }

    #[tokio::test]
    async fn what_has_ended_takes_no_place() {
        let mut handshakes = HandshakeLimiter::default();
        let first = tokio::spawn(handshakes.begin(pending::<()>()));
        for _ in 0..3 * HANDSHAKES_MAX {
            assert_eq!(handshakes.begin(ready(())).await, Some(()));
        }
        assert!(!first.is_finished());
        first.abort();
    }
}
