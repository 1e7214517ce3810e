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

/// Returns the value in PostgreSQL's text format, or `None` if the type is unknown or the bytes are
/// not a valid value of it.
pub(crate) fn to_text(oid: u32, bytes: &[u8]) -> Option<String> {
    let mut out = String::new();
    write_value(oid, bytes, &mut out)?;
    Some(out)
}

fn write_value(oid: u32, bytes: &[u8], out: &mut String) -> Option<()> {
    let mut rest = bytes;
    let written = match oid {
        16 => write!(out, "{}", if bytes == [0] { "f" } else { "t" }),
        20 => write!(out, "{}", i64::from_be_bytes(to_fixed_array(bytes)?)),
        21 => write!(out, "{}", i16::from_be_bytes(to_fixed_array(bytes)?)),
        23 => write!(out, "{}", i32::from_be_bytes(to_fixed_array(bytes)?)),
        26 => write!(out, "{}", u32::from_be_bytes(to_fixed_array(bytes)?)),
        700 => write!(out, "{}", f32::from_be_bytes(to_fixed_array(bytes)?)),
        701 => write!(out, "{}", f64::from_be_bytes(to_fixed_array(bytes)?)),
        1082 => return write_date(i32::from_be_bytes(to_fixed_array(bytes)?), out),
        1083 => write!(out, "{}", time_of_day(i64::from_be_bytes(to_fixed_array(bytes)?))?),
        1114 => return write_timestamp(i64::from_be_bytes(to_fixed_array(bytes)?), "", out),
        1184 => return write_timestamp(i64::from_be_bytes(to_fixed_array(bytes)?), "+00", out),
        1186 => {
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
        1700 => return write_numeric(bytes, out),
        2950 => return write_uuid(to_fixed_array(bytes)?, out),
        3802 => return write_string(bytes.strip_prefix(&[1])?, out),
        650 | 869 => return write_inet(bytes, out),
        18 | 19 | 25 | 114 | 142 | 1042 | 1043 => return write_string(bytes, out),
        199
        | 1000
        | 1003
        | 1005
        | 1007
        | 1009
        | 1014..=1016
        | 1021
        | 1022
        | 1028
        | 1041
        | 1115
        | 1182
        | 1183
        | 1185
        | 1187
        | 1231
        | 2951
        | 3807 => return write_array(bytes, out),
        // Enums, citext and domains over text types are sent as text.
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
    const NEGATIVE: u16 = 0x4000;
    let mut rest = bytes;
    let count = u16::from_be_bytes(take_array(&mut rest)?);
    let weight = i32::from(i16::from_be_bytes(take_array(&mut rest)?));
    let sign = u16::from_be_bytes(take_array(&mut rest)?);
    let scale = usize::from(u16::from_be_bytes(take_array(&mut rest)?));

    match sign {
        0 => {}
        NEGATIVE => out.push('-'),
        0xC000 => return write_string(b"NaN", out),
        0xD000 => return write_string(b"Infinity", out),
        0xF000 => return write_string(b"-Infinity", out),
        _ => return None,
    }

    if rest.len() != usize::from(count) * 2 {
        return None;
    }
    let digits: Vec<u16> = rest.chunks_exact(2).map(|d| u16::from_be_bytes([d[0], d[1]])).collect();
    let digit = |place: i32| {
        let index = usize::try_from(weight - place).ok();
        index.and_then(|index| digits.get(index)).copied().unwrap_or(0)
    };

    write!(out, "{}", digit(weight.max(0))).ok()?;
    for place in (0..weight.max(0)).rev() {
        write!(out, "{:04}", digit(place)).ok()?;
    }

    if scale > 0 {
        let groups = i32::try_from(scale.div_ceil(4)).ok()?;
        let mut fraction = String::new();
        for place in 1..=groups {
            write!(fraction, "{:04}", digit(-place)).ok()?;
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
