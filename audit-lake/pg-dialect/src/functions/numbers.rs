//! Arithmetic. Overflow and undefined results are errors, where DataFusion would wrap around or
//! return NaN.

use datafusion::error::{DataFusionError, Result};
use writ_model::sqlstate::SqlState;

use super::{CallArgs, FunctionEntry, engine, ok, rows};
use crate::error::{OUT_OF_RANGE, fault, unsupported};
use crate::values::decimal::{RoundingRule, by_zero};
use crate::values::{Decimal, PgType, PgValue};

pub(super) const ALL: &[FunctionEntry] = &[
    rows("+(INT, INT) INT", |a| whole(a, a.int(0).checked_add(a.int(1)))),
    rows("-(INT, INT) INT", |a| whole(a, a.int(0).checked_sub(a.int(1)))),
    rows("*(INT, INT) INT", |a| whole(a, a.int(0).checked_mul(a.int(1)))),
    rows("/(INT, INT) INT", |a| whole(a, a.int(0).checked_div(divisor(a)?))),
    rows("% mod(INT, INT) INT", |a| ok(a.int(0).wrapping_rem(divisor(a)?))),
    rows("-(INT) INT", |a| whole(a, a.int(0).checked_neg())),
    rows("@ abs(INT) INT", |a| whole(a, a.int(0).checked_abs())),
    rows("&(INT, INT) INT", |a| ok(a.int(0) & a.int(1))),
    rows("|(INT, INT) INT", |a| ok(a.int(0) | a.int(1))),
    rows("#(INT, INT) INT", |a| ok(a.int(0) ^ a.int(1))),
    rows("~(INT) INT", |a| ok(!a.int(0))),
    rows("<<(int4, int4) int4", |a| ok((a.int(0) as i32).wrapping_shl(a.int(1) as u32))),
    rows(">>(int4, int4) int4", |a| ok((a.int(0) as i32).wrapping_shr(a.int(1) as u32))),
    rows("<<(int8, int4) int8", |a| ok(a.int(0).wrapping_shl(a.int(1) as u32))),
    rows(">>(int8, int4) int8", |a| ok(a.int(0).wrapping_shr(a.int(1) as u32))),
    rows("gcd(INT, INT) INT", |a| whole(a, gcd(a).try_into().ok())),
    rows("lcm(INT, INT) INT", |a| {
        let multiple =
            (a.int(0).unsigned_abs() / gcd(a).max(1)).checked_mul(a.int(1).unsigned_abs());
        whole(a, multiple.and_then(|multiple| multiple.try_into().ok()))
    }),
    rows("factorial(int8) numeric.0", |a| match a.int(0) {
        ..0 => Err(fault(OUT_OF_RANGE, "factorial of a negative number is undefined")),
        last => ok((1..=last).try_fold(Decimal::from(1), |all, next| all.times(next.into(), 0))?),
    }),
    rows("+(numeric, numeric) widest", |a| ok(a.numeric(0).plus(a.numeric(1))?)),
    rows("-(numeric, numeric) widest", |a| ok(a.numeric(0).plus(a.numeric(1).negated())?)),
    rows("*(numeric, numeric) product", |a| {
        ok(a.numeric(0).times(a.numeric(1), a.gives().scale())?)
    }),
    rows("/(numeric, numeric) numeric", |a| {
        ok(a.numeric(0).over(a.numeric(1), a.gives().scale(), RoundingRule::Nearest)?)
    }),
    rows("% mod(numeric, numeric) widest", |a| ok(a.numeric(0).modulo(a.numeric(1))?)),
    rows("div(numeric, numeric) numeric.0", |a| {
        ok(a.numeric(0).over(a.numeric(1), 0, RoundingRule::ToZero)?)
    }),
    rows("-(numeric) same", |a| ok(a.numeric(0).negated())),
    rows("@ abs(numeric) same", |a| {
        ok(Decimal { digits: a.numeric(0).digits.abs(), ..a.numeric(0) })
    }),
    rows("sign(numeric) numeric.0", |a| ok(a.numeric(0).digits.signum() as i64)),
    rows("round(numeric) numeric.0", |a| ok(a.numeric(0).rounded(0, RoundingRule::Nearest)?)),
    rows("round(numeric, int4) rounded", |a| {
        ok(a.numeric(0).rounded(a.int(1), RoundingRule::Nearest)?)
    }),
    rows("trunc(numeric) numeric.0", |a| ok(a.numeric(0).rounded(0, RoundingRule::ToZero)?)),
    rows("trunc(numeric, int4) rounded", |a| {
        ok(a.numeric(0).rounded(a.int(1), RoundingRule::ToZero)?)
    }),
    rows("ceil|ceiling(numeric) numeric.0", |a| ok(a.numeric(0).rounded(0, RoundingRule::Up)?)),
    rows("floor(numeric) numeric.0", |a| ok(a.numeric(0).rounded(0, RoundingRule::Down)?)),
    rows("trim_scale(numeric) numeric", |a| ok(a.numeric(0))),
    rows("with precision(numeric, int4, int4) rounded", |a| {
        let (number, digits) = (
            a.numeric(0).rounded(a.int(1), RoundingRule::Nearest)?.scaled(a.gives().scale())?,
            a.int(2),
        );
        let fits = number
            .digits
            .unsigned_abs()
            .checked_ilog10()
            .is_none_or(|log| i64::from(log) < digits - a.int(1).min(0));
        if fits { ok(number) } else { Err(fault(OUT_OF_RANGE, "numeric field overflow")) }
    }),
    rows("+(FLOAT, FLOAT) FLOAT", |a| finite(a, a.float(0) + a.float(1))),
    rows("-(FLOAT, FLOAT) FLOAT", |a| finite(a, a.float(0) - a.float(1))),
    rows("*(FLOAT, FLOAT) FLOAT", |a| not_lost(a, a.float(0) * a.float(1))),
    rows("/(FLOAT, FLOAT) FLOAT", |a| {
        if a.float(1) == 0.0 && !a.float(0).is_nan() {
            Err(by_zero())
        } else {
            not_lost(a, a.float(0) / a.float(1))
        }
    }),
    rows("-(FLOAT) FLOAT", |a| ok(-a.float(0))),
    rows("@ abs(FLOAT) FLOAT", |a| ok(a.float(0).abs())),
    rows("sign(float8) float8", |a| {
        ok(f64::from(i8::from(a.float(0) > 0.0) - i8::from(a.float(0) < 0.0)))
    }),
    rows("round(float8) float8", |a| ok(a.float(0).round_ties_even())),
    engine("trunc(float8) float8", "trunc"),
    engine("ceil|ceiling(float8) float8", "ceil"),
    engine("floor(float8) float8", "floor"),
    rows("^ power pow(float8, float8) float8", power),
    rows("^ power pow(numeric, numeric) numeric", power),
    rows("|/ sqrt(float8) float8", root),
    rows("sqrt(numeric) numeric", root),
    rows("exp(float8) float8", |a| not_lost(a, a.float(0).exp())),
    rows("exp(numeric) numeric", |a| finite(a, a.float(0).exp())),
    rows("ln(float8) float8", |a| finite(a, positive(a, 0)?.ln())),
    rows("ln(numeric) numeric", |a| finite(a, positive(a, 0)?.ln())),
    rows("log|log10(float8) float8", |a| finite(a, positive(a, 0)?.log10())),
    rows("log|log10(numeric) numeric", |a| finite(a, positive(a, 0)?.log10())),
    rows("log(numeric, numeric) numeric", |a| {
        if a.float(0) == 1.0 {
            Err(by_zero())
        } else {
            finite(a, positive(a, 1)?.log(positive(a, 0)?))
        }
    }),
    engine("||/ cbrt(float8) float8", "cbrt"),
    engine("pi() float8", "pi"),
    engine("random() float8", "random"),
    engine("degrees(float8) float8", "degrees"),
    engine("radians(float8) float8", "radians"),
    rows("sin(float8) float8", |a| defined(a, f64::sin)),
    rows("cos(float8) float8", |a| defined(a, f64::cos)),
    rows("tan(float8) float8", |a| defined(a, f64::tan)),
    rows("cot(float8) float8", |a| defined(a, |angle| 1.0 / angle.tan())),
    rows("asin(float8) float8", |a| defined(a, f64::asin)),
    rows("acos(float8) float8", |a| defined(a, f64::acos)),
    rows("acosh(float8) float8", |a| defined(a, f64::acosh)),
    rows("atanh(float8) float8", |a| defined(a, f64::atanh)),
    engine("atan(float8) float8", "atan"),
    engine("atan2(float8, float8) float8", "atan2"),
    engine("sinh(float8) float8", "sinh"),
    engine("cosh(float8) float8", "cosh"),
    engine("tanh(float8) float8", "tanh"),
    engine("asinh(float8) float8", "asinh"),
    rows("width_bucket(float8, float8, float8, int4) int4", bucket),
];

