//! String and `bytea` functions and operators.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use datafusion::error::{DataFusionError, Result};
use writ_model::sqlstate::{SqlState, TOO_LARGE};

use super::{CallArgs, FunctionEntry, native, ok, per_row};
use crate::error::{INVALID_VALUE, pg_error, quote_for_error, unsupported};
use crate::values::{PgType, PgValue, binary, casts, text};

/// The number of characters in a line of base64 output.
const BASE64_LINE_CHARS: usize = 76;
/// Keywords that must be quoted when used as identifiers.
const KEYWORDS: &str = include_str!("keywords.txt");

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("cast of(any) same", cast_arg_to_return_type),
    per_row("cast longer(any) same", cast_arg_to_return_type).with_growing_result(),
    per_row("||(text, text) text", concat_args).with_growing_result(),
    per_row("||(text, any) text", concat_args).with_growing_result(),
    per_row("||(any, text) text", concat_args).with_growing_result(),
    per_row("||(bytea, bytea) bytea", |a| {
        a.check_size_and_cancel(a.bytes(0).len() + a.bytes(1).len())
            .and_then(|()| ok([a.bytes(0), a.bytes(1)].concat()))
    })
    .with_growing_result(),
    per_row("concat(any, any...) text", |a| ok(a.join_strings(format_non_null_args(a, 0), "")?))
        .non_strict()
        .with_growing_result(),
    per_row("concat_ws(text, any, any...) text", |a| {
        ok(a.non_null_value(0)
            .map(|_| a.join_strings(format_non_null_args(a, 1), a.text(0)))
            .transpose()?)
    })
    .non_strict()
    .with_growing_result(),
    per_row("format(text, any...) text", format).non_strict().with_growing_result(),
    native("length|char_length|character_length(text) int4", "character_length"),
    native("octet_length(text) int4", "octet_length"),
    native("bit_length(text) int4", "bit_length"),
    per_row("length|octet_length(bytea) int4", |a| ok(a.bytes(0).len())),
    per_row("bit_length(bytea) int4", |a| ok(a.bytes(0).len() * 8)),
    per_row("lower(text) text", |a| {
        ok(if a.text(0).is_ascii() {
            a.text(0).to_ascii_lowercase()
        } else {
            a.text(0).chars().map(lower_char).collect()
        })
    }),
    per_row("upper(text) text", |a| {
        ok(if a.text(0).is_ascii() {
            a.text(0).to_ascii_uppercase()
        } else {
            a.text(0).chars().map(upper_char).collect()
        })
    }),
    per_row("initcap(text) text", |a| {
        let cased = |inside: &mut bool, letter: char| {
            Some(if std::mem::replace(inside, letter.is_alphanumeric()) {
                lower_char(letter)
            } else {
                upper_char(letter)
            })
        };
        ok(a.text(0).chars().scan(false, cased).collect::<String>())
    }),
    native("btrim(text) text", "btrim"),
    native("ltrim(text) text", "ltrim"),
    native("rtrim(text) text", "rtrim"),
    per_row("btrim|ltrim|rtrim(text, text) text", trim_chars),
    native("left(text, int4) text", "left"),
    native("right(text, int4) text", "right"),
    native("strpos|position(text, text) int4", "strpos"),
    native("^@ starts_with(text, text) bool", "starts_with"),
    native("reverse(text) text", "reverse"),
    native("translate(text, text, text) text", "translate"),
    native("ascii(text) int4", "ascii"),
    native("md5(text) text", "md5"),
    native("md5(bytea) text", "md5"),
    native("sha224(bytea) bytea", "sha224"),
    native("sha256(bytea) bytea", "sha256"),
    native("sha384(bytea) bytea", "sha384"),
    native("sha512(bytea) bytea", "sha512"),
    native("to_char(STAMP, text) text", "to_char"),
    native("to_char(numeric, text) text", "to_char"),
    native("to_char(INT, text) text", "to_char"),
    native("to_char(float8, text) text", "to_char"),
    per_row("substr|substring(text, int4) text", |a| {
        ok(substring_by_char_range(a.text(0), substring_range(a)?))
    }),
    per_row("substr|substring(text, int4, int4) text", |a| {
        ok(substring_by_char_range(a.text(0), substring_range(a)?))
    }),
    per_row("substr|substring(bytea, int4) bytea", bytea_substring),
    per_row("substr|substring(bytea, int4, int4) bytea", bytea_substring),
    per_row("overlay(text, text, int4) text", overlay).with_growing_result(),
    per_row("overlay(text, text, int4, int4) text", overlay).with_growing_result(),
    per_row("split_part(text, text, int4) text", split_part),
    per_row("replace(text, text, text) text", |a| match a.text(1) {
        "" => ok(a.text(0)),
        old => ok(a.join_strings(a.text(0).split(old).map(Ok), a.text(2))?),
    })
    .with_growing_result(),
    per_row("repeat(text, int4) text", |a| {
        a.check_size_and_cancel(a.text(0).len().saturating_mul(clamp_to_usize(a.int(1))))
            .and_then(|()| ok(a.text(0).repeat(clamp_to_usize(a.int(1)))))
    })
    .with_growing_result(),
    per_row("lpad|rpad(text, int4) text", pad_string).with_growing_result(),
    per_row("lpad|rpad(text, int4, text) text", pad_string).with_growing_result(),
    per_row("chr(int4) text", |a| match u32::try_from(a.int(0)).map(char::from_u32) {
        Err(_) => Err(pg_error(INVALID_VALUE, "character number must be positive")),
        Ok(None | Some('\0')) => {
            Err(pg_error(TOO_LARGE, format!("requested character not valid: {}", a.int(0))))
        }
        Ok(Some(letter)) => ok(letter.to_string()),
    }),
    per_row("to_hex(int4) text", |a| ok(format!("{:x}", a.int(0) as i32))),
    per_row("to_hex(int8) text", |a| ok(format!("{:x}", a.int(0)))),
    per_row("quote_ident(text) text", |a| ok(quote_ident(a.text(0)))).with_growing_result(),
    per_row("quote_literal(any) text", |a| ok(quote_literal(arg_as_text(a, 0)?.text())))
        .with_growing_result(),
    per_row("quote_nullable(any) text", |a| {
        if a.value(0).is_null() { ok("NULL") } else { ok(quote_literal(arg_as_text(a, 0)?.text())) }
    })
    .non_strict()
    .with_growing_result(),
    per_row("encode(bytea, text) text", encode_bytea_as_text).with_growing_result(),
    per_row("decode(text, text) bytea", decode_text_to_bytea),
    per_row("convert_to(text, text) bytea", |a| {
        require_utf8_encoding_arg(a).and_then(|()| ok(a.bytes(0)))
    }),
    per_row("convert_from(bytea, text) text", |a| {
        require_utf8_encoding_arg(a).and_then(|()| ok(binary::decode_utf8(a.bytes(0))?))
    }),
    per_row("get_byte(bytea, int4) int4", |a| {
        match usize::try_from(a.int(1)).ok().and_then(|at| a.bytes(0).get(at)) {
            Some(byte) => ok(i32::from(*byte)),
            None => {
                Err(pg_error(SqlState("2202E"), format!("index {} out of valid range", a.int(1))))
            }
        }
    }),
];

