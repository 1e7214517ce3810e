//! Finds the parts of SQL that get a color.
//!
//! An approver relies on the colors, so nothing that runs may look like a comment or a string. The scanner stops at the
//! first construct that PostgreSQL and MySQL, or two settings of one server, could read differently. The rest has no color.

/// The words that are shown as keywords. The editor's script gets the same list.
pub(crate) const KEYWORDS: &str = "add all alter analyze and any as asc begin between by call cascade case cast check column \
    commit conflict constraint copy create cross current_date default delete desc distinct do drop else end except exists \
    explain false filter for foreign from full function grant group having if ilike in index inner insert intersect \
    interval into is join lateral left like limit materialized merge not null offset on or order outer over partition \
    primary references rename replace returning revoke right rollback schema select set show table then to trigger true \
    truncate union unique update using values view when where with";

/// The most colored parts in one text. It keeps the page small.
const COLORED_PARTS_MAX: usize = 5_000;

/// Splits `sql` into parts, each with its CSS class if it has a color.
pub(super) fn colored_parts(sql: &str) -> Vec<(Option<&'static str>, &str)> {
    let mut parts = Vec::new();
    let mut plain_start = 0;
    let mut at = 0;
    while parts.len() < COLORED_PARTS_MAX
        && let Some((class, length)) = next_token(&sql[at..])
    {
        if class.is_some() {
            parts.extend([(None, &sql[plain_start..at]), (class, &sql[at..at + length])]);
            plain_start = at + length;
        }
        at += length;
    }
    parts.push((None, &sql[plain_start..]));
    parts
}

/// Scans the SQL token at the start of `text` for syntax highlighting. Returns its CSS class, which
/// is `None` for plain text, and its length in bytes.
///
/// Returns `None` if highlighting must stop here, because the text has ended or database servers
/// disagree on where the token ends. Wrong colors could make live SQL look like a comment or a
/// string.
fn next_token(text: &str) -> Option<(Option<&'static str>, usize)> {
    let first = text.chars().next()?;

    if let Some(after_dashes) = text.strip_prefix("--") {
        return Some((Some("comment"), line_comment_length(after_dashes)?));
    }
    if let Some(after_opening) = text.strip_prefix("/*") {
        return Some((Some("comment"), block_comment_length(after_opening)?));
    }

    match first {
        '\'' => Some((Some("string"), quoted_length(&text[1..], first)?)),
        // A quoted name has no color.
        '"' | '`' => Some((None, quoted_length(&text[1..], first)?)),
        // A parameter such as `$1` has no color.
        '$' if text[1..].starts_with(|c: char| c.is_ascii_digit()) => Some((None, 1)),
        // These can start a dollar-quoted string, a MySQL comment or an escape.
        '$' | '#' | '\\' => None,
        _ if is_word_character(first) => {
            let length = text.find(|c: char| !is_word_character(c)).unwrap_or(text.len());
            Some((word_class(&text[..length]), length))
        }
        _ => Some((None, 1)),
    }
}

/// Returns the length of a `--` comment, including the dashes, if all servers agree on it.
fn line_comment_length(after_dashes: &str) -> Option<usize> {
    let length = after_dashes.find(['\n', '\r']).unwrap_or(after_dashes.len());
    // MySQL needs white space after the dashes. Only PostgreSQL ends the comment at a `\r`.
    let is_comment_everywhere = length == 0 || after_dashes.starts_with([' ', '\t']);
    let ends_at_carriage_return = after_dashes[length..].starts_with('\r');
    if !is_comment_everywhere || ends_at_carriage_return {
        return None;
    }
    Some(length + "--".len())
}

/// Returns the length of a block comment, including its delimiters, if all servers agree on it.
fn block_comment_length(after_opening: &str) -> Option<usize> {
    let (body, _) = after_opening.split_once("*/")?;
    // MySQL and MariaDB interpret some comments. Only PostgreSQL lets comments nest.
    let may_be_interpreted = body.starts_with(['!', '+', 'M']);
    let may_nest = body.contains("/*") || body.ends_with('/');
    if may_be_interpreted || may_nest {
        return None;
    }
    Some(body.len() + "/**/".len())
}

/// Returns the length of a quoted string or name, including its quotes, if all servers agree on it.
fn quoted_length(after_quote: &str, quote: char) -> Option<usize> {
    let (body, _) = after_quote.split_once(quote)?;
    // Whether a backslash escapes a quote depends on the server and its settings.
    if body.contains('\\') {
        return None;
    }
    // Only MySQL treats a backtick as a quote, so the name must have no special characters.
    if quote == '`' && !body.chars().all(|c| is_word_character(c) || c == ' ') {
        return None;
    }
    Some(body.len() + "''".len())
}

/// Returns true if `c` can be part of a keyword, a number or an unquoted name.
fn is_word_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii()
}

/// Returns the CSS class of a keyword or a number, and `None` for a name.
fn word_class(word: &str) -> Option<&'static str> {
    if KEYWORDS.split(' ').any(|keyword| keyword.eq_ignore_ascii_case(word)) {
        Some("keyword")
    } else if word.bytes().all(|byte| byte.is_ascii_digit()) {
        Some("literal")
    } else {
        None
    }
}
