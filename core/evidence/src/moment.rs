//! Timestamps in the pack's format: UTC with microseconds and a fixed length, so that text order equals time order.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use time::{Date, Month};
use writ_model::Timestamp;

/// A day, in microseconds.
pub const DAY_US: i64 = 24 * HOUR_US;
/// An hour, in microseconds.
pub const HOUR_US: i64 = 3_600 * SECOND_US;
const SECOND_US: i64 = 1_000_000;
/// The Julian day of 1970-01-01.
const JULIAN_DAY_OF_1970: i32 = 2_440_588;
/// The latest representable time, in 2261, as in the lake's tables.
const UNIX_MICROS_MAX: i64 = 9_214_646_399_999_999;

/// Microseconds of Unix time, from 1970 to 2261.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(i64);

impl Moment {
    /// Creates a time from Unix microseconds, clamped to the supported range.
    #[must_use]
    pub fn from_micros(micros: i64) -> Self {
        Self(micros.clamp(0, UNIX_MICROS_MAX))
    }

    /// Returns Unix microseconds.
    #[must_use]
    pub fn micros(self) -> i64 {
        self.0
    }

    /// Adds a signed number of microseconds.
    #[must_use]
    pub fn plus_micros(self, micros: i64) -> Self {
        Self::from_micros(self.0.saturating_add(micros))
    }

    /// Returns the microseconds elapsed since `earlier`.
    #[must_use]
    pub fn micros_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the start of the day.
    #[must_use]
    pub fn start_of_day(self) -> Self {
        Self(self.0 - self.0 % DAY_US)
    }

    /// Formats the time as `2026-07-01 09:30:15`, omitting zero seconds and a time of midnight.
    #[must_use]
    pub fn short(self) -> String {
        let text = self.to_string().replace('T', " ");
        let length = match self.0 {
            at if at % DAY_US == 0 => 10,
            at if at % 60_000_000 == 0 => 16,
            _ => 19,
        };
        text.get(..length).unwrap_or(&text).to_owned()
    }
}

impl From<Timestamp> for Moment {
    fn from(at: Timestamp) -> Self {
        Self::from_micros(at.0)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = self.0 / DAY_US;
        let rest = self.0 % DAY_US;
        let julian = i32::try_from(days).unwrap_or(0).saturating_add(JULIAN_DAY_OF_1970);
        let date = Date::from_julian_day(julian).unwrap_or(Date::MIN);
        let year = date.year();
        let month = u8::from(date.month());
        let day = date.day();
        let seconds = rest / SECOND_US;
        let micros = rest % SECOND_US;
        let hour = seconds / 3_600;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}")
    }
}

/// An error parsing a time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid time `{0}`; use a date (2026-07-01) or a UTC time (2026-07-01T09:30:00Z)")]
pub struct MomentError(String);

impl FromStr for Moment {
    type Err = MomentError;
    fn from_str(text: &str) -> Result<Self, MomentError> {
        let (day, clock) = parse_date_and_time(text).ok_or_else(|| MomentError(text.to_owned()))?;
        Ok(Self::from_micros(day.saturating_add(clock.unwrap_or(0))))
    }
}

/// Parses a date and an optional time of day, both as microseconds.
pub(crate) fn parse_date_and_time(text: &str) -> Option<(i64, Option<i64>)> {
    let text = text.trim();
    let text = text.strip_suffix('Z').unwrap_or(text);
    let Some((date, clock)) = text.split_once(['T', ' ']) else {
        return Some((parse_date_micros(text)?, None));
    };
    Some((parse_date_micros(date)?, Some(parse_time_micros(clock.trim())?)))
}

fn parse_fixed_digits(text: &str, digits: usize) -> Option<i64> {
    let is_plain = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| text.parse().ok()).flatten()
}

fn parse_date_micros(text: &str) -> Option<i64> {
    let mut parts = text.split('-');
    let year = parts.next()?;
    let month = parts.next()?;
    let day = parts.next()?;
    if parts.next().is_some() {
        return None;
    }
    date_to_micros(
        parse_fixed_digits(year, 4)?,
        parse_fixed_digits(month, 2)?,
        parse_fixed_digits(day, 2)?,
    )
}

/// Returns the start of a calendar day in microseconds, or `None` if the date is invalid.
pub(crate) fn date_to_micros(year: i64, month: i64, day: i64) -> Option<i64> {
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let day = u8::try_from(day).ok()?;
    let date = Date::from_calendar_date(i32::try_from(year).ok()?, month, day).ok()?;
    Some(i64::from(date.to_julian_day() - JULIAN_DAY_OF_1970) * DAY_US)
}

fn parse_time_micros(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut parts = clock.split(':');
    let hour = parse_fixed_digits(parts.next()?, 2)?;
    let minute = parse_fixed_digits(parts.next()?, 2)?;
    let second = parts.next().map_or(Some(0), |second| parse_fixed_digits(second, 2))?;
    let micros =
        if fraction.is_empty() { 0 } else { parse_fixed_digits(&format!("{fraction:0<6}"), 6)? };
    let fits = parts.next().is_none() && hour < 24 && minute < 60 && second < 60;
    fits.then_some((hour * 3_600 + minute * 60 + second) * SECOND_US + micros)
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_parse_format_and_clamp_to_the_supported_range() {
        let at = |text: &str| text.parse::<Moment>().expect("a time");
        assert_eq!(at("2026-07-01").to_string(), "2026-07-01T00:00:00.000000");
        assert_eq!(at("2026-07-01 09:30").micros(), 1_782_898_200_000_000);
        assert_eq!(at("2026-07-01T09:30:07.5Z").to_string(), "2026-07-01T09:30:07.500000");
        assert_eq!(at("2024-02-29T23:59:59").plus_micros(SECOND_US), at("2024-03-01"));
        assert_eq!(Moment::from_micros(i64::MIN).to_string(), "1970-01-01T00:00:00.000000");
        assert_eq!(Moment::from_micros(i64::MAX).to_string(), "2261-12-31T23:59:59.999999");
        assert_eq!((at("2026-07-01").short(), at("2026-07-01T09:30").short()), {
            ("2026-07-01".to_owned(), "2026-07-01 09:30".to_owned())
        });
    }

    #[test]
    fn invalid_dates_and_times_fail_to_parse() {
        for text in [
            "",
            "yesterday",
            "2026-7-1",
            "2026-02-30",
            "2026-07-01T25:00",
            "1.7.2026",
            "2026-07-01T9",
        ] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