fn cast_arg_to_return_type<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    casts::cast(a.value(0), a.arg_type(0), a.return_type(), a.zone(), None)
}

/// Trims a set of characters. DataFusion's version scans the whole set for each character of the
/// input.
fn trim_chars<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let letters: BTreeSet<char> = a.text(1).chars().collect();
    let goes = |letter| letters.contains(&letter);
    ok(match a.function_name() {
        "ltrim" => a.text(0).trim_start_matches(goes),
        "rtrim" => a.text(0).trim_end_matches(goes),
        _ => a.text(0).trim_matches(goes),
    })
}

fn arg_as_text<'a>(a: &'a CallArgs<'a>, at: usize) -> Result<PgValue<'a>> {
    casts::cast(a.value(at), a.arg_type(at), &PgType::Text, a.zone(), None)
}

fn concat_args<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    ok(a.join_strings(
        [Ok(arg_as_text(a, 0)?.text()), Ok(arg_as_text(a, 1)?.text())].into_iter(),
        "",
    )?)
}

/// Formats the non-NULL arguments, starting at index `from`.
fn format_non_null_args<'a>(
    a: &'a CallArgs<'a>,
    from: usize,
) -> impl Iterator<Item = Result<Cow<'a, str>>> {
    (from..a.values.len())
        .filter_map(|at| Some(text::format(a.non_null_value(at)?, a.arg_type(at), a.zone())))
}

/// Converts one character to upper case. A character that would expand, such as `ß`, is unchanged.
fn upper_char(letter: char) -> char {
    let mut all = letter.to_uppercase();
    if all.len() == 1 { all.next().unwrap_or(letter) } else { letter }
}

