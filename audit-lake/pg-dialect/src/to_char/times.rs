//! PostgreSQL's template patterns for dates and times. Any other text is copied literally.

use chrono::{DateTime, TimeZone};
use chrono_tz::Tz;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int32Array};
use datafusion::arrow::compute::{DatePart, date_part};
use datafusion::arrow::datatypes::{DataType, Int32Type};
use datafusion::error::{DataFusionError, Result};
use time::{Date, Month};

const MICROS_PER_SECOND: i64 = 1_000_000;
const SECONDS_PER_DAY: i64 = 86_400;
/// The Julian day number of 1970-01-01.
const UNIX_EPOCH_JULIAN_DAY: i64 = 2_440_588;

/// A local date and time.
pub(super) struct LocalDateTime {
    date: Date,
    /// The seconds since midnight.
    seconds: i64,
    micros: i64,
    /// The UTC offset, in minutes.
    offset_minutes: i64,
    /// The time zone abbreviation at this instant.
    zone: String,
}

/// The local date and time fields of a timestamp column.
pub(super) struct LocalTimeColumn {
    parts: [Int32Array; 5],
    /// The named time zone. `None` if the column has no zone, or only an offset.
    zone: Option<Tz>,
}

impl LocalTimeColumn {
    pub(super) fn new(times: &ArrayRef) -> Result<Self> {
        let part = |part| -> Result<Int32Array> {
            Ok(date_part(times, part)?.as_primitive::<Int32Type>().clone())
        };
        let parts = [
            part(DatePart::Year)?,
            part(DatePart::Month)?,
            part(DatePart::Day)?,
            part(DatePart::Hour)?,
            part(DatePart::Minute)?,
        ];
        let zone = if let DataType::Timestamp(_, Some(zone)) = times.data_type() {
            zone.parse().ok()
        } else {
            None
        };
        Ok(Self { parts, zone })
    }

    /// Returns the local time of `row`, whose value is `micros` since the Unix epoch.
    pub(super) fn local_time_at(&self, micros: i64, row: usize) -> Result<LocalDateTime> {
        let [year, month, day, hour, minute] = self.parts.each_ref().map(|part| part.value(row));
        let wrong = |error: &dyn std::fmt::Display| DataFusionError::Execution(error.to_string());
        let small = |part: i32| u8::try_from(part).map_err(|error| wrong(&error));
        let month = Month::try_from(small(month)?).map_err(|error| wrong(&error))?;
        let date = Date::from_calendar_date(year, month, small(day)?).map_err(|e| wrong(&e))?;
        let second = micros.div_euclid(MICROS_PER_SECOND);
        let seconds = i64::from(hour) * 3_600 + i64::from(minute) * 60 + second.rem_euclid(60);
        let days = i64::from(date.to_julian_day()) - UNIX_EPOCH_JULIAN_DAY;
        let offset_minutes = (days * SECONDS_PER_DAY + seconds - second) / 60;
        let micros = micros.rem_euclid(MICROS_PER_SECOND);
        let moment = DateTime::from_timestamp(second, 0).unwrap_or_default().naive_utc();
        let zone = self
            .zone
            .map(|zone| zone.offset_from_utc_datetime(&moment).to_string())
            .unwrap_or_default();
        Ok(LocalDateTime { date, seconds, micros, offset_minutes, zone })
    }
}

/// The output of one template pattern.
#[derive(Clone, Copy)]
enum PatternField {
    /// A number, zero-padded to this width unless `FM` is given.
    Number(usize, fn(&LocalDateTime) -> i64),
    /// A number that is always zero-padded to this width.
    Digits(usize, fn(&LocalDateTime) -> i64),
    /// A name, padded with spaces to this width unless `FM` is given.
    Name(usize, fn(&LocalDateTime) -> String),
    /// The abbreviation of the time zone.
    Zone(fn(&str) -> String),
}

enum PatternPart<'p> {
    Text(&'p str),
    Field { field: PatternField, is_padded: bool, suffix: &'p str },
}

/// A parsed date/time template.
pub(super) struct DateTimePattern<'p>(Vec<PatternPart<'p>>);

impl<'p> DateTimePattern<'p> {
    pub(super) fn parse(mut text: &'p str) -> Result<Self> {
        let mut parts = Vec::new();
        while !text.is_empty() {
            text = parse_next_pattern_element(text, &mut parts);
        }
        Ok(Self(parts))
    }

