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
            let item_type = kind.element_type().unwrap_or(kind);
            format_array(items, item_type, zone)?
        }
    }))
}

/// Formats an array as a literal such as `{a,"b, c",NULL}`.
fn format_array(items: &[PgValue<'_>], item_type: &PgType, zone: PgTimeZone) -> Result<String> {
    let mut elements = Vec::new();
    for item in items {
        let text = format(item, item_type, zone)?;
        let element = match item {
            PgValue::Null => "NULL".to_owned(),
            PgValue::List(_) => text.into_owned(),
            // Without quotes, this string would be read back as NULL.
            _ if text.eq_ignore_ascii_case("null") => format!("\"{text}\""),
            _ => quote_element_if_needed(&text, "{}", |text| {
                text.replace('\\', "\\\\").replace('"', "\\\"")
            }),
        };
        elements.push(element);
    }
    Ok(format!("{{{}}}", elements.join(",")))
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
    let invalid = || invalid_input_error(text, kind);

    Ok(match kind {
        PgType::Unknown | PgType::Text => text.into(),
        PgType::Bool => parse_bool(trimmed).ok_or_else(invalid)?.into(),
        PgType::Int2 | PgType::Int4 | PgType::Oid | PgType::Int8 => {
            parse_integer(text, kind)?.into()
        }
        PgType::Numeric(_) => Decimal::parse(text)?.into(),
        PgType::Float4 | PgType::Float8 => parse_float(text, kind)?.into(),
        PgType::Json => json::validate(text)?.into(),
        PgType::Jsonb => json::normalize_as_jsonb(text)?.into(),
        PgType::Bytea => {
            // The hex format begins with `\x`. Any other input has the escape format.
            let bytes = match text.strip_prefix("\\x") {
                Some(digits) => hex::decode(digits.replace(is_pg_whitespace, "")).ok(),
                None => unescape_bytea(text),
            };
            bytes.ok_or_else(invalid)?.into()
        }
        // A date is held in days, and the other times in microseconds.
        PgType::Date => (time::parse(text, kind, zone, now)? / DAY).into(),
        PgType::Time | PgType::Timestamp | PgType::Timestamptz => {
            time::parse(text, kind, zone, now)?.into()
        }
        PgType::Interval => PgInterval::parse(text)?.into(),
        PgType::Record => return Err(unsupported("record values in text format as input")),
        PgType::List(item_type) => {
            let mut items = Vec::new();
            for element in split_array_literal(trimmed)? {
                let item = match element {
                    Some(item_text) => parse(&item_text, item_type, zone, now)?.into_owned(),
                    None => PgValue::Null,
                };
                items.push(item);
            }
            PgValue::List(items)
        }
    })
}

/// Parses a 64-bit integer. `kind` is the type that error messages name.
fn parse_integer(text: &str, kind: &PgType) -> Result<i64> {
    let trimmed = text.trim_matches(is_pg_whitespace);
    trimmed.parse::<i64>().map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => input_range_error(text, kind),
        _ => invalid_input_error(text, kind),
    })
}

/// Parses a 64-bit float. `kind` is the type that error messages name.
fn parse_float(text: &str, kind: &PgType) -> Result<f64> {
    let trimmed = text.trim_matches(is_pg_whitespace);
    let number: f64 = trimmed.parse().map_err(|_| invalid_input_error(text, kind))?;

    // Rust turns an overflow into infinity and an underflow into zero. PostgreSQL refuses both.
    let mantissa = trimmed.split(['e', 'E']).next().unwrap_or_default();
    let has_nonzero_digit = mantissa.contains(|digit| ('1'..='9').contains(&digit));
    if has_nonzero_digit && (number.is_infinite() || number == 0.0) {
        return Err(input_range_error(text, kind));
    }
    Ok(number)
}

/// Returns the error for a number that does not fit the type `kind`.
fn input_range_error(text: &str, kind: &PgType) -> DataFusionError {
    let message = format!("value {} is out of range for type {kind}", quote_for_error(text));
    pg_error(OUT_OF_RANGE, message)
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

/// Splits an array literal such as `{a,"b, c",NULL}` into its elements. NULL becomes `None`.
fn split_array_literal(text: &str) -> Result<Vec<Option<String>>> {
    let malformed =
        || pg_error(INVALID_TEXT, format!("malformed array literal: {}", quote_for_error(text)));

    let after_brace = text.strip_prefix('{').ok_or_else(malformed)?;
    let between_braces = after_brace.strip_suffix('}').ok_or_else(malformed)?;
    let mut unparsed = between_braces.trim_start_matches(is_pg_whitespace);
    if unparsed.starts_with('{') {
        return Err(unsupported("arrays of several dimensions"));
    }

    let mut items = Vec::new();
    while !unparsed.is_empty() {
        let (item, after_item) = split_first_array_element(unparsed).ok_or_else(malformed)?;
        items.push(item);
        if after_item.is_empty() {
            break;
        }

        // Any further text must be a comma and another element. A trailing comma is not allowed.
        let after_comma = after_item.strip_prefix(',').ok_or_else(malformed)?;
        unparsed = after_comma.trim_start_matches(is_pg_whitespace);
        if unparsed.is_empty() {
            return Err(malformed());
        }
    }

    Ok(items)
}

/// Splits the first element from the inside of an array literal, such as `a, "b c", NULL`.
///
/// Returns the element and the text after it, which starts at the comma if there is one. The
/// element is `None` for an unquoted `NULL`. The whole result is `None` if the element is
/// malformed.
fn split_first_array_element(text: &str) -> Option<(Option<String>, &str)> {
    let is_quoted = text.starts_with('"');
    let mut letters = text.strip_prefix('"').unwrap_or(text).chars();
    let mut item = String::new();
    // The length of `item` without trailing whitespace, which is significant only inside quotes.
    let mut trimmed_len = 0;
    let mut has_escape = false;

    loop {
        let unread = letters.as_str();
        match letters.next() {
            // A quoted element ends at its closing quote.
            Some('"') if is_quoted => {
                let after_item = letters.as_str().trim_start_matches(is_pg_whitespace);
                return Some((Some(item), after_item));
            }
            // An unquoted element ends at a comma or with the text, and must not be empty.
            None | Some(',') if !is_quoted && trimmed_len > 0 => {
                item.truncate(trimmed_len);
                let is_null = !has_escape && item.eq_ignore_ascii_case("null");
                let element = if is_null { None } else { Some(item) };
                return Some((element, unread));
            }
            // The closing quote is missing, or the element is empty.
            None => return None,
            // These characters must be quoted or escaped.
            Some('"' | '{' | '}' | ',') if !is_quoted => return None,
            // Whitespace may turn out to be trailing, so `trimmed_len` does not advance yet.
            Some(blank) if is_pg_whitespace(blank) => item.push(blank),
            // A backslash makes the next character literal.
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
