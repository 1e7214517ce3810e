//! Finds passwords, keys and tokens in text.

use super::{
    DetectorMatch, GENERIC_SECRET_PREFIXES, byte_before, has_keyword_before, is_word_byte,
};
use crate::detectors::tokens::{
    DASH_FORMATS, NO_SEPARATOR_FORMATS, TokenFormat, UNDERSCORE_FORMATS, find_jwt_end,
    find_token_around,
};
use crate::tags::DataCategory;

/// Lowercase word endings that introduce a password or a key.
const SECRET_KEYWORDS: [&str; 16] = [
    "password",
    "passwd",
    "passwort",
    "passphrase",
    "pwd",
    "pass",
    "secret",
    "token",
    "api_key",
    "api-key",
    "api key",
    "apikey",
    "access_key",
    "access key",
    "accesskey",
    "pin",
];
/// The maximum length of a password, in bytes.
const PASSWORD_BYTES_MAX: usize = 200;
/// The longest part of a URL before its host, in bytes.
const URL_BYTES_MAX: usize = 200;
/// The longest private key, in bytes.
const PRIVATE_KEY_BYTES_MAX: usize = 16 * 1024;
/// The minimum length of a password hash, in bytes.
const HASH_BYTES_MIN: usize = 28;
/// Prefixes of password hashes.
const PASSWORD_HASH_PREFIXES: [&[u8]; 16] = [
    b"$2a$",
    b"$2b$",
    b"$2x$",
    b"$2y$",
    b"$argon2id$",
    b"$argon2i$",
    b"$argon2d$",
    b"$6$",
    b"$5$",
    b"$1$",
    b"$y$",
    b"$7$",
    b"$scrypt$",
    b"$pbkdf2",
    b"$P$",
    b"$H$",
];

fn is_hash_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'$' | b'.' | b'/' | b'=' | b',' | b'+' | b'_' | b'-' | b':')
}

/// Returns the number of consecutive bytes at `start` that pass `test`.
fn byte_run_length(text: &[u8], start: usize, test: impl Fn(u8) -> bool) -> usize {
    text.get(start..).unwrap_or_default().iter().take_while(|b| test(**b)).count()
}

/// Matches the secret introduced by the literal with index `number`, which was found at `start`.
pub(super) fn match_secret_at_prefix(text: &[u8], start: usize, number: usize) -> DetectorMatch {
    let Some(literal) = GENERIC_SECRET_PREFIXES.get(number) else {
        let token = NO_SEPARATOR_FORMATS.get(number - GENERIC_SECRET_PREFIXES.len())?;
        let end = token.find_token_end(text, start)?;
        return (!is_word_byte(byte_before(text, start)))
            .then_some((DataCategory::Key, start..end));
    };

    match *literal {
        "eyJ" => {
            let end = find_jwt_end(text, start)?;
            (!is_word_byte(byte_before(text, start))).then_some((DataCategory::Key, start..end))
        }
        "earer " => match_bearer_token(text, start + literal.len()),
        "assword is " | "assword was " => likely_password_range(text, start + literal.len())
            .map(|range| (DataCategory::Key, range)),
        _ => {
            let length =
                byte_run_length(text, start, |b| is_hash_byte(b) || matches!(b, b'{' | b'}'));
            let end = start + length;
            (length >= HASH_BYTES_MIN).then_some((DataCategory::Password, start..end))
        }
    }
}

/// Matches a token whose prefix ends with the separator at `at`.
pub(super) fn match_token(
    text: &[u8],
    at: usize,
    floor: usize,
    forms: &[TokenFormat],
) -> DetectorMatch {
    let (start, end) = find_token_around(text, at, forms)?;
    (start >= floor && !is_word_byte(byte_before(text, start)))
        .then_some((DataCategory::Key, start..end))
}

/// Matches a private key, password hash or token at a `-`.
pub(super) fn match_secret_at_dash(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    match byte_before(text, at) {
        Some(b) if b.is_ascii_alphabetic() => match_token(text, at, floor, &DASH_FORMATS)
            .or_else(|| match_prefixed_hash(text, at, floor, b"SCRAM-")),
        Some(b'-') => None,
        _ if text.get(at..)?.starts_with(b"-----BEGIN ") => match_private_key(text, at),
        _ => None,
    }
}

/// Matches a token or password hash at a `_`.
pub(super) fn match_secret_at_underscore(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    match_token(text, at, floor, &UNDERSCORE_FORMATS)
        .or_else(|| match_prefixed_hash(text, at, floor, b"pbkdf2_"))
}

/// Matches a password hash whose prefix `mark` ends at `at`.
fn match_prefixed_hash(text: &[u8], at: usize, floor: usize, mark: &[u8]) -> DetectorMatch {
    let start = (at + 1).checked_sub(mark.len()).filter(|start| *start >= floor)?;
    if text.get(start..=at) != Some(mark) {
        return None;
    }
    let length = byte_run_length(text, start, is_hash_byte);
    let parts = text.get(start..start + length)?.contains(&b'$');
    (length >= HASH_BYTES_MIN && parts).then_some((DataCategory::Password, start..start + length))
}

fn match_private_key(text: &[u8], start: usize) -> DetectorMatch {
    let rest = text.get(start..)?;
    let rest = rest.get(..PRIVATE_KEY_BYTES_MAX).unwrap_or(rest);
    let head = rest.get(..64).unwrap_or(rest);
    let kind = b"PRIVATE KEY";
    head.windows(kind.len()).any(|part| part == kind).then(|| {
        let mark = b"-----END ";
        let end = rest.windows(mark.len()).position(|part| part == mark);
        // Without an end, all of it is the key.
        let end = end.map_or(rest.len(), |end| {
            end + rest
                .get(end..)
                .unwrap_or_default()
                .windows(5)
                .skip(5)
                .position(|p| p == b"-----")
                .map_or(5, |p| p + 10)
        });
        (DataCategory::Key, start..start + end)
    })
}

