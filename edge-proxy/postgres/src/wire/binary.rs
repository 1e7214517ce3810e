//! Renders parameter values from PostgreSQL's binary formats as text.
//!
//! asyncpg, pgx and Npgsql bind every value in binary, and auditors and approvers need to read
//! those values. The formats are defined by each type's `…send` function in the PostgreSQL source.

use std::fmt::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

use time::{Date, Duration, PrimitiveDateTime, Time};

use crate::wire::frame::take_array;

/// The first OID of user-defined and extension types.
const FIRST_USER_OID: u32 = 16_384;
/// The Julian day of 2000-01-01, from which dates count.
const EPOCH_JULIAN_DAY: i32 = 2_451_545;
/// The maximum number of dimensions of an array.
const DIMENSIONS_MAX: usize = 6;

/// The OIDs of PostgreSQL's built-in types.
mod type_oid {
    pub(super) const BOOL: u32 = 16;
    pub(super) const INT8: u32 = 20;
    pub(super) const INT2: u32 = 21;
    pub(super) const INT4: u32 = 23;
    pub(super) const OID: u32 = 26;
    pub(super) const CIDR: u32 = 650;
    pub(super) const FLOAT4: u32 = 700;
    pub(super) const FLOAT8: u32 = 701;
    pub(super) const INET: u32 = 869;
    pub(super) const DATE: u32 = 1082;
    pub(super) const TIME: u32 = 1083;
    pub(super) const TIMESTAMP: u32 = 1114;
    pub(super) const TIMESTAMPTZ: u32 = 1184;
    pub(super) const INTERVAL: u32 = 1186;
    pub(super) const NUMERIC: u32 = 1700;
    pub(super) const UUID: u32 = 2950;
    pub(super) const JSONB: u32 = 3802;
    /// The types that are sent as text: `"char"`, name, text, json, xml, char and varchar.
    pub(super) const STRINGS: &[u32] = &[18, 19, 25, 114, 142, 1042, 1043];
    /// The array types that can be rendered.
    pub(super) const ARRAYS: &[u32] = &[
        199, 1000, 1003, 1005, 1007, 1009, 1014, 1015, 1016, 1021, 1022, 1028, 1041, 1115, 1182,
        1183, 1185, 1187, 1231, 2951, 3807,
    ];
}

/// Returns the value in PostgreSQL's text format, or `None` if the type is unknown or the bytes are
/// not a valid value of it.
pub(crate) fn to_text(oid: u32, bytes: &[u8]) -> Option<String> {
    let mut out = String::new();
    write_value(oid, bytes, &mut out)?;
    Some(out)
}