fn whole<'a>(a: &CallArgs<'a>, result: Option<i64>) -> Result<PgValue<'a>> {
    result
        .map(PgValue::Int)
        .ok_or_else(|| fault(OUT_OF_RANGE, format!("{} out of range", a.gives())))
}

fn divisor(a: &CallArgs<'_>) -> Result<i64> {
    Some(a.int(1)).filter(|divisor| *divisor != 0).ok_or_else(by_zero)
}

fn gcd(a: &CallArgs<'_>) -> u64 {
    let (mut one, mut other) = (a.int(0).unsigned_abs(), a.int(1).unsigned_abs());
    while other != 0 {
        (one, other) = (other, one % other);
    }
    one
}

/// Rejects an infinite result of finite arguments. A `numeric` result keeps only the significant
/// digits of the float.
fn finite<'a>(a: &CallArgs<'a>, result: f64) -> Result<PgValue<'a>> {
    if result.is_infinite() && a.values.iter().all(|value| value.float().is_finite()) {
        return Err(fault(OUT_OF_RANGE, "value out of range: overflow"));
    }
    match a.gives() {
        PgType::Numeric(_) if result != 0.0 && result.abs() < 1e-12 => {
            Err(unsupported("a numeric result this small; cast to double precision"))
        }
        PgType::Numeric(_) => ok(Decimal::of_float(result, f64::DIGITS + 1)?),
        _ => ok(result),
    }
}