    pub(super) fn format(&self, local: &LocalDateTime) -> Result<String> {
        let mut out = String::new();
        for part in &self.0 {
            match part {
                PatternPart::Text(text) => out.push_str(text),
                PatternPart::Field { field, is_padded, suffix } => {
                    let (text, is_number) = format_field(*field, *is_padded, local)?;
                    out.push_str(&text);
                    if is_number && !suffix.is_empty() {
                        let ordinal = ordinal_suffix(&text);
                        let upper = suffix.starts_with('T');
                        out.push_str(&if upper { ordinal.to_uppercase() } else { ordinal.into() });
                    }
                }
            }
        }
        Ok(out)
    }
}

/// Parses the next element of a template into `parts`, and returns the rest of the template.
fn parse_next_pattern_element<'p>(text: &'p str, parts: &mut Vec<PatternPart<'p>>) -> &'p str {
    const PREFIXES: [&str; 6] = ["FM", "fm", "TM", "tm", "FX", "fx"];
    const SUFFIXES: [&str; 4] = ["TH", "th", "SP", "sp"];

    // A double quote starts literal text, unless a backslash escapes it.
    if let Some(quoted) = text.strip_prefix('"') {
        return parse_quoted_text(quoted, parts);
    }
    if let Some(after_quote) = text.strip_prefix("\\\"") {
        parts.push(PatternPart::Text("\""));
        return after_quote;
    }

    // The prefixes `FM` and `TM` turn padding off. `FX` has no effect on output.
    let mut remaining = text;
    let mut is_padded = true;
    while let Some(prefix) = PREFIXES.into_iter().find(|prefix| remaining.starts_with(*prefix)) {
        if !prefix.eq_ignore_ascii_case("fx") {
            is_padded = false;
        }
        remaining = &remaining[prefix.len()..];
    }

    // The longest pattern wins, so that `HH24` is not read as `HH`.
    let candidates = TEMPLATE_PATTERNS.iter().filter(|(word, _)| remaining.starts_with(word));
    if let Some((word, field)) = candidates.max_by_key(|(word, _)| word.len()) {
        let after_word = &remaining[word.len()..];

        // The suffix `TH` asks for an ordinal number. `SP` is accepted but ignored.
        let written_suffix =
            SUFFIXES.into_iter().find(|suffix| after_word.starts_with(*suffix)).unwrap_or("");
        let suffix = if written_suffix.eq_ignore_ascii_case("sp") { "" } else { written_suffix };
        parts.push(PatternPart::Field { field: *field, is_padded, suffix });
        return &after_word[written_suffix.len()..];
    }

    // Any other character is copied as it is.
    let char_len = remaining.chars().next().map_or(0, char::len_utf8);
    let (literal, after_literal) = remaining.split_at(char_len);
    parts.push(PatternPart::Text(literal));
    after_literal
}

/// Parses quoted text, up to the closing quote or the end of the template.
fn parse_quoted_text<'p>(mut text: &'p str, parts: &mut Vec<PatternPart<'p>>) -> &'p str {
    while let Some(at) = text.find(['"', '\\']) {
        parts.push(PatternPart::Text(&text[..at]));
        if text[at..].starts_with('"') {
            return &text[at + 1..];
        }
        // A backslash makes the next character literal.
        let escaped = &text[at + 1..];
        let length = escaped.chars().next().map_or(0, char::len_utf8);
        parts.push(PatternPart::Text(&escaped[..length]));
        text = &escaped[length..];
    }
    parts.push(PatternPart::Text(text));
    ""
}

/// Formats one field. Also returns true if it is a number.
fn format_field(field: PatternField, fills: bool, local: &LocalDateTime) -> Result<(String, bool)> {
    Ok(match field {
        PatternField::Number(width, get) if fills => (format!("{:0width$}", get(local)), true),
        PatternField::Number(_, get) => (get(local).to_string(), true),
        PatternField::Digits(width, get) => (format!("{:0width$}", get(local)), true),
        PatternField::Name(width, get) if fills => (format!("{:width$}", get(local)), false),
        PatternField::Name(_, get) => (get(local), false),
        PatternField::Zone(cased) => (cased(&local.zone), false),
    })
}

fn ordinal_suffix(number: &str) -> &'static str {
    let digits = number.as_bytes();
    match digits {
        [.., b'1', _] => "th",
        [.., b'1'] => "st",
        [.., b'2'] => "nd",
        [.., b'3'] => "rd",
        _ => "th",
    }
}

