//! Time as a value. Pure code receives the time as an argument, and only composition roots read a
//! clock.

use serde::{Deserialize, Serialize};

use crate::Epoch;

/// A moment, in microseconds since 1970-01-01T00:00:00Z.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Returns this timestamp plus `duration`, saturating on overflow.
    #[must_use]
    pub fn plus(self, duration: DurationMs) -> Self {
        let micros = i64::try_from(duration.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
        Self(self.0.saturating_add(micros))
    }

    /// Returns this timestamp minus `duration`, saturating on overflow.
    #[must_use]
    pub fn minus(self, duration: DurationMs) -> Self {
        let micros = i64::try_from(duration.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
        Self(self.0.saturating_sub(micros))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> DurationMs {
        DurationMs(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0) / 1_000)
    }

    /// Whole seconds since 1970.
    #[must_use]
    pub fn seconds(self) -> i64 {
        self.0.div_euclid(1_000_000)
    }
}

/// A step by which the control plane's clock went back. What it issued before may have deadlines that are too late by as much.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSetBack {
    /// The first epoch after the step.
    pub epoch: Epoch,
    /// The latest time that the clock showed before the step.
    pub from: Timestamp,
    /// The time after the step.
    pub to: Timestamp,
    /// The earliest time that counts as too late by this step. `None` if the clock may have been right before the step.
    pub wrong_since: Option<Timestamp>,
}

impl ClockSetBack {
    /// Returns the size of the step.
    #[must_use]
    pub fn step(&self) -> DurationMs {
        self.from.since(self.to)
    }

    /// Returns the amount by which the times of a credential that was issued at `issued_at`, before the step, are moved back.
    #[must_use]
    pub fn correction_for(&self, issued_at: Timestamp) -> DurationMs {
        if self.wrong_since.is_some_and(|since| issued_at >= since) {
            self.step()
        } else {
            DurationMs(0)
        }
    }
}

/// A length of time in milliseconds.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct DurationMs(pub u64);

impl DurationMs {
    /// A length of `seconds`.
    #[must_use]
    pub const fn from_seconds(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    /// Describes the length in its largest whole unit, such as "90 minutes" or "1 day".
    #[must_use]
    pub fn describe(self) -> String {
        let seconds = self.0 / 1_000;
        let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
        let whole =
            units.into_iter().find(|(unit, _)| seconds > 0 && seconds.is_multiple_of(*unit));
        let (unit, name) = whole.unwrap_or((1, "second"));
        crate::text::pluralize(seconds / unit, name)
    }
}

/// The names of each unit of time, and its length in milliseconds.
const UNITS: [(&[&str], u64); 6] = [
    (&["ms"], 1),
    (&["s", "second", "seconds"], 1_000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Text that is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid duration `{0}`; use a form such as 500ms, 90s, 30m, 8h or 1d")]
pub struct InvalidDuration(String);

/// Parses a whole number and a unit, such as `500ms`, `30m`, `2w` or `12 hours`.
impl std::str::FromStr for DurationMs {
    type Err = InvalidDuration;

    fn from_str(text: &str) -> Result<Self, InvalidDuration> {
        let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
        let count = text.strip_suffix(unit).and_then(|digits| digits.parse::<u64>().ok());
        let unit = UNITS.iter().find(|(names, _)| names.contains(&unit.trim_start()));
        let length = count.zip(unit).and_then(|(count, (_, unit))| count.checked_mul(*unit));
        length.map(Self).ok_or_else(|| InvalidDuration(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_instead_of_wrapping() {
        assert_eq!(Timestamp(i64::MAX).plus(DurationMs(1)), Timestamp(i64::MAX));
        assert_eq!(Timestamp(0).since(Timestamp(5)), DurationMs(0));
        assert_eq!(Timestamp(2_500_000).since(Timestamp(500_000)), DurationMs(2_000));
        assert_eq!(Timestamp(-1).seconds(), -1);
    }

    #[test]
    fn a_duration_is_a_whole_number_and_a_unit() {
        for (text, ms) in [
            ("250ms", 250),
            ("30m", 1_800_000),
            ("30min", 1_800_000),
            ("12 hours", 43_200_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(text.parse(), Ok(DurationMs(ms)), "{text}");
        }
        for text in ["", "90", "s", "-1s", "1.5h", "1h30m", "6months", "18446744073709551615s"] {
            assert!(text.parse::<DurationMs>().is_err(), "{text}");
        }
    }
}