/// Like [`finite`], but also rejects underflow: a zero result of finite, non-zero arguments.
fn not_lost<'a>(a: &CallArgs<'a>, result: f64) -> Result<PgValue<'a>> {
    if result == 0.0
        && a.values.iter().all(|value| value.float().is_finite() && value.float() != 0.0)
    {
        return Err(fault(OUT_OF_RANGE, "value out of range: underflow"));
    }
    finite(a, result)
}

fn no_power(text: &str) -> DataFusionError {
    fault(SqlState("2201F"), text)
}

fn power<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let (base, exponent) = (a.float(0), a.float(1));
    if base == 0.0 && exponent < 0.0 {
        return Err(no_power("zero raised to a negative power is undefined"));
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return Err(no_power(
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    match a.value(0) {
        // Small integer powers are computed in decimal, to keep all digits.
        PgValue::Numeric(base) if exponent.fract() == 0.0 && (0.0..=128.0).contains(&exponent) => {
            ok((0..exponent as u8)
                .try_fold(Decimal::from(1), |all, _| all.times(*base, a.gives().scale()))?)
        }
        _ => not_lost(a, base.powf(exponent)),
    }
}

fn root<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    if a.float(0) < 0.0 {
        Err(no_power("cannot take square root of a negative number"))
    } else {
        finite(a, a.float(0).sqrt())
    }
}

fn positive(a: &CallArgs<'_>, at: usize) -> Result<f64> {
    if a.float(at) <= 0.0 {
        return Err(fault(
            SqlState("2201E"),
            "cannot take logarithm of zero or of a negative number",
        ));
    }
    Ok(a.float(at))
}

fn defined<'a>(a: &CallArgs<'a>, function: fn(f64) -> f64) -> Result<PgValue<'a>> {
    let result = function(a.float(0));
    if result.is_nan() && !a.float(0).is_nan() {
        Err(fault(OUT_OF_RANGE, "input is out of range"))
    } else {
        ok(result)
    }
}

fn bucket<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let (value, from, to, count) = (a.float(0), a.float(1), a.float(2), a.int(3));
    if count <= 0 || from == to || value.is_nan() || !(to - from).is_finite() {
        return Err(fault(
            SqlState("2201G"),
            "width_bucket needs a count above zero and two different, finite bounds",
        ));
    }
    ok(((count as f64 * (value - from) / (to - from)).floor() as i64)
        .saturating_add(1)
        .clamp(0, count + 1))
}
