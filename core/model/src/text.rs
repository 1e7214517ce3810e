//! Formats numbers and untrusted text for people.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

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
    use GeneralCategoryGroup as G;

    if character.is_ascii() {
        return matches!(character, ' '..='~');
    }
    match character.general_category_group() {
        G::Letter | G::Mark | G::Number | G::Punctuation | G::Symbol => true,
        G::Separator | G::Other => false,
    }
}

/// Returns true for a character that has no glyph or an empty one. A line feed and a tab count as visible.
#[must_use]
pub fn is_invisible_char(character: char) -> bool {
    // Variation selectors and Hangul fillers count as printable, but show nothing.
    let is_blank = matches!(
        character,
        '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{2800}' | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}' | '\u{ffa0}' | '\u{e0100}'..='\u{e01ef}'
    );
    is_blank || !(is_visible(character) || matches!(character, '\n' | '\t'))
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

/// The error for an unknown value of a setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not one of {choices}")]
pub struct UnknownChoice {
    text: String,
    choices: String,
}

impl UnknownChoice {
    pub(crate) fn new(text: &str, choices: &[&str]) -> Self {
        Self { text: text.to_owned(), choices: choices.join(", ") }
    }
}
