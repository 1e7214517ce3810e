//! Arithmetic. Overflow and undefined results are errors, where DataFusion would wrap around or
//! return NaN.

use datafusion::error::{DataFusionError, Result};
use writ_model::sqlstate::SqlState;

use super::{CallArgs, FunctionEntry, native, ok, per_row};
use crate::error::{OUT_OF_RANGE, pg_error, unsupported};
use crate::values::decimal::{RoundingRule, division_by_zero};
use crate::values::{Decimal, PgType, PgValue};

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("+(INT, INT) INT", |a| int_or_overflow_error(a, a.int(0).checked_add(a.int(1)))),
    per_row("-(INT, INT) INT", |a| int_or_overflow_error(a, a.int(0).checked_sub(a.int(1)))),
    per_row("*(INT, INT) INT", |a| int_or_overflow_error(a, a.int(0).checked_mul(a.int(1)))),
    per_row("/(INT, INT) INT", |a| {
        int_or_overflow_error(a, a.int(0).checked_div(require_nonzero_divisor(a)?))
    }),
    per_row("% mod(INT, INT) INT", |a| ok(a.int(0).wrapping_rem(require_nonzero_divisor(a)?))),
    per_row("-(INT) INT", |a| int_or_overflow_error(a, a.int(0).checked_neg())),
    per_row("@ abs(INT) INT", |a| int_or_overflow_error(a, a.int(0).checked_abs())),
    per_row("&(INT, INT) INT", |a| ok(a.int(0) & a.int(1))),
    per_row("|(INT, INT) INT", |a| ok(a.int(0) | a.int(1))),
    per_row("#(INT, INT) INT", |a| ok(a.int(0) ^ a.int(1))),
    per_row("~(INT) INT", |a| ok(!a.int(0))),
    per_row("<<(int4, int4) int4", |a| ok((a.int(0) as i32).wrapping_shl(a.int(1) as u32))),
    per_row(">>(int4, int4) int4", |a| ok((a.int(0) as i32).wrapping_shr(a.int(1) as u32))),
    per_row("<<(int8, int4) int8", |a| ok(a.int(0).wrapping_shl(a.int(1) as u32))),
    per_row(">>(int8, int4) int8", |a| ok(a.int(0).wrapping_shr(a.int(1) as u32))),
    per_row("gcd(INT, INT) INT", |a| int_or_overflow_error(a, gcd(a).try_into().ok())),
    per_row("lcm(INT, INT) INT", |a| {
        let multiple =
            (a.int(0).unsigned_abs() / gcd(a).max(1)).checked_mul(a.int(1).unsigned_abs());
        int_or_overflow_error(a, multiple.and_then(|multiple| multiple.try_into().ok()))
    }),
    per_row("factorial(int8) numeric.0", |a| match a.int(0) {
        ..0 => Err(pg_error(OUT_OF_RANGE, "factorial of a negative number is undefined")),
        last => ok((1..=last).try_fold(Decimal::from(1), |all, next| all.try_mul(next.into(), 0))?),
    }),
    per_row("+(numeric, numeric) widest", |a| ok(a.numeric(0).try_add(a.numeric(1))?)),
    per_row("-(numeric, numeric) widest", |a| ok(a.numeric(0).try_add(a.numeric(1).negate())?)),
    per_row("*(numeric, numeric) product", |a| {
        ok(a.numeric(0).try_mul(a.numeric(1), a.return_type().scale())?)
    }),
    per_row("/(numeric, numeric) numeric", |a| {
        ok(a.numeric(0).try_div(a.numeric(1), a.return_type().scale(), RoundingRule::Nearest)?)
    }),
    per_row("% mod(numeric, numeric) widest", |a| ok(a.numeric(0).modulo(a.numeric(1))?)),
    per_row("div(numeric, numeric) numeric.0", |a| {
        ok(a.numeric(0).try_div(a.numeric(1), 0, RoundingRule::ToZero)?)
    }),
    per_row("-(numeric) same", |a| ok(a.numeric(0).negate())),
    per_row("@ abs(numeric) same", |a| {
        ok(Decimal { digits: a.numeric(0).digits.abs(), ..a.numeric(0) })
    }),
    per_row("sign(numeric) numeric.0", |a| ok(a.numeric(0).digits.signum() as i64)),
    per_row("round(numeric) numeric.0", |a| ok(a.numeric(0).round_to(0, RoundingRule::Nearest)?)),
    per_row("round(numeric, int4) rounded", |a| {
        ok(a.numeric(0).round_to(a.int(1), RoundingRule::Nearest)?)
    }),
    per_row("trunc(numeric) numeric.0", |a| ok(a.numeric(0).round_to(0, RoundingRule::ToZero)?)),
    per_row("trunc(numeric, int4) rounded", |a| {
        ok(a.numeric(0).round_to(a.int(1), RoundingRule::ToZero)?)
    }),
    per_row("ceil|ceiling(numeric) numeric.0", |a| {
        ok(a.numeric(0).round_to(0, RoundingRule::Up)?)
    }),
    per_row("floor(numeric) numeric.0", |a| ok(a.numeric(0).round_to(0, RoundingRule::Down)?)),
    per_row("trim_scale(numeric) numeric", |a| ok(a.numeric(0))),
    per_row("with precision(numeric, int4, int4) rounded", |a| {
        let number = a
            .numeric(0)
            .round_to(a.int(1), RoundingRule::Nearest)?
            .rescale(a.return_type().scale())?;
        let digits = a.int(2);
        let fits = number
            .digits
            .unsigned_abs()
            .checked_ilog10()
            .is_none_or(|log| i64::from(log) < digits - a.int(1).min(0));
        if fits { ok(number) } else { Err(pg_error(OUT_OF_RANGE, "numeric field overflow")) }
    }),
    per_row("+(FLOAT, FLOAT) FLOAT", |a| check_float_overflow(a, a.float(0) + a.float(1))),
    per_row("-(FLOAT, FLOAT) FLOAT", |a| check_float_overflow(a, a.float(0) - a.float(1))),
    per_row("*(FLOAT, FLOAT) FLOAT", |a| check_overflow_and_underflow(a, a.float(0) * a.float(1))),
    per_row("/(FLOAT, FLOAT) FLOAT", |a| {
        if a.float(1) == 0.0 && !a.float(0).is_nan() {
            Err(division_by_zero())
        } else {
            check_overflow_and_underflow(a, a.float(0) / a.float(1))
        }
    }),
    per_row("-(FLOAT) FLOAT", |a| ok(-a.float(0))),
    per_row("@ abs(FLOAT) FLOAT", |a| ok(a.float(0).abs())),
    per_row("sign(float8) float8", |a| {
        ok(f64::from(i8::from(a.float(0) > 0.0) - i8::from(a.float(0) < 0.0)))
    }),
    per_row("round(float8) float8", |a| ok(a.float(0).round_ties_even())),
    native("trunc(float8) float8", "trunc"),
    native("ceil|ceiling(float8) float8", "ceil"),
    native("floor(float8) float8", "floor"),
    per_row("^ power pow(float8, float8) float8", power),
    per_row("^ power pow(numeric, numeric) numeric", power),
    per_row("|/ sqrt(float8) float8", square_root),
    per_row("sqrt(numeric) numeric", square_root),
    per_row("exp(float8) float8", |a| check_overflow_and_underflow(a, a.float(0).exp())),
    per_row("exp(numeric) numeric", |a| check_float_overflow(a, a.float(0).exp())),
    per_row("ln(float8) float8", |a| check_float_overflow(a, require_positive_log_arg(a, 0)?.ln())),
    per_row("ln(numeric) numeric", |a| {
        check_float_overflow(a, require_positive_log_arg(a, 0)?.ln())
    }),
    per_row("log|log10(float8) float8", |a| {
        check_float_overflow(a, require_positive_log_arg(a, 0)?.log10())
    }),
    per_row("log|log10(numeric) numeric", |a| {
        check_float_overflow(a, require_positive_log_arg(a, 0)?.log10())
    }),
    per_row("log(numeric, numeric) numeric", |a| {
        if a.float(0) == 1.0 {
            Err(division_by_zero())
        } else {
            check_float_overflow(
                a,
                require_positive_log_arg(a, 1)?.log(require_positive_log_arg(a, 0)?),
            )
        }
    }),
    native("||/ cbrt(float8) float8", "cbrt"),
    native("pi() float8", "pi"),
    native("random() float8", "random"),
    native("degrees(float8) float8", "degrees"),
    native("radians(float8) float8", "radians"),
    per_row("sin(float8) float8", |a| apply_rejecting_nan_result(a, f64::sin)),
    per_row("cos(float8) float8", |a| apply_rejecting_nan_result(a, f64::cos)),
    per_row("tan(float8) float8", |a| apply_rejecting_nan_result(a, f64::tan)),
    per_row("cot(float8) float8", |a| apply_rejecting_nan_result(a, |angle| 1.0 / angle.tan())),
    per_row("asin(float8) float8", |a| apply_rejecting_nan_result(a, f64::asin)),
    per_row("acos(float8) float8", |a| apply_rejecting_nan_result(a, f64::acos)),
    per_row("acosh(float8) float8", |a| apply_rejecting_nan_result(a, f64::acosh)),
    per_row("atanh(float8) float8", |a| apply_rejecting_nan_result(a, f64::atanh)),
    native("atan(float8) float8", "atan"),
    native("atan2(float8, float8) float8", "atan2"),
    native("sinh(float8) float8", "sinh"),
    native("cosh(float8) float8", "cosh"),
    native("tanh(float8) float8", "tanh"),
    native("asinh(float8) float8", "asinh"),
    per_row("width_bucket(float8, float8, float8, int4) int4", width_bucket),
];

