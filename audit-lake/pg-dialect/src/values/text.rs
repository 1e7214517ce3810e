//! PostgreSQL's text format for values.

use std::borrow::Cow;
use std::fmt::{Display, LowerExp};
use std::num::IntErrorKind;

use datafusion::error::{DataFusionError, Result};

use super::decimal::QUOTIENT_SCALE;
use super::time::{self, DAY};
use super::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, json};
use crate::error::{INVALID_TEXT, OUT_OF_RANGE, pg_error, quote_for_error, unsupported};

/// Formats a value. NULL becomes an empty string.
pub fn format<'v>(value: &'v PgValue<'_>, kind: &PgType, zone: PgTimeZone) -> Result<Cow<'v, str>> {
    Ok(Cow::Owned(match (value, kind) {
        (PgValue::Null | PgValue::Text(_), _) => return Ok(value.text().into()),
        (PgValue::Bool(truth), _) => return Ok(if *truth { "t" } else { "f" }.into()),
        (PgValue::Int(days), PgType::Date) => time::format_date(days.saturating_mul(DAY))?,
        (PgValue::Int(micros), PgType::Time) => time::format_time(micros.unsigned_abs()),
        (PgValue::Int(micros), PgType::Timestamp) => time::format_timestamp(*micros, None)?,
        (PgValue::Int(micros), PgType::Timestamptz) => time::format_timestamp(*micros, Some(zone))?,
        (PgValue::Int(whole), _) => whole.to_string(),
        (PgValue::Numeric(number), _) => trim_quotient_zeros(*number).to_string(),
        (PgValue::Float(number), PgType::Float4) => format_float(*number as f32, f32::DIGITS),
        (PgValue::Float(number), _) => format_float(*number, f64::DIGITS),
        (PgValue::Bytes(bytes), _) => format!("\\x{}", hex::encode(bytes)),
        (PgValue::Interval(interval), _) => interval.to_string(),
        (PgValue::List(items), _) => {
            let item = |item: &PgValue<'_>| {
                let text = format(item, kind.element_type().unwrap_or(kind), zone)?;
                Ok(match item {
                    PgValue::Null => "NULL".to_owned(),
                    PgValue::List(_) => text.into_owned(),
                    _ if text.eq_ignore_ascii_case("null") => format!("\"{text}\""),
                    _ => quote_element_if_needed(&text, "{}", |text| {
                        text.replace('\\', "\\\\").replace('"', "\\\"")
                    }),
                })
            };
            format!("{{{}}}", items.iter().map(item).collect::<Result<Vec<_>>>()?.join(","))
        }
    }))
}

/// Removes the trailing zeros that only pad a quotient to its fixed scale.
pub(super) fn trim_quotient_zeros(number: Decimal) -> Decimal {
    if number.scale == QUOTIENT_SCALE { number.trim_fractional_zeros() } else { number }
}

pub(super) fn format_record(fields: &[(&PgType, PgValue<'_>)], zone: PgTimeZone) -> Result<String> {
    let field = |(kind, value): &(&PgType, PgValue<'_>)| match value {
        PgValue::Null => Ok(String::new()),
        _ => Ok(quote_element_if_needed(&format(value, kind, zone)?, "()", |text| {
            text.replace('\\', "\\\\").replace('"', "\"\"")
        })),
    };
    Ok(format!("({})", fields.iter().map(field).collect::<Result<Vec<_>>>()?.join(",")))
}

fn is_pg_whitespace(letter: char) -> bool {
    letter.is_ascii_whitespace() || letter == '\u{b}'
}

/// Quotes an array element or record field if it would otherwise not be parsed as a single item.
fn quote_element_if_needed(text: &str, brackets: &str, escaped: fn(&str) -> String) -> String {
    let is_special =
        |letter| is_pg_whitespace(letter) || "\"\\,".contains(letter) || brackets.contains(letter);
    if text.is_empty() || text.contains(is_special) {
        format!("\"{}\"", escaped(text))
    } else {
        text.to_owned()
    }
}

/// Formats a float with the fewest digits that round-trip. Uses an exponent if it is small or has
/// more than `digits` digits before the point.
fn format_float(number: impl Display + LowerExp, digits: u32) -> String {
    let short = format!("{number:e}");
    let Some((mantissa, exponent)) = short.split_once('e') else {
        return short.replace("inf", "Infinity");
    };
    match exponent.parse::<i64>() {
        Ok(exponent) if !(-4..i64::from(digits)).contains(&exponent) => {
            format!("{mantissa}e{exponent:+03}")
        }
        _ => number.to_string(),
    }
}

pub(super) fn invalid_input_error(text: &str, kind: &PgType) -> DataFusionError {
    pg_error(
        INVALID_TEXT,
        format!("invalid input syntax for type {kind}: {}", quote_for_error(text)),
    )
}

/// Parses a value. `now` is the current time for `'now'` and `'today'`, if known.
pub fn parse<'t>(
    text: &'t str,
    kind: &PgType,
    zone: PgTimeZone,
    now: Option<i64>,
) -> Result<PgValue<'t>> {
    let trimmed = text.trim_matches(is_pg_whitespace);
    let too_large = || {
        pg_error(
            OUT_OF_RANGE,
            format!("value {} is out of range for type {kind}", quote_for_error(text)),
        )
    };

    Ok(match kind {
        PgType::Unknown | PgType::Text => text.into(),
        PgType::Bool => parse_bool(trimmed).ok_or_else(|| invalid_input_error(text, kind))?.into(),
        PgType::Int2 | PgType::Int4 | PgType::Oid | PgType::Int8 => match trimmed.parse::<i64>() {
            Ok(whole) => whole.into(),
            Err(error)
                if matches!(
                    error.kind(),
                    IntErrorKind::PosOverflow | IntErrorKind::NegOverflow
                ) =>
            {
                return Err(too_large());
            }
            Err(_) => return Err(invalid_input_error(text, kind)),
        },
        PgType::Numeric(_) => Decimal::parse(text)?.into(),
        PgType::Float4 | PgType::Float8 => {
            let number: f64 = trimmed.parse().map_err(|_| invalid_input_error(text, kind))?;
            let has_digits = trimmed
                .split(['e', 'E'])
                .next()
                .is_some_and(|digits| digits.contains(|digit| ('1'..='9').contains(&digit)));
            if has_digits && (number.is_infinite() || number == 0.0) {
                return Err(too_large());
            }
            number.into()
        }
        PgType::Json => json::validate(text)?.into(),
        PgType::Jsonb => json::normalize_as_jsonb(text)?.into(),
        PgType::Bytea => match text.strip_prefix("\\x") {
            Some(digits) => hex::decode(digits.replace(is_pg_whitespace, "")).ok(),
            None => unescape_bytea(text),
        }
        .ok_or_else(|| invalid_input_error(text, kind))?
        .into(),
        PgType::Date => (time::parse(text, kind, zone, now)? / DAY).into(),
        PgType::Time | PgType::Timestamp | PgType::Timestamptz => {
            time::parse(text, kind, zone, now)?.into()
        }
        PgType::Interval => PgInterval::parse(text)?.into(),
        PgType::Record => return Err(unsupported("record values in text format as input")),
        PgType::List(of) => {
            let item = |item: Option<String>| {
                item.map_or(Ok(PgValue::Null), |item| Ok(parse(&item, of, zone, now)?.into_owned()))
            };
            split_array_literal(trimmed)?.into_iter().map(item).collect::<Result<_>>()?
        }
    })
}

