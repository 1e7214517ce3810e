//! Detects SQL that may contain a secret. The audit record omits the values of such a statement.

use std::sync::LazyLock;

use aho_corasick::AhoCorasick;

/// Words that appear next to secrets in connection strings, headers and options.
const SECRET_KEYWORDS: [&str; 12] = [
    "password",
    "passwd=",
    "pwd=",
    "secret=",
    "secret_key",
    "client_secret",
    "api_key",
    "apikey",
    "access_key",
    "private_key",
    "credential",
    "bearer ",
];

static SECRET_KEYWORD_MATCHER: LazyLock<Option<AhoCorasick>> = LazyLock::new(|| {
    AhoCorasick::builder().ascii_case_insensitive(true).build(SECRET_KEYWORDS).ok()
});

/// Returns true if the SQL may contain a secret, such as `password=…` in a connection string or
/// `scheme://user:…@host`. This is checked for every statement, even if its decision comes from the
/// cache.
#[must_use]
pub fn may_contain_secret(text: &[u8]) -> bool {
    has_secret_keyword(text) || has_url_password(text)
}

/// Returns true if the SQL contains one of the words that indicate a secret.
#[must_use]
pub fn has_secret_keyword(text: &[u8]) -> bool {
    // Fail closed if the matcher could not be built.
    SECRET_KEYWORD_MATCHER.as_ref().is_none_or(|finds| finds.is_match(text))
}

/// Returns true if the SQL contains a URL with a password.
fn has_url_password(text: &[u8]) -> bool {
    let ends = |byte: &u8| matches!(byte, b'/' | b'\'' | b'"' | b' ' | b'?');
    let mut rest = text;
    while let Some(at) = rest.windows(3).position(|w| w == b"://") {
        rest = rest.get(at + 3..).unwrap_or_default();
        let authority = rest.split(ends).next().unwrap_or_default();
        let user =
            authority.iter().position(|byte| *byte == b'@').and_then(|at| authority.get(..at));
        if user.is_some_and(|user| user.contains(&b':')) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_detected_by_keyword_or_url_password() {
        for text in [
            "SELECT dblink_connect('host=x PassWord=y')",
            "SELECT http_get('x', 'Authorization: Bearer e30')",
            "COPY t FROM PROGRAM 'curl https://ada:hunter@db.example/x'",
        ] {
            assert!(may_contain_secret(text.as_bytes()), "{text}");
        }
        for text in ["SELECT pass, word FROM p", "SELECT 'https://db.example/a:b@c'", "p"] {
            assert!(!may_contain_secret(text.as_bytes()), "{text}");
        }
    }
}
