//! Recognizes API keys and tokens by the prefixes and formats that their services publish.

/// The characters allowed after a token's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenAlphabet {
    /// Letters and digits.
    Plain,
    /// Letters, digits, `-` and `_`.
    Url,
    /// Letters, digits, `-`, `_`, `.` and `~`.
    Dotted,
    /// Uppercase letters and digits.
    Capitals,
    /// Hexadecimal digits.
    Hex,
    /// Base64 with `+`, `/` and `=`.
    Base64,
}

impl TokenAlphabet {
    fn contains(self, byte: u8) -> bool {
        match self {
            Self::Plain => byte.is_ascii_alphanumeric(),
            Self::Url => byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'),
            Self::Dotted => {
                byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~')
            }
            Self::Capitals => byte.is_ascii_uppercase() || byte.is_ascii_digit(),
            Self::Hex => byte.is_ascii_hexdigit(),
            Self::Base64 => byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'='),
        }
    }
}

/// A token format: its prefix, and the minimum length in bytes and alphabet of the remainder.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenFormat {
    pub(crate) prefix: &'static str,
    tail_min: usize,
    tail: TokenAlphabet,
}

const fn token_format(prefix: &'static str, tail_min: usize, tail: TokenAlphabet) -> TokenFormat {
    TokenFormat { prefix, tail_min, tail }
}

// If one prefix starts with another, the shorter one must be listed later.

/// Formats whose prefix ends in a dash.
pub(crate) const DASH_FORMATS: [TokenFormat; 17] = [
    token_format("GOCSPX-", 20, TokenAlphabet::Url),
    token_format("glpat-", 20, TokenAlphabet::Url),
    token_format("gldt-", 20, TokenAlphabet::Url),
    token_format("glrt-", 20, TokenAlphabet::Url),
    token_format("xoxb-", 16, TokenAlphabet::Url),
    token_format("xoxp-", 16, TokenAlphabet::Url),
    token_format("xoxa-", 16, TokenAlphabet::Url),
    token_format("xoxr-", 16, TokenAlphabet::Url),
    token_format("xoxs-", 16, TokenAlphabet::Url),
    token_format("xapp-", 16, TokenAlphabet::Url),
    token_format("sk-ant-", 24, TokenAlphabet::Url),
    token_format("sk-proj-", 24, TokenAlphabet::Url),
    token_format("sk-", 32, TokenAlphabet::Url),
    token_format("pypi-", 40, TokenAlphabet::Url),
    token_format("PMAK-", 40, TokenAlphabet::Url),
    token_format("NRAK-", 20, TokenAlphabet::Capitals),
    token_format("AGE-SECRET-KEY-", 40, TokenAlphabet::Capitals),
];
/// Formats whose prefix ends in an underscore.
pub(crate) const UNDERSCORE_FORMATS: [TokenFormat; 24] = [
    token_format("ghp_", 30, TokenAlphabet::Plain),
    token_format("gho_", 30, TokenAlphabet::Plain),
    token_format("ghs_", 30, TokenAlphabet::Plain),
    token_format("ghu_", 30, TokenAlphabet::Plain),
    token_format("ghr_", 30, TokenAlphabet::Plain),
    token_format("github_pat_", 30, TokenAlphabet::Url),
    token_format("sk_live_", 16, TokenAlphabet::Plain),
    token_format("sk_test_", 16, TokenAlphabet::Plain),
    token_format("rk_live_", 16, TokenAlphabet::Plain),
    token_format("rk_test_", 16, TokenAlphabet::Plain),
    token_format("pk_live_", 16, TokenAlphabet::Plain),
    token_format("whsec_", 24, TokenAlphabet::Base64),
    token_format("gsk_", 32, TokenAlphabet::Plain),
    token_format("hf_", 30, TokenAlphabet::Plain),
    token_format("npm_", 30, TokenAlphabet::Plain),
    token_format("rubygems_", 40, TokenAlphabet::Hex),
    token_format("dop_v1_", 40, TokenAlphabet::Hex),
    token_format("doo_v1_", 40, TokenAlphabet::Hex),
    token_format("shpat_", 28, TokenAlphabet::Hex),
    token_format("shpss_", 28, TokenAlphabet::Hex),
    token_format("dckr_pat_", 20, TokenAlphabet::Url),
    token_format("glsa_", 28, TokenAlphabet::Url),
    token_format("lin_api_", 28, TokenAlphabet::Plain),
    token_format("sntrys_", 30, TokenAlphabet::Base64),
];
/// Formats whose prefix ends in `=`.
pub(crate) const EQUALS_SIGN_FORMATS: [TokenFormat; 3] = [
    token_format("AccountKey=", 40, TokenAlphabet::Base64),
    token_format("SharedAccessKey=", 40, TokenAlphabet::Base64),
    token_format("SharedAccessSignature=", 20, TokenAlphabet::Dotted),
];
/// Formats whose prefix ends in a dot.
pub(crate) const DOT_FORMATS: [TokenFormat; 4] = [
    token_format("ya29.", 20, TokenAlphabet::Dotted),
    token_format("SG.", 40, TokenAlphabet::Dotted),
    token_format("hvs.", 20, TokenAlphabet::Dotted),
    token_format("hvb.", 20, TokenAlphabet::Dotted),
];
/// Formats whose prefix does not end in a trigger byte.
pub(crate) const NO_SEPARATOR_FORMATS: [TokenFormat; 5] = [
    token_format("AKIA", 16, TokenAlphabet::Capitals),
    token_format("ASIA", 16, TokenAlphabet::Capitals),
    token_format("AIza", 30, TokenAlphabet::Url),
    token_format("hooks.slack.com/services/", 24, TokenAlphabet::Base64),
    token_format("dapi", 32, TokenAlphabet::Hex),
];