fn match_bearer_token(text: &[u8], start: usize) -> DetectorMatch {
    let length = byte_run_length(text, start, |b| {
        b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'~' | b'+' | b'/' | b'-' | b'=')
    });
    let digits = text.get(start..start + length)?.iter().any(u8::is_ascii_digit);
    (length >= 16 && digits).then_some((DataCategory::Key, start..start + length))
}

/// Matches a password hash that starts with the `$` at `at`.
pub(super) fn match_password_hash(text: &[u8], at: usize) -> DetectorMatch {
    let rest = text.get(at..)?;
    if !PASSWORD_HASH_PREFIXES.iter().any(|start| rest.starts_with(start)) {
        return None;
    }
    let length = byte_run_length(text, at, is_hash_byte);
    (length >= HASH_BYTES_MIN).then_some((DataCategory::Password, at..at + length))
}

/// Matches the password in a URL whose `@` is at `at`.
pub(super) fn match_url_password(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    let first = floor.max(at.saturating_sub(URL_BYTES_MAX));
    let ahead = text.get(first..at)?;
    // Neither a space nor a slash stands between `://` and the `@`.
    let stop = ahead.iter().rposition(|b| b.is_ascii_whitespace() || *b == b'/')?;
    let scheme = ahead.get(..=stop)?.ends_with(b"://");
    let user = ahead.get(stop + 1..)?;
    let colon = user.iter().position(|b| *b == b':')?;
    let start = first + stop + 1 + colon + 1;
    (scheme && at - start >= 3).then_some((DataCategory::Key, start..at))
}

/// Matches a password or key that is assigned by the `:` or `=` at offset `operator`.
pub(super) fn match_assigned_secret(text: &[u8], operator: usize) -> DetectorMatch {
    const BYTES_AFTER_NAME_MAX: usize = 3;
    const SPACES_BEFORE_VALUE_MAX: usize = 4;

    // Step back over the quotes and spaces after the name, as in `"password" : …`.
    let mut name_end = operator;
    while matches!(byte_before(text, name_end), Some(b' ' | b'"' | b'\'' | b'-'))
        && operator - name_end < BYTES_AFTER_NAME_MAX
    {
        name_end -= 1;
    }

    // Every keyword ends with a letter, so that cheap test comes first.
    if !byte_before(text, name_end)?.is_ascii_alphabetic() {
        return None;
    }
    if !SECRET_KEYWORDS.iter().any(|keyword| keyword_ends_at(text, name_end, keyword)) {
        return None;
    }

    // Skip the rest of an operator such as `:=` or `=>`, and the spaces after it.
    let extra_signs = byte_run_length(text, operator + 1, |byte| matches!(byte, b'=' | b'>'));
    let operator_end = operator + 1 + extra_signs;
    let spaces = byte_run_length(text, operator_end, |byte| matches!(byte, b' ' | b'\t'));
    if spaces > SPACES_BEFORE_VALUE_MAX {
        return None;
    }

    let value = likely_password_range(text, operator_end + spaces)?;
    Some((DataCategory::Key, value))
}

/// Returns true if `keyword` ends at the offset `end`, ignoring case.
fn keyword_ends_at(text: &[u8], end: usize, keyword: &str) -> bool {
    let Some(start) = end.checked_sub(keyword.len()) else { return false };
    let Some(word) = text.get(start..end) else { return false };

    // A short keyword must be a whole word, so that `pass` does not match `bypass`.
    word.eq_ignore_ascii_case(keyword.as_bytes())
        && (keyword.len() > 4 || !is_word_byte(byte_before(text, start)))
}

/// Returns the range of the word at `start` if it resembles a password rather than an ordinary
/// word.
fn likely_password_range(text: &[u8], start: usize) -> Option<std::ops::Range<usize>> {
    let start = start + byte_run_length(text, start, |b| matches!(b, b'"' | b'\'' | b'`'));
    let stop = |b: u8| b.is_ascii_whitespace() || matches!(b, b'"' | b'\'' | b'`' | b',' | b';');
    let length = byte_run_length(text, start, |b| !stop(b)).min(PASSWORD_BYTES_MAX);
    let word = text.get(start..start + length)?;
    let trimmed =
        word.iter().rev().take_while(|b| matches!(b, b'.' | b')' | b'!' | b'?' | b'}')).count();
    let word = word.get(..length - trimmed)?;
    let chosen = word.iter().any(|b| b.is_ascii_digit() || b"!@#$%^&*".contains(b));
    let long = word.len() >= 6 && word.iter().any(u8::is_ascii_alphabetic);
    // `token: 12 of 30` and `pass=3` are none; neither is a placeholder.
    let placeholder = word.starts_with(b"$") || word.starts_with(b"{") || word.starts_with(b"<");
    (chosen && long && !placeholder).then_some(start..start + word.len())
}

/// Returns true if a keyword for payment cards occurs shortly before `at`.
pub(super) fn has_card_keyword_before(text: &[u8], at: usize) -> bool {
    /// The maximum distance between the keyword and the number, in bytes.
    const DISTANCE: usize = 48;
    const WORDS: [&str; 11] = [
        "card",
        "visa",
        "mastercard",
        "amex",
        "credit",
        "creditcard",
        "debit",
        "karte",
        "kreditkarte",
        "carte",
        "tarjeta",
    ];
    has_keyword_before(text, at, DISTANCE, &WORDS)
}
