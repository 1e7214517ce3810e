//! Arithmetic, construction and parsing of dates, times and intervals.

use chrono::Datelike;
use datafusion::error::{DataFusionError, Result};

use super::{CallArgs, FunctionEntry, ok, per_row};
use crate::error::{INVALID_DATETIME_FORMAT, pg_error, quote_for_error, unsupported};
use crate::values::decimal::division_by_zero;
use crate::values::interval::DAYS_PER_MONTH;
use crate::values::time::{DAY, HOUR, MINUTE, MONTHS, SECOND};
use crate::values::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, time};

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("+(date, int4) date", |a| ok(a.int(0) + a.int(1))),
    per_row("+(int4, date) date", |a| ok(a.int(0) + a.int(1))),
    per_row("-(date, int4) date", |a| ok(a.int(0) - a.int(1))),
    per_row("-(date, date) int4", |a| ok(a.int(0) - a.int(1))),
    per_row("+(date, time) timestamp", |a| ok(a.int(0) * DAY + a.int(1))),
    per_row("+(date, interval) timestamp", |a| {
        ok(a.interval(1).add_to_timestamp(a.int(0) * DAY, PgTimeZone::UTC)?)
    }),
    per_row("+(interval, date) timestamp", |a| {
        ok(a.interval(0).add_to_timestamp(a.int(1) * DAY, PgTimeZone::UTC)?)
    }),
    per_row("-(date, interval) timestamp", |a| {
        ok(a.interval(1).negate()?.add_to_timestamp(a.int(0) * DAY, PgTimeZone::UTC)?)
    }),
    per_row("+(STAMP, interval) STAMP", |a| {
        ok(a.interval(1).add_to_timestamp(a.int(0), a.zone_for_arg(0))?)
    }),
    per_row("+(interval, STAMP) STAMP", |a| {
        ok(a.interval(0).add_to_timestamp(a.int(1), a.zone_for_arg(1))?)
    }),
    per_row("-(STAMP, interval) STAMP", |a| {
        ok(a.interval(1).negate()?.add_to_timestamp(a.int(0), a.zone_for_arg(0))?)
    }),
    per_row("-(STAMP, STAMP) interval", |a| {
        ok(PgInterval::from_elapsed_micros(a.int(0).saturating_sub(a.int(1)))?)
    }),
    per_row("+(time, interval) time", |a| ok((a.int(0) + a.interval(1).micros).rem_euclid(DAY))),
    per_row("-(time, interval) time", |a| ok((a.int(0) - a.interval(1).micros).rem_euclid(DAY))),
    per_row("-(time, time) interval", |a| ok(PgInterval::new(0, 0, a.int(0) - a.int(1))?)),
    per_row("+(interval, interval) interval", |a| ok(a.interval(0).try_add(a.interval(1))?)),
    per_row("-(interval, interval) interval", |a| {
        ok(a.interval(0).try_add(a.interval(1).negate()?)?)
    }),
    per_row("-(interval) interval", |a| ok(a.interval(0).negate()?)),
    per_row("*(interval, float8) interval", |a| {
        ok(a.interval(0).scale_by(|part| part * a.float(1))?)
    }),
    per_row("*(float8, interval) interval", |a| {
        ok(a.interval(1).scale_by(|part| part * a.float(0))?)
    }),
    per_row("/(interval, float8) interval", |a| {
        if a.float(1) == 0.0 {
            Err(division_by_zero())
        } else {
            ok(a.interval(0).scale_by(|part| part / a.float(1))?)
        }
    }),
    per_row("span of(interval) numeric.0", |a| {
        ok(Decimal { digits: a.interval(0).total_micros(), scale: 0 })
    }),
    per_row("greatest of(interval...) interval", |a| {
        ok(non_null_intervals(a).max_by_key(|interval| interval.total_micros()))
    })
    .non_strict(),
    per_row("least of(interval...) interval", |a| {
        ok(non_null_intervals(a).min_by_key(|interval| interval.total_micros()))
    })
    .non_strict(),
    per_row("interval of(float8) interval", |a| {
        ok(PgInterval::from_elapsed_micros(a.float(0).round_ties_even() as i64)?)
    }),
    per_row("months of(interval) int8", |a| ok(a.interval(0).months)),
    per_row("days of(interval) int8", |a| ok(a.interval(0).days)),
    per_row("microseconds of(interval) numeric.0", |a| ok(a.interval(0).micros)),
    per_row("interval of(int8, int8, int8) interval", |a| {
        ok(PgInterval::new(a.int(0), a.int(1), a.int(2))?)
    }),
    per_row("with precision(STAMP, int4) STAMP", |a| {
        let unit = 10_i64.pow(6 - a.int(1).clamp(0, 6) as u32);
        ok((a.int(0) + unit / 2).div_euclid(unit) * unit)
    }),
    per_row("justify_hours(interval) interval", |a| {
        let PgInterval { months, days, micros } = a.interval(0);
        let (days, micros) = carry_into_larger_unit(days.into(), micros, DAY);
        ok(PgInterval::new(months.into(), days, micros)?)
    }),
    per_row("justify_days(interval) interval", |a| {
        let PgInterval { months, days, micros } = a.interval(0);
        let (months, days) =
            carry_into_larger_unit(months.into(), days.into(), DAYS_PER_MONTH.into());
        ok(PgInterval::new(months, days, micros)?)
    }),
    per_row("justify_interval(interval) interval", |a| {
        let span = a.interval(0).total_micros();
        let month = i64::from(DAYS_PER_MONTH);
        let days = (span / i128::from(DAY)) as i64;
        ok(PgInterval::new(days / month, days % month, (span % i128::from(DAY)) as i64)?)
    }),
    per_row("timezone(text, timestamptz) timestamp", |a| {
        ok(parse_time_zone_arg(a, 0)?.to_local(a.int(1)))
    }),
    per_row("timezone(text, timestamp) timestamptz", |a| {
        ok(parse_time_zone_arg(a, 0)?.to_utc(a.int(1)))
    }),
    per_row("timezone(interval, timestamptz) timestamp", |a| {
        ok(PgTimeZone::Fixed(a.interval(0).micros).to_local(a.int(1)))
    }),
    per_row("timezone(interval, timestamp) timestamptz", |a| {
        ok(PgTimeZone::Fixed(a.interval(0).micros).to_utc(a.int(1)))
    }),
    per_row("age(STAMP, STAMP) interval", age_between_timestamps),
    per_row("isfinite(timestamptz) bool", |_| ok(true)),
    per_row("isfinite(interval) bool", |_| ok(true)),
    per_row("make_date(int4, int4, int4) date", |a| {
        ok(time::micros_from_ymd(a.int(0), a.int(1), a.int(2))? / DAY)
    }),
    per_row("make_time(int4, int4, float8) time", |a| {
        ok(time::micros_from_hms(a.int(0), a.int(1), a.float(2))?)
    }),
    per_row("make_timestamp(int4, int4, int4, int4, int4, float8) timestamp", |a| {
        ok(make_timestamp(a)?)
    }),
    per_row("make_timestamptz(int4, int4, int4, int4, int4, float8) timestamptz", |a| {
        ok(a.zone().to_utc(make_timestamp(a)?))
    }),
    per_row("make_timestamptz(int4, int4, int4, int4, int4, float8, text) timestamptz", |a| {
        ok(PgTimeZone::from_datafusion_name(a.text(6))
            .map_or_else(|| PgTimeZone::parse(a.text(6)), Ok)?
            .to_utc(make_timestamp(a)?))
    }),
    per_row("make_interval(int4, int4, int4, int4, int4, int4, float8) interval", |a| {
        let micros = (a.int(4) * HOUR)
            .saturating_add(a.int(5) * MINUTE)
            .saturating_add((a.float(6) * SECOND as f64).round_ties_even() as i64);
        ok(PgInterval::new(a.int(0) * 12 + a.int(1), a.int(2) * 7 + a.int(3), micros)?)
    }),
    per_row("to_timestamp(float8) timestamptz", |a| match a.float(0) {
        seconds if seconds.is_finite() => ok((seconds.trunc() as i64)
            .saturating_mul(SECOND)
            .saturating_add((seconds.fract() * 1e6).round_ties_even() as i64)),
        _ => Err(time::out_of_range_error()),
    }),
    per_row("to_char(interval, text) text", interval_to_char).with_growing_result(),
    per_row("to_timestamp(text, text) timestamptz", parse_datetime_with_template),
    per_row("to_date(text, text) date", parse_datetime_with_template),
];