/// Returns all formats.
fn all_formats() -> impl Iterator<Item = &'static TokenFormat> {
    DASH_FORMATS
        .iter()
        .chain(&UNDERSCORE_FORMATS)
        .chain(&EQUALS_SIGN_FORMATS)
        .chain(&DOT_FORMATS)
        .chain(&NO_SEPARATOR_FORMATS)
}

/// Twilio keys. The prefix is too short to search for in free text.
const TWILIO_FORMAT: TokenFormat = token_format("SK", 32, TokenAlphabet::Hex);

impl TokenFormat {
    /// Returns the end offset of the token at `start`, or `None` if there is no token of this
    /// format.
    pub(crate) fn find_token_end(&self, text: &[u8], start: usize) -> Option<usize> {
        let body = text.get(start..)?.strip_prefix(self.prefix.as_bytes())?;
        let length = body.iter().position(|b| !self.tail.contains(*b)).unwrap_or(body.len());
        let tail = body.get(..length)?;
        // Words joined by dashes are not a key. A run of this many uppercase letters is not a word.
        let drawn = self.tail == TokenAlphabet::Capitals || has_digit_or_mixed_case(tail);
        (length >= self.tail_min && drawn).then_some(start + self.prefix.len() + length)
    }
}

/// Returns the start and end of a token in one of `forms` whose prefix ends with the separator at
/// `at`.
pub(crate) fn find_token_around(
    text: &[u8],
    at: usize,
    forms: &[TokenFormat],
) -> Option<(usize, usize)> {
    let sign_before = text.get(at.checked_sub(1)?)?;
    forms.iter().find_map(|form| {
        let prefix = form.prefix.as_bytes();
        let start = (at + 1).checked_sub(prefix.len())?;
        // One byte rules out nearly all formats.
        if prefix.get(prefix.len().checked_sub(2)?) != Some(sign_before) {
            return None;
        }
        Some((start, form.find_token_end(text, start)?))
    })
}

/// Returns true if `tail` has a digit or mixed case, and so is unlikely to be a word.
fn has_digit_or_mixed_case(tail: &[u8]) -> bool {
    tail.iter().any(u8::is_ascii_digit)
        || (tail.iter().any(u8::is_ascii_uppercase) && tail.iter().any(u8::is_ascii_lowercase))
}

/// Returns true if the whole of `text` is a token in a known format.
pub(crate) fn has_known_token_format(text: &str) -> bool {
    all_formats()
        .chain([&TWILIO_FORMAT])
        .any(|token| token.find_token_end(text.as_bytes(), 0) == Some(text.len()))
        || is_azure_secret(text)
}

/// Returns true if `text` is an Azure application secret: three characters, a digit, `Q~` and the
/// remainder.
fn is_azure_secret(text: &str) -> bool {
    (37..=44).contains(&text.len())
        && text.get(4..6) == Some("Q~")
        && text.get(..3).is_some_and(|head| head.bytes().all(|b| b.is_ascii_alphanumeric()))
        && text.bytes().all(|b| TokenAlphabet::Dotted.contains(b))
}

/// Returns the end offset of the JSON Web Token at `start`. It must have three parts and start with
/// an encoded JSON object.
pub(crate) fn find_jwt_end(text: &[u8], start: usize) -> Option<usize> {
    /// The minimum length of a JWT, in bytes.
    const BYTES_MIN: usize = 30;
    let body = text.get(start..)?;
    let length =
        body.iter().position(|b| !TokenAlphabet::Dotted.contains(*b)).unwrap_or(body.len());
    let token = body.get(..length)?;
    let mut parts = token.split(|b| *b == b'.');
    let first = parts.next()?;
    let second = parts.next()?;
    let third = parts.next()?;
    let objects = first.starts_with(b"eyJ") && !second.is_empty() && !third.is_empty();
    (objects && length >= BYTES_MIN).then(|| {
        // A dot after the signature ends a sentence.
        start + first.len() + second.len() + third.len() + 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_token_prefix_is_shadowed_by_an_earlier_shorter_one() {
        for (index, later) in all_formats().enumerate() {
            for earlier in all_formats().take(index) {
                assert!(!later.prefix.starts_with(earlier.prefix), "{}", later.prefix);
            }
        }
    }

    #[test]
    fn secret_tokens_are_detected_and_similar_words_are_not() {
        assert!(
            has_known_token_format("AKIAIOSFODNN7EXAMPLE")
                && !has_known_token_format("AKIAIOSF")
                && !has_known_token_format("ASIATICA")
        );
        assert!(!has_known_token_format("sk-learn-is-a-package-for-machine-learning"));
        assert!(has_known_token_format("abc8Q~aBcDeFgHiJkLmNoPqRsTuVwXyZ0123456789"));
        assert_eq!(find_jwt_end(b"eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.abc-DEF_1.", 0), Some(46));
        assert_eq!(find_jwt_end(b"eyJ", 0), None);
    }
}
