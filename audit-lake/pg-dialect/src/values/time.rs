//! Parses and formats dates and times. Only the years 1 to 9999 are supported; other years and
//! infinities are refused.

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime};
use datafusion::error::{DataFusionError, Result};

use super::{PgTimeZone, PgType, zone};
use crate::error::{
    INVALID_DATETIME_FORMAT, TIME_OUT_OF_RANGE, pg_error, quote_for_error, unsupported,
};

/// One second in microseconds. The following constants use the same unit.
pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
/// One hour in microseconds.
pub const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;
/// The supported range, in microseconds since the Unix epoch.
const SUPPORTED_RANGE_MICROS: std::ops::Range<i64> = -719_162 * DAY..2_932_897 * DAY;

pub(crate) const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

pub(crate) fn out_of_range_error() -> DataFusionError {
    pg_error(
        TIME_OUT_OF_RANGE,
        "date/time value out of range; the lake supports the years 1 to 9999",
    )
}

pub(crate) fn check_timestamp_range(micros: i64) -> Result<i64> {
    if SUPPORTED_RANGE_MICROS.contains(&micros) { Ok(micros) } else { Err(out_of_range_error()) }
}

/// Converts microseconds since the Unix epoch to a calendar date and time.
pub(crate) fn to_datetime(micros: i64) -> Result<NaiveDateTime> {
    Ok(DateTime::from_timestamp_micros(check_timestamp_range(micros)?)
        .ok_or_else(out_of_range_error)?
        .naive_utc())
}

/// Returns the start of a date, in microseconds since the Unix epoch.
pub(crate) fn midnight_micros(date: NaiveDate) -> i64 {
    i64::from(date.to_epoch_days()) * DAY
}

/// Validates a year, month and day, and returns the start of that date.
pub(crate) fn micros_from_ymd(year: i64, month: i64, day: i64) -> Result<i64> {
    let date = || {
        NaiveDate::from_ymd_opt(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?)
    };
    let wrong = || {
        pg_error(
            TIME_OUT_OF_RANGE,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        )
    };
    check_timestamp_range(midnight_micros(date().ok_or_else(wrong)?))
}

/// Returns a time of day in microseconds since midnight. Accepts 24:00:00 and leap seconds.
pub(crate) fn micros_from_hms(hour: i64, minute: i64, seconds: f64) -> Result<i64> {
    let is_one =
        (0..=24).contains(&hour) && (0..60).contains(&minute) && (0.0..=60.0).contains(&seconds);
    let micros = is_one.then(|| {
        hour * HOUR + minute * MINUTE + (seconds * SECOND as f64).round_ties_even() as i64
    });
    let wrong = || {
        pg_error(
            TIME_OUT_OF_RANGE,
            format!("time field value out of range: {hour}:{minute:02}:{seconds:02}"),
        )
    };
    micros.filter(|micros| *micros <= DAY).ok_or_else(wrong)
}

pub(crate) fn format_date(micros: i64) -> Result<String> {
    let date = to_datetime(micros)?;
    Ok(format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day()))
}

/// Formats a time or duration. The hours may exceed 24.
pub(crate) fn format_time(micros: u64) -> String {
    let seconds = micros / SECOND as u64;
    let fraction = micros % SECOND as u64;
    let text = format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    if fraction == 0 {
        text
    } else {
        format!("{text}.{fraction:06}").trim_end_matches('0').to_owned()
    }
}

/// Formats a timestamp. If `zone` is given, shows its local time and UTC offset.
pub(crate) fn format_timestamp(micros: i64, zone: Option<PgTimeZone>) -> Result<String> {
    let ahead = zone.map(|zone| zone.utc_offset_at(micros));
    let local = micros.saturating_add(ahead.unwrap_or(0));
    let mut text =
        format!("{} {}", format_date(local)?, format_time(local.rem_euclid(DAY).unsigned_abs()));
    if let Some(ahead) = ahead {
        text.push(if ahead < 0 { '-' } else { '+' });
        text.push_str(format_time(ahead.unsigned_abs()).trim_end_matches(":00"));
    }
    Ok(text)
}

/// The fields parsed from a date/time string.
#[derive(Default)]
struct DateTimeParts {
    /// The numeric date fields in input order, each with its digit count.
    numbers: Vec<(i64, usize)>,
    /// The month, if it was given by name.
    month: Option<i64>,
    time_of_day: Option<i64>,
    zone: Option<PgTimeZone>,
}