/// Returns the time zone that an argument names. The last zone is cached, because it rarely changes
/// between rows.
pub(super) fn parse_time_zone_arg(a: &CallArgs<'_>, at: usize) -> Result<PgTimeZone> {
    thread_local! {
        static LAST: std::cell::RefCell<Option<(String, PgTimeZone)>> = const { std::cell::RefCell::new(None) };
    }
    LAST.with_borrow_mut(|last| match last {
        Some((name, zone)) if name == a.text(at) => Ok(*zone),
        _ => Ok(last.insert((a.text(at).to_owned(), PgTimeZone::parse(a.text(at))?)).1),
    })
}

fn non_null_intervals<'a>(a: &CallArgs<'a>) -> impl Iterator<Item = PgInterval> + use<'a> {
    a.values.iter().filter(|value| !value.is_null()).map(PgValue::interval)
}

/// Carries as many small units into large units as possible, and gives both the same sign.
fn carry_into_larger_unit(large: i64, small: i64, per_large: i64) -> (i64, i64) {
    let all = i128::from(large) * i128::from(per_large) + i128::from(small);
    ((all / i128::from(per_large)) as i64, (all % i128::from(per_large)) as i64)
}

fn make_timestamp(a: &CallArgs<'_>) -> Result<i64> {
    Ok(time::micros_from_ymd(a.int(0), a.int(1), a.int(2))?
        + time::micros_from_hms(a.int(3), a.int(4), a.float(5))?)
}

