//! Intervals. Months, days and microseconds are kept separately, and converted into each other only
//! when necessary.

use std::fmt;

use chrono::Months;
use datafusion::error::{DataFusionError, Result};

use super::PgTimeZone;
use super::time::{self, DAY, HOUR, MINUTE, SECOND};
use crate::error::{INVALID_DATETIME_FORMAT, TIME_OUT_OF_RANGE, pg_error, quote_for_error};

/// The length of a month when it must be converted to days.
pub(crate) const DAYS_PER_MONTH: i32 = 30;

/// An `interval`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PgInterval {
    pub(crate) months: i32,
    pub(crate) days: i32,
    pub(crate) micros: i64,
}

/// A unit of an interval, or a field of a date or time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DateTimeUnit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
}

impl DateTimeUnit {
    /// Looks up a unit by its lower-case name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "microsecond" | "microseconds" | "us" | "usec" | "usecs" => Self::Microsecond,
            "millisecond" | "milliseconds" | "ms" | "msec" | "msecs" => Self::Millisecond,
            "second" | "seconds" | "s" | "sec" | "secs" => Self::Second,
            "minute" | "minutes" | "m" | "min" | "mins" => Self::Minute,
            "hour" | "hours" | "h" | "hr" | "hrs" => Self::Hour,
            "day" | "days" | "d" => Self::Day,
            "week" | "weeks" | "w" => Self::Week,
            "month" | "months" | "mon" | "mons" => Self::Month,
            "quarter" | "qtr" => Self::Quarter,
            "year" | "years" | "y" | "yr" | "yrs" => Self::Year,
            "decade" | "decades" | "dec" | "decs" => Self::Decade,
            "century" | "centuries" | "c" | "cent" => Self::Century,
            "millennium" | "millennia" | "mil" | "mils" => Self::Millennium,
            _ => return None,
        })
    }

    /// Returns one unit as an interval.
    pub(crate) fn interval_of_one_unit(self) -> PgInterval {
        let (months, days, micros) = match self {
            Self::Microsecond => (0, 0, 1),
            Self::Millisecond => (0, 0, 1_000),
            Self::Second => (0, 0, SECOND),
            Self::Minute => (0, 0, MINUTE),
            Self::Hour => (0, 0, HOUR),
            Self::Day => (0, 1, 0),
            Self::Week => (0, 7, 0),
            Self::Month => (1, 0, 0),
            Self::Quarter => (3, 0, 0),
            Self::Year => (12, 0, 0),
            Self::Decade => (120, 0, 0),
            Self::Century => (1_200, 0, 0),
            Self::Millennium => (12_000, 0, 0),
        };
        PgInterval { months, days, micros }
    }

    /// Returns `count` units as an interval. Fractions of a year are rounded to whole months.
    pub(crate) fn to_interval(self, count: f64) -> Result<PgInterval> {
        let length = self.interval_of_one_unit();
        match self >= Self::Year {
            true => Self::Month.to_interval((count * f64::from(length.months)).round_ties_even()),
            false => length.scale_by(|part| part * count),
        }
    }
}

impl PgInterval {
    pub(crate) fn out_of_range_error() -> DataFusionError {
        pg_error(TIME_OUT_OF_RANGE, "interval out of range")
    }

    pub(crate) fn new(months: i64, days: i64, micros: i64) -> Result<Self> {
        let small = |part: i64| i32::try_from(part).map_err(|_| Self::out_of_range_error());
        Ok(Self { months: small(months)?, days: small(days)?, micros })
    }

    /// Converts microseconds to an interval, moving whole days to the days field.
    pub(crate) fn from_elapsed_micros(micros: i64) -> Result<Self> {
        Self::new(0, micros / DAY, micros % DAY)
    }

    /// Returns the length used for comparisons, in microseconds.
    pub(crate) fn total_micros(self) -> i128 {
        (i128::from(self.months) * i128::from(DAYS_PER_MONTH) + i128::from(self.days))
            * i128::from(DAY)
            + i128::from(self.micros)
    }

    pub(crate) fn negate(self) -> Result<Self> {
        Self::new(-i64::from(self.months), -i64::from(self.days), self.micros.saturating_neg())
    }

    pub(crate) fn try_add(self, other: Self) -> Result<Self> {
        let sum = |one: i32, other: i32| i64::from(one) + i64::from(other);
        Self::new(
            sum(self.months, other.months),
            sum(self.days, other.days),
            self.micros.saturating_add(other.micros),
        )
    }

