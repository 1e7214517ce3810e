//! Splits Cedar text into tokens with their positions, which Cedar's own parser does not expose.

/// One token. Comments and white space are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CedarToken<'t> {
    /// An identifier, a keyword or a number.
    Word(&'t str),
    /// The content of a string literal, with its escapes unchanged.
    Text(&'t str),
    /// An operator of two characters, such as `::` or `&&`, or any other single character.
    Sign(&'t str),
}

/// Returns the tokens of Cedar source, each with its byte offset. Comments and white space are
/// skipped.
pub(crate) fn tokenize(text: &str) -> Vec<(usize, CedarToken<'_>)> {
    let mut tokens = Vec::new();
    let mut remaining = text.trim_start();

    while let Some(first_char) = remaining.chars().next() {
        let offset = text.len() - remaining.len();
        let (lexeme, after) = remaining.split_at(lexeme_length(remaining, first_char));
        remaining = after.trim_start();

        if lexeme.starts_with("//") {
            continue;
        }

        let token = if let Some(content) = lexeme.strip_prefix('"') {
            // An unterminated string has no closing quote.
            CedarToken::Text(content.strip_suffix('"').unwrap_or(content))
        } else if is_word_char(first_char) {
            CedarToken::Word(lexeme)
        } else {
            CedarToken::Sign(lexeme)
        };
        tokens.push((offset, token));
    }

    tokens
}

/// Returns the length in bytes of the token or comment with which `text` starts.
fn lexeme_length(text: &str, first_char: char) -> usize {
    let two_character_signs = ["::", "==", "!=", "<=", ">=", "&&", "||"];
    match first_char {
        '/' if text.starts_with("//") => text.find(['\n', '\r']).unwrap_or(text.len()),
        '"' => string_literal_length(text),
        _ if is_word_char(first_char) => text.find(|c| !is_word_char(c)).unwrap_or(text.len()),
        _ if two_character_signs.iter().any(|sign| text.starts_with(sign)) => 2,
        _ => first_char.len_utf8(),
    }
}

fn is_word_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the length of the string literal at the start of `text`, with its quotes.
fn string_literal_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (offset, character) in text.char_indices().skip(1) {
        if character == '"' && !is_escaped {
            return offset + 1;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text.len()
}

/// Returns true if `text` names one of `words`: as an identifier, or as an attribute in quotes.
pub(crate) fn mentions_any(text: &str, words: &[&str]) -> bool {
    use CedarToken::{Sign, Text, Word};
    let mut before = Sign("");
    let mut previous = Sign("");
    tokenize(text).into_iter().any(|(_, token)| {
        // A bracket after an operand is an index. Anywhere else, it starts a set.
        let is_index = previous == Sign("[") && matches!(before, Word(_) | Sign(")" | "]"));
        let is_attribute = is_index || previous == Word("has");
        before = previous;
        previous = token;
        match token {
            Word(word) => words.contains(&word),
            Text(name) => is_attribute && words.contains(&unescape(name).as_str()),
            Sign(_) => false,
        }
    })
}

/// Returns the value of a string literal's content. Cedar rejects invalid escapes, so their result is arbitrary.
pub(crate) fn unescape(content: &str) -> String {
    let mut value = String::new();
    let mut rest = content.chars();
    let of_digits = |digits: String| u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32);
    while let Some(character) = rest.next() {
        value.extend(match (character == '\\').then(|| rest.next()) {
            None => Some(character),
            Some(Some('u')) => of_digits(
                rest.by_ref().take_while(|it| *it != '}').filter(char::is_ascii_hexdigit).collect(),
            ),
            Some(Some('x')) => of_digits(rest.by_ref().take(2).collect()),
            Some(Some('n')) => Some('\n'),
            Some(Some('r')) => Some('\r'),
            Some(Some('t')) => Some('\t'),
            Some(Some('0')) => Some('\0'),
            Some(itself) => itself,
        });
    }
    value
}

/// Returns the line and the column of a byte offset. Both start at 1.
pub(crate) fn line_and_column(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    (before.matches('\n').count() + 1, line.chars().count() + 1)
}
