//! The binary format of values in the PostgreSQL wire protocol.

use bytes::{Buf, BufMut, BytesMut};
use datafusion::error::Result;

use super::time::DAY;
use super::{Decimal, PgInterval, PgTimeZone, PgType, PgValue, text};
use crate::error::{INVALID_BINARY, pg_error, unsupported};

/// PostgreSQL's epoch, 2000-01-01, in days since the Unix epoch.
const POSTGRES_EPOCH_DAYS: i64 = 10_957;
/// The sign field of a negative `numeric`.
const NUMERIC_SIGN_NEGATIVE: u16 = 0x4000;
/// The version byte that starts a `jsonb` value.
const JSONB_VERSION: u8 = 1;
/// The length field that denotes NULL.
const NULL_LENGTH: i32 = -1;

/// Appends a length-prefixed value, as used in rows and arrays. `body` writes the value itself.
pub fn write_length_prefixed(
    value: &PgValue<'_>,
    out: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut) -> Result<()>,
) -> Result<()> {
    let at = out.len();
    out.put_i32(NULL_LENGTH);
    if !value.is_null() {
        body(out)?;
        let length = i32::try_from(out.len() - at - size_of::<i32>()).unwrap_or(i32::MAX);
        out[at..at + size_of::<i32>()].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Appends a non-NULL `value` of type `kind` to `out`, in PostgreSQL's binary format.
pub fn encode_value(value: &PgValue<'_>, kind: &PgType, out: &mut BytesMut) -> Result<()> {
    match kind {
        PgType::Bool => out.put_u8(value.int() as u8),
        PgType::Int2 => out.put_i16(value.int() as i16),
        PgType::Int4 | PgType::Oid => out.put_i32(value.int() as i32),
        PgType::Int8 | PgType::Time => out.put_i64(value.int()),
        PgType::Numeric(_) => write_numeric(text::trim_quotient_zeros(value.numeric()), out),
        PgType::Float4 => out.put_f32(value.float() as f32),
        PgType::Float8 => out.put_f64(value.float()),
        PgType::Unknown | PgType::Text | PgType::Json | PgType::Bytea => {
            out.put_slice(value.bytes())
        }
        PgType::Jsonb => {
            out.put_u8(JSONB_VERSION);
            out.put_slice(value.bytes());
        }

        // Values count from the Unix epoch, but the wire format counts from 2000-01-01.
        PgType::Date => out.put_i32((value.int() - POSTGRES_EPOCH_DAYS) as i32),
        PgType::Timestamp | PgType::Timestamptz => {
            out.put_i64(value.int().saturating_sub(POSTGRES_EPOCH_DAYS * DAY))
        }
        PgType::Interval => {
            let PgInterval { months, days, micros } = value.interval();
            out.put_i64(micros);
            out.put_i32(days);
            out.put_i32(months);
        }

        // Records are held as text, so an array of records is sent as `text[]`.
        PgType::List(item_type) if **item_type == PgType::Record => {
            encode_value(value, &PgType::Text.array_type(), out)?
        }
        PgType::List(item_type) if item_type.element_type().is_none() => {
            encode_array(value.items(), item_type, out)?
        }
        // Single records and nested arrays remain.
        PgType::Record | PgType::List(_) => {
            return Err(unsupported(format!("{kind} in the binary format; cast it to text")));
        }
    }

    Ok(())
}

/// Appends a one-dimensional array: its header, and then each element with its length.
fn encode_array(items: &[PgValue<'_>], item_type: &PgType, out: &mut BytesMut) -> Result<()> {
    // An empty array has no dimensions.
    let dimension_count = i32::from(!items.is_empty());
    let has_null = items.iter().any(PgValue::is_null);
    out.put_i32(dimension_count);
    out.put_i32(i32::from(has_null));
    out.put_u32(item_type.to_wire().oid());
    if !items.is_empty() {
        // The element count and the lower bound.
        out.put_i32(items.len() as i32);
        out.put_i32(1);
    }

    for item in items {
        write_length_prefixed(item, out, |out| encode_value(item, item_type, out))?;
    }
    Ok(())
}

/// Writes a `numeric` in groups of four digits, aligned at the decimal point.
fn write_numeric(number: Decimal, out: &mut BytesMut) {
    let scale = usize::from(number.scale);
    let filled = usize::from(number.scale).next_multiple_of(4);
    let digits = format!("{}{}", number.digits.unsigned_abs(), "0".repeat(filled - scale));
    let group =
        |digits: &[u8]| digits.iter().fold(0, |group, digit| group * 10 + i16::from(digit - b'0'));
    let mut groups: Vec<i16> = digits.as_bytes().rchunks(4).rev().map(group).collect();
    let weight = groups.len() as i16 - 1 - (filled / 4) as i16;
    while groups.pop_if(|last| *last == 0).is_some() {}
    out.put_i16(groups.len() as i16);
    out.put_i16(if groups.is_empty() { 0 } else { weight });
    out.put_u16(if number.digits < 0 { NUMERIC_SIGN_NEGATIVE } else { 0 });
    out.put_i16(number.scale.into());
    groups.into_iter().for_each(|group| out.put_i16(group));
}

/// Decodes a value of type `kind` from PostgreSQL's binary format.
pub fn decode_value<'b>(mut bytes: &'b [u8], kind: &PgType) -> Result<PgValue<'b>> {
    let value = match kind {
        PgType::Bytea => return Ok(bytes.into()),
        PgType::Unknown | PgType::Text | PgType::Json => {
            return text::parse(decode_utf8(bytes)?, kind, PgTimeZone::UTC, None);
        }
        PgType::Jsonb if bytes.first() == Some(&JSONB_VERSION) => {
            return text::parse(decode_utf8(&bytes[1..])?, kind, PgTimeZone::UTC, None);
        }
        PgType::Numeric(_) => read_numeric(&mut bytes).transpose()?.map(PgValue::from),
        PgType::List(of) => read_array(&mut bytes, of).transpose()?,
        _ => read_fixed_width(&mut bytes, kind),
    };
    match value {
        Some(value) if bytes.is_empty() => Ok(value),
        _ => Err(pg_error(INVALID_BINARY, format!("incorrect binary data format for type {kind}"))),
    }
}

/// Decodes a string from the client. Rejects invalid UTF-8 and NUL bytes.
pub fn decode_utf8(bytes: &[u8]) -> Result<&str> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| {
        pg_error(
            writ_model::sqlstate::SqlState("22021"),
            "invalid byte sequence for encoding \"UTF8\"",
        )
    })
}

