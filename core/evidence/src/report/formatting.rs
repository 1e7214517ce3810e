//! Formats numbers and untrusted text for the report. Invisible characters are escaped and long values are truncated.

pub(super) use writ_model::text::grouped;
use writ_model::text::is_visible;

use std::collections::BTreeSet;

use crate::text::SharedStr;

/// Maximum number of characters shown.
const CHARS_MAX: usize = 120;
/// Maximum number of names in a list.
const NAMES_SHOWN_MAX: usize = 6;

/// Escapes invisible and control characters.
pub(crate) fn visible(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_visible(letter) { out.push(letter) } else { out.extend(letter.escape_unicode()) }
    }
    out
}

/// Truncates and escapes untrusted text.
pub(super) fn short(text: &str) -> String {
    let mut short: String = text.chars().take(CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    visible(&short)
}

pub(super) fn count(number: usize, one: &str, many: &str) -> String {
    let number = number as u64;
    format!("{} {}", grouped(number), if number == 1 { one } else { many })
}

pub(super) fn names<'t>(all: impl Iterator<Item = &'t SharedStr>) -> String {
    let all: BTreeSet<&SharedStr> = all.filter(|name| !name.is_empty()).collect();
    let some: Vec<String> = all.iter().take(NAMES_SHOWN_MAX).map(|name| short(name)).collect();
    let more = all.len().saturating_sub(NAMES_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    if all.is_empty() { "none".to_owned() } else { format!("{}{more}", some.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_would_see_is_written_out() {
        assert_eq!(visible("a\u{202e}gpj\u{0}é日"), "a\\u{202e}gpj\\u{0}é日");
        assert_eq!(short(&"x".repeat(1_000_000)).chars().count(), CHARS_MAX + 1);
        assert_eq!((grouped(0), grouped(1_234_567)), ("0".to_owned(), "1,234,567".to_owned()));
    }
}