fn int_or_overflow_error<'a>(a: &CallArgs<'a>, result: Option<i64>) -> Result<PgValue<'a>> {
    result
        .map(PgValue::Int)
        .ok_or_else(|| pg_error(OUT_OF_RANGE, format!("{} out of range", a.return_type())))
}

fn require_nonzero_divisor(a: &CallArgs<'_>) -> Result<i64> {
    Some(a.int(1)).filter(|divisor| *divisor != 0).ok_or_else(division_by_zero)
}

fn gcd(a: &CallArgs<'_>) -> u64 {
    let mut one = a.int(0).unsigned_abs();
    let mut other = a.int(1).unsigned_abs();
    while other != 0 {
        let remainder = one % other;
        one = other;
        other = remainder;
    }
    one
}

/// Rejects an infinite result of finite arguments. A `numeric` result keeps only the significant
/// digits of the float.
fn check_float_overflow<'a>(a: &CallArgs<'a>, result: f64) -> Result<PgValue<'a>> {
    if result.is_infinite() && a.values.iter().all(|value| value.float().is_finite()) {
        return Err(pg_error(OUT_OF_RANGE, "value out of range: overflow"));
    }
    match a.return_type() {
        PgType::Numeric(_) if result != 0.0 && result.abs() < 1e-12 => {
            Err(unsupported("a numeric result this small; cast to double precision"))
        }
        PgType::Numeric(_) => ok(Decimal::from_float(result, f64::DIGITS + 1)?),
        _ => ok(result),
    }
}