/// Subtracts two timestamps field by field. Days are borrowed from the month of the earlier
/// timestamp.
fn age_between_timestamps<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let late = a.zone_for_arg(0).to_local(a.int(0).max(a.int(1)));
    let early = a.zone_for_arg(0).to_local(a.int(0).min(a.int(1)));
    let to = time::to_datetime(late)?;
    let from = time::to_datetime(early)?;
    let micros = late.rem_euclid(DAY) - early.rem_euclid(DAY);
    let days = i64::from(to.day()) - i64::from(from.day()) - i64::from(micros < 0);
    let months = i64::from(to.year() - from.year()) * 12 + i64::from(to.month())
        - i64::from(from.month())
        - i64::from(days < 0);
    let age = PgInterval::new(
        months,
        days + if days < 0 { from.num_days_in_month().into() } else { 0 },
        micros.rem_euclid(DAY),
    )?;
    ok(if a.int(0) < a.int(1) { age.negate()? } else { age })
}

/// The supported input template patterns, as (pattern, field index, maximum digits).
const INPUT_TEMPLATE_PATTERNS: [(&str, usize, usize); 10] = [
    ("yyyy", 0, 4),
    ("yy", 0, 2),
    ("mm", 1, 2),
    ("dd", 2, 2),
    ("hh24", 3, 2),
    ("hh12", 3, 2),
    ("hh", 3, 2),
    ("mi", 4, 2),
    ("ss", 5, 2),
    ("us", 6, 6),
];

/// Implements `to_timestamp` and `to_date`. Input must match the template; much that PostgreSQL
/// parses leniently is rejected.
fn parse_datetime_with_template<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    // The `FM` prefix is ignored. The quoted `T` of ISO 8601 is treated as a separator.
    let input = args.text(0).to_ascii_lowercase();
    let template = args.text(1).to_ascii_lowercase().replace("fm", "").replace("\"t\"", "-");

    let mut parser = TemplateParser {
        template: template.trim_ascii(),
        input: input.trim_ascii(),
        fields: [1, 1, 1, 0, 0, 0, 0],
        is_pm: None,
    };
    while !parser.template.is_empty() && !parser.input.is_empty() {
        parser.consume_element(args)?;
        parser.input = parser.input.trim_ascii_start();
    }

    fields_to_datetime(args, parser.fields, parser.is_pm)
}

