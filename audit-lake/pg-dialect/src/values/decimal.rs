//! `numeric`: exact numbers of up to 38 digits. A value that needs more digits is an error.

use std::cmp::Ordering;
use std::fmt;

use datafusion::arrow::datatypes::i256;
use datafusion::error::{DataFusionError, Result};

use crate::error::{
    DIVISION_BY_ZERO, INVALID_TEXT, OUT_OF_RANGE, pg_error, quote_for_error, unsupported,
};

/// The maximum number of digits, before and after the decimal point together.
pub(crate) const DIGITS_MAX: u8 = 38;
/// The scale of results that may not terminate, such as quotients and averages. Any `bigint` still
/// fits before the decimal point.
pub(crate) const QUOTIENT_SCALE: u8 = 18;

/// The number `digits` / 10^`scale`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Decimal {
    pub(crate) digits: i128,
    pub(crate) scale: u8,
}

/// A rounding mode.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RoundingRule {
    /// Rounds to the nearest value, and halves away from zero.
    Nearest,
    ToZero,
    Up,
    Down,
}

fn overflow_error() -> DataFusionError {
    pg_error(
        OUT_OF_RANGE,
        format!(
            "numeric value out of range: the lake's numbers have at most {DIGITS_MAX} digits; cast to double precision"
        ),
    )
}

pub(crate) fn division_by_zero() -> DataFusionError {
    pg_error(DIVISION_BY_ZERO, "division by zero")
}

fn power_of_ten(power: u32) -> Result<i256> {
    i256::from_i128(10).checked_pow(power).ok_or_else(overflow_error)
}

fn divide_rounded(number: i256, by: i256, rounding: RoundingRule) -> Result<i256> {
    let whole = number.checked_div(by).ok_or_else(division_by_zero)?;
    let rest = number.wrapping_rem(by);
    let sign = number.signum().wrapping_mul(by.signum());
    let is_away = match rounding {
        RoundingRule::Nearest => {
            rest.wrapping_abs() >= by.wrapping_abs().wrapping_sub(rest.wrapping_abs())
        }
        RoundingRule::ToZero => false,
        RoundingRule::Up => sign.is_positive(),
        RoundingRule::Down => sign.is_negative(),
    };
    Ok(if is_away && rest != i256::ZERO { whole.wrapping_add(sign) } else { whole })
}

impl Decimal {
    /// Rounds `digits` from the scale `scale`, which may be negative, to the scale `to`.
    fn from_i256_rounded(digits: i256, scale: i64, to: u8, rounding: RoundingRule) -> Result<Self> {
        let shift = i64::from(to) - scale;
        let power = u32::try_from(shift.unsigned_abs()).unwrap_or(u32::MAX);
        let digits = match shift.cmp(&0) {
            Ordering::Equal => digits,
            Ordering::Greater => {
                digits.checked_mul(power_of_ten(power)?).ok_or_else(overflow_error)?
            }
            Ordering::Less => divide_rounded(
                digits,
                power_of_ten(power.min(2 * u32::from(DIGITS_MAX)))?,
                rounding,
            )?,
        };
        let fits = |digits: &i128| digits.unsigned_abs() < 10_u128.pow(DIGITS_MAX.into());
        Ok(Self { digits: digits.to_i128().filter(fits).ok_or_else(overflow_error)?, scale: to })
    }

    fn digits_at_scale(self, scale: u8) -> i256 {
        let more = 10_i128.pow(scale.saturating_sub(self.scale).into());
        i256::from_i128(self.digits).wrapping_mul(i256::from_i128(more))
    }

    /// Converts to the scale `to`, rounding to the nearest value.
    pub(crate) fn rescale(self, to: u8) -> Result<Self> {
        if to == self.scale {
            return Ok(self);
        }
        Self::from_i256_rounded(
            i256::from_i128(self.digits),
            self.scale.into(),
            to,
            RoundingRule::Nearest,
        )
    }

    /// Rounds to `decimals` places. A negative count rounds to tens, hundreds and so on.
    pub(crate) fn round_to(self, decimals: i64, rounding: RoundingRule) -> Result<Self> {
        let decimals = decimals.clamp(-i64::from(DIGITS_MAX), self.scale.into());
        let kept = Self::from_i256_rounded(
            i256::from_i128(self.digits),
            i64::from(self.scale) - decimals,
            0,
            rounding,
        )?;
        Self::from_i256_rounded(
            i256::from_i128(kept.digits),
            decimals,
            u8::try_from(decimals).unwrap_or(0),
            rounding,
        )
    }

    /// Removes trailing fractional zeros.
    pub(crate) fn trim_fractional_zeros(mut self) -> Self {
        while self.scale > 0 && self.digits % 10 == 0 {
            self = Self { digits: self.digits / 10, scale: self.scale - 1 };
        }
        self
    }

    pub(crate) fn negate(self) -> Self {
        Self { digits: -self.digits, ..self }
    }

    pub(crate) fn try_add(self, other: Self) -> Result<Self> {
        let scale = self.scale.max(other.scale);
        Self::from_i256_rounded(
            self.digits_at_scale(scale).wrapping_add(other.digits_at_scale(scale)),
            scale.into(),
            scale,
            RoundingRule::Nearest,
        )
    }