/// Like [`check_float_overflow`], but also rejects underflow: a zero result of finite, non-zero arguments.
fn check_overflow_and_underflow<'a>(a: &CallArgs<'a>, result: f64) -> Result<PgValue<'a>> {
    if result == 0.0
        && a.values.iter().all(|value| value.float().is_finite() && value.float() != 0.0)
    {
        return Err(pg_error(OUT_OF_RANGE, "value out of range: underflow"));
    }
    check_float_overflow(a, result)
}

fn invalid_power_error(text: &str) -> DataFusionError {
    pg_error(SqlState("2201F"), text)
}

fn power<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let base = a.float(0);
    let exponent = a.float(1);
    if base == 0.0 && exponent < 0.0 {
        return Err(invalid_power_error("zero raised to a negative power is undefined"));
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return Err(invalid_power_error(
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    match a.value(0) {
        // Small integer powers are computed in decimal, to keep all digits.
        PgValue::Numeric(base) if exponent.fract() == 0.0 && (0.0..=128.0).contains(&exponent) => {
            ok((0..exponent as u8)
                .try_fold(Decimal::from(1), |all, _| all.try_mul(*base, a.return_type().scale()))?)
        }
        _ => check_overflow_and_underflow(a, base.powf(exponent)),
    }
}

fn square_root<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    if a.float(0) < 0.0 {
        Err(invalid_power_error("cannot take square root of a negative number"))
    } else {
        check_float_overflow(a, a.float(0).sqrt())
    }
}

fn require_positive_log_arg(a: &CallArgs<'_>, at: usize) -> Result<f64> {
    if a.float(at) <= 0.0 {
        return Err(pg_error(
            SqlState("2201E"),
            "cannot take logarithm of zero or of a negative number",
        ));
    }
    Ok(a.float(at))
}

fn apply_rejecting_nan_result<'a>(
    a: &CallArgs<'a>,
    function: fn(f64) -> f64,
) -> Result<PgValue<'a>> {
    let result = function(a.float(0));
    if result.is_nan() && !a.float(0).is_nan() {
        Err(pg_error(OUT_OF_RANGE, "input is out of range"))
    } else {
        ok(result)
    }
}

fn width_bucket<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let value = a.float(0);
    let from = a.float(1);
    let to = a.float(2);
    let count = a.int(3);
    if count <= 0 || from == to || value.is_nan() || !(to - from).is_finite() {
        return Err(pg_error(
            SqlState("2201G"),
            "width_bucket needs a count above zero and two different, finite bounds",
        ));
    }
    ok(((count as f64 * (value - from) / (to - from)).floor() as i64)
        .saturating_add(1)
        .clamp(0, count + 1))
}