/// Reads a date and time by advancing through a template and its input together.
struct TemplateParser<'t> {
    /// The unread part of the template.
    template: &'t str,
    /// The unread part of the input.
    input: &'t str,
    /// The year, month, day, hour, minute, second and microseconds.
    fields: [i64; 7],
    is_pm: Option<bool>,
}

impl TemplateParser<'_> {
    /// Consumes the next element of the template, and the input that matches it.
    fn consume_element(&mut self, args: &CallArgs<'_>) -> Result<()> {
        let invalid = || template_mismatch_error(args);
        let is_separator =
            |letter: char| (letter.is_ascii_punctuation() && letter != '"') || letter == ' ';

        if let Some((word, field, digits_max)) = match_numeric_pattern(self.template) {
            self.fields[field] = self.consume_number(word, digits_max)?.ok_or_else(invalid)?;
        } else if self.template.starts_with("mon") {
            self.consume_month_name().ok_or_else(invalid)?;
        } else if self.template.starts_with("am") || self.template.starts_with("pm") {
            self.consume_am_or_pm().ok_or_else(invalid)?;
        } else if self.template.starts_with(is_separator) {
            self.consume_separator();
        } else {
            let pattern = quote_for_error(args.text(1));
            return Err(unsupported(format!("the pattern {pattern} for parsing dates and times")));
        }
        Ok(())
    }

    /// Consumes the numeric pattern `word`. Returns its value, or `None` if the input does not fit.
    fn consume_number(&mut self, word: &str, digits_max: usize) -> Result<Option<i64>> {
        self.template = &self.template[word.len()..];
        let mut digits = self.input.bytes().take_while(u8::is_ascii_digit).count();
        if self.template.starts_with(char::is_alphabetic) {
            // No separator follows, so further digits belong to the next field.
            digits = digits.min(digits_max);
        }
        if digits > digits_max {
            return Ok(None);
        }

        let Ok(number) = self.input[..digits].parse::<i64>() else { return Ok(None) };
        self.input = &self.input[digits..];
        number_to_datetime_field(word, number, digits)
    }

    /// Consumes the pattern `mon` or `month`. Returns `None` if the input names no month.
    fn consume_month_name(&mut self) -> Option<()> {
        const MONTH_FIELD: usize = 1;

        let is_abbreviated = !self.template.starts_with("month");
        let (month, name_len) = match_month_name(self.input, is_abbreviated)?;
        self.fields[MONTH_FIELD] = month;

        let word = if is_abbreviated { "mon" } else { "month" };
        self.template = &self.template[word.len()..];
        self.input = &self.input[name_len..];
        Some(())
    }

    /// Consumes the pattern `am` or `pm`. Returns `None` if the input has neither word.
    fn consume_am_or_pm(&mut self) -> Option<()> {
        if !self.input.starts_with("am") && !self.input.starts_with("pm") {
            return None;
        }
        self.is_pm = Some(self.input.starts_with("pm"));
        self.template = &self.template[2..];
        self.input = &self.input[2..];
        Some(())
    }

    /// Consumes a separator, which matches any one separator in the input, or none.
    fn consume_separator(&mut self) {
        self.template = &self.template[1..];
        if self.input.starts_with(|next: char| next.is_ascii_punctuation() || " t".contains(next)) {
            self.input = &self.input[1..];
        }
    }
}

/// Returns the entry for the numeric pattern that starts `template`, as (pattern, field index,
/// maximum digits).
fn match_numeric_pattern(template: &str) -> Option<(&'static str, usize, usize)> {
    // These unsupported patterns must not be mistaken for `dd` and `ss`.
    if template.starts_with("ddd") || template.starts_with("ssss") {
        return None;
    }

    let mut patterns = INPUT_TEMPLATE_PATTERNS.into_iter().chain([("ms", 6, 3)]);
    patterns.find(|(word, ..)| template.starts_with(word))
}

