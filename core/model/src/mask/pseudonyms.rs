//! Recognizes the results of the `hash` mask in a table.

use std::collections::BTreeSet;

use super::kind::{HASH_CHARACTERS_MAX, HASH_CHARACTERS_MIN};

/// The lengths of MD5, SHA-1, SHA-224 and SHA-256 in hexadecimal. These digests have no key, so a guess reveals their input.
const DIGEST_LENGTHS: [u8; 4] = [32, 40, 56, 64];

/// Returns true if hashes of this many characters cannot be distinguished from a digest, and so are never recognized.
#[must_use]
pub fn is_digest_length(characters: usize) -> bool {
    DIGEST_LENGTHS.map(usize::from).contains(&characters)
}

/// Returns the length of a column's sampled `values` in characters, if they all have the form of one `hash` mask.
#[must_use]
pub fn pseudonym_length(values: &[&str]) -> Option<u8> {
    let length = u8::try_from(values.first()?.len()).ok()?;
    let is_hash_length = (HASH_CHARACTERS_MIN..=HASH_CHARACTERS_MAX).contains(&length);
    if !is_hash_length || is_digest_length(length.into()) {
        return None;
    }

    let is_hash = |value: &&str| {
        value.len() == usize::from(length)
            && value.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };

    // Digits alone are more likely a phone number or an account number.
    let with_letter = values.iter().filter(|it| it.bytes().any(|byte| byte.is_ascii_lowercase()));
    let has_letters = with_letter.count() * 2 > values.len();
    (has_letters && values.iter().all(is_hash) && has_random_share_of_letters(values))
        .then_some(length)
}

/// Returns true if about six of 16 characters are letters. A passport number such as `c10007717` has fewer.
fn has_random_share_of_letters(values: &[&str]) -> bool {
    const STANDARD_DEVIATIONS_MAX: usize = 5;

    let distinct = BTreeSet::from_iter(values);
    let characters = distinct.iter().map(|value| value.len()).sum::<usize>();
    let letters =
        distinct.iter().flat_map(|value| value.bytes()).filter(u8::is_ascii_lowercase).count();

    // In eighths, the expected count is 3 for each character, and its variance is 15.
    let deviation = (8 * letters).abs_diff(3 * characters);
    deviation.saturating_pow(2) <= STANDARD_DEVIATIONS_MAX.pow(2) * 15 * characters
}
