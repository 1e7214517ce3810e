//! Recognizes text columns that hold encoded copies of other values: Base64, hexadecimal digits or percent-encoding,
//! also of compressed data.
//!
//! The screening of results cannot look inside them, so they are masked even if the samples decode to something harmless.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

use crate::column::{ColumnAssessment, percent_matching};
use crate::tags::DataCategory;
use crate::{documents, embedded};

/// The minimum length of an encoded value, in bytes. Shorter words can decode by chance.
const ENCODED_BYTES_MIN: usize = 8;
/// The percentage of values that must decode to text for a column to count as encoded.
const ENCODED_PERCENT_MIN: usize = 80;
/// The number of bytes of a compressed value that are examined.
const INFLATED_BYTES_MAX: usize = 8 * 1024;

/// Returns a verdict if the values are encoded.
pub(crate) fn assess_encoded(values: &[&str]) -> Option<ColumnAssessment> {
    let is_sensitive = |bytes: Vec<u8>| {
        embedded::most_sensitive_category(&extract_printable_text(&bytes)).is_some()
    };
    let has_sensitive =
        |v: &&str| candidate_decodings(v).chain(percent_decode(v)).any(is_sensitive);
    if values.iter().any(has_sensitive) {
        return Some(encoded_sensitive_assessment());
    }
    let is_text = |value: &str| candidate_decodings(value).any(|bytes| is_readable_text(&bytes));
    (percent_matching(values, is_text) >= ENCODED_PERCENT_MIN)
        .then(|| {
            ColumnAssessment::Is(
                DataCategory::Unclassified,
                70,
                "the values are encoded text".to_owned(),
            )
        })
        .or_else(|| assess_encoded_parts(values))
}

/// Returns a verdict if a part of a value, such as a field of a document, is encoded text with something sensitive in it.
pub(crate) fn assess_encoded_parts(values: &[&str]) -> Option<ColumnAssessment> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+/-_".contains(c);
    let parts = values.iter().flat_map(|value| value.split(is_separator));
    let mut texts =
        parts.filter(|part| part.len() >= ENCODED_BYTES_MIN).flat_map(candidate_decodings);
    let is_sensitive = |bytes: Vec<u8>| {
        let text = extract_printable_text(&bytes);
        let is_document = str::from_utf8(&bytes).is_ok_and(documents::is_structured_document);
        (is_document || is_readable_text(&bytes))
            && embedded::most_sensitive_category(&text).is_some()
            || is_document
                && documents::assess_documents(&[&String::from_utf8_lossy(&bytes)]).is_some()
    };
    texts.any(is_sensitive).then(encoded_sensitive_assessment)
}

/// Returns whether a value of a domain or a composite type is printed like `bytea` or `tsvector`, or has such a field.
pub(crate) fn has_bytea_or_tsvector_text(value: &str) -> bool {
    value.contains("\\x") || value.starts_with('\'')
}

fn encoded_sensitive_assessment() -> ColumnAssessment {
    ColumnAssessment::Is(
        DataCategory::FreeText,
        80,
        "an encoded value contains personal data or a secret".to_owned(),
    )
}

fn candidate_decodings(value: &str) -> impl Iterator<Item = Vec<u8>> {
    // PostgreSQL's `encode` breaks Base64 into lines.
    let value = value.trim_start_matches("\\x").trim_end_matches('=').replace(['\n', '\r'], "");
    let all = [
        hex::decode(&value).ok(),
        STANDARD_NO_PAD.decode(&value).or_else(|_| URL_SAFE_NO_PAD.decode(&value)).ok(),
    ];
    let all = all.into_iter().flatten().filter(move |_| value.len() >= ENCODED_BYTES_MIN);
    all.map(|bytes| decompress_prefix(&bytes).unwrap_or(bytes))
}

/// Decompresses the start of zlib or gzip data.
fn decompress_prefix(bytes: &[u8]) -> Option<Vec<u8>> {
    let compressed = match bytes {
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, rest @ ..] => rest,
        // A header without optional fields.
        [0x1f, 0x8b, 8, 0, _, _, _, _, _, _, rest @ ..] => rest,
        _ => return None,
    };
    // A value that was cut off, or is too long, fails but still gives its start.
    let result = miniz_oxide::inflate::decompress_to_vec_with_limit(compressed, INFLATED_BYTES_MAX);
    let mut bytes = result.unwrap_or_else(|error| error.output);
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0)? + 1);
    Some(bytes)
}

fn percent_decode(value: &str) -> Option<Vec<u8>> {
    let (first, escaped) = value.split_once('%')?;
    let mut bytes = first.as_bytes().to_vec();
    for part in escaped.split('%') {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(hex::decode(digits).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}

/// Returns the readable parts of serialized data.
fn extract_printable_text(bytes: &[u8]) -> String {
    bytes.iter().map(|b| if b.is_ascii_graphic() { char::from(*b) } else { ' ' }).collect()
}

fn is_readable_text(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let letters = text.chars().filter(|c| c.is_alphanumeric()).count();
    text.chars().all(|c| !c.is_control() || c.is_whitespace()) && 2 * letters > text.chars().count()
}