    pub(crate) fn try_mul(self, other: Self, scale: u8) -> Result<Self> {
        let product = self.digits_at_scale(0).wrapping_mul(other.digits_at_scale(0));
        Self::from_i256_rounded(
            product,
            (self.scale + other.scale).into(),
            scale,
            RoundingRule::Nearest,
        )
    }

    pub(crate) fn try_div(self, other: Self, scale: u8, rounding: RoundingRule) -> Result<Self> {
        let one = self.trim_fractional_zeros();
        let other = other.trim_fractional_zeros();
        let both = one.scale.max(other.scale);
        let number = one
            .digits_at_scale(both)
            .checked_mul(power_of_ten(scale.into())?)
            .ok_or_else(overflow_error)?;
        Self::from_i256_rounded(
            divide_rounded(number, other.digits_at_scale(both), rounding)?,
            scale.into(),
            scale,
            rounding,
        )
    }

    pub(crate) fn modulo(self, other: Self) -> Result<Self> {
        let scale = self.scale.max(other.scale);
        let rest = self
            .digits_at_scale(scale)
            .checked_rem(other.digits_at_scale(scale))
            .ok_or_else(division_by_zero)?;
        Self::from_i256_rounded(rest, scale.into(), scale, RoundingRule::Nearest)
    }

    pub(crate) fn compare(self, other: Self) -> Ordering {
        let scale = self.scale.max(other.scale);
        self.digits_at_scale(scale).cmp(&other.digits_at_scale(scale))
    }

    /// Returns the nearest `f64`.
    pub(crate) fn to_f64(self) -> f64 {
        // Both operands are exact, so the quotient is correctly rounded.
        if self.digits.unsigned_abs() < 1 << f64::MANTISSA_DIGITS && self.scale <= 22 {
            return self.digits as f64 / 10_f64.powi(self.scale.into());
        }
        self.to_string().parse().unwrap_or(f64::NAN)
    }

    /// Converts a float, keeping `digits` significant digits as PostgreSQL does.
    pub(crate) fn from_float(number: f64, digits: u32) -> Result<Self> {
        let decimals = digits as usize - 1;
        Ok(Self::parse_with_max_scale(&format!("{number:.decimals$e}"), Some(QUOTIENT_SCALE))?
            .trim_fractional_zeros())
    }

    /// Parses a number, keeping the scale that it is written with.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Self::parse_with_max_scale(text, None)
    }

    /// Parses a number such as `-1.50` or `2e-3`. If it has more than `scale_max` decimal places,
    /// it is rounded to that many.
    fn parse_with_max_scale(text: &str, scale_max: Option<u8>) -> Result<Self> {
        let invalid = || {
            let message =
                format!("invalid input syntax for type numeric: {}", quote_for_error(text));
            pg_error(INVALID_TEXT, message)
        };

        // The only floats that are written without a digit are NaN and the infinities.
        let trimmed = text.trim_ascii();
        let is_nan_or_infinity = trimmed.parse::<f64>().is_ok()
            && !trimmed.contains(|letter: char| letter.is_ascii_digit());
        if is_nan_or_infinity {
            return Err(unsupported(format!("{trimmed} as numeric; cast it to double precision")));
        }

        // The syntax is `[sign] whole [. decimals] [e exponent]`.
        let (mantissa, exponent_text) = trimmed.split_once(['e', 'E']).unwrap_or((trimmed, "0"));
        let exponent: i32 = exponent_text.parse().map_err(|_| invalid())?;
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, decimals) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        if whole.is_empty() && decimals.is_empty() {
            return Err(invalid());
        }

        // The digits on both sides of the point form one integer.
        let mut digits = i256::ZERO;
        for letter in whole.chars().chain(decimals.chars()) {
            let digit = letter.to_digit(10).ok_or_else(invalid)?;
            let shifted = digits.checked_mul(i256::from_i128(10)).ok_or_else(overflow_error)?;
            digits =
                shifted.checked_add(i256::from_i128(digit.into())).ok_or_else(overflow_error)?;
        }

        // The value is `digits / 10^written_scale`. An exponent can make that scale negative, as in
        // `2e3`, but a stored scale lies between 0 and the limit. `from_i256_rounded` converts the
        // digits from the written scale to the stored one.
        let written_scale = decimals.len() as i64 - i64::from(exponent);
        let scale_limit = scale_max.map_or(i64::MAX, i64::from);
        let clamped_scale = written_scale.clamp(0, scale_limit);
        let scale = match u8::try_from(clamped_scale) {
            Ok(scale) if scale <= DIGITS_MAX => scale,
            _ => return Err(overflow_error()),
        };

        let magnitude =
            Self::from_i256_rounded(digits, written_scale, scale, RoundingRule::Nearest)?;
        Ok(if mantissa.starts_with('-') { magnitude.negate() } else { magnitude })
    }
}

impl From<i64> for Decimal {
    fn from(whole: i64) -> Self {
        Self { digits: whole.into(), scale: 0 }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.digits < 0 { "-" } else { "" };
        let scale = usize::from(self.scale);
        let digits = format!("{:01$}", self.digits.unsigned_abs(), scale + 1);
        let (whole, decimals) = digits.split_at(digits.len() - scale);
        write!(f, "{sign}{whole}{}{decimals}", if scale > 0 { "." } else { "" })
    }
}