fn lower_char(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

/// Converts to `usize`, clamping negative numbers to zero.
pub(super) fn clamp_to_usize(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// Returns the substring for a 0-based range of characters.
fn substring_by_char_range(text: &str, places: std::ops::Range<usize>) -> &str {
    let byte = |text: &str, place| text.char_indices().nth(place).map_or(text.len(), |(at, _)| at);
    let rest = &text[byte(text, places.start)..];
    &rest[..byte(rest, places.len())]
}

fn negative_length_error<T>() -> Result<T> {
    Err(pg_error(SqlState("22011"), "negative substring length not allowed"))
}

fn substring_range(a: &CallArgs<'_>) -> Result<std::ops::Range<usize>> {
    match a.non_null_value(2).map(PgValue::int) {
        Some(..0) => negative_length_error(),
        length => Ok(clamp_to_usize(a.int(1) - 1)
            ..length.map_or(usize::MAX, |length| clamp_to_usize(a.int(1) - 1 + length))),
    }
}

fn bytea_substring<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let bytes = a.bytes(0);
    let span = substring_range(a)?;
    ok(bytes.get(span.start..span.end.min(bytes.len())).unwrap_or_default())
}

fn overlay<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    let new = a.text(1);
    let from = a.int(2) - 1;
    if from < 0 {
        return negative_length_error();
    }
    let length = a.non_null_value(3).map_or(new.chars().count() as i64, PgValue::int);
    ok([
        substring_by_char_range(text, 0..clamp_to_usize(from)),
        new,
        substring_by_char_range(text, clamp_to_usize(from + length)..usize::MAX),
    ]
    .concat())
}

fn split_part<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    let between = a.text(1);
    ok(match a.int(2) {
        0 => return Err(pg_error(INVALID_VALUE, "field position must not be zero")),
        1 | -1 if between.is_empty() => Some(text),
        _ if between.is_empty() => None,
        place @ 1.. => text.split(between).nth(clamp_to_usize(place - 1)),
        place => usize::try_from(text.split(between).count() as i64 + place)
            .ok()
            .and_then(|place| text.split(between).nth(place)),
    }
    .unwrap_or_default())
}

fn pad_string<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let length = clamp_to_usize(a.int(1));
    a.check_size_and_cancel(length)?;
    let text = substring_by_char_range(a.text(0), 0..length);
    let fill = a.non_null_value(2).map_or(" ", PgValue::text);
    let fill: String = fill.chars().cycle().take(length - text.chars().count()).collect();
    ok(if a.function_name() == "lpad" { fill + text } else { text.to_owned() + &fill })
}

/// Quotes an identifier if SQL requires it.
pub fn quote_ident(text: &str) -> String {
    let is_plain = text.starts_with(|letter: char| letter.is_ascii_lowercase() || letter == '_')
        && text
            .bytes()
            .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == b'_');
    if is_plain && !KEYWORDS.split_ascii_whitespace().any(|word| word == text) {
        text.to_owned()
    } else {
        format!("\"{}\"", text.replace('"', "\"\""))
    }
}

fn quote_literal(text: &str) -> String {
    format!(
        "{}'{}'",
        if text.contains('\\') { "E" } else { "" },
        text.replace('\\', "\\\\").replace('\'', "''")
    )
}

/// Implements `format()`, with specifiers of the form `%[position$][-][width]` followed by `s`, `I`
/// or `L`.
fn format<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let Some(pattern) = args.non_null_value(0) else { return Ok(PgValue::Null) };

    let mut remaining = pattern.text();
    let mut out = String::new();
    let mut arg_index: usize = 0;
    while let Some((literal, specifier)) = remaining.split_once('%') {
        out.push_str(literal);
        let (options, type_letter, after_specifier) = split_format_specifier(specifier)?;
        remaining = after_specifier;

        // `%%` is a percent sign.
        if type_letter == '%' && options.is_empty() {
            out.push('%');
            continue;
        }

        // An explicit position selects the argument. Otherwise, the next one is used.
        let width = if let Some((position, width)) = options.split_once('$') {
            arg_index =
                position.parse().map_err(|_| format_call_error("invalid argument position"))?;
            width
        } else {
            arg_index += 1;
            options
        };

        let formatted = format_argument(args, arg_index, type_letter)?;
        append_padded(args, &mut out, &formatted, width)?;
    }

    ok(out + remaining)
}

