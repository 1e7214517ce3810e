//! The log's two measures of time (ADR 35).
//!
//! Every deadline is a [`Timestamp`] of the leader's clock. That clock can be wrong, so it never decides alone that
//! something may be forgotten. [`LogAge`] must agree.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use writ_model::time::ClockSetBack;
use writ_model::{DurationMs, Epoch, Timestamp};

/// The largest step back that is not corrected. The log's time stands still until the clock has caught up.
pub const STEP_BACK_TOLERANCE: DurationMs = DurationMs::from_seconds(30);
/// The most that the pause between two events adds to the log's age.
const PAUSE_COUNTED_MAX: DurationMs = DurationMs::from_seconds(60 * 60);
/// The time for which something is remembered beyond its deadline. It covers a few jumps of the clock.
const RETENTION_MARGIN: DurationMs = DurationMs(4 * PAUSE_COUNTED_MAX.0);
/// The number of steps back that are kept. They matter only while tokens from before them are valid.
const SET_BACKS_KEPT_MAX: usize = 32;
/// The largest step back that applies to every credential. An error such as a wrong time zone leaves no trace in the log.
const SMALL_STEP_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The number of long pauses that are kept.
const PAUSES_KEPT_MAX: usize = 32;

/// A lower bound on the time for which the log has been written, in milliseconds. A jump of the clock adds at most an hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
struct LogAge(u64);

/// The state of the log's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogClock {
    /// The latest time of any event since the last step back. No command is decided at an earlier time.
    pub at: Timestamp,
    age: LogAge,
    /// The latest steps back, oldest first.
    pub set_backs: Vec<ClockSetBack>,
    /// The latest pauses between events that may have been a large jump forward, oldest first.
    long_pauses: Vec<Range<Timestamp>>,
    /// The latest time before a step back that no jump explains. A return to it is not a jump.
    may_return_to: Timestamp,
}

/// The condition on which the state forgets something that has a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    deadline: Timestamp,
    age: LogAge,
}

impl Retention {
    /// Returns the condition that is met only if both are.
    pub(crate) fn longer(self, other: Self) -> Self {
        Self { deadline: self.deadline.max(other.deadline), age: self.age.max(other.age) }
    }
}

impl LogClock {
    /// Advances to the time of an event, unless that is earlier.
    pub(crate) fn advance(&mut self, at: Timestamp) {
        let pause = at.since(self.at).min(PAUSE_COUNTED_MAX);
        self.age = LogAge(self.age.0.saturating_add(pause.0));
        self.record_long_pause(at);
        self.at = self.at.max(at);
    }

    fn record_long_pause(&mut self, end: Timestamp) {
        let start = self.at.max(self.may_return_to);
        let is_first_event = start == Timestamp::default();
        if is_first_event || !is_long_pause(&(start..end)) {
            return;
        }

        if self.long_pauses.len() >= PAUSES_KEPT_MAX {
            self.long_pauses.remove(0);
        }
        self.long_pauses.push(start..end);
    }

    /// Records a step back, and returns it.
    pub(crate) fn set_back(
        &mut self,
        epoch: Epoch,
        from: Timestamp,
        to: Timestamp,
    ) -> ClockSetBack {
        self.record_long_pause(from);
        let wrong_since = self.take_start_of_error(from.since(to));
        if wrong_since.is_none() {
            self.may_return_to = self.may_return_to.max(from);
        }

        let step = ClockSetBack { epoch, from, to, wrong_since };
        if self.set_backs.len() >= SET_BACKS_KEPT_MAX {
            self.set_backs.remove(0);
        }
        self.set_backs.push(step);
        self.at = to;
        step
    }

    /// Returns the first time that was too late by `step`.
    ///
    /// A large step corrects an error only if the clock has jumped forward as far. Otherwise the step is probably the error
    /// itself, and to shorten the credentials by it would lock everybody out for good.
    fn take_start_of_error(&mut self, step: DurationMs) -> Option<Timestamp> {
        if step <= SMALL_STEP_MAX {
            return Some(Timestamp(i64::MIN));
        }

        // Several jumps can add up to one step, and several steps can correct one jump.
        let mut unexplained = step.0.saturating_sub(STEP_BACK_TOLERANCE.0);
        for (index, pause) in self.long_pauses.iter().enumerate().rev() {
            let length = pause.end.since(pause.start).0;
            if length < unexplained {
                unexplained -= length;
                continue;
            }

            let corrected = DurationMs(unexplained);
            let rest = pause.start..pause.end.minus(corrected);
            let wrong_since = pause.start.plus(corrected);
            self.long_pauses.truncate(index);
            self.long_pauses.extend(is_long_pause(&rest).then_some(rest));
            return Some(wrong_since);
        }
        None
    }

    /// Returns the retention of something that matters until `deadline`.
    pub(crate) fn retention_until(&self, deadline: Timestamp) -> Retention {
        let remaining = deadline.since(self.at).0.saturating_add(RETENTION_MARGIN.0);
        Retention { deadline, age: LogAge(self.age.0.saturating_add(remaining)) }
    }

    /// Returns true unless both measures of time say that `retention` is over.
    pub(crate) fn must_keep(&self, retention: Retention) -> bool {
        self.at < retention.deadline || self.age < retention.age
    }
}

/// Returns true if `pause` could be a jump that only a large step corrects.
fn is_long_pause(pause: &Range<Timestamp>) -> bool {
    pause.end.since(pause.start).0.saturating_add(STEP_BACK_TOLERANCE.0) > SMALL_STEP_MAX.0
}
