//! The clock that retention uses.
//!
//! The system clock can be wrong for a while, and deleted records cannot be restored. This clock
//! therefore lags the system clock, moves at a bounded rate, and persists across restarts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use writ_model::time::Timestamp;
use writ_node::atomic_file::{self, FileAccess};

/// The state file. It is next to the checkpoint key, so that write access to the tables gives no
/// control over the date.
const STATE_FILE: &str = "retention_clock.json";
const DAY_US: i64 = 24 * 3_600 * 1_000_000;
/// The lag behind the system clock. A clock error that lasts less than this deletes nothing early.
pub(crate) const SAFETY_MARGIN_US: i64 = 3 * DAY_US;
/// The maximum rate, as a multiple of process uptime, at which it catches up after downtime or a
/// clock change.
const CATCH_UP_RATE_MAX: i64 = 2;
/// The maximum by which the system clock may be ahead of the time that all sources report.
const CLOCK_AHEAD_US_MAX: i64 = 3_600 * 1_000_000;

/// A monotonic clock that measures how long the process has been running.
#[derive(Clone)]
pub struct Uptime(Arc<dyn Fn() -> Duration + Send + Sync>);

impl fmt::Debug for Uptime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Uptime").finish()
    }
}

impl Uptime {
    /// Creates a clock that calls `count`.
    pub fn new(count: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self(Arc::new(count))
    }

    /// Creates a clock that uses the system's monotonic time.
    #[must_use]
    pub fn system() -> Self {
        let begun = Instant::now();
        Self::new(move || begun.elapsed())
    }

    /// Returns the current uptime.
    pub fn now(&self) -> Duration {
        (self.0)()
    }
}

/// The contents of the state file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct RetentionClockFile {
    reached_us: i64,
}

/// The retention clock: the time up to which this lake trusts the system clock.
#[derive(Debug)]
pub struct RetentionClock {
    path: PathBuf,
    reached: Timestamp,
    /// The process uptime at the last advance.
    last_advance: Duration,
    /// The latest time that a source has reported since the last advance.
    source_time: Option<Timestamp>,
}

impl RetentionClock {
    /// Resumes from the state file in the key directory `private`. Without one, starts from `now`
    /// or the time of the last checkpoint, whichever is earlier.
    pub fn open(
        private: &Path,
        uptime: Duration,
        now: Timestamp,
        sealed: Option<Timestamp>,
    ) -> Self {
        let path = private.join(STATE_FILE);
        let kept = std::fs::read(&path).ok();
        let kept = kept.and_then(|bytes| serde_json::from_slice::<RetentionClockFile>(&bytes).ok());
        let begin = || minus_safety_margin(now.min(sealed.unwrap_or(now)));
        let reached = kept.map_or_else(begin, |kept| Timestamp(kept.reached_us));
        Self { path, reached, last_advance: uptime, source_time: None }
    }

    /// Returns the receive time for records that arrive at `now`. Corrects for machines without a
    /// hardware clock, which boot with a time far in the past.
    pub(crate) fn corrected_receive_time(&self, now: Timestamp) -> Timestamp {
        match self.source_time {
            Some(source_time) if source_time >= self.reached => now.max(self.reached),
            _ => now,
        }
    }

    /// Notes that a source reported the time `at`.
    pub(crate) fn observe_source_time(&mut self, at: Timestamp) {
        self.source_time = self.source_time.max(Some(at));
    }

    /// Advances towards the system time `now`, and returns a time that has certainly passed.
    pub(crate) fn advance(&mut self, uptime: Duration, now: Timestamp) -> Timestamp {
        let target = self.reconcile_with_sources(now);

        // The step is limited by the uptime that has passed, so a clock jump takes effect slowly.
        let elapsed = uptime.saturating_sub(self.last_advance);
        let elapsed_us = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);
        let step_max = elapsed_us.saturating_mul(CATCH_UP_RATE_MAX);
        let distance = target.0.saturating_sub(self.reached.0);
        let step = distance.clamp(-step_max, step_max);
        self.reached = Timestamp(self.reached.0.saturating_add(step));
        self.last_advance = uptime;

        if let Err(error) = self.save_state() {
            tracing::warn!(%error, path = %self.path.display(), "could not save the retention clock; records will be kept longer after a restart");
        }