/// Reads one value of a fixed-width type from the start of `bytes`. Returns `None` if the input is
/// too short or invalid, or if `kind` is not such a type.
fn read_fixed_width(bytes: &mut &[u8], kind: &PgType) -> Option<PgValue<'static>> {
    Some(match kind {
        PgType::Bool => (bytes.try_get_u8().ok()? != 0).into(),
        PgType::Int2 => i32::from(bytes.try_get_i16().ok()?).into(),
        PgType::Int4 => bytes.try_get_i32().ok()?.into(),
        PgType::Oid => bytes.try_get_u32().ok()?.into(),
        PgType::Int8 => bytes.try_get_i64().ok()?.into(),
        PgType::Float4 => f64::from(bytes.try_get_f32().ok()?).into(),
        PgType::Float8 => bytes.try_get_f64().ok()?.into(),
        PgType::Time => {
            // The range includes its end, because `24:00:00` is a valid time.
            let micros = bytes.try_get_i64().ok()?;
            if !(0..=DAY).contains(&micros) {
                return None;
            }
            micros.into()
        }

        // The wire format counts from 2000-01-01, but values count from the Unix epoch.
        PgType::Date => {
            let days = bytes.try_get_i32().ok()?;
            (i64::from(days) + POSTGRES_EPOCH_DAYS).into()
        }
        PgType::Timestamp | PgType::Timestamptz => {
            let micros = bytes.try_get_i64().ok()?;
            micros.saturating_add(POSTGRES_EPOCH_DAYS * DAY).into()
        }

        PgType::Interval => {
            let micros = bytes.try_get_i64().ok()?;
            let days = bytes.try_get_i32().ok()?;
            let months = bytes.try_get_i32().ok()?;
            PgInterval { months, days, micros }.into()
        }
        _ => return None,
    })
}

fn read_numeric(bytes: &mut &[u8]) -> Option<Result<Decimal>> {
    let count = bytes.try_get_u16().ok()?;
    let weight = bytes.try_get_i16().ok()?;
    let sign = bytes.try_get_u16().ok()?;
    let scale = bytes.try_get_u16().ok()?;
    if ![0, NUMERIC_SIGN_NEGATIVE].contains(&sign) {
        return Some(Decimal::parse("NaN"));
    }
    let group =
        |_| Some(format!("{:04}", bytes.try_get_u16().ok().filter(|group| *group < 10_000)?));
    let digits: String = (0..count).map(group).collect::<Option<_>>()?;
    let exponent = 4 * (i32::from(weight) + 1 - i32::from(count));
    let read = Decimal::parse(&format!(
        "{}0{digits}e{exponent}",
        if sign == NUMERIC_SIGN_NEGATIVE { "-" } else { "" }
    ));
    let scale = u8::try_from(scale).ok().filter(|scale| *scale <= super::decimal::DIGITS_MAX)?;
    Some(read.and_then(|number| number.rescale(scale)))
}

fn read_array<'b>(bytes: &mut &'b [u8], of: &PgType) -> Option<Result<PgValue<'b>>> {
    let dimensions = bytes.try_get_i32().ok()?;
    let _has_null = bytes.try_get_i32().ok()?;
    let _oid = bytes.try_get_u32().ok()?;
    let count = match dimensions {
        0 => 0,
        1 => (bytes.try_get_u32().ok()?, bytes.try_get_i32().ok().filter(|first| *first == 1)?).0,
        _ => return Some(Err(unsupported("arrays of several dimensions"))),
    };
    let item = |_| match bytes.try_get_i32().ok()? {
        NULL_LENGTH => Some(Ok(PgValue::Null)),
        length => Some(decode_value(bytes.split_off(..usize::try_from(length).ok()?)?, of)),
    };
    (0..count).map(item).collect()
}