/// Splits the text after a `%` into the specifier's options, its type letter, and the rest.
fn split_format_specifier(specifier: &str) -> Result<(&str, char, &str)> {
    let options_len = specifier
        .find(|letter: char| !letter.is_ascii_digit() && !"$-".contains(letter))
        .ok_or_else(|| format_call_error("unterminated specifier"))?;
    let (options, tail) = specifier.split_at(options_len);
    let type_letter = tail.chars().next().unwrap_or('%');
    Ok((options, type_letter, &tail[type_letter.len_utf8()..]))
}

/// Formats an argument of `format()` as a string (`s`), an identifier (`I`) or a literal (`L`).
fn format_argument<'a>(args: &'a CallArgs<'a>, index: usize, type_letter: char) -> Result<String> {
    const NULL_VALUE_NOT_ALLOWED: SqlState = SqlState("22004");

    // Argument 0 is the pattern itself.
    let value = match args.values.get(index) {
        Some(value) if index > 0 => value,
        _ => return Err(format_call_error("too few arguments")),
    };

    let plain = text::format(value, args.arg_type(index), args.zone())?;
    match type_letter {
        's' => Ok(plain.into_owned()),
        'I' if value.is_null() => {
            let message = "null values cannot be formatted as an SQL identifier";
            Err(pg_error(NULL_VALUE_NOT_ALLOWED, message))
        }
        'I' => Ok(quote_ident(&plain)),
        'L' if value.is_null() => Ok("NULL".to_owned()),
        'L' => Ok(quote_literal(&plain)),
        '*' => Err(unsupported("* in format()")),
        _ => Err(format_call_error("unrecognized type specifier")),
    }
}

/// Appends `value` to `out`, padded to the `width` of a specifier. A leading `-` aligns it left.
fn append_padded(args: &CallArgs<'_>, out: &mut String, value: &str, width: &str) -> Result<()> {
    // The leading zero makes an absent width parse as 0.
    let width_digits = format!("0{}", width.trim_start_matches('-'));
    let chars_min: usize = width_digits.parse().map_err(|_| format_call_error("invalid width"))?;
    args.check_size_and_cancel(chars_min.saturating_add(out.len() + value.len()))?;

    let padding = " ".repeat(chars_min.saturating_sub(value.chars().count()));
    if width.starts_with('-') {
        out.extend([value, padding.as_str()]);
    } else {
        out.extend([padding.as_str(), value]);
    }
    Ok(())
}

/// Returns the error for an invalid call of `format()`.
fn format_call_error(problem: &str) -> DataFusionError {
    pg_error(INVALID_VALUE, format!("{problem} for format()"))
}

fn unknown_encoding_error<T>(name: &str) -> Result<T> {
    Err(pg_error(INVALID_VALUE, format!("unrecognized encoding: {}", quote_for_error(name))))
}

fn encode_bytea_as_text<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    a.check_size_and_cancel(a.bytes(0).len())?;
    let escaped = |byte: &u8| match byte {
        b'\\' => "\\\\".to_owned(),
        0 | 128.. => format!("\\{byte:03o}"),
        _ => char::from(*byte).to_string(),
    };
    let line = |bytes: &[u8]| {
        BASE64_STANDARD.encode(bytes)
            + if bytes.len() == BASE64_LINE_CHARS / 4 * 3 { "\n" } else { "" }
    };
    match a.text(1).to_ascii_lowercase().as_str() {
        "hex" => ok(hex::encode(a.bytes(0))),
        "base64" => ok(a.bytes(0).chunks(BASE64_LINE_CHARS / 4 * 3).map(line).collect::<String>()),
        "escape" => ok(a.bytes(0).iter().map(escaped).collect::<String>()),
        other => unknown_encoding_error(other),
    }
}

fn decode_text_to_bytea<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let letters = || a.text(0).replace([' ', '\n', '\r', '\t'], "");
    let bytes = match a.text(1).to_ascii_lowercase().as_str() {
        "hex" => hex::decode(letters()).ok(),
        "base64" => BASE64_STANDARD.decode(letters()).ok(),
        "escape" => text::unescape_bytea(a.text(0)),
        other => return unknown_encoding_error(other),
    };
    ok(bytes.ok_or_else(|| {
        pg_error(
            INVALID_VALUE,
            format!("invalid {} data: {}", a.text(1), quote_for_error(a.text(0))),
        )
    })?)
}

fn require_utf8_encoding_arg(a: &CallArgs<'_>) -> Result<()> {
    let is_it = ["utf8", "utf-8"].iter().any(|name| name.eq_ignore_ascii_case(a.text(1)));
    if is_it { Ok(()) } else { Err(unsupported("encodings other than UTF8")) }
}
