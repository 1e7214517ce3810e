//! Formats numbers and untrusted text for people.

/// Formats a number with thousands separators, such as `4,001`.
#[must_use]
pub fn format_thousands(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", format_thousands(thousands), number % 1_000),
    }
}

/// Returns false for a character that is invisible or changes the display of other text: a control,
/// format or separator character other than the space.
#[must_use]
pub fn is_visible(character: char) -> bool {
    // Combining marks are printable only after a letter.
    matches!(character, ' '..='~')
        || ['a', character].iter().collect::<String>().escape_debug().nth(1) == Some(character)
}

/// Returns a count with its noun, such as "2 rows".
#[must_use]
pub fn pluralize(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_thousands(count), if count == 1 { "" } else { "s" })
}

/// The maximum length of a table or schema name, in characters. This is PostgreSQL's limit.
const NAME_CHARS_MAX: usize = 63;

/// Quotes an unusual name and escapes its invisible characters. Anyone can name a table, and the
/// name must not pass for a part of the sentence.
#[must_use]
pub fn display_identifier(name: &str) -> String {
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    // Mail and chat clients would turn a URL into a link.
    let escaped = name.escape_debug().to_string().replace(':', "\\u{3a}").replace('.', "\\u{2e}");
    if is_plain { name } else { format!("\"{escaped}\"") }
}