/// Parses a value of type `kind` into microseconds. A date gives its midnight. `now` is the current
/// time for `'now'` and `'today'`, if known.
pub(crate) fn parse(text: &str, kind: &PgType, zone: PgTimeZone, now: Option<i64>) -> Result<i64> {
    let invalid = || {
        pg_error(
            INVALID_DATETIME_FORMAT,
            format!("invalid input syntax for type {kind}: {}", quote_for_error(text)),
        )
    };

    // A keyword such as `today` gives the whole date at once. Any other word adds its fields to
    // `parts`.
    let mut parts = DateTimeParts::default();
    let mut keyword_date = None;
    let lower = text.trim_ascii().to_ascii_lowercase();
    for word in lower.split([' ', ',', '\t', '\n']).filter(|word| !word.is_empty()) {
        if let Some(date) = parse_date_keyword(&mut parts, word, text, zone, now)? {
            keyword_date = Some(date);
        } else {
            // `None` means that the word is not part of a date or time.
            match parts.parse_word(word) {
                Some(Ok(())) => {}
                Some(Err(out_of_range)) => return Err(out_of_range),
                None => return Err(invalid()),
            }
        }
    }

    // `date` is the date's midnight in local time, or `None` if the text has no date.
    let date = match keyword_date {
        Some(date) => Some(date),
        None => parts.to_date_micros().transpose()?,
    };
    match kind {
        PgType::Time => parts.time_of_day.ok_or_else(invalid),
        PgType::Date => date.ok_or_else(invalid),
        _ => {
            let local = date.ok_or_else(invalid)? + parts.time_of_day.unwrap_or(0);
            if *kind == PgType::Timestamp {
                return check_timestamp_range(local);
            }

            // A time zone in the text takes precedence over the session's.
            let input_zone = parts.zone.unwrap_or(zone);
            check_timestamp_range(input_zone.to_utc(local))
        }
    }
}

/// Returns the midnight of the date that a keyword such as `today` names, or `None` for any other
/// `word`. A time or zone that the keyword implies is stored in `parts`. `text` is the whole input,
/// for error messages.
fn parse_date_keyword(
    parts: &mut DateTimeParts,
    word: &str,
    text: &str,
    zone: PgTimeZone,
    now: Option<i64>,
) -> Result<Option<i64>> {
    let not_constant =
        || unsupported(format!("{} as a time that is not a constant", quote_for_error(text)));
    let today = || now.map(|utc| zone.to_local(utc).div_euclid(DAY)).ok_or_else(not_constant);

    let day = match word {
        "infinity" | "-infinity" | "bc" => {
            return Err(unsupported(format!("the time {}", quote_for_error(text))));
        }
        "epoch" => {
            parts.zone = Some(PgTimeZone::UTC);
            0
        }
        "now" => {
            let utc_now = now.ok_or_else(not_constant)?;
            let local_now = zone.to_local(utc_now);
            parts.time_of_day = Some(local_now.rem_euclid(DAY));
            parts.zone = Some(PgTimeZone::Fixed(zone.utc_offset_at(utc_now)));
            local_now.div_euclid(DAY)
        }
        "yesterday" => today()? - 1,
        "today" => today()?,
        "tomorrow" => today()? + 1,
        _ => return Ok(None),
    };
    Ok(Some(day * DAY))
}

fn parse_number_and_digit_count(digits: &str) -> Option<(i64, usize)> {
    if !digits.bytes().all(|letter| letter.is_ascii_digit()) {
        return None;
    }
    Some((digits.parse().ok()?, digits.len()))
}

/// Returns the 1-based index of the name that `word` matches in full or by its first three letters.
pub(crate) fn find_month_or_weekday_number(names: &[&str], word: &str) -> Option<i64> {
    names
        .iter()
        .zip(1..)
        .find(|(name, _)| **name == word || name[..3] == *word)
        .map(|(_, place)| place)
}