    /// Applies a multiplication or division to each field. Fractional months carry into days, and
    /// fractional days into the time.
    pub(crate) fn scale_by(self, by: impl Fn(f64) -> f64) -> Result<Self> {
        let near = |number: f64| (number * 1e6).round_ties_even() / 1e6;
        let months = by(self.months.into());
        let days = by(self.days.into());
        let of_months = near(months.fract() * f64::from(DAYS_PER_MONTH));
        let seconds = near((days.fract() + of_months.fract()) * (DAY / SECOND) as f64);
        let more_days = (seconds / (DAY / SECOND) as f64).trunc();
        let micros = (by(self.micros as f64)
            + (seconds - more_days * (DAY / SECOND) as f64) * SECOND as f64)
            .round_ties_even();
        if !micros.is_finite() || micros.abs() >= i64::MAX as f64 {
            return Err(Self::out_of_range_error());
        }
        Self::new(
            months as i64,
            (days.trunc() + of_months.trunc() + more_days) as i64,
            micros as i64,
        )
    }

    /// Adds the interval to a timestamp. Months and days follow the calendar in `zone`; the rest is
    /// elapsed time.
    pub(crate) fn add_to_timestamp(self, mut moment: i64, zone: PgTimeZone) -> Result<i64> {
        if self.months != 0 {
            let local = time::to_datetime(zone.to_local(moment))?;
            let months = Months::new(self.months.unsigned_abs());
            let moved = if self.months > 0 {
                local.checked_add_months(months)
            } else {
                local.checked_sub_months(months)
            };
            moment = zone
                .to_utc(moved.ok_or_else(time::out_of_range_error)?.and_utc().timestamp_micros());
        }
        if self.days != 0 {
            moment = zone.to_utc(time::check_timestamp_range(
                zone.to_local(moment).saturating_add(DAY.saturating_mul(self.days.into())),
            )?);
        }
        time::check_timestamp_range(moment.saturating_add(self.micros))
    }

    /// Parses an interval in PostgreSQL's format, with or without spaces, or in ISO 8601 format.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let invalid = || {
            pg_error(
                INVALID_DATETIME_FORMAT,
                format!("invalid input syntax for type interval: {}", quote_for_error(text)),
            )
        };

        // The ISO 8601 format begins with `P`. PostgreSQL's format may begin with `@`.
        let lower = text.trim_ascii().to_ascii_lowercase();
        let parsed = match lower.strip_prefix('p') {
            Some(iso_text) => parse_iso8601(iso_text),
            None => parse_postgres_format(lower.trim_start_matches('@')),
        };
        let parts = parsed.ok_or_else(invalid)?;
        if parts.is_empty() {
            return Err(invalid());
        }

        let mut total = Self::default();
        for (index, (count, unit)) in parts.iter().enumerate() {
            // Each unit may appear once. A quarter is a field of a date, not a unit of an interval.
            let is_repeated = parts[..index].iter().any(|(_, earlier)| earlier == unit);
            if is_repeated || *unit == DateTimeUnit::Quarter {
                return Err(invalid());
            }
            total = total.try_add(unit.to_interval(*count)?)?;
        }

        if lower.ends_with("ago") { total.negate() } else { Ok(total) }
    }
}

/// Splits a string into its leading number and the rest.
fn split_leading_number(text: &str) -> (&str, &str) {
    let digits = text.trim_start_matches(['+', '-', ' ']);
    let rest =
        digits.trim_start_matches(|letter: char| letter.is_ascii_digit() || ":.".contains(letter));
    (&text[..text.len() - rest.len()], rest)
}

