//! Formats numbers and untrusted text for the report. Invisible characters are escaped and long values are truncated.

pub(super) use writ_model::text::format_thousands;
use writ_model::text::is_visible;

use std::collections::BTreeSet;

use crate::text::SharedStr;

/// Maximum number of characters shown.
const CHARS_MAX: usize = 120;
/// Maximum number of names in a list.
const NAMES_SHOWN_MAX: usize = 6;

/// Escapes invisible and control characters.
pub(crate) fn escape_invisible(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_visible(letter) { out.push(letter) } else { out.extend(letter.escape_unicode()) }
    }
    out
}

/// Truncates and escapes untrusted text.
pub(super) fn truncate_and_escape(text: &str) -> String {
    let mut short: String = text.chars().take(CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    escape_invisible(&short)
}

pub(super) fn format_count_with_noun(number: usize, one: &str, many: &str) -> String {
    let number = number as u64;
    format!("{} {}", format_thousands(number), if number == 1 { one } else { many })
}

pub(super) fn format_name_list<'t>(all: impl Iterator<Item = &'t SharedStr>) -> String {
    let all: BTreeSet<&SharedStr> = all.filter(|name| !name.is_empty()).collect();
    let some: Vec<String> =
        all.iter().take(NAMES_SHOWN_MAX).map(|name| truncate_and_escape(name)).collect();
    let more = all.len().saturating_sub(NAMES_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    if all.is_empty() { "none".to_owned() } else { format!("{}{more}", some.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_escapes_invisible_characters_truncates_text_and_groups_digits() {
        assert_eq!(escape_invisible("a\u{202e}gpj\u{0}é日"), "a\\u{202e}gpj\\u{0}é日");
        assert_eq!(truncate_and_escape(&"x".repeat(1_000_000)).chars().count(), CHARS_MAX + 1);
        assert_eq!(
            (format_thousands(0), format_thousands(1_234_567)),
            ("0".to_owned(), "1,234,567".to_owned())
        );
    }
}