        // While this clock is still moving back, only the target has certainly passed.
        self.reached.min(target)
    }

    /// Checks the system time `now` against the time that the sources have reported, and returns
    /// the time to advance towards. Sets this clock back if it is ahead of both.
    fn reconcile_with_sources(&mut self, now: Timestamp) -> Timestamp {
        let system_target = minus_safety_margin(now);
        let Some(source_time) = self.source_time.take() else { return system_target };

        let latest_plausible = Timestamp(source_time.0.saturating_add(CLOCK_AHEAD_US_MAX));
        if latest_plausible < now {
            let days = (now.0 - source_time.0) / DAY_US;
            tracing::warn!(days, "the system clock is ahead of all sources; retention ignores it");
            // The records may just be late, so this never moves the clock back.
            let limit = minus_safety_margin(latest_plausible).max(self.reached);
            return system_target.min(limit);
        }

        // If the system clock and all sources are earlier, the clock was wrong when this lake
        // started.
        let latest_known = now.max(source_time);
        if latest_known < self.reached {
            self.reached = minus_safety_margin(latest_known);
        }
        system_target
    }

    fn save_state(&self) -> io::Result<()> {
        let kept = serde_json::to_vec(&RetentionClockFile { reached_us: self.reached.0 })?;
        atomic_file::write(&self.path, &kept, FileAccess::Shared)
    }
}

fn minus_safety_margin(clock: Timestamp) -> Timestamp {
    Timestamp(clock.0.saturating_sub(SAFETY_MARGIN_US))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
    const HOUR: Duration = Duration::from_secs(3_600);
    const HOUR_US: i64 = DAY_US / 24;

    fn days_later(days: i64) -> Timestamp {
        Timestamp(NOW.0 + days * DAY_US)
    }

    fn open_clock(directory: &tempfile::TempDir) -> RetentionClock {
        RetentionClock::open(directory.path(), Duration::ZERO, NOW, None)
    }

    #[test]
    fn wrong_system_clock_barely_moves_the_retention_clock() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut calendar = open_clock(&directory);
        for hour in 1..=48 {
            // Three years ahead for two days, and nobody else says what time it is.
            let past = calendar.advance(HOUR * hour, days_later(3 * 365));
            assert!(past.0 <= NOW.0 + i64::from(hour) * HOUR_US, "{past:?}");
        }
        // As far behind, as machines begin that have no clock of their own.
        let mut calendar = RetentionClock::open(directory.path(), Duration::ZERO, NOW, None);
        let before = calendar.reached;
        assert_eq!(calendar.advance(HOUR, Timestamp(0)).0, -SAFETY_MARGIN_US);
        assert_eq!(calendar.reached.0, before.0 - 2 * HOUR_US, "it is hardly believed");
        assert_eq!(
            calendar.corrected_receive_time(Timestamp(0)),
            Timestamp(0),
            "nobody says another time"
        );
        calendar.observe_source_time(days_later(3));
        assert_eq!(calendar.corrected_receive_time(Timestamp(0)), calendar.reached);
    }

    #[test]
    fn retention_clock_catches_up_at_a_bounded_rate_after_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut calendar = open_clock(&directory);
        assert_eq!(
            calendar.advance(HOUR, Timestamp(NOW.0 + HOUR_US)).0,
            NOW.0 + HOUR_US - SAFETY_MARGIN_US
        );
        // Off for ten days.
        for (hour, expected) in [(1, 2), (2, 4), (24 * 10, 24 * 10)] {
            let mut again =
                RetentionClock::open(directory.path(), Duration::ZERO, days_later(10), None);
            let past = again.advance(HOUR * hour, days_later(10));
            assert_eq!(
                (past.0 - NOW.0 + SAFETY_MARGIN_US - HOUR_US) / HOUR_US,
                expected.min(24 * 10 - 1)
            );
            calendar.save_state().expect("as it was");
        }
    }

    #[test]
    fn times_reported_by_sources_cap_the_retention_clock() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut calendar = open_clock(&directory);
        let before = calendar.reached;
        calendar.observe_source_time(Timestamp(NOW.0 - DAY_US));
        calendar.observe_source_time(NOW);
        assert_eq!(calendar.advance(HOUR, days_later(1_000)).0, before.0 + HOUR_US, "to the hour");
        let past = calendar.advance(HOUR * 2, days_later(1_000));
        assert!(past > Timestamp(before.0 + HOUR_US), "the control: nobody says");
        // A lake that began with a wrong clock.
        let directory = tempfile::tempdir().expect("a directory");
        let mut calendar =
            RetentionClock::open(directory.path(), Duration::ZERO, days_later(1_000), None);
        calendar.observe_source_time(NOW);
        calendar.advance(Duration::ZERO, NOW);
        assert_eq!(calendar.reached, minus_safety_margin(NOW));
    }
}
