//! The time at which commands are decided.

use std::time::Instant;

use parking_lot::Mutex;
use writ_model::{DurationMs, Timestamp};
use writ_node::Clock;

/// A clock that is never earlier than the last event, so that a backward jump cannot revive
/// anything that has expired.
///
/// A brief forward jump keeps log time ahead, along with every deadline derived from it. Tokens
/// therefore use the system clock; otherwise nobody could log in to fix the problem.
pub(crate) struct LogClock {
    clock: Clock,
    last_reading: Mutex<(Timestamp, Instant)>,
}

impl LogClock {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, last_reading: Mutex::new((Timestamp::default(), Instant::now())) }
    }

    /// Returns the current log time, given that the last event was written at `last`.
    pub(crate) fn time(&self, last: Timestamp) -> Timestamp {
        let now = (self.clock)();
        let mut seen = self.last_reading.lock();
        if last > seen.0 {
            *seen = (last, Instant::now());
        }
        let (at, since) = *seen;
        let passed = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        now.max(at.plus(DurationMs(passed)))
    }
}
