//! Finds words with the same format as a detected sensitive value.
//!
//! In a list of numbers, a detector recognizes only the valid ones. The others are redacted because
//! they look the same.

use std::collections::HashSet;
use std::ops::Range;

/// The minimum number of digits for a value's format to be distinctive.
const DIGITS_MIN: usize = 4;

/// Returns the ranges of the words in `part` that have the same format as a value in `found`.
pub(super) fn find_words_with_same_format<'t>(
    text: &'t str,
    part: Range<usize>,
    found: &[Range<usize>],
) -> impl Iterator<Item = Range<usize>> + use<'t> {
    let words = found.iter().filter_map(|range| text.get(range.clone()));
    let forms: HashSet<String> = words.filter_map(digit_letter_pattern).collect();
    let from = part.start;
    let prose = if forms.is_empty() { "" } else { text.get(part).unwrap_or_default() };
    let ends = |c: char| c.is_whitespace() || ",;|\"'()[]{}<>=".contains(c);
    prose.split(ends).filter(|word| !word.is_empty()).filter_map(move |word| {
        let at = word.as_ptr().addr() - prose.as_ptr().addr() + from;
        let word = word.trim_end_matches(['.', ':']);
        digit_letter_pattern(word).filter(|form| forms.contains(form)).map(|_| at..at + word.len())
    })
}

/// Returns the format of `value`, with every digit replaced by `9` and every letter by `a`. Returns
/// `None` if it has too few digits.
fn digit_letter_pattern(value: &str) -> Option<String> {
    let digits = value.bytes().filter(u8::is_ascii_digit).count();
    let alike = |c: char| match c {
        _ if c.is_ascii_digit() => '9',
        _ if c.is_alphabetic() => 'a',
        other => other,
    };
    (digits >= DIGITS_MIN).then(|| value.chars().map(alike).collect())
}
