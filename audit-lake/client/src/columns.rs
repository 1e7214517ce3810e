//! Decodes the columns of the lake's rows from their text form.

use tokio_postgres::SimpleQueryRow;
use writ_evidence::Moment;
use writ_model::Timestamp;

use crate::{LakeError, Result};

/// Returns the error for a missing or malformed column.
#[must_use]
pub fn invalid_column_error(what: &str) -> LakeError {
    LakeError(format!(
        "the lake's response has no valid {what}; upgrade the lake if it runs an older version"
    ))
}

/// Returns a column that must not be NULL.
pub fn required_column_text<'r>(row: &'r SimpleQueryRow, column: &str) -> Result<&'r str> {
    row.try_get(column).ok().flatten().ok_or_else(|| invalid_column_error(column))
}

/// Parses a non-negative integer column.
pub fn parse_u64(row: &SimpleQueryRow, column: &str) -> Result<u64> {
    required_column_text(row, column)?.parse().map_err(|_| invalid_column_error(column))
}

/// Decodes hexadecimal digits, with or without PostgreSQL's `bytea` prefix.
pub fn decode_hex(text: &str, column: &str) -> Result<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x").unwrap_or(text)).map_err(|_| invalid_column_error(column))
}

/// Decodes a SHA-256 hash.
pub fn decode_hash(text: &str, column: &str) -> Result<[u8; 32]> {
    decode_hex(text, column)?.try_into().map_err(|_| invalid_column_error(column))
}

/// Parses a UTC timestamp column.
pub fn parse_timestamp(row: &SimpleQueryRow, column: &str) -> Result<Timestamp> {
    let text = required_column_text(row, column)?;
    let moment: Moment =
        text.trim_end_matches("+00").parse().map_err(|_| invalid_column_error(column))?;
    Ok(Timestamp(moment.micros()))
}
