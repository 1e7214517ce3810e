//! Finds e-mail addresses in text.

use super::{DetectorMatch, byte_before};
use crate::tags::DataCategory;

/// The longest part before the `@`, in bytes.
const LOCAL_PART_BYTES_MAX: usize = 64;
/// The longest domain, in bytes.
const DOMAIN_BYTES_MAX: usize = 253;
/// File extensions that are not top-level domains, as in `icon@2x.png`.
const FILE_EXTENSIONS: [&[u8]; 8] =
    [b"png", b"jpg", b"jpeg", b"gif", b"svg", b"webp", b"css", b"js"];

fn is_local_part_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'.' | b'_' | b'%' | b'+' | b'-' | b'\'')
        || byte >= 0x80
}

/// Matches the address around the `@` at `at`. The match does not start before `floor`.
pub(super) fn match_email(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    let first = floor.max(at.saturating_sub(LOCAL_PART_BYTES_MAX));
    let local = text.get(first..at)?;
    let length = local.iter().rev().position(|b| !is_local_part_byte(*b)).unwrap_or(local.len());
    let mut start = at - length;
    // A quotation mark or a dot before it is not part of it.
    while text.get(start).is_some_and(|b| matches!(b, b'\'' | b'.' | b'-')) {
        start += 1;
    }
    if start >= at || byte_before(text, at) == Some(b'.') {
        return None;
    }
    let end = at + 1 + domain_length(text.get(at + 1..)?)?;
    // `git@host:path` names a repository.
    let repository = text.get(start..at) == Some(b"git") && text.get(end) == Some(&b':');
    (!repository).then_some((DataCategory::Email, start..end))
}

/// Returns the length of the domain at the start of `text`. An ASCII domain is preferred, so that
/// adjacent text in a script without spaces is not included.
fn domain_length(text: &[u8]) -> Option<usize> {
    ascii_or_idn_domain_length(text, false).or_else(|| ascii_or_idn_domain_length(text, true))
}

fn ascii_or_idn_domain_length(text: &[u8], international: bool) -> Option<usize> {
    let text = text.get(..DOMAIN_BYTES_MAX).unwrap_or(text);
    let inside = |b: &u8| {
        b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-') || (international && *b >= 0x80)
    };
    let length = text.iter().position(|b| !inside(b)).unwrap_or(text.len());
    let whole = text.get(..length)?;
    // Trailing punctuation is not part of the domain.
    let kept = whole.iter().rev().position(|b| !matches!(b, b'.' | b'-'))?;
    let whole = whole.get(..length - kept)?;
    let dot = whole.iter().rposition(|b| *b == b'.')?;
    let name = whole.get(..dot)?;
    let top = whole.get(dot + 1..)?;
    let letters = (2..=24).contains(&top.len())
        && (top.iter().all(u8::is_ascii_alphabetic) || top.starts_with(b"xn--") || !top.is_ascii());
    let labels =
        name.split(|b| *b == b'.').all(|label| !label.is_empty() && !label.starts_with(b"-"));
    let file = FILE_EXTENSIONS.iter().any(|end| top.eq_ignore_ascii_case(end));
    (letters && labels && !name.is_empty() && !file).then_some(whole.len())
}
