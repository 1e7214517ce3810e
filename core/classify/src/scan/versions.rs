//! Tells version numbers with four parts from IPv4 addresses.
//!
//! Logs also put addresses after a word and a slash, as in `DIRECT/203.0.113.7` or a URL's path.
//! Only known labels and products therefore mark a version.

use std::ops::Range;

/// Words that introduce a version. `release` is absent, because DHCP clients release addresses.
const VERSION_LABELS: &str = "version ver revision firmware kernel build";
/// Products in `User-Agent` headers, or the last word of their names, as in `SamsungBrowser`.
const PRODUCTS: &str = "chrome chromium crios edg edge edga edgios opr opera firefox safari vivaldi brave whale silk \
    electron browser webkit webview version";
/// The maximum number of bytes between a label and its version, as in `\": \"`.
const SEPARATOR_BYTES_MAX: usize = 6;
/// The maximum length of a label or product, in bytes.
const WORD_BYTES_MAX: usize = 16;

/// Returns true if the four numbers at `range` of `text` are a version and not an address.
pub(super) fn is_version(text: &[u8], range: Range<usize>) -> bool {
    let before = text.get(..range.start).unwrap_or_default();
    let after = text.get(range.end..).unwrap_or_default();
    let number = text.get(range).unwrap_or_default();

    // A port or a prefix length follows only an address.
    if matches!(after, [b':' | b'/', digit, ..] if digit.is_ascii_digit()) {
        return false;
    }

    // No host has such an address, and browsers report their versions in this form.
    if number.ends_with(b".0.0.0") {
        return true;
    }

    if let Some(product) = before.strip_suffix(b"/") {
        return ends_with_listed_word(product, PRODUCTS);
    }
    let is_separator = |byte: &&u8| b" :=\"'\\.>".contains(byte);
    let gap = before.iter().rev().take(SEPARATOR_BYTES_MAX).take_while(is_separator).count();
    let label = before.get(..before.len() - gap).unwrap_or_default();
    ends_with_listed_word(label, VERSION_LABELS)
}

/// Returns true if `text` ends with a word of `list`, ignoring case. A capital letter can start a
/// word, so `appVersion` ends with `version` but `conversion` does not.
fn ends_with_listed_word(text: &[u8], list: &str) -> bool {
    let letters = text.iter().rev().take(WORD_BYTES_MAX).take_while(|b| b.is_ascii_alphabetic());
    let run = text.get(text.len() - letters.count()..).unwrap_or_default();

    list.split_whitespace().any(|word| {
        let Some(start) = run.len().checked_sub(word.len()) else { return false };
        let (head, tail) = run.split_at(start);
        let follows_lowercase = head.last().is_some_and(u8::is_ascii_lowercase);
        let starts_camel_case =
            follows_lowercase && tail.first().is_some_and(u8::is_ascii_uppercase);
        (head.is_empty() || starts_camel_case) && tail.eq_ignore_ascii_case(word.as_bytes())
    })
}
