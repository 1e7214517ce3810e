//! Finds text that is encoded as hex or base64. Digests do not decode to text, so they are not
//! reported.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// The minimum length of an encoded word, in bytes. Few words of this length decode to text by
/// chance.
const WORD_BYTES_MIN: usize = 12;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Returns the ranges of the words in `text` that decode to text.
pub(super) fn find_encoded_text(text: &str) -> impl Iterator<Item = Range<usize>> {
    let is_code = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '\\');
    let mut words = Vec::new();
    let mut start = None;
    for (at, c) in text.char_indices().chain([(text.len(), ' ')]) {
        match (is_code(c), start) {
            (true, None) => start = Some(at),
            (false, Some(from)) => {
                words.push(from..at);
                start = None;
            }
            (true, Some(_)) | (false, None) => {}
        }
    }
    words.into_iter().filter(|word| {
        word.len() >= WORD_BYTES_MIN && text.get(word.clone()).is_some_and(is_encoded_text)
    })
}

fn is_encoded_text(word: &str) -> bool {
    let digits = word.trim_start_matches("\\x");
    let of_hex = digits.len().is_multiple_of(2).then(|| from_hex(digits)).flatten();
    if let Some(bytes) = of_hex {
        // A decimal number is also valid hex. It counts only if it decodes to digits.
        let number = digits.bytes().all(|b| b.is_ascii_digit());
        return if number {
            bytes.iter().all(u8::is_ascii_digit)
        } else {
            is_printable_text(&bytes)
        };
    }
    BASE64.decode(word).is_ok_and(|bytes| is_printable_text(&bytes))
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |b: &u8| char::from(*b).to_digit(16).and_then(|d| u8::try_from(d).ok());
    let (pairs, _) = digits.as_bytes().as_chunks();
    pairs.iter().map(|[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect()
}

fn is_printable_text(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes)
        .is_ok_and(|text| text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_and_base64_text_is_detected_but_not_digests_numbers_or_words() {
        for (text, found) in [
            ("416e6e204c6565", 1),
            ("\\x416e6e204c6565", 1),
            ("row QW5uIExlZSwgMTIzLTQ1LTY3ODk= came", 1),
            ("313233343536373839", 1), // 123456789
            ("d41d8cd98f00b204e9800998ecf8427e", 0),
            ("2fd4e1c67a2d28fced849ee1bb76e7391b93eb12", 0),
            ("175928847299117063", 0),
            ("1700000000000000", 0),
            ("orders_changed customer_addresses notifications", 0),
            ("invalidate everything immediately", 0),
            ("9b2fd2a2-0f6e-4b0e-a6a7-4b1b6e0c1f00", 0),
        ] {
            assert_eq!(find_encoded_text(text).count(), found, "{text}");
        }
    }
}
