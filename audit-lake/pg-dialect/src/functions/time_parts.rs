//! `extract`, `date_trunc` and `date_bin`.

use std::sync::Arc;

use chrono::Datelike;
use datafusion::arrow::array::{ArrayRef, AsArray, Decimal128Array, TimestampMicrosecondArray};
use datafusion::arrow::compute::{max, min};
use datafusion::arrow::datatypes::TimestampMicrosecondType;
use datafusion::error::{DataFusionError, Result};

use super::{CallArgs, CallDescriptor, FunctionEntry, ok, per_row, times};
use crate::error::{INVALID_VALUE, TIME_OUT_OF_RANGE, pg_error, quote_for_error, unsupported};
use crate::values::interval::{DAYS_PER_MONTH, DateTimeUnit};
use crate::values::time::{DAY, HOUR, MINUTE, SECOND};
use crate::values::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, time};

/// The day of the week of 1970-01-01, a Thursday.
const UNIX_EPOCH_WEEKDAY: i64 = 4;
/// The length of a year in microseconds (365.25 days), for converting an interval to seconds.
const MICROS_PER_YEAR: i128 = 365 * DAY as i128 + 6 * HOUR as i128;

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("extract(text, STAMP) field", extract_from_timestamp),
    per_row("extract(text, date) field", extract_from_timestamp),
    per_row("extract(text, time) field", extract_from_timestamp),
    per_row("extract(text, interval) field", extract_from_interval),
    per_row("date_part(text, STAMP) float8", extract_from_timestamp),
    per_row("date_part(text, date) float8", extract_from_timestamp),
    per_row("date_part(text, time) float8", extract_from_timestamp),
    per_row("date_part(text, interval) float8", extract_from_interval),
    per_row("date_trunc(text, STAMP) STAMP", |a| date_trunc(a, a.zone_for_arg(1))),
    per_row("date_trunc(text, timestamptz, text) timestamptz", |a| {
        date_trunc(a, times::parse_time_zone_arg(a, 2)?)
    }),
    per_row("date_trunc(text, interval) interval", |a| {
        let PgInterval { months, days, micros } = a.interval(1);
        let length = parse_time_unit_arg(a)
            .filter(|unit| *unit != DateTimeUnit::Week)
            .ok_or_else(|| invalid_unit_error(a))?
            .interval_of_one_unit();
        ok(match length {
            PgInterval { months: 0, days: 0, .. } => {
                PgInterval { months, days, micros: micros - micros % length.micros }
            }
            PgInterval { months: 0, .. } => PgInterval { months, days, micros: 0 },
            _ => PgInterval { months: months - months % length.months, days: 0, micros: 0 },
        })
    }),
    per_row("date_bin(interval, STAMP, STAMP) STAMP", |a| {
        match (a.interval(0).months, i64::try_from(a.interval(0).total_micros())) {
            (0, Ok(stride @ 1..)) => ok(a.int(1) - (a.int(1) - a.int(2)).rem_euclid(stride)),
            (0, _) => Err(pg_error(TIME_OUT_OF_RANGE, "stride must be greater than zero")),
            _ => Err(unsupported("bins of months or years; write date_trunc")),
        }
    }),
];