/// Appends the text form of a binary value of the type `oid`. Returns `None` if the type is unknown
/// or the value is invalid.
fn write_value(oid: u32, bytes: &[u8], out: &mut String) -> Option<()> {
    // The arms that return early call a helper, which appends the text itself.
    let written = match oid {
        type_oid::BOOL => out.write_str(if bytes == [0] { "f" } else { "t" }),
        type_oid::INT8 => write!(out, "{}", i64::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::INT2 => write!(out, "{}", i16::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::INT4 => write!(out, "{}", i32::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::OID => write!(out, "{}", u32::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::FLOAT4 => write!(out, "{}", f32::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::FLOAT8 => write!(out, "{}", f64::from_be_bytes(to_fixed_array(bytes)?)),
        type_oid::DATE => return write_date(i32::from_be_bytes(to_fixed_array(bytes)?), out),
        type_oid::TIME => {
            let micros = i64::from_be_bytes(to_fixed_array(bytes)?);
            write!(out, "{}", time_of_day(micros)?)
        }
        type_oid::TIMESTAMP | type_oid::TIMESTAMPTZ => {
            let micros = i64::from_be_bytes(to_fixed_array(bytes)?);
            let zone = if oid == type_oid::TIMESTAMPTZ { "+00" } else { "" };
            return write_timestamp(micros, zone, out);
        }
        type_oid::INTERVAL => {
            let mut rest = bytes;
            let micros = i64::from_be_bytes(take_array(&mut rest)?);
            let days = i32::from_be_bytes(take_array(&mut rest)?);
            let months = i32::from_be_bytes(to_fixed_array(rest)?);
            // ISO 8601 format, which PostgreSQL also accepts.
            let sign = if micros < 0 { "-" } else { "" };
            let micros = micros.unsigned_abs();
            let seconds = micros / 1_000_000;
            let fraction = micros % 1_000_000;
            write!(out, "P{months}M{days}DT{sign}{seconds}.{fraction:06}S")
        }
        type_oid::NUMERIC => return write_numeric(bytes, out),
        type_oid::UUID => return write_uuid(to_fixed_array(bytes)?, out),
        // The text of a `jsonb` value follows a version number, which is 1.
        type_oid::JSONB => return write_string(bytes.strip_prefix(&[1])?, out),
        type_oid::CIDR | type_oid::INET => return write_inet(bytes, out),
        _ if type_oid::STRINGS.contains(&oid) => return write_string(bytes, out),
        _ if type_oid::ARRAYS.contains(&oid) => return write_array(bytes, out),
        // The format of a user-defined type is unknown. Enums, citext and domains over text types
        // are sent as text, so the value is accepted if it looks like text.
        FIRST_USER_OID.. => {
            let text = std::str::from_utf8(bytes).ok()?;
            if text.contains(char::is_control) {
                return None;
            }
            out.push_str(text);
            Ok(())
        }
        _ => return None,
    };

    written.ok()
}

fn to_fixed_array<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}

fn write_string(bytes: &[u8], out: &mut String) -> Option<()> {
    out.push_str(std::str::from_utf8(bytes).ok()?);
    Some(())
}

fn write_date(days: i32, out: &mut String) -> Option<()> {
    match days {
        i32::MAX => out.push_str("infinity"),
        i32::MIN => out.push_str("-infinity"),
        days => {
            let date = Date::from_julian_day(days.checked_add(EPOCH_JULIAN_DAY)?).ok()?;
            write!(out, "{date}").ok()?;
        }
    }
    Some(())
}

fn time_of_day(micros: i64) -> Option<Time> {
    let day = Duration::microseconds(micros);
    (0 <= micros && day < Duration::DAY).then(|| Time::MIDNIGHT + day)
}

fn write_timestamp(micros: i64, zone: &str, out: &mut String) -> Option<()> {
    match micros {
        i64::MAX => out.push_str("infinity"),
        i64::MIN => out.push_str("-infinity"),
        micros => {
            let epoch = Date::from_julian_day(EPOCH_JULIAN_DAY).ok()?;
            let start = PrimitiveDateTime::new(epoch, Time::MIDNIGHT);
            let at = start.checked_add(Duration::microseconds(micros))?;
            let (hour, minute, second) = at.time().as_hms();
            write!(out, "{} {hour:02}:{minute:02}:{second:02}", at.date()).ok()?;
            if at.microsecond() > 0 {
                write!(out, ".{:06}", at.microsecond()).ok()?;
            }
            out.push_str(zone);
        }
    }
    Some(())
}

/// Renders a `numeric`. Its digits are in base 10,000, and the first is multiplied by 10,000 to the
/// power of `weight`.
fn write_numeric(bytes: &[u8], out: &mut String) -> Option<()> {
    const POSITIVE: u16 = 0;
    const NEGATIVE: u16 = 0x4000;
    const NAN: u16 = 0xC000;
    const INFINITY: u16 = 0xD000;
    const NEGATIVE_INFINITY: u16 = 0xF000;

    // The header has four 16-bit fields. `scale` is the number of decimal digits after the point.
    let mut unread = bytes;
    let digit_count = u16::from_be_bytes(take_array(&mut unread)?);
    let weight = i32::from(i16::from_be_bytes(take_array(&mut unread)?));
    let sign = u16::from_be_bytes(take_array(&mut unread)?);
    let scale = usize::from(u16::from_be_bytes(take_array(&mut unread)?));

    match sign {
        POSITIVE => {}
        NEGATIVE => out.push('-'),
        NAN => return write_string(b"NaN", out),
        INFINITY => return write_string(b"Infinity", out),
        NEGATIVE_INFINITY => return write_string(b"-Infinity", out),
        _ => return None,
    }

    if unread.len() != usize::from(digit_count) * 2 {
        return None;
    }
    let digits: Vec<u16> = unread.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
    // Returns the digit that is multiplied by 10,000 to the power of `place`. The digits that are
    // not stored are zero.
    let digit_at = |place: i32| {
        let index = usize::try_from(weight - place).ok();
        index.and_then(|index| digits.get(index)).copied().unwrap_or(0)
    };

    // Write the integer part. Each digit but the first is padded to four decimal digits.
    let highest_place = weight.max(0);
    write!(out, "{}", digit_at(highest_place)).ok()?;
    for place in (0..highest_place).rev() {
        write!(out, "{:04}", digit_at(place)).ok()?;
    }

    // Write the fraction in groups of four decimal digits, and cut it to the scale.
    if scale > 0 {
        let groups = i32::try_from(scale.div_ceil(4)).ok()?;
        let mut fraction = String::new();
        for place in 1..=groups {
            write!(fraction, "{:04}", digit_at(-place)).ok()?;
        }
        write!(out, ".{}", fraction.get(..scale)?).ok()?;
    }

    Some(())
}

fn write_uuid(bytes: [u8; 16], out: &mut String) -> Option<()> {
    for (index, byte) in bytes.iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            out.push('-');
        }
        write!(out, "{byte:02x}").ok()?;
    }
    Some(())
}

fn write_inet(bytes: &[u8], out: &mut String) -> Option<()> {
    let [_family, bits, is_network, _length, address @ ..] = bytes else { return None };
    let all = match address.len() {
        4 => write!(out, "{}", Ipv4Addr::from(to_fixed_array::<4>(address)?)).map(|()| 32),
        16 => write!(out, "{}", Ipv6Addr::from(to_fixed_array::<16>(address)?)).map(|()| 128),
        _ => return None,
    };
    if *is_network == 1 || *bits != all.ok()? {
        write!(out, "/{bits}").ok()?;
    }
    Some(())
}

fn write_array(bytes: &[u8], out: &mut String) -> Option<()> {
    let mut rest = bytes;
    let dimensions = usize::try_from(i32::from_be_bytes(take_array(&mut rest)?)).ok()?;
    let _has_nulls: [u8; 4] = take_array(&mut rest)?;
    let oid = u32::from_be_bytes(take_array(&mut rest)?);
    if dimensions > DIMENSIONS_MAX {
        return None;
    }
    let mut lengths = Vec::with_capacity(dimensions);
    for _ in 0..dimensions {
        lengths.push(usize::try_from(i32::from_be_bytes(take_array(&mut rest)?)).ok()?);
        let _first: [u8; 4] = take_array(&mut rest)?;
    }
    if lengths.is_empty() {
        out.push_str("{}");
    } else {
        write_array_dimension(oid, &lengths, &mut rest, out)?;
    }
    rest.is_empty().then_some(())
}

fn write_array_dimension(
    oid: u32,
    lengths: &[usize],
    rest: &mut &[u8],
    out: &mut String,
) -> Option<()> {
    let (count, inner) = lengths.split_first()?;
    out.push('{');
    for index in 0..*count {
        if index > 0 {
            out.push(',');
        }
        if inner.is_empty() {
            write_array_element(oid, rest, out)?;
        } else {
            write_array_dimension(oid, inner, rest, out)?;
        }
    }
    out.push('}');
    Some(())
}

fn write_array_element(oid: u32, rest: &mut &[u8], out: &mut String) -> Option<()> {
    let length = i32::from_be_bytes(take_array(rest)?);
    if length == -1 {
        out.push_str("NULL");
        return Some(());
    }
    let (value, behind) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    *rest = behind;
    let value = to_text(oid, value)?;
    let is_plain = |c: char| !matches!(c, '{' | '}' | ',' | '"' | '\\') && !c.is_whitespace();
    if !value.is_empty() && value.chars().all(is_plain) && !value.eq_ignore_ascii_case("null") {
        out.push_str(&value);
    } else {
        write!(out, "\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")).ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex_to_text(oid: u32, hex: &str) -> Option<String> {
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2).expect("pairs"), 16).expect("hex");
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        to_text(oid, &bytes)
    }

    /// The bytes are the output of PostgreSQL 17's `int8send`, `numeric_send` and so on for the
    /// expected value.
    #[test]
    fn binary_values_render_in_postgres_text_format() {
        for (oid, hex, expected) in [
            (16, "01", "t"),
            (20, "00000000000004d2", "1234"),
            (23, "ffffffff", "-1"),
            (701, "4029000000000000", "12.5"),
            (25, "70616964", "paid"),
            (1082, "000023ea", "2025-03-04"),
            (1083, "0000000446c9cee0", "5:06:07.5"),
            (1114, "0002d27bffbfedc0", "2025-03-04 05:06:07"),
            (1184, "0002d27bffc3be50", "2025-03-04 05:06:07.250000+00"),
            (1184, "7fffffffffffffff", "infinity"),
            (1186, "00000002925cf4600000000200000001", "P1M2DT11045.500000S"),
            (1186, "fffffffffff85ee00000000000000000", "P0M0DT-0.500000S"),
            (1186, "ffffffffffe91ca00000000000000000", "P0M0DT-1.500000S"),
            (1700, "0002000000000002000c1388", "12.50"),
            (1700, "0003000240000000000100020003", "-100020003"),
            (1700, "0001ffff000000040005", "0.0005"),
            (1700, "0000000000000002", "0.00"),
            (1700, "00010003000000000001", "1000000000000"),
            (1700, "0004000100000005000c0d801ed203e8", "123456.78901"),
            (2950, "110bcd25a55d453a80461297901ea002", "110bcd25-a55d-453a-8046-1297901ea002"),
            (3802, "017b7d", "{}"),
            (869, "022000040a000001", "10.0.0.1"),
            (869, "020800040a000001", "10.0.0.1/8"),
            (650, "021801040a000000", "10.0.0.0/24"),
            (869, "0380001000000000000000000000000000000001", "::1"),
            (
                1007,
                "000000010000000100000017000000020000000100000004000004d2ffffffff",
                "{1234,NULL}",
            ),
            (1007, "000000000000000000000017", "{}"),
            (
                1007,
                "000000020000000000000017000000020000000100000002000000010000000400000001000000040000000200000004000000030000000400000004",
                "{{1,2},{3,4}}",
            ),
            (1009, "000000010000000000000019000000010000000100000003612c62", "{\"a,b\"}"),
            (50_000, "676f6c64", "gold"),
        ] {
            assert_eq!(hex_to_text(oid, hex).as_deref(), Some(expected), "{oid} {hex}");
        }
    }

    #[test]
    fn invalid_bytes_and_unsupported_types_are_not_rendered() {
        for (oid, hex) in [
            (20, "0001"),
            (1700, "0002000000000002000c"),
            (1007, "7fffffff0000000000000017"),
            (1007, "0000000100000000000000177fffffff00000001"),
            (1082, "7ffffffe"),
            (0, "00"),
            (17, "00ff"),
            (50_000, "0001"),
        ] {
            assert_eq!(hex_to_text(oid, hex), None, "{oid} {hex}");
        }
    }
}