fn year(l: &LocalDateTime) -> i64 {
    i64::from(l.date.year())
}
fn iso_year(l: &LocalDateTime) -> i64 {
    i64::from(l.date.to_iso_week_date().0)
}
fn iso_week(l: &LocalDateTime) -> i64 {
    i64::from(l.date.to_iso_week_date().1)
}
fn iso_day_of_week(l: &LocalDateTime) -> i64 {
    i64::from(l.date.weekday().number_from_monday())
}
fn hour12(l: &LocalDateTime) -> i64 {
    (l.seconds / 3_600 + 11) % 12 + 1
}
fn month_name(l: &LocalDateTime) -> String {
    l.date.month().to_string()
}
fn weekday_name(l: &LocalDateTime) -> String {
    l.date.weekday().to_string()
}
fn abbreviate(name: &str) -> String {
    name.chars().take(3).collect()
}
fn am_pm(l: &LocalDateTime) -> &'static str {
    if l.seconds < SECONDS_PER_DAY / 2 { "am" } else { "pm" }
}
fn add_period_after_each_letter(half: &str) -> String {
    half.chars().flat_map(|letter| [letter, '.']).collect()
}
fn roman_month(l: &LocalDateTime) -> &'static str {
    const MONTHS: [&str; 12] =
        ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];
    MONTHS[usize::from(u8::from(l.date.month())) - 1]
}
fn format_utc_offset_hours(l: &LocalDateTime) -> String {
    let sign = if l.offset_minutes < 0 { '-' } else { '+' };
    format!("{sign}{:02}", l.offset_minutes.abs() / 60)
}
fn format_utc_offset(l: &LocalDateTime) -> String {
    match l.offset_minutes.abs() % 60 {
        0 => format_utc_offset_hours(l),
        minutes => format!("{}:{minutes:02}", format_utc_offset_hours(l)),
    }
}

use PatternField::{Digits, Name, Number, Zone};