/// Evaluates the most common calls on a timestamp column for the whole column at once. Returns
/// `None` for any other call. `first_argument` is the zone or field name that precedes `times`.
///
/// The calls are `timezone(zone, times)`, `extract(hour FROM times)` and `extract(dow FROM times)`.
/// After `None`, the caller evaluates the call row by row.
pub(super) fn try_vectorized_fast_path(
    call: &CallDescriptor,
    first_argument: &str,
    times: &ArrayRef,
) -> Option<ArrayRef> {
    let times = times.as_primitive_opt::<TimestampMicrosecondType>()?;
    // A timestamp without a time zone is already a local time, so it must not be shifted.
    let column_zone = if times.timezone().is_some() { call.zone } else { PgTimeZone::UTC };
    // The name of an overload includes its parameter list.
    let function_name = call.function.name.split('(').next()?;

    // Looking up the UTC offset for each row is slow. If the offset does not change between the
    // column's earliest and latest time, we add the same offset to all rows.
    let to_local_times = |zone: PgTimeZone| -> TimestampMicrosecondArray {
        let time_range = || min(times).zip(max(times));
        let constant_offset = zone.utc_offset_if_constant_between(time_range);
        match constant_offset {
            Some(offset) => times.unary(|moment| moment.saturating_add(offset)),
            None => times.unary(|moment| zone.to_local(moment)),
        }
    };

    let extracted_fields: Decimal128Array = match (function_name, first_argument, &call.return_type)
    {
        ("timezone", _, PgType::Timestamp) => {
            let zone = PgTimeZone::parse(first_argument).ok()?;
            return Some(Arc::new(to_local_times(zone)));
        }
        ("extract", "hour", PgType::Numeric(0)) => {
            to_local_times(column_zone).unary(|time| (time.rem_euclid(DAY) / HOUR).into())
        }
        ("extract", "dow", PgType::Numeric(0)) => {
            to_local_times(column_zone).unary(|time| weekday(time).into())
        }
        _ => return None,
    };
    Some(Arc::new(extracted_fields.with_data_type(call.return_type.to_arrow())))
}

/// Returns the day of the week, where Sunday is 0.
fn weekday(local: i64) -> i64 {
    (local.div_euclid(DAY) + UNIX_EPOCH_WEEKDAY).rem_euclid(7)
}

/// Parses the field argument, which is already in lower case.
fn parse_time_unit_arg(a: &CallArgs<'_>) -> Option<DateTimeUnit> {
    DateTimeUnit::from_name(a.text(0))
}

fn invalid_unit_error(a: &CallArgs<'_>) -> DataFusionError {
    let other_units = [
        "epoch",
        "dow",
        "isodow",
        "doy",
        "isoyear",
        "julian",
        "timezone",
        "timezone_hour",
        "timezone_minute",
    ];
    let is_recognized = parse_time_unit_arg(a).is_some() || other_units.contains(&a.text(0));

    let unit = quote_for_error(a.text(0));
    let kind = a.arg_type(1);
    if is_recognized {
        unsupported(format!("the unit {unit} for type {kind}"))
    } else {
        pg_error(INVALID_VALUE, format!("unit {unit} not recognized for type {kind}"))
    }
}

/// Extracts a field from a time of day, or from the time part of an interval.
fn extract_from_time(unit: DateTimeUnit, micros: i64) -> Option<PgValue<'static>> {
    let of_minute = |scale| Decimal { digits: (micros % MINUTE).into(), scale }.into();
    Some(match unit {
        DateTimeUnit::Microsecond => of_minute(0),
        DateTimeUnit::Millisecond => of_minute(3),
        DateTimeUnit::Second => of_minute(6),
        DateTimeUnit::Minute => (micros % HOUR / MINUTE).into(),
        DateTimeUnit::Hour => (micros / HOUR).into(),
        _ => return None,
    })
}