/// Parses a boolean: an unambiguous prefix of `true`, `yes`, `on`, `1` or their opposites.
pub fn parse_bool(text: &str) -> Option<bool> {
    let text = text.to_ascii_lowercase();
    let says = |words: [&str; 4]| words.iter().any(|word| word.starts_with(&text));
    let yes = says(["true", "yes", "on", "1"]);
    let no = says(["false", "no", "off", "0"]);
    (yes != no).then_some(yes)
}

/// Decodes the `bytea` escape format, where `\\` and `\ooo` are the only escapes.
pub(crate) fn unescape_bytea(mut text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some((before, after)) = text.split_once('\\') {
        bytes.extend(before.bytes());
        let (byte, rest) = match after.strip_prefix('\\') {
            Some(rest) => (b'\\', rest),
            None => (u8::from_str_radix(after.get(..3)?, 8).ok()?, &after[3..]),
        };
        bytes.push(byte);
        text = rest;
    }
    bytes.extend(text.bytes());
    Some(bytes)
}

/// Splits an array literal such as `{a,"b, c",NULL}` into its elements.
fn split_array_literal(text: &str) -> Result<Vec<Option<String>>> {
    let malformed =
        || pg_error(INVALID_TEXT, format!("malformed array literal: {}", quote_for_error(text)));
    let inside =
        text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).ok_or_else(malformed)?;
    let mut rest = inside.trim_start_matches(is_pg_whitespace);
    if rest.starts_with('{') {
        return Err(unsupported("arrays of several dimensions"));
    }

    let mut items = Vec::new();
    while !rest.is_empty() {
        let (item, after_item) = split_first_array_element(rest).ok_or_else(malformed)?;
        items.push(item);
        if after_item.is_empty() {
            break;
        }

        let after_comma = after_item.strip_prefix(',').ok_or_else(malformed)?;
        rest = after_comma.trim_start_matches(is_pg_whitespace);
        if rest.is_empty() {
            return Err(malformed());
        }
    }

    Ok(items)
}

/// Returns the first element (`None` for NULL) and the text after it, unless it is malformed.
fn split_first_array_element(text: &str) -> Option<(Option<String>, &str)> {
    let is_quoted = text.starts_with('"');
    let mut letters = text.strip_prefix('"').unwrap_or(text).chars();
    let mut item = String::new();
    // Trailing whitespace is significant only inside quotes.
    let mut trimmed_len = 0;
    let mut has_escape = false;

    loop {
        let rest = letters.as_str();
        match letters.next() {
            Some('"') if is_quoted => {
                return Some((Some(item), letters.as_str().trim_start_matches(is_pg_whitespace)));
            }
            None | Some(',') if !is_quoted && trimmed_len > 0 => {
                item.truncate(trimmed_len);
                let is_null = !has_escape && item.eq_ignore_ascii_case("null");
                let element = if is_null { None } else { Some(item) };
                return Some((element, rest));
            }
            None => return None,
            Some('"' | '{' | '}' | ',') if !is_quoted => return None,
            Some(blank) if is_pg_whitespace(blank) => item.push(blank),
            Some('\\') => {
                has_escape = true;
                item.push(letters.next()?);
                trimmed_len = item.len();
            }
            Some(letter) => {
                item.push(letter);
                trimmed_len = item.len();
            }
        }
    }
}
