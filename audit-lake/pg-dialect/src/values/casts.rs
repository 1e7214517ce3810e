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

/// Casts a value. Its range is checked later, when it is written to a column. `now` is the value of
/// the literal `'now'`, if known.
pub(crate) fn cast<'v>(
    value: &'v PgValue<'v>,
    from: &PgType,
    to: &PgType,
    zone: PgTimeZone,
    now: Option<i64>,
) -> Result<PgValue<'v>> {
    use PgType as K;
    let too_large = || pg_error(OUT_OF_RANGE, format!("{to} out of range"));

    Ok(match (value, from, to) {
        (PgValue::Null, ..) => PgValue::Null,
        (PgValue::List(items), K::List(from), K::List(to)) => {
            items.iter().map(|item| cast(item, from, to, zone, now)).collect::<Result<_>>()?
        }
        _ if from.eq_ignoring_scale(to) => value.clone(),
        (PgValue::Bool(truth), _, K::Text) => truth.to_string().into(),
        (_, _, K::Text) => text::format(value, from, zone)?.into(),
        (PgValue::Text(json), K::Jsonb, _) if to.is_integer() => {
            cast(&Decimal::parse(json)?.into(), &K::NUMERIC, to, zone, now)?.into_owned()
        }
        (PgValue::Text(input), ..) => text::parse(input, to, zone, now)?,
        (_, _, K::Bool) => (value.int() != 0).into(),
        (_, _, K::Float4 | K::Float8) => value.float().into(),
        (PgValue::Float(number), K::Float4, K::Numeric(_)) => {
            Decimal::from_float(*number, f32::DIGITS)?.into()
        }
        (PgValue::Float(number), _, K::Numeric(_)) => {
            Decimal::from_float(*number, f64::DIGITS)?.into()
        }
        (_, _, K::Numeric(_)) => value.numeric().into(),
        (PgValue::Float(number), ..) => {
            let whole = Some(number.round_ties_even())
                .filter(|whole| (i64::MIN as f64..i64::MAX as f64).contains(whole));
            (whole.ok_or_else(too_large)? as i64).into()
        }
        (PgValue::Numeric(number), ..) => {
            i64::try_from(number.rescale(0)?.digits).map_err(|_| too_large())?.into()
        }
        _ if to.is_integer() => value.int().into(),
        (_, _, K::Interval) => PgInterval { micros: value.int(), ..PgInterval::default() }.into(),
        _ => {
            let local = match from {
                K::Date => value.int().saturating_mul(DAY),
                K::Timestamptz => zone.to_local(value.int()),
                K::Interval => value.interval().micros,
                _ => value.int(),
            };
            PgValue::Int(match to {
                K::Date => local.div_euclid(DAY),
                K::Time => local.rem_euclid(DAY),
                K::Timestamptz => zone.to_utc(local),
                _ => local,
            })
        }
    })
}