/// Implements `extract` and `date_part` for a timestamp, date or time. The arguments are the name
/// of the field and the value.
fn extract_from_timestamp<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let value_type = args.arg_type(1);
    let field_name = args.text(0);
    let unit = parse_time_unit_arg(args);

    // A date is stored in days, and the other types in microseconds.
    let moment = if *value_type == PgType::Date { args.int(1) * DAY } else { args.int(1) };
    let local = args.zone_for_arg(1).to_local(moment);

    // `date_part` treats a date as midnight, but `extract` rejects its time fields.
    let has_clock = *value_type != PgType::Date || args.function_name() == "date_part";
    if has_clock
        && let Some(unit) = unit
        && let Some(part) = extract_from_time(unit, local.rem_euclid(DAY))
    {
        return Ok(part);
    }

    let date = || time::to_datetime(local);
    let has_zone = *value_type == PgType::Timestamptz;
    Ok(match (unit, field_name) {
        (_, "epoch") => Decimal { digits: moment.into(), scale: 6 }.into(),
        // A time of day has none of the remaining fields.
        _ if *value_type == PgType::Time => return Err(invalid_unit_error(args)),
        (Some(DateTimeUnit::Day), _) => date()?.day().into(),
        (Some(DateTimeUnit::Week), _) => date()?.iso_week().week().into(),
        (Some(DateTimeUnit::Month), _) => date()?.month().into(),
        (Some(DateTimeUnit::Quarter), _) => date()?.quarter().into(),
        (Some(DateTimeUnit::Year), _) => date()?.year().into(),
        (Some(DateTimeUnit::Decade), _) => (date()?.year() / 10).into(),
        // Centuries and millennia start in years that end in 1, so the division rounds up.
        (Some(DateTimeUnit::Century), _) => ((date()?.year() + 99) / 100).into(),
        (Some(DateTimeUnit::Millennium), _) => ((date()?.year() + 999) / 1_000).into(),
        (_, "dow") => weekday(local).into(),
        // The ISO numbering runs from Monday as 1 to Sunday as 7.
        (_, "isodow") => ((weekday(local) + 6) % 7 + 1).into(),
        (_, "doy") => date()?.ordinal().into(),
        (_, "isoyear") => date()?.iso_week().year().into(),
        (_, "timezone") if has_zone => ((local - moment) / SECOND).into(),
        (_, "timezone_hour") if has_zone => ((local - moment) / HOUR).into(),
        (_, "timezone_minute") if has_zone => ((local - moment) % HOUR / MINUTE).into(),
        _ => return Err(invalid_unit_error(args)),
    })
}

fn extract_from_interval<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let PgInterval { months, days, micros } = a.interval(1);
    Ok(match (parse_time_unit_arg(a), a.text(0)) {
        (_, "epoch") => {
            let days = i128::from(months % 12 * DAYS_PER_MONTH) + i128::from(days);
            Decimal {
                digits: i128::from(months / 12) * MICROS_PER_YEAR
                    + days * i128::from(DAY)
                    + i128::from(micros),
                scale: 6,
            }
            .into()
        }
        (Some(DateTimeUnit::Day), _) => days.into(),
        (Some(DateTimeUnit::Month), _) => (months % 12).into(),
        (Some(DateTimeUnit::Quarter), _) => (months % 12 / 3 + 1).into(),
        (Some(unit), _) if unit >= DateTimeUnit::Year => {
            (months / unit.interval_of_one_unit().months).into()
        }
        (unit, _) => unit
            .and_then(|unit| extract_from_time(unit, micros))
            .ok_or_else(|| invalid_unit_error(a))?,
    })
}

fn date_trunc<'a>(a: &CallArgs<'a>, zone: PgTimeZone) -> Result<PgValue<'a>> {
    let unit = parse_time_unit_arg(a).ok_or_else(|| invalid_unit_error(a))?;
    let local = zone.to_local(a.int(1));
    let day = local.div_euclid(DAY);
    let length = unit.interval_of_one_unit();
    ok(match unit {
        // Keep the current UTC offset.
        _ if unit < DateTimeUnit::Day => a.int(1) - local.rem_euclid(length.micros),
        DateTimeUnit::Day => zone.to_utc(day * DAY),
        DateTimeUnit::Week => zone.to_utc((day - (day + 3).rem_euclid(7)) * DAY),
        _ => {
            // Centuries and millennia begin with their year 1.
            let date = time::to_datetime(local)?;
            let first = if unit > DateTimeUnit::Decade { 12 } else { 0 };
            let months = date.year() * 12 + date.month0() as i32;
            let months = i64::from(months - (months - first) % length.months);
            zone.to_utc(time::micros_from_ymd(months / 12, months % 12 + 1, 1)?)
        }
    })
}
