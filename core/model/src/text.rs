//! Formats numbers and untrusted text for people.

/// Formats a number with thousands separators, such as `4,001`.
#[must_use]
pub fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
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
