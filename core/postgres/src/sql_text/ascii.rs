//! Converts SQL to equivalent SQL that contains only ASCII characters.
//!
//! ASCII bytes mean the same in every client encoding. PostgreSQL therefore reads the result
//! exactly as the analysis did, even if `client_encoding` has changed in the meantime (E1).

use std::fmt::Write as _;

use pg_query::protobuf::{ScanToken, Token};

use crate::syntax_tree::parse;

/// Converts `text` to ASCII. Returns `None` if it does not parse, or if it has non-ASCII characters
/// in a `U&''` literal with a UESCAPE clause.
#[must_use]
pub fn to_ascii_sql(text: &str) -> Option<String> {
    if text.is_ascii() {
        return Some(text.to_owned());
    }
    let written = escape_non_ascii(text)?;
    let means_the_same =
        || Ok(Some(parse::are_trees_equal(parse::parse(text)?, parse::parse(&written)?)));
    parse::with_enough_stack(text, 0, means_the_same).is_ok_and(|same| same).then_some(written)
}

/// Returns `text` with each token that has non-ASCII characters in an ASCII form. Returns `None`
/// if a token has no such form, or if there are non-ASCII characters between the tokens.
fn escape_non_ascii(text: &str) -> Option<String> {
    let tokens = pg_query::scan_tokens(text).ok()?;
    let mut out = String::with_capacity(text.len() * 2);
    let mut copied_until = 0;

    for (index, token) in tokens.iter().enumerate() {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        let token_text = text.get(start..end)?;
        if token_text.is_ascii() {
            continue;
        }

        // The text since the previous escaped token is copied unchanged.
        let before_token = text.get(copied_until..start)?;
        if !before_token.is_ascii() {
            return None;
        }
        out.push_str(before_token);
        write_token_as_ascii(&tokens, index, token_text, &mut out)?;
        copied_until = end;
    }

    let remainder = text.get(copied_until..)?;
    if !remainder.is_ascii() {
        return None;
    }
    out.push_str(remainder);
    Some(out)
}

/// Writes the token at `index` in an ASCII form. Returns `None` if it has no such form.
fn write_token_as_ascii(
    tokens: &[ScanToken],
    index: usize,
    token_text: &str,
    out: &mut String,
) -> Option<()> {
    let kind_at = |index: usize| tokens.get(index).map(ScanToken::token);
    match kind_at(index)? {
        Token::SqlComment | Token::CComment => write_comment_as_ascii(token_text, out),
        // A string constant becomes `E'…'`.
        Token::Sconst => {
            // The letter of `N'…'` is a prefix only directly before the quote, so it is replaced
            // by the type name that it stands for.
            let follows_nchar = index > 0 && kind_at(index - 1) == Some(Token::Nchar);
            if follows_nchar && out.ends_with(['n', 'N']) {
                out.pop();
                out.push_str("nchar");
            }
            // The space is needed if the preceding character is a letter, as in `date'…'`.
            out.push_str(" E'");
            write_escape_string_body(token_text, out)?;
            out.push('\'');
        }
        // An identifier becomes `U&"…"`.
        Token::Ident => {
            out.push_str(" U&\"");
            write_unicode_identifier(token_text, out)?;
            out.push('"');
        }
        // These tokens already have the `U&` form.
        Token::Usconst | Token::Uident => {
            // A UESCAPE clause selects an escape character other than the backslash.
            if kind_at(index + 1) == Some(Token::Uescape) {
                return None;
            }
            for character in token_text.chars() {
                write_unicode_char(character, out);
            }
        }
        _ => return None,
    }
    Some(())
}

fn write_comment_as_ascii(piece: &str, out: &mut String) {
    out.extend(piece.chars().map(|c| if c.is_ascii() { c } else { '?' }));
}

/// Writes one character of a `U&''` or `U&""` literal.
fn write_unicode_char(character: char, out: &mut String) {
    if character.is_ascii() {
        out.push(character);
    } else {
        // Writing to a text cannot fail.
        let _ = write!(out, "\\+{:06x}", u32::from(character));
    }
}

/// Writes an identifier as the contents of `U&""`. Like PostgreSQL, folds only the ASCII letters of
/// an unquoted identifier to lower case.
fn write_unicode_identifier(piece: &str, out: &mut String) -> Option<()> {
    let quoted = piece.strip_prefix('"').map(|rest| rest.strip_suffix('"'));
    let (name, small) = match quoted {
        Some(inside) => (inside?, false),
        None => (piece, true),
    };
    for character in name.chars() {
        match character {
            '\\' => out.push_str("\\\\"),
            character if small => write_unicode_char(character.to_ascii_lowercase(), out),
            character => write_unicode_char(character, out),
        }
    }
    Some(())
}

/// Writes one character of an `E''` literal.
fn write_escaped_char(character: char, out: &mut String) {
    match character {
        '\\' => out.push_str("\\\\"),
        '\'' => out.push_str("''"),
        character if character.is_ascii() => out.push(character),
        // Writing to a text cannot fail.
        character => drop(write!(out, "\\U{:08x}", u32::from(character))),
    }
}

/// Writes a string constant of any form as the contents of `E''`. Returns `None` if the constant
/// is malformed.
fn write_escape_string_body(constant: &str, out: &mut String) -> Option<()> {
    // In `$tag$…$tag$`, every character between the tags stands for itself.
    if let Some(after_dollar) = constant.strip_prefix('$') {
        let tag_length = after_dollar.find('$')? + "$$".len();
        let tag = constant.get(..tag_length)?;
        let contents = constant.strip_prefix(tag)?.strip_suffix(tag)?;
        for character in contents.chars() {
            write_escaped_char(character, out);
        }
        return Some(());
    }

    // Otherwise the constant is `'…'` or `E'…'`.
    let has_backslash_escapes = constant.starts_with(['e', 'E']);
    let (_, after_quote) = constant.split_once('\'')?;
    let mut characters = after_quote.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' if has_backslash_escapes => {
                let escaped = characters.next()?;
                if escaped.is_ascii() {
                    out.extend(['\\', escaped]);
                } else {
                    // A non-ASCII character after a backslash stands for itself.
                    write_escaped_char(escaped, out);
                }
            }
            // A doubled quote has the same meaning in `E''`.
            '\'' if characters.peek() == Some(&'\'') => {
                characters.next();
                out.push_str("''");
            }
            // The constant ends here, or continues on another line.
            '\'' => skip_to_string_continuation(&mut characters),
            _ => write_escaped_char(character, out),
        }
    }

    Some(())
}

/// Skips the white space and line comments between the parts of a multi-line string constant.
fn skip_to_string_continuation(rest: &mut std::iter::Peekable<std::str::Chars<'_>>) {
    while let Some(character) = rest.next() {
        match character {
            '\'' => return,
            '-' => while rest.next_if(|c| !matches!(c, '\n' | '\r')).is_some() {},
            _ => {}
        }
    }
}
