//! PostgreSQL's casts between types.

use datafusion::error::Result;

use super::time::DAY;
use super::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, text};
use crate::error::{OUT_OF_RANGE, pg_error};

/// Returns true if there is a cast from `from` to `to`.
pub(crate) fn can_cast(from: &PgType, to: &PgType) -> bool {
    use PgType as K;
    match (from, to) {
        (K::List(from), K::List(to)) => can_cast(from, to),
        (K::Text, _) | (_, K::Text) => true,
        (K::Bool, K::Int4)
        | (K::Int4 | K::Jsonb, K::Bool)
        | (K::Json, K::Jsonb)
        | (K::Jsonb, K::Json) => true,
        (K::Timestamp | K::Timestamptz, K::Date | K::Time | K::Timestamp)
        | (K::Interval, K::Time) => true,
        _ => {
            from.can_implicitly_cast_to(to)
                || to.is_number() && (from.is_number() || *from == K::Jsonb)
        }
    }
}

/// Converts `value` from the type `from` to the type `to`, as PostgreSQL's cast does. `now` is the
/// value of the literal `'now'`, if known.
///
/// `PgValue` holds all integers as `i64` and all floats as `f64`, so the range of a narrower type
/// is checked later, when the value is written to a column. The order of the arms matters: each
/// handles only what the earlier ones left.
pub(crate) fn cast<'v>(
    value: &'v PgValue<'v>,
    from: &PgType,
    to: &PgType,
    zone: PgTimeZone,
    now: Option<i64>,
) -> Result<PgValue<'v>> {
    let too_large = || pg_error(OUT_OF_RANGE, format!("{to} out of range"));

    Ok(match (value, from, to) {
        (PgValue::Null, ..) => PgValue::Null,
        // An array is cast element by element.
        (PgValue::List(items), PgType::List(from_item), PgType::List(to_item)) => {
            let cast_items = items.iter().map(|item| cast(item, from_item, to_item, zone, now));
            cast_items.collect::<Result<_>>()?
        }
        _ if from.eq_ignoring_scale(to) => value.clone(),

        // Casts to text. A boolean becomes `true` or `false`, although it is output as `t` or `f`.
        (PgValue::Bool(truth), _, PgType::Text) => truth.to_string().into(),
        (_, _, PgType::Text) => text::format(value, from, zone)?.into(),

        // Casts from text. A JSON number may have a fraction, so it is read as `numeric` first.
        (PgValue::Text(json), PgType::Jsonb, _) if to.is_integer() => {
            cast(&Decimal::parse(json)?.into(), &PgType::NUMERIC, to, zone, now)?.into_owned()
        }
        (PgValue::Text(input), ..) => text::parse(input, to, zone, now)?,

        // Casts to booleans, floats and `numeric`.
        (_, _, PgType::Bool) => (value.int() != 0).into(),
        (_, _, PgType::Float4 | PgType::Float8) => value.float().into(),
        // A float keeps only as many significant digits as its own type guarantees.
        (PgValue::Float(number), PgType::Float4, PgType::Numeric(_)) => {
            Decimal::from_float(*number, f32::DIGITS)?.into()
        }
        (PgValue::Float(number), _, PgType::Numeric(_)) => {
            Decimal::from_float(*number, f64::DIGITS)?.into()
        }
        (_, _, PgType::Numeric(_)) => value.numeric().into(),

        // Casts to integers, which round any fraction.
        (PgValue::Float(number), ..) => {
            let rounded = number.round_ties_even();
            if !(i64::MIN as f64..i64::MAX as f64).contains(&rounded) {
                return Err(too_large());
            }
            (rounded as i64).into()
        }
        (PgValue::Numeric(number), ..) => {
            let rounded = number.rescale(0)?;
            i64::try_from(rounded.digits).map_err(|_| too_large())?.into()
        }
        _ if to.is_integer() => value.int().into(),

        // Casts among dates, times and intervals.
        (_, _, PgType::Interval) => {
            PgInterval { micros: value.int(), ..PgInterval::default() }.into()
        }
        _ => PgValue::Int(cast_to_date_or_time(value, from, to, zone)),
    })
}

/// Casts to a date, time or timestamp type, by way of the local time in `zone`.
fn cast_to_date_or_time(value: &PgValue<'_>, from: &PgType, to: &PgType, zone: PgTimeZone) -> i64 {
    let local_micros = match from {
        PgType::Date => value.int().saturating_mul(DAY),
        PgType::Timestamptz => zone.to_local(value.int()),
        PgType::Interval => value.interval().micros,
        _ => value.int(),
    };

    match to {
        PgType::Date => local_micros.div_euclid(DAY),
        PgType::Time => local_micros.rem_euclid(DAY),
        PgType::Timestamptz => zone.to_utc(local_micros),
        _ => local_micros,
    }
}