/// Splits an interval such as `1 day 02:30` into amounts and their units. Returns `None` if it is
/// malformed. A trailing `ago` is skipped; the caller negates the result.
fn parse_postgres_format(text: &str) -> Option<Vec<(f64, DateTimeUnit)>> {
    let mut unparsed = text.trim_end_matches("ago").trim_ascii();
    let mut parts = Vec::new();
    while !unparsed.is_empty() {
        // Each field begins with a number. Spaces may separate its sign from its digits.
        let (spaced_number, after_number) = split_leading_number(unparsed);
        let number = spaced_number.replace(' ', "");
        let sign = if number.starts_with('-') { -1.0 } else { 1.0 };

        // The letters after the number, if there are any, name its unit.
        let from_unit = after_number.trim_ascii_start();
        let after_unit = from_unit.trim_start_matches(|letter: char| letter.is_ascii_alphabetic());
        let unit_name = &from_unit[..from_unit.len() - after_unit.len()];

        let after_field = if number.contains(':') {
            // A clock time, as in `02:30`, takes no unit.
            if !unit_name.is_empty() {
                return None;
            }
            parts.extend(parse_clock_fields(&number, sign)?);
            after_unit
        } else if let Some(after_dash) = after_number.strip_prefix('-') {
            // Years and months, as in `1-6`. The sign applies to both.
            let (month_digits, after_months) = split_leading_number(after_dash);
            let months = month_digits.parse::<u8>().ok().filter(|months| *months < 12)?;
            let years: f64 = number.parse().ok()?;
            parts.push((years, DateTimeUnit::Year));
            parts.push((f64::from(months) * sign, DateTimeUnit::Month));
            after_months
        } else {
            let unit = match unit_name {
                // The unit of a bare number depends on what follows it.
                "" => unit_of_bare_number(after_unit)?,
                name => DateTimeUnit::from_name(name)?,
            };
            let amount: f64 = number.parse().ok()?;
            parts.push((amount, unit));
            after_unit
        };

        unparsed = after_field.trim_start_matches([' ', ',']);
    }

    Some(parts)
}

/// Returns the unit of a number that is written without one, given the text that follows it. Such a
/// number means seconds at the end, and days before a clock time.
fn unit_of_bare_number(following: &str) -> Option<DateTimeUnit> {
    if following.is_empty() {
        return Some(DateTimeUnit::Second);
    }
    let (next_number, _) = split_leading_number(following);
    next_number.contains(':').then_some(DateTimeUnit::Day)
}

fn parse_iso8601(text: &str) -> Option<Vec<(f64, DateTimeUnit)>> {
    let (date, clock) = text.split_once('t').unwrap_or((text, ""));
    let mut parts = Vec::new();
    for (half, m) in [(date, DateTimeUnit::Month), (clock, DateTimeUnit::Minute)] {
        for part in half.split_inclusive(|letter: char| letter.is_ascii_alphabetic()) {
            let (count, unit) = split_leading_number(part);
            parts.push((
                count.parse().ok()?,
                if unit == "m" { m } else { DateTimeUnit::from_name(unit)? },
            ));
        }
    }
    Some(parts)
}

impl fmt::Display for PgInterval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The output has PostgreSQL's default style, as in `1 year 2 mons -3 days +04:05:06`.
        let date_fields =
            [(self.months / 12, "year"), (self.months % 12, "mon"), (self.days, "day")];

        let mut parts = Vec::new();
        let mut follows_negative = false;
        for (count, unit) in date_fields {
            if count == 0 {
                continue;
            }
            // A positive field that follows a negative one gets an explicit `+`.
            let plus = if count > 0 && follows_negative { "+" } else { "" };
            let plural = if count == 1 { "" } else { "s" };
            parts.push(format!("{plus}{count} {unit}{plural}"));
            follows_negative = count < 0;
        }

        // A zero time is omitted, unless the output would be empty without it.
        if self.micros != 0 || parts.is_empty() {
            let plus = if follows_negative { "+" } else { "" };
            let sign = if self.micros < 0 { "-" } else { plus };
            let clock = time::format_time(self.micros.unsigned_abs());
            parts.push(format!("{sign}{clock}"));
        }

        f.write_str(&parts.join(" "))
    }
}

/// Parses `h:m`, `h:m:s` or `m:s.f`, and gives every field the same `sign`.
fn parse_clock_fields(clock: &str, sign: f64) -> Option<Vec<(f64, DateTimeUnit)>> {
    let numbers: Vec<f64> =
        clock.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let units: &[DateTimeUnit] = if numbers.len() == 2 && clock.contains('.') {
        &[DateTimeUnit::Minute, DateTimeUnit::Second]
    } else {
        &[DateTimeUnit::Hour, DateTimeUnit::Minute, DateTimeUnit::Second]
    };
    if numbers.len() > units.len() || numbers.iter().skip(1).any(|number| *number >= 60.0) {
        return None;
    }

    let amounts = numbers.iter().map(|number| number.abs() * sign);
    Some(amounts.zip(units.iter().copied()).collect())
}