/// Combines parsed fields into the date or timestamp that the call returns. `is_pm` is `None` if
/// the input has neither AM nor PM.
fn fields_to_datetime<'a>(
    args: &'a CallArgs<'a>,
    fields: [i64; 7],
    is_pm: Option<bool>,
) -> Result<PgValue<'a>> {
    let [year, month, day, hour, minute, second, micros] = fields;
    let midnight = time::micros_from_ymd(year, month, day)?;
    let hour_of_day = match is_pm {
        Some(true) => hour % 12 + 12,
        Some(false) => hour % 12,
        None => hour,
    };
    let clock = time::micros_from_hms(hour_of_day, minute, second as f64)? + micros;

    if *args.return_type() == PgType::Date {
        return ok(midnight / DAY);
    }
    ok(args.zone().to_utc(midnight + clock))
}

fn template_mismatch_error(a: &CallArgs<'_>) -> DataFusionError {
    let text = quote_for_error(a.text(0));
    let template = quote_for_error(a.text(1));
    pg_error(INVALID_DATETIME_FORMAT, format!("{text} does not match the format {template}"))
}

/// Implements `to_char` for the days and time of an interval. Patterns for other fields are
/// rejected.
fn interval_to_char<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let PgInterval { days, micros, .. } = args.interval(0);
    // Each pattern, with its value and its number of digits.
    let patterns = [
        ("HH24", micros / HOUR, 2),
        ("MI", micros % HOUR / MINUTE, 2),
        ("SS", micros % MINUTE / SECOND, 2),
        ("DD", days.into(), 2),
        ("MS", micros % SECOND / 1_000, 3),
        ("US", micros % SECOND, 6),
    ];

    let mut template = args.text(1);
    // As in PostgreSQL, an empty template gives NULL.
    if template.is_empty() {
        return Ok(PgValue::Null);
    }

    let mut out = String::new();
    // Each iteration consumes a pattern, a quoted text or one other character from the template.
    while let Some(letter) = template.chars().next() {
        let pattern = patterns.into_iter().find(|(word, ..)| template.starts_with(word));

        // If the pattern's last letter is repeated, the template has a different pattern: `DDD` is
        // not `DD` followed by `D`. That case reaches the error below.
        if let Some((word, number, digits)) = pattern
            && !template[word.len()..].starts_with(|next| word.ends_with(next))
        {
            // For hours, minutes and seconds, a minus sign does not count toward the width.
            let needs_room_for_sign = number < 0 && !["DD", "MS", "US"].contains(&word);
            let width: usize = digits + usize::from(needs_room_for_sign);
            out.push_str(&format!("{number:0width$}"));
            template = &template[word.len()..];
        } else if let Some(after_quote) = template.strip_prefix('"')
            && let Some((quoted, after_text)) = after_quote.split_once('"')
            && !quoted.contains('\\')
        {
            // Text in double quotes is copied as it is. Backslash escapes are not supported.
            out.push_str(quoted);
            template = after_text;
        } else if letter.is_alphabetic() || "\"\\".contains(letter) {
            return Err(unsupported("interval patterns other than DD, HH24, MI, SS, MS and US"));
        } else {
            out.push(letter);
            template = &template[letter.len_utf8()..];
        }
    }

    ok(out)
}

/// Converts a number of `digits` digits to the field value for the pattern `word`. Returns `None`
/// if it is invalid for that pattern.
fn number_to_datetime_field(word: &str, number: i64, digits: usize) -> Result<Option<i64>> {
    Ok(Some(match (word, number) {
        ("yy", _) => number + if number < 70 { 2_000 } else { 1_900 },
        ("us" | "ms", _) => number * 10_i64.pow(6 - digits as u32),
        ("hh" | "hh12", 1..=12) => number % 12,
        ("hh" | "hh12", _) => return Ok(None),
        ("hh24", 24) | ("ss", 60) => return Err(time::out_of_range_error()),
        _ => number,
    }))
}

/// Returns the number of the month whose name starts `input`, and the length of that name.
fn match_month_name(input: &str, is_abbreviated: bool) -> Option<(i64, usize)> {
    for (full_name, number) in MONTHS.into_iter().zip(1..) {
        let name = if is_abbreviated { &full_name[..3] } else { full_name };
        if input.starts_with(name) {
            return Some((number, name.len()));
        }
    }
    None
}