impl DateTimeParts {
    /// Parses one word of a date or time, such as `2024-01-31`, `12:00` or `pm`, and stores its
    /// fields in `self`.
    ///
    /// Returns `Some(Ok(()))` on success, and `Some(Err(_))` if a field is out of range. Returns
    /// `None` if the word is malformed or not allowed here, so each `?` below reports a syntax
    /// error.
    fn parse_word(&mut self, word: &str) -> Option<Result<()>> {
        let begins_with_digit = word.starts_with(|letter: char| letter.is_ascii_digit());

        // ISO 8601 joins the date and the time with a `T`, as in `2024-01-31T12:00`. The checks
        // exclude a `t` in the name of a month or zone, as in `1-oct-2024` or `12:00utc`.
        if begins_with_digit
            && let Some((date, clock)) = word.split_once('t')
            && !date.contains(':')
            && date.ends_with(|letter: char| letter.is_ascii_digit())
            && !clock.is_empty()
        {
            self.parse_date(date)?;
            return self.parse_time_of_day(clock);
        }

        // `self.numbers` holds the date's numbers so far. After a year, month and day, a time may
        // be written without colons.
        let has_full_date = self.numbers.len() == 3;
        let is_compact_time =
            has_full_date && self.time_of_day.is_none() && word.len() == "hhmmss".len();
        let is_month = |part: &str| find_month_or_weekday_number(&MONTHS, part).is_some();

        match word {
            "am" | "pm" => {
                // The time before this word must be on a 12-hour clock, where 12 counts as 0.
                let clock = self.time_of_day.filter(|clock| *clock < 13 * HOUR)?;
                let half_day_start = if word == "pm" { 12 * HOUR } else { 0 };
                self.time_of_day = Some(half_day_start + clock % (12 * HOUR));
            }
            // Filler words and the names of weekdays are ignored.
            "ad" | "at" | "on" | "t" => {}
            _ if find_month_or_weekday_number(&WEEKDAYS, word).is_some() => {}
            _ if begins_with_digit && (word.contains(':') || is_compact_time) => {
                return self.parse_time_of_day(word);
            }
            _ if word.starts_with(['+', '-']) && self.zone.is_none() => {
                let offset = zone::parse_utc_offset(word)?;
                self.zone = Some(PgTimeZone::Fixed(offset));
            }
            _ if begins_with_digit || word.split(['-', '/', '.']).any(is_month) => {
                self.parse_date(word)?
            }
            // Any other word must name the time zone, which can be given only once.
            _ if self.zone.is_none() => self.zone = Some(PgTimeZone::parse(word).ok()?),
            _ => return None,
        }

        Some(Ok(()))
    }

    fn parse_date(&mut self, word: &str) -> Option<()> {
        if word.len() == 8 && parse_number_and_digit_count(word).is_some() {
            self.numbers.extend([
                parse_number_and_digit_count(&word[..4])?,
                parse_number_and_digit_count(&word[4..6])?,
                parse_number_and_digit_count(&word[6..])?,
            ]);
            return Some(());
        }
        let word =
            word.strip_suffix('z').inspect(|_| self.zone = Some(PgTimeZone::UTC)).unwrap_or(word);
        for part in word.split(['-', '/', '.']) {
            match find_month_or_weekday_number(&MONTHS, part) {
                Some(month) if self.month.is_none() => self.month = Some(month),
                _ if self.numbers.len() >= 3 => return None,
                _ => self.numbers.push(parse_number_and_digit_count(part)?),
            }
        }
        Some(())
    }

    /// Parses a time of day such as `12:30:05+02`, and stores it in `self`.
    ///
    /// Returns `Some(Ok(()))` on success, and `Some(Err(_))` if a field is out of range. Returns
    /// `None` if the word is malformed, so each `?` below reports a syntax error.
    fn parse_time_of_day(&mut self, word: &str) -> Option<Result<()>> {
        let clock_end =
            word.find(|letter: char| !letter.is_ascii_digit() && !":.".contains(letter));
        let (clock, suffix) = word.split_at(clock_end.unwrap_or(word.len()));

        // The clock is either `hh:mm[:ss]` or `hhmm[ss]`.
        let fields: Vec<&str> = if clock.contains(':') {
            clock.split(':').collect()
        } else {
            vec![clock.get(..2)?, clock.get(2..4)?, &clock[4..]]
        };
        // The seconds are optional. For `hhmm`, the split above gives an empty third field.
        let (hour_digits, minute_digits, seconds) = match fields[..] {
            [hour, minute] | [hour, minute, ""] => (hour, minute, 0.0),
            [hour, minute, seconds] => (hour, minute, seconds.parse().ok()?),
            _ => return None,
        };
        let (hour, _) = parse_number_and_digit_count(hour_digits)?;
        let (minute, _) = parse_number_and_digit_count(minute_digits)?;

        match micros_from_hms(hour, minute, seconds) {
            Ok(micros) if self.time_of_day.is_none() => self.time_of_day = Some(micros),
            // The input may contain only one time of day.
            Ok(_) => return None,
            Err(error) => return Some(Err(error)),
        }

        // A suffix such as `+02` or `pm` is parsed as a word of its own.
        if suffix.is_empty() { Some(Ok(())) } else { self.parse_word(suffix) }
    }

    /// Assembles the date. Numeric dates are month-day-year, unless the year comes first.
    fn to_date_micros(&self) -> Option<Result<i64>> {
        let ((year, digits), month, of_month) = match (self.month, &self.numbers[..]) {
            (None, &[year, month, day]) if year.1 > 2 => (year, month.0, day.0),
            (None, &[month, day, year]) => (year, month.0, day.0),
            (Some(month), &[year, day]) if year.1 > 2 => (year, month, day.0),
            (Some(month), &[day, year]) => (year, month, day.0),
            _ => return None,
        };
        let century = if digits > 2 {
            0
        } else if year < 70 {
            2_000
        } else {
            1_900
        };
        Some(micros_from_ymd(year + century, month, of_month))
    }
}
