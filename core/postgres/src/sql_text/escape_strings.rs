//! Makes string constants independent of `standard_conforming_strings` (E9).
//!
//! With that setting off, a backslash in `'…'` escapes the next character, so the server would find
//! the end of the string elsewhere. Stored code can change the setting without the edge noticing.
//! `E'…'` has the same rules under both values.

use pg_query::protobuf::Token;

/// Returns `text` with every plain string that has a backslash written as `E'…'`, or `None` if it
/// has no such string.
///
/// A backslash in `'…'` means something else if the server has `standard_conforming_strings` off,
/// whereas `E'…'` always reads the same. `text` is read with that setting on.
#[must_use]
pub fn convert_to_escape_strings(text: &str) -> Option<String> {
    if !text.contains('\\') {
        return None;
    }

    let tokens = pg_query::scan_tokens(text).ok()?;
    let mut out = String::new();
    let mut copied_until = 0;
    // The end of the previous token, if that token is the `N` of `N'…'`.
    let mut national_prefix_end = None;

    for token in tokens {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        let token_text = text.get(start..end)?;

        let is_plain_string = token.token() == Token::Sconst && token_text.starts_with('\'');
        if is_plain_string && token_text.contains('\\') {
            out.push_str(text.get(copied_until..start)?);
            // `N'…'` cannot take the prefix `E` as well. The `N` that was just copied is therefore
            // completed to the equivalent type name, giving `Nchar E'…'`.
            if national_prefix_end == Some(start) {
                out.push_str("char");
            }
            push_as_escape_string(token_text, &mut out);
            copied_until = end;
        }

        let is_national_prefix = token.token() == Token::Nchar && token_text.len() == 1;
        national_prefix_end = is_national_prefix.then_some(end);
    }

    let has_converted_string = copied_until > 0;
    if !has_converted_string {
        return None;
    }
    out.push_str(text.get(copied_until..).unwrap_or_default());
    Some(out)
}

/// Appends a plain string, which includes its quotes, as `E'…'`.
fn push_as_escape_string(plain_string: &str, out: &mut String) {
    // Without a space, the `E` would become part of a preceding name or number.
    let would_absorb_prefix =
        |last: char| last.is_alphanumeric() || !last.is_ascii() || "_$.".contains(last);
    if out.ends_with(would_absorb_prefix) {
        out.push(' ');
    }

    out.push('E');
    out.push_str(&plain_string.replace('\\', "\\\\"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syntax_tree::parse;

    #[test]
    fn plain_strings_with_backslashes_become_equal_escape_strings() {
        for (text, expected) in [
            (r"SELECT '\''; DROP TABLE t; --'", r"SELECT E'\\''; DROP TABLE t; --'"),
            (r"SELECT 'a', 'é\d'||text'\'", r"SELECT 'a', E'é\\d'||text E'\\'"),
            (r"SELECT n'\', nchar'\'", r"SELECT nchar E'\\', nchar E'\\'"),
            ("SELECT 'a'\n'\\'", "SELECT E'a'\n'\\\\'"),
            (r"SELECT a LIKE 'b' ESCAPE'\'", r"SELECT a LIKE 'b' ESCAPE E'\\'"),
        ] {
            assert_eq!(convert_to_escape_strings(text).as_deref(), Some(expected));
            let [before, after] = [text, expected].map(|it| parse::parse(it).expect("parses"));
            assert!(parse::are_trees_equal(before, after), "{text}");
        }
    }

    #[test]
    fn backslashes_outside_plain_strings_are_unchanged() {
        for text in [r"SELECT E'\'', $$\$$, U&'\0061'", r#"SELECT 'a' AS "\" -- '\'"#] {
            assert_eq!(convert_to_escape_strings(text), None, "{text}");
        }
    }
}