/// The template patterns, in upper and lower case where PostgreSQL accepts both.
const TEMPLATE_PATTERNS: &[(&str, PatternField)] = &[
    ("HH24", Number(2, |l| l.seconds / 3_600)),
    ("hh24", Number(2, |l| l.seconds / 3_600)),
    ("HH12", Number(2, hour12)),
    ("hh12", Number(2, hour12)),
    ("HH", Number(2, hour12)),
    ("hh", Number(2, hour12)),
    ("MI", Number(2, |l| l.seconds / 60 % 60)),
    ("mi", Number(2, |l| l.seconds / 60 % 60)),
    ("SS", Number(2, |l| l.seconds % 60)),
    ("ss", Number(2, |l| l.seconds % 60)),
    ("SSSSS", Number(1, |l| l.seconds)),
    ("sssss", Number(1, |l| l.seconds)),
    ("SSSS", Number(1, |l| l.seconds)),
    ("ssss", Number(1, |l| l.seconds)),
    ("MS", Digits(3, |l| l.micros / 1_000)),
    ("ms", Digits(3, |l| l.micros / 1_000)),
    ("US", Digits(6, |l| l.micros)),
    ("us", Digits(6, |l| l.micros)),
    ("FF1", Digits(1, |l| l.micros / 100_000)),
    ("ff1", Digits(1, |l| l.micros / 100_000)),
    ("FF2", Digits(2, |l| l.micros / 10_000)),
    ("ff2", Digits(2, |l| l.micros / 10_000)),
    ("FF3", Digits(3, |l| l.micros / 1_000)),
    ("ff3", Digits(3, |l| l.micros / 1_000)),
    ("FF4", Digits(4, |l| l.micros / 100)),
    ("ff4", Digits(4, |l| l.micros / 100)),
    ("FF5", Digits(5, |l| l.micros / 10)),
    ("ff5", Digits(5, |l| l.micros / 10)),
    ("FF6", Digits(6, |l| l.micros)),
    ("ff6", Digits(6, |l| l.micros)),
    ("AM", Name(2, |l| am_pm(l).to_uppercase())),
    ("PM", Name(2, |l| am_pm(l).to_uppercase())),
    ("am", Name(2, |l| am_pm(l).to_owned())),
    ("pm", Name(2, |l| am_pm(l).to_owned())),
    ("A.M.", Name(4, |l| add_period_after_each_letter(am_pm(l)).to_uppercase())),
    ("P.M.", Name(4, |l| add_period_after_each_letter(am_pm(l)).to_uppercase())),
    ("a.m.", Name(4, |l| add_period_after_each_letter(am_pm(l)))),
    ("p.m.", Name(4, |l| add_period_after_each_letter(am_pm(l)))),
    ("Y,YYY", Name(5, |l| format!("{},{:03}", year(l) / 1_000, year(l) % 1_000))),
    ("y,yyy", Name(5, |l| format!("{},{:03}", year(l) / 1_000, year(l) % 1_000))),
    ("YYYY", Number(4, year)),
    ("yyyy", Number(4, year)),
    ("YYY", Number(3, |l| year(l) % 1_000)),
    ("yyy", Number(3, |l| year(l) % 1_000)),
    ("YY", Number(2, |l| year(l) % 100)),
    ("yy", Number(2, |l| year(l) % 100)),
    ("Y", Number(1, |l| year(l) % 10)),
    ("y", Number(1, |l| year(l) % 10)),
    ("IYYY", Number(4, iso_year)),
    ("iyyy", Number(4, iso_year)),
    ("IYY", Number(3, |l| iso_year(l) % 1_000)),
    ("iyy", Number(3, |l| iso_year(l) % 1_000)),
    ("IY", Number(2, |l| iso_year(l) % 100)),
    ("iy", Number(2, |l| iso_year(l) % 100)),
    ("I", Number(1, |l| iso_year(l) % 10)),
    ("i", Number(1, |l| iso_year(l) % 10)),
    // BC dates are not supported.
    ("BC", Name(2, |_| "AD".to_owned())),
    ("AD", Name(2, |_| "AD".to_owned())),
    ("bc", Name(2, |_| "ad".to_owned())),
    ("ad", Name(2, |_| "ad".to_owned())),
    ("B.C.", Name(4, |_| "A.D.".to_owned())),
    ("A.D.", Name(4, |_| "A.D.".to_owned())),
    ("b.c.", Name(4, |_| "a.d.".to_owned())),
    ("a.d.", Name(4, |_| "a.d.".to_owned())),
    ("MONTH", Name(9, |l| month_name(l).to_uppercase())),
    ("Month", Name(9, month_name)),
    ("month", Name(9, |l| month_name(l).to_lowercase())),
    ("MON", Name(3, |l| abbreviate(&month_name(l)).to_uppercase())),
    ("Mon", Name(3, |l| abbreviate(&month_name(l)))),
    ("mon", Name(3, |l| abbreviate(&month_name(l)).to_lowercase())),
    ("MM", Number(2, |l| i64::from(u8::from(l.date.month())))),
    ("mm", Number(2, |l| i64::from(u8::from(l.date.month())))),
    ("RM", Name(4, |l| roman_month(l).to_owned())),
    ("rm", Name(4, |l| roman_month(l).to_lowercase())),
    ("DAY", Name(9, |l| weekday_name(l).to_uppercase())),
    ("Day", Name(9, weekday_name)),
    ("day", Name(9, |l| weekday_name(l).to_lowercase())),
    ("DY", Name(3, |l| abbreviate(&weekday_name(l)).to_uppercase())),
    ("Dy", Name(3, |l| abbreviate(&weekday_name(l)))),
    ("dy", Name(3, |l| abbreviate(&weekday_name(l)).to_lowercase())),
    ("DDD", Number(3, |l| i64::from(l.date.ordinal()))),
    ("ddd", Number(3, |l| i64::from(l.date.ordinal()))),
    ("IDDD", Number(3, |l| (iso_week(l) - 1) * 7 + iso_day_of_week(l))),
    ("iddd", Number(3, |l| (iso_week(l) - 1) * 7 + iso_day_of_week(l))),
    ("DD", Number(2, |l| i64::from(l.date.day()))),
    ("dd", Number(2, |l| i64::from(l.date.day()))),
    ("D", Number(1, |l| i64::from(l.date.weekday().number_from_sunday()))),
    ("d", Number(1, |l| i64::from(l.date.weekday().number_from_sunday()))),
    ("ID", Number(1, iso_day_of_week)),
    ("id", Number(1, iso_day_of_week)),
    ("WW", Number(2, |l| (i64::from(l.date.ordinal()) - 1) / 7 + 1)),
    ("ww", Number(2, |l| (i64::from(l.date.ordinal()) - 1) / 7 + 1)),
    ("W", Number(1, |l| (i64::from(l.date.day()) - 1) / 7 + 1)),
    ("w", Number(1, |l| (i64::from(l.date.day()) - 1) / 7 + 1)),
    ("IW", Number(2, iso_week)),
    ("iw", Number(2, iso_week)),
    ("CC", Number(2, |l| (year(l) + 99) / 100)),
    ("cc", Number(2, |l| (year(l) + 99) / 100)),
    ("Q", Number(1, |l| (i64::from(u8::from(l.date.month())) + 2) / 3)),
    ("q", Number(1, |l| (i64::from(u8::from(l.date.month())) + 2) / 3)),
    ("J", Number(1, |l| i64::from(l.date.to_julian_day()))),
    ("j", Number(1, |l| i64::from(l.date.to_julian_day()))),
    ("TZ", Zone(str::to_uppercase)),
    ("tz", Zone(str::to_lowercase)),
    ("TZH", Name(3, format_utc_offset_hours)),
    ("tzh", Name(3, format_utc_offset_hours)),
    ("TZM", Digits(2, |l| l.offset_minutes.abs() % 60)),
    ("tzm", Digits(2, |l| l.offset_minutes.abs() % 60)),
    ("OF", Name(3, format_utc_offset)),
    ("of", Name(3, format_utc_offset)),
];
